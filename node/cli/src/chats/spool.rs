//! A queue in a temporary file, so that its length takes no memory.

use std::{fs::File, io, os::unix::fs::FileExt as _};

use bytes::BytesMut;
use wiber_import::Spool;
use wiber_protocol::{
    chat::import::ImportedRecord,
    codec::{Reader, Wire as _},
};

const LENGTH_BYTES: usize = size_of::<u64>();

pub(super) struct FileSpool {
    file: File,
    /// The items lie between these two positions of the file.
    head: u64,
    tail: u64,
}

impl FileSpool {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            file: tempfile::tempfile()?,
            head: 0,
            tail: 0,
        })
    }
}

impl Spool for FileSpool {
    fn push(&mut self, item: ImportedRecord) -> io::Result<()> {
        let mut bytes = BytesMut::zeroed(LENGTH_BYTES);
        item.put(&mut bytes);
        let length = (bytes.len() - LENGTH_BYTES) as u64;
        bytes[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        self.file.write_all_at(&bytes, self.tail)?;
        self.tail += bytes.len() as u64;
        Ok(())
    }

    fn pop(&mut self) -> io::Result<Option<ImportedRecord>> {
        if self.head == self.tail {
            self.head = 0;
            self.tail = 0;
            return Ok(None);
        }
        let mut length = [0; LENGTH_BYTES];
        self.file.read_exact_at(&mut length, self.head)?;
        let mut bytes = vec![0; u64::from_le_bytes(length).try_into().map_err(io::Error::other)?];
        self.file
            .read_exact_at(&mut bytes, self.head + LENGTH_BYTES as u64)?;
        self.head += (LENGTH_BYTES + bytes.len()) as u64;
        Reader::new(bytes.into())
            .get("item")
            .map(Some)
            .map_err(io::Error::other)
    }
}
