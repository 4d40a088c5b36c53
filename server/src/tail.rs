//! Follows a log file like `tail -F`: returns the last existing lines, and then each new line.
//!
//! Handles a file that is missing, truncated, or rotated (renamed to `<name>.1`). After a rotation, the rest of the old
//! file is read before the new file, so no line is lost or repeated.
//!
//! Lines can be lost only if the file is truncated, or rotated again before the new file is opened.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// Maximum number of lines that [`Tail::open`] returns.
pub(crate) const MAX_TAIL_LINES: usize = 10_000;
/// The search for a log file's last lines reads at most this many bytes from the end of the file.
const MAX_TAIL_BYTES: u64 = 8 << 20;
/// Maximum length of a line in bytes. The rest of a longer line is replaced by [`TRUNCATION_MARK`].
pub(crate) const MAX_LINE_BYTES: usize = 16 << 10;
/// Maximum number of bytes that one poll reads. The next poll continues where this one stopped.
const READ_BYTES: usize = 256 << 10;
/// The text at the end of a truncated line.
const TRUNCATION_MARK: &str = " … (truncated)";

/// Splits bytes into lines of at most [`MAX_LINE_BYTES`].
#[derive(Debug, Default)]
struct LineSplitter {
    /// The start of a line whose end has not been read yet.
    partial: Vec<u8>,
    /// Whether `partial` was truncated to [`MAX_LINE_BYTES`].
    is_truncated: bool,
}

impl LineSplitter {
    /// Adds the next bytes of the file. Calls `emit` with each line that is now complete.
    fn feed(&mut self, mut bytes: &[u8], mut emit: impl FnMut(String)) {
        while let Some(end) = bytes.iter().position(|byte| *byte == b'\n') {
            self.extend(&bytes[..end]);
            bytes = &bytes[end + 1..];
            emit(self.take());
        }
        self.extend(bytes);
    }

    /// Calls `emit` with the last line if it has no line end.
    fn finish(&mut self, emit: impl FnOnce(String)) {
        if !self.partial.is_empty() {
            emit(self.take());
        }
    }

    fn extend(&mut self, bytes: &[u8]) {
        let room = MAX_LINE_BYTES - self.partial.len();
        self.is_truncated |= bytes.len() > room;
        self.partial.extend_from_slice(&bytes[..bytes.len().min(room)]);
    }

    fn take(&mut self) -> String {
        let bytes = self.partial.strip_suffix(b"\r").unwrap_or(&self.partial);
        let mut line = String::from_utf8_lossy(bytes).into_owned();
        if std::mem::take(&mut self.is_truncated) {
            line.push_str(TRUNCATION_MARK);
        }
        self.partial.clear();
        line
    }
}

/// The new lines that one poll has read.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct NewLines {
    pub(crate) lines: Vec<String>,
    /// True if more data is waiting. The caller should then poll again without a pause.
    pub(crate) has_more: bool,
}

/// A followed log file. All methods do blocking file I/O.
#[derive(Debug)]
pub(crate) struct Tail {
    path: PathBuf,
    open: Option<OpenFile>,
    lines: LineSplitter,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    /// The byte offset up to which the file has been read.
    position: u64,
    /// The device and inode numbers of the open file. If the file now at the path has different numbers, the log was
    /// rotated.
    identity: (u64, u64),
}

impl OpenFile {
    fn new(path: &Path) -> io::Result<Option<Self>> {
        let file = match File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let identity = identity(&file.metadata()?);
        Ok(Some(Self {
            file,
            position: 0,
            identity,
        }))
    }

    /// Reads the next [`READ_BYTES`] of the file, or fewer at its end.
    fn read(&mut self) -> io::Result<Vec<u8>> {
        self.file.seek(SeekFrom::Start(self.position))?;
        let mut bytes = Vec::new();
        self.file
            .by_ref()
            .take(READ_BYTES as u64)
            .read_to_end(&mut bytes)?;
        self.position += bytes.len() as u64;
        Ok(bytes)
    }
}

