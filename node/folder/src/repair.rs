//! Repairs the small files of a data folder: from memory while the node runs, and by their checksums at its start.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::atomic_file::AtomicFiles;

/// A larger file is not searched for a flipped bit, because the time grows with the square of the size.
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

/// Parses a file with a CRC-32C. If that fails, flips each bit in turn until `parse` succeeds. In such small files, the
/// checksum is strong enough that two or three flipped bits cannot be mistaken for one. If no single flip helps,
/// returns the error for the unchanged file.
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

/// Atomic files whose last read or written contents are kept in memory, so that a damaged file can be rewritten. No
/// other code may write these files.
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
        // A failed replacement may still have written the new contents, so after an error read the file to find out.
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
