//! Reads the file with the snapshot at the cut.

use std::io;

use bytes::Bytes;
use wiber_folder::{atomic_file::read, data_dir::REBUILD};
use wiber_state::{Checkpoint, Snapshot};

use super::Index;

impl Index {
    /// Reads the snapshot at the cut. Returns `None` if the log was never cut.
    pub(crate) fn snapshot(&self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshot_file()?.map(|(snapshot, _)| snapshot))
    }

    /// Like [`Self::snapshot`], but also returns the encoded snapshot.
    pub(crate) fn snapshot_file(&self) -> io::Result<Option<(Snapshot, Bytes)>> {
        let path = self.cut_path();
        let decode = |bytes: Vec<u8>| {
            let bytes = Bytes::from(bytes);
            let snapshot = Snapshot::decode(&bytes).map_err(|error| {
                let text = format!("{}: {error}; {REBUILD}", path.display());
                io::Error::new(io::ErrorKind::InvalidData, text)
            })?;
            Ok((snapshot, bytes))
        };
        let found = read(&*self.disk, &path).and_then(|bytes| bytes.map(decode).transpose());
        if !matches!(found, Ok(Some(_))) {
            // The Raft engine must get the error, too, so that a node with an intact snapshot takes over.
            self.cut_checkpoint.lock().take();
        }
        found
    }

    /// Returns the checkpoint of the snapshot. Reads the file only if the last read failed or found no file.
    pub(crate) fn cut_checkpoint(&self) -> io::Result<Option<Checkpoint>> {
        let known = self.cut_checkpoint.lock().clone();
        match known {
            None => Ok(self.snapshot()?.map(|snapshot| snapshot.checkpoint)),
            known => Ok(known),
        }
    }
}
