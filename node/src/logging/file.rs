//! The log file `console.log`, rotated by size: a full file is renamed to `console.log.1`, the former `.1` to `.2`,
//! and so on.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    path::{Path, PathBuf},
};

use wiber_folder::atomic_file::error_with_path;

/// A log file is rotated once it reaches this size in bytes. The last write can make it larger.
const MAX_FILE_BYTES: u64 = 4 * 1024 * 1024;
/// The number of full log files that are kept in addition to the current one.
const KEPT_FILES: u32 = 3;
/// The disk space that is reserved beyond the end of the file, so that logging continues on a full disk. Operators then
/// delete data, and each deletion must still be logged.
const RESERVE_BYTES: u64 = 1 << 20;

/// A log file that is rotated when it is full.
#[derive(Debug)]
pub(super) struct RotatingFile {
    path: PathBuf,
    max_bytes: u64,
    file: File,
    written_bytes: u64,
    /// The file size up to which disk space is already reserved.
    reserved_bytes: u64,
    /// Whether the last write failed. If so, the file might end in the middle of a line.
    is_torn: bool,
}

impl RotatingFile {
    /// Opens the log file. New lines are appended to the existing ones.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Self::with_size(path, MAX_FILE_BYTES)
    }

    fn with_size(path: &Path, max_bytes: u64) -> io::Result<Self> {
        let (file, written_bytes) = append_to(path)?;
        Ok(Self {
            path: path.to_owned(),
            max_bytes,
            file,
            written_bytes,
            reserved_bytes: 0,
            is_torn: false,
        })
    }

    fn rotate(&mut self) -> io::Result<()> {
        for n in (1..KEPT_FILES).rev() {
            rename_if_there(&self.numbered_path(n), &self.numbered_path(n + 1))?;
        }
        rename_if_there(&self.path, &self.numbered_path(1))?;
        (self.file, self.written_bytes) = append_to(&self.path)?;
        (self.reserved_bytes, self.is_torn) = (0, false);
        Ok(())
    }

    fn numbered_path(&self, n: u32) -> PathBuf {
        self.path.with_added_extension(n.to_string())
    }
}

impl Write for RotatingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    /// Writes `lines`, which must be whole lines. They all go into the same file, even if the file exceeds its maximum
    /// size.
    fn write_all(&mut self, lines: &[u8]) -> io::Result<()> {
        if self.written_bytes >= self.max_bytes {
            self.rotate()?;
        }
        if self.is_torn {
            self.file.write_all(b"\n")?;
        }
        let written = self.file.write_all(lines);
        self.is_torn = written.is_err();
        written?;
        self.written_bytes += lines.len() as u64;
        let wanted_bytes = self.written_bytes + RESERVE_BYTES;
        if self.reserved_bytes + RESERVE_BYTES / 8 < wanted_bytes && reserve(&self.file, wanted_bytes) {
            self.reserved_bytes = wanted_bytes;
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn append_to(path: &Path) -> io::Result<(File, u64)> {
    let open = || {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let len = file.metadata()?.len();
        Ok((file, len))
    };
    open().map_err(|e| error_with_path(path, "cannot open", &e))
}

/// Reserves disk space for `file` up to `size_bytes`. Returns false if the disk is full, or if it does not support
/// reserving space.
#[cfg(target_os = "linux")]
fn reserve(file: &File, size_bytes: u64) -> bool {
    rustix::fs::fallocate(file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, size_bytes).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn reserve(_: &File, _: u64) -> bool {
    false
}

fn rename_if_there(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(error_with_path(from, "cannot rename", &e)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_lines_are_kept_in_a_limited_number_of_files() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("console.log");
        let mut file = RotatingFile::with_size(&path, 10).unwrap();
        for n in 0..10 {
            file.write_all(format!("line {n}\n").as_bytes()).unwrap();
        }
        let read = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
        assert_eq!(read("console.log"), "line 8\nline 9\n");
        assert_eq!(read("console.log.1"), "line 6\nline 7\n");
        assert_eq!(read("console.log.3"), "line 2\nline 3\n");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 4);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_next_lines_have_their_space() {
        use std::os::unix::fs::MetadataExt as _;
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("console.log");
        RotatingFile::open(&path).unwrap().write_all(b"line\n").unwrap();
        let can_reserve = reserve(&File::create(folder.path().join("other")).unwrap(), 1);
        let metadata = fs::metadata(&path).unwrap();
        assert_eq!(
            (metadata.len(), metadata.blocks() * 512 > RESERVE_BYTES),
            (5, can_reserve)
        );
    }

    #[test]
    fn a_restart_continues_the_same_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("console.log");
        for _ in 0..3 {
            RotatingFile::with_size(&path, 6)
                .unwrap()
                .write_all(b"four\n")
                .unwrap();
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "four\n");
        assert_eq!(
            fs::read_to_string(path.with_added_extension("1")).unwrap(),
            "four\nfour\n"
        );
    }
}
