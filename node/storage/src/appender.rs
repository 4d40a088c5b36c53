//! Buffers bytes to append to a file, and writes them with one call.
//!
//! If the disk offers direct writes ([`Disk::open_direct`]), every write must consist of whole blocks. So a write
//! starts with the bytes that are already in the file's last block, and ends with zeros up to the next block boundary.
//! Rewriting existing bytes adds no risk in a power failure, because the page cache rewrites whole blocks too.

use std::{io, path::Path, sync::Arc};

use crate::disk::{BLOCK_BYTES, Disk, DiskFile};

/// After a write, the buffer is freed if it is larger than this size.
const KEPT_BUFFER_BYTES: usize = 8 << 20;

pub(crate) struct Appender {
    file: Arc<dyn DiskFile>,
    /// The position and the length of each write are multiples of this size.
    unit_bytes: usize,
    /// The buffer has three parts, in this order:
    ///
    /// 1. unused bytes up to `start`, for alignment
    /// 2. the bytes of the file's last partial unit (see `unit_bytes`), which are already written
    /// 3. the pending bytes
    buf: Vec<u8>,
    /// The first place in `buf` whose address is a multiple of [`BLOCK_BYTES`].
    start: usize,
    /// The position in the file where the pending bytes belong.
    written_bytes: u64,
}

impl Appender {
    /// Prepares to append to `file`, which is open at `path`, from the position `written_bytes` on. The file must contain
    /// only zeros after this position.
    pub(crate) fn open(
        disk: &dyn Disk,
        path: &Path,
        file: &Arc<dyn DiskFile>,
        written_bytes: u64,
    ) -> io::Result<Self> {
        let direct = disk.open_direct(path);
        let mut appender = Self {
            unit_bytes: if direct.is_some() { BLOCK_BYTES } else { 1 },
            file: direct.unwrap_or_else(|| Arc::clone(file)),
            buf: Vec::new(),
            start: 0,
            written_bytes,
        };
        let mut repeated = vec![0; appender.repeated_bytes()];
        if !repeated.is_empty() {
            let position = written_bytes - repeated.len() as u64;
            file.read_at(&mut repeated, position)?;
        }
        appender.push(&repeated);
        Ok(appender)
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Returns the number of bytes that were pushed and are not written yet.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.buf.len() - self.start - self.repeated_bytes()
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        self.buf.extend_from_slice(bytes);
    }

    /// Writes the pending bytes, followed by at least `zeros` zeros. Returns the position after the last zero. After an
    /// error, the bytes are still pending.
    pub(crate) fn write(&mut self, zeros: usize) -> io::Result<u64> {
        let position = self.written_bytes - self.repeated_bytes() as u64;
        let len = self.buf.len() - self.start;
        let padded = (len + zeros).next_multiple_of(self.unit_bytes);
        self.reserve(padded - len);
        self.buf.resize(self.start + padded, 0);
        let written = self.file.write_at(&self.buf[self.start..], position);
        self.buf.truncate(self.start + len);
        written?;
        self.written_bytes = position + len as u64;
        self.buf.drain(self.start..self.buf.len() - self.repeated_bytes());
        if self.buf.capacity() > KEPT_BUFFER_BYTES {
            self.reallocate(BLOCK_BYTES);
        }
        Ok(position + padded as u64)
    }

    /// Returns the number of bytes already in the file's last partial block. The next write must repeat them, because
    /// it has to start at a block boundary.
    #[expect(clippy::cast_possible_truncation, reason = "less than a block")]
    fn repeated_bytes(&self) -> usize {
        (self.written_bytes % self.unit_bytes as u64) as usize
    }

    /// Makes space for `more` bytes. Call this before adding bytes: if the `Vec` reallocated by itself, the buffer
    /// could lose its alignment.
    fn reserve(&mut self, more: usize) {
        if self.buf.capacity() - self.buf.len() < more {
            self.reallocate((self.buf.len() - self.start + more).next_power_of_two());
        }
    }

    fn reallocate(&mut self, capacity: usize) {
        let mut buf: Vec<u8> = Vec::with_capacity(capacity + BLOCK_BYTES);
        let address = buf.as_ptr().addr();
        let start = address.next_multiple_of(BLOCK_BYTES) - address;
        buf.resize(start, 0);
        buf.extend_from_slice(&self.buf[self.start..]);
        (self.buf, self.start) = (buf, start);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::memory_disk::{DiskOp, MemoryDisk};

    proptest! {
        /// This also tests the alignment, because the in-memory disk refuses a direct write that is not aligned.
        #[test]
        fn the_file_has_all_pushed_bytes_and_then_only_zeros(
            is_direct: bool,
            steps in prop::collection::vec((0..3 * BLOCK_BYTES, 0..2 * BLOCK_BYTES, 0..4), 1..12),
        ) {
            let (disk, path) = (MemoryDisk::new(), Path::new("/file"));
            disk.offer_direct_writes(is_direct);
            let file = disk.create(path)?;
            let mut appender = Appender::open(&disk, path, &file, 0)?;
            let mut expected = Vec::new();
            for (byte, (len, zeros, event)) in (1_u8..).zip(steps) {
                appender.push(&vec![byte; len]);
                expected.resize(expected.len() + len, byte);
                if event == 0 {
                    disk.fail_next(DiskOp::Write);
                    prop_assert!(appender.write(zeros).is_err());
                }
                prop_assert_eq!(appender.pending_bytes(), len);
                prop_assert!(appender.write(zeros)? >= (expected.len() + zeros) as u64);
                if event == 1 {
                    appender = Appender::open(&disk, path, &file, appender.written_bytes())?;
                }
                let found = &disk.contents()[path];
                prop_assert_eq!(&found[..expected.len()], &expected[..]);
                prop_assert!(found[expected.len()..].iter().all(|byte| *byte == 0));
            }
        }
    }
}