fn identity(metadata: &std::fs::Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

impl Tail {
    /// Opens a file and returns its last `count` lines. If the file has fewer lines, the rest come from the end of the
    /// rotated file `<name>.1`.
    pub(crate) fn open(path: &Path, count: usize) -> io::Result<(Self, Vec<String>)> {
        let count = count.min(MAX_TAIL_LINES);
        let mut tail = Self {
            path: path.to_owned(),
            open: OpenFile::new(path)?,
            lines: LineSplitter::default(),
        };
        let mut last = VecDeque::new();
        if let Some(open) = &mut tail.open {
            last = last_lines(open, count, &mut tail.lines)?;
        }
        if last.len() < count
            && let Some(mut before) = OpenFile::new(&rotated_path(path))?
        {
            let mut rest = LineSplitter::default();
            let mut older = last_lines(&mut before, count - last.len(), &mut rest)?;
            rest.finish(|line| older.push_back(line));
            let excess = (older.len() + last.len()).saturating_sub(count);
            older.drain(..excess.min(older.len()));
            older.append(&mut last);
            last = older;
        }
        Ok((tail, last.into()))
    }

    /// Returns whether the file existed at the last poll.
    pub(crate) fn exists(&self) -> bool {
        self.open.is_some()
    }

    /// Reads the lines that were added since the last poll.
    pub(crate) fn poll(&mut self) -> io::Result<NewLines> {
        let mut new = NewLines::default();
        let Some(open) = &mut self.open else {
            self.open = OpenFile::new(&self.path)?;
            new.has_more = self.open.is_some();
            return Ok(new);
        };
        // Check for a rotation before reading. Otherwise a line that is written between the read and the rotation would
        // be lost.
        let named = std::fs::metadata(&self.path)
            .ok()
            .map(|metadata| identity(&metadata));
        let length = open.file.metadata()?.len();
        if length < open.position {
            open.position = 0;
            self.lines.finish(|line| new.lines.push(line));
        }
        let bytes = open.read()?;
        self.lines.feed(&bytes, |line| new.lines.push(line));
        new.has_more = bytes.len() == READ_BYTES;
        // Switch to the new file only when it exists and the old file is read to its end. Until the new file exists,
        // the writer may still append to the old one.
        if !new.has_more && named.is_some_and(|named| named != open.identity) {
            self.lines.finish(|line| new.lines.push(line));
            self.open = OpenFile::new(&self.path)?;
            new.has_more = true;
        }
        Ok(new)
    }
}

/// Returns the name of the rotated log file: `console.log` becomes `console.log.1`.
fn rotated_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".1");
    name.into()
}

