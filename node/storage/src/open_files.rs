//! A bounded cache of open segment files, so that a long log does not use up the process's file descriptors.

use std::{collections::VecDeque, io, path::Path, sync::Arc};

use parking_lot::Mutex;

use crate::{
    disk::{Disk, DiskFile},
    segment::SegmentId,
};

/// Maximum number of segment files that are open for reading. If another file is needed, the least recently used one is
/// closed.
pub(crate) const MAX_OPEN_FILES: usize = 64;

#[derive(Default)]
pub(crate) struct OpenFiles {
    /// The open files, most recently used last. There are so few that a linear search is fast enough.
    files: Mutex<VecDeque<(SegmentId, Arc<dyn DiskFile>)>>,
}

impl OpenFiles {
    /// Returns the segment's file, and opens it if necessary.
    ///
    /// If the log is truncated or purged during the call, `path` can refer to a new segment with the same name. The
    /// caller must detect this and discard what it has read.
    pub(crate) fn get(&self, disk: &dyn Disk, id: SegmentId, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let known = {
            let mut files = self.files.lock();
            let found = files
                .iter()
                .position(|(known, _)| *known == id)
                .and_then(|at| files.remove(at));
            found.map(|entry| {
                let file = Arc::clone(&entry.1);
                files.push_back(entry);
                file
            })
        };
        if let Some(file) = known {
            return Ok(file);
        }
        // The file is opened without the lock, so that a slow disk does not block readers of other segments.
        let file = disk.open(path)?;
        self.put(id, Arc::clone(&file));
        Ok(file)
    }

    pub(crate) fn put(&self, id: SegmentId, file: Arc<dyn DiskFile>) {
        let mut files = self.files.lock();
        files.retain(|(known, _)| *known != id);
        if files.len() == MAX_OPEN_FILES {
            files.pop_front();
        }
        files.push_back((id, file));
    }

    pub(crate) fn forget(&self, id: SegmentId) {
        self.files.lock().retain(|(known, _)| *known != id);
    }
}
