//! Repairs the small files of a data folder. A running node rewrites a damaged file from its copy in memory. A starting
//! node uses the file's checksum to correct a flipped bit.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::atomic_file::AtomicFiles;

/// The largest file that is searched for a flipped bit. The search time grows with the square of the file size.
const MAX_SEARCHED_BYTES: usize = 8 << 10;

/// Writes `bytes` to `path` if the file is missing, unreadable or different. Returns whether the file was rewritten. The
/// caller must ensure that nobody else writes the file meanwhile.
pub fn rewrite_if_damaged(files: &dyn AtomicFiles, path: &Path, bytes: &[u8]) -> io::Result<bool> {
    if files
        .read(path)
        .is_ok_and(|found| found.as_deref() == Some(bytes))
    {
        return Ok(false);
    }
    files.replace(path, bytes).map(|()| true)
}

/// Parses a file that contains a CRC-32C, and corrects a single flipped bit. If `parse` fails, flips each bit in turn
/// until it succeeds. If no flip helps, returns the error for the unchanged file.
///
/// The files are small enough that the checksum cannot mistake two or three flipped bits for one.
pub fn parse_correcting<T, E>(bytes: &[u8], parse: impl Fn(&[u8]) -> Result<T, E>) -> Result<T, E> {
    parse(bytes).or_else(|error| {
        let mut tried = bytes.to_vec();
        let bits = if bytes.len() <= MAX_SEARCHED_BYTES {
            bytes.len() * 8
        } else {
            0
        };
        let corrected = (0..bits).find_map(|bit| {
            tried[bit / 8] ^= 1 << (bit % 8);
            let parsed = parse(&tried).ok();
            tried[bit / 8] = bytes[bit / 8];
            parsed
        });
        corrected.ok_or(error)
    })
}

/// Atomic files that can be repaired from memory. Keeps a copy of what was last read from or written to each file, and
/// restores a damaged file from that copy. No other code must write these files, because a repair would undo its
/// changes.
pub struct RepairableFiles {
    files: Arc<dyn AtomicFiles>,
    kept: Mutex<BTreeMap<PathBuf, Vec<u8>>>,
}

impl RepairableFiles {
    pub fn new(files: Arc<dyn AtomicFiles>) -> Self {
        Self {
            files,
            kept: Mutex::default(),
        }
    }

    /// Rewrites each damaged file, and returns its path or the write error. Blocks the thread.
    pub fn scrub(&self) -> Vec<io::Result<PathBuf>> {
        let check = |(path, bytes): (&PathBuf, &Vec<u8>)| {
            let rewritten = rewrite_if_damaged(&*self.files, path, bytes);
            rewritten
                .map(|was_damaged| was_damaged.then(|| path.clone()))
                .transpose()
        };
        self.lock().iter().filter_map(check).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Vec<u8>>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AtomicFiles for RepairableFiles {
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let mut kept = self.lock();
        let found = self.files.read(path)?;
        kept.extend(found.clone().map(|bytes| (path.to_owned(), bytes)));
        Ok(found)
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut kept = self.lock();
        let replaced = self.files.replace(path, bytes);
        // Replacing the file can fail after the new contents are already in place. So after an error, read the file to
        // see which contents it holds.
        if replaced.is_ok()
            || self
                .files
                .read(path)
                .is_ok_and(|found| found.as_deref() == Some(bytes))
        {
            kept.insert(path.to_owned(), bytes.to_vec());
        }
        replaced
    }
}