/// Reads a file to its end and returns its last `count` complete lines. An incomplete last line stays in `lines`.
fn last_lines(open: &mut OpenFile, count: usize, lines: &mut LineSplitter) -> io::Result<VecDeque<String>> {
    let length = open.file.metadata()?.len();
    open.position = length.saturating_sub(MAX_TAIL_BYTES);
    let mut last = VecDeque::with_capacity(count);
    let mut is_partial = open.position > 0;
    loop {
        let bytes = open.read()?;
        lines.feed(&bytes, |line| {
            // The first line is skipped if reading began in the middle of it.
            if std::mem::take(&mut is_partial) || count == 0 {
                return;
            }
            if last.len() == count {
                last.pop_front();
            }
            last.push_back(line);
        });
        if bytes.len() < READ_BYTES {
            return Ok(last);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::OpenOptions, io::Write};

    use super::*;

    struct Log {
        _folder: tempfile::TempDir,
        path: PathBuf,
    }

    impl Log {
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("console.log");
            Self {
                _folder: folder,
                path,
            }
        }

        fn append(&self, text: &str) {
            let mut file = OpenOptions::new()
                .create(true)
                .append(true)
                .open(&self.path)
                .unwrap();
            file.write_all(text.as_bytes()).unwrap();
        }

        fn rotate(&self) {
            std::fs::rename(&self.path, rotated_path(&self.path)).unwrap();
        }
    }

    /// Polls until there is nothing more to read, and returns all lines.
    fn drain(tail: &mut Tail) -> Vec<String> {
        let mut lines = Vec::new();
        loop {
            let new = tail.poll().unwrap();
            lines.extend(new.lines);
            if !new.has_more {
                return lines;
            }
        }
    }

    #[test]
    fn the_last_lines_are_returned_first_and_then_only_new_ones() {
        let log = Log::new();
        log.append("one\ntwo\r\nthree\nfo");
        let (mut tail, last) = Tail::open(&log.path, 2).unwrap();
        assert_eq!(last, ["two", "three"]);
        assert!(drain(&mut tail).is_empty(), "an incomplete line is not returned");
        log.append("ur\nfive\n");
        assert_eq!(drain(&mut tail), ["four", "five"]);
        let (_, last) = Tail::open(&log.path, 0).unwrap();
        assert!(last.is_empty());
    }

    #[test]
    fn a_file_that_does_not_exist_yet_is_followed_from_its_first_line() {
        let log = Log::new();
        let (mut tail, last) = Tail::open(&log.path, 5).unwrap();
        assert!(last.is_empty() && !tail.exists());
        assert!(drain(&mut tail).is_empty());
        log.append("first\n");
        assert_eq!(drain(&mut tail), ["first"]);
        assert!(tail.exists());
    }

    #[test]
    fn a_truncated_file_is_read_from_its_start() {
        let log = Log::new();
        log.append("a long first line\nhalf");
        let (mut tail, _) = Tail::open(&log.path, 0).unwrap();
        std::fs::write(&log.path, "new\n").unwrap();
        assert_eq!(drain(&mut tail), ["half", "new"]);
    }

    #[test]
    fn rotation_loses_and_repeats_no_line() {
        let log = Log::new();
        log.append("1\n");
        let (mut tail, _) = Tail::open(&log.path, 0).unwrap();
        let mut seen = Vec::new();
        for round in 0..20 {
            log.append(&format!("{round} before\n"));
            if round % 2 == 0 {
                seen.extend(drain(&mut tail));
            }
            log.append(&format!("{round} unseen\n"));
            log.rotate();
            if round % 3 == 0 {
                seen.extend(drain(&mut tail));
            }
            // After the rotation, the program writes one more line to the renamed file before it creates the new one.
            OpenOptions::new()
                .append(true)
                .open(rotated_path(&log.path))
                .unwrap()
                .write_all(format!("{round} late\n").as_bytes())
                .unwrap();
            log.append(&format!("{round} after\n"));
            seen.extend(drain(&mut tail));
        }
        let expected: Vec<String> = (0..20)
            .flat_map(|round| ["before", "unseen", "late", "after"].map(|word| format!("{round} {word}")))
            .collect();
        assert_eq!(seen, expected);
    }

    #[test]
    fn missing_last_lines_come_from_the_rotated_file() {
        let log = Log::new();
        log.append("1\n2\n3\n");
        log.rotate();
        log.append("4\n");
        let (mut tail, last) = Tail::open(&log.path, 3).unwrap();
        assert_eq!(last, ["2", "3", "4"]);
        assert!(drain(&mut tail).is_empty());
    }

    #[test]
    fn long_lines_are_truncated_and_invalid_utf8_is_replaced() {
        let log = Log::new();
        let (mut tail, _) = Tail::open(&log.path, 0).unwrap();
        let endless = "x".repeat(3 * READ_BYTES);
        log.append(&format!("{endless}\n\u{1b}[31mred\u{1b}[0m\n"));
        OpenOptions::new()
            .append(true)
            .open(&log.path)
            .unwrap()
            .write_all(b"\xff!\n")
            .unwrap();
        let lines = drain(&mut tail);
        assert_eq!(lines[0].len(), MAX_LINE_BYTES + TRUNCATION_MARK.len());
        assert_eq!(lines[1..], ["\u{1b}[31mred\u{1b}[0m", "\u{fffd}!"]);
    }

    #[test]
    fn only_the_end_of_a_large_file_is_searched_for_the_last_lines() {
        let log = Log::new();
        let line = format!("{}\n", "y".repeat(1_000));
        let count = usize::try_from(MAX_TAIL_BYTES).unwrap() / 1_000 + 100;
        log.append(&line.repeat(count));
        let (_, last) = Tail::open(&log.path, MAX_TAIL_LINES).unwrap();
        assert!(last.len() < count && last.len() > count - 300, "{}", last.len());
        assert!(last.iter().all(|line| line.len() == 1_000), "no partial line");
    }
}
