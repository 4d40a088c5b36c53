//! Remembers marks (term, checksum and running hash) of log entries that retention has deleted.
//!
//! The problem: two nodes can compare their logs only at entries that both have. If node A was down for long, node B
//! might have deleted all shared entries. B's snapshot would then overwrite A's log unchecked, even if A has
//! conflicting committed entries.
//!
//! The method: within a term, one leader writes all entries, so two logs can only diverge at the start of a term.
//! Before retention deletes entries, each node saves the marks of the first entries of every term in the deleted range.
//! A mark includes a hash over the whole log up to its entry, so it also covers earlier terms.

use std::{io, path::PathBuf, sync::Arc};

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use wiber_folder::atomic_file::{AtomicFiles, is_disk_full};
use wiber_protocol::codec::{DecodeError, Reader};
use wiber_storage::{Log, Mark};

use super::compare::NO_HASH;

/// For each term, the fingerprints of this many of its first entries are kept after the entries are deleted. One is not
/// enough: a term starts with entries without records, and those can be identical in two logs that then diverge.
pub(super) const MARKS_PER_TERM: u8 = 16;
/// Maximum number of remembered marks (fingerprints of deleted log entries). The oldest ones are dropped. This is
/// enough for 256 terms.
const MAX_MARKS: usize = 4_096;

/// The format version of the file that stores the marks of deleted entries.
const VERSION: u32 = 1;

/// The marks (terms and hashes) of deleted log entries, and the file that holds them.
pub(crate) struct DeletedEntries {
    files: Arc<dyn AtomicFiles>,
    path: PathBuf,
    marks: Mutex<Marks>,
}

impl DeletedEntries {
    /// Reads the marks (terms and hashes) of the deleted entries of `log` from the file `path`. Starts without marks if
    /// the file is damaged, or if it does not cover all the deleted entries.
    pub(crate) fn open(files: Arc<dyn AtomicFiles>, path: PathBuf, log: &Log) -> io::Result<Self> {
        let saved = files.read(&path)?.map(|bytes| Marks::decode(bytes.into()));
        let saved = match saved.transpose() {
            Ok(saved) => saved,
            Err(error) => {
                tracing::warn!(target: "storage", "replacing the damaged {}: {error}", path.display());
                let replaced = files.replace(&path, &Marks::default().encode());
                replaced.or_else(|error| if is_disk_full(&error) { Ok(()) } else { Err(error) })?;
                None
            }
        };
        let marks = saved.filter(|marks| marks.end_index >= first_index(log));
        Ok(Self {
            files,
            path,
            marks: Mutex::new(marks.unwrap_or_default()),
        })
    }

    /// Returns the mark (term and hashes) of the deleted entry at `index`. If only the term is known, the mark's `from`
    /// is [`NO_HASH`].
    pub(super) fn mark(&self, index: u64) -> Option<Mark> {
        self.marks.lock().get(index)
    }

    /// Returns the log indexes of the newest marks at or before the index `last`. Returns at most [`MARKS_PER_TERM`]
    /// indexes.
    pub(super) fn newest_mark_indexes(&self, last: u64) -> Vec<u64> {
        let marks = self.marks.lock();
        let known = marks.known.iter().rev().map(|mark| mark.index);
        let known = known.skip_while(|index| *index > last);
        known.take(MARKS_PER_TERM.into()).collect()
    }

    /// Saves the marks (terms and hashes) of the entries up to `last`, which are about to be deleted. Blocks on disk
    /// I/O. On a full disk, the marks are kept in memory only.
    pub(super) fn save_marks(&self, log: &Log, last: u64) -> io::Result<()> {
        let mut marks = self.marks.lock().clone();
        marks.add(log, last)?;
        let saved = self.files.replace(&self.path, &marks.encode());
        *self.marks.lock() = marks;
        saved.or_else(|error| if is_disk_full(&error) { Ok(()) } else { Err(error) })
    }

    /// Forgets the marks (terms and hashes) of all deleted entries. Called when a snapshot replaces the log. The marks
    /// saved in the file are ignored from then on.
    pub(crate) fn forget(&self) {
        *self.marks.lock() = Marks::default();
    }
}

/// The marks (term, checksum and running hash) of the deleted log entries before `end_index`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Marks {
    /// The terms and hashes of selected log entries, sorted by index. From the first item on, the list includes every
    /// entry that starts a new Raft term.
    known: Vec<Mark>,
    end_index: u64,
}

impl Marks {
    fn get(&self, index: u64) -> Option<Mark> {
        let after = self.known.partition_point(|mark| mark.index <= index);
        let nearest = self.known[..after].last().filter(|_| index < self.end_index)?;
        let without_hash = Mark {
            index,
            term: nearest.term,
            from: NO_HASH,
            hash: 0,
            entry_crc: None,
        };
        Some(if nearest.index == index {
            *nearest
        } else {
            without_hash
        })
    }

    /// Adds the marks (terms and hashes) of the entries up to index `last`. Call this before those entries are deleted
    /// from the log.
    fn add(&mut self, log: &Log, last: u64) -> io::Result<()> {
        let first = first_index(log);
        if self.end_index < first {
            *self = Self {
                known: Vec::new(),
                end_index: first,
            };
        }
        let runs = log.terms(self.end_index, last + 1);
        let ends = runs.iter().skip(1).map(|(start, _)| *start).chain([last + 1]);
        for ((start, term), end) in runs.iter().copied().zip(ends) {
            // Find where the term began, because only its first `MARKS_PER_TERM` entries are remembered. If the term's
            // start is already deleted, take the oldest entry remembered for that term.
            let known = self.known.iter().rev().take_while(|mark| mark.term == term);
            let term_start = known.last().map_or(start, |mark| mark.index);
            for index in start..end.min(term_start + u64::from(MARKS_PER_TERM)) {
                let mark = match log.mark(index) {
                    Err(error) if wiber_storage::is_damage(&error) => None,
                    mark => mark?,
                };
                let Some(mark) = mark else {
                    // This entry's mark (its term and hashes) cannot be read, because the entry is damaged or the log
                    // has changed meanwhile. Discard all marks. The next deletion of entries starts a new list.
                    *self = Self::default();
                    return Ok(());
                };
                self.known.push(mark);
            }
        }
        self.end_index = self.end_index.max(last + 1);
        self.known.drain(..self.known.len().saturating_sub(MAX_MARKS));
        Ok(())
    }

    fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u32_le(VERSION);
        out.put_u64_le(self.end_index);
        for mark in &self.known {
            out.put_u64_le(mark.index);
            out.put_u64_le(mark.term);
            out.put_u64_le(mark.from);
            out.put_u64_le(mark.hash);
            out.put_u32_le(mark.entry_crc.unwrap_or(0));
        }
        let checksum = crc32c::crc32c(&out);
        out.put_u32_le(checksum);
        out.freeze()
    }

    fn decode(mut bytes: Bytes) -> Result<Self, DecodeError> {
        let mut checksum = Reader::new(bytes.split_off(bytes.len().saturating_sub(4)));
        let (expected, found) = (checksum.u32("checksum")?, crc32c::crc32c(&bytes));
        if expected != found {
            let what = "marks of deleted entries";
            return Err(DecodeError::Checksum {
                what,
                expected,
                found,
            });
        }
        let mut reader = Reader::new(bytes);
        let version = reader.u32("version")?;
        if version != VERSION {
            let (what, found) = ("version", u64::from(version));
            return Err(DecodeError::Unknown { what, found });
        }
        let end_index = reader.u64("end index")?;
        let mut known = Vec::new();
        while reader.remaining() > 0 {
            known.push(Mark {
                index: reader.u64("index")?,
                term: reader.u64("term")?,
                from: reader.u64("first index of the hash")?,
                hash: reader.u64("hash")?,
                entry_crc: Some(reader.u32("checksum of the entry")?),
            });
        }
        Ok(Self { known, end_index })
    }
}

/// Returns the index of the first log entry that is not deleted. Returns 0 if nothing is deleted.
fn first_index(log: &Log) -> u64 {
    log.purged().map_or(0, |(_, purged)| purged + 1)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use wiber_folder::atomic_file::DiskFiles;
    use wiber_memory_disk::MemoryDisk;
    use wiber_storage::{LogOptions, NoObserver, Stamp, StoredEntry};

    use super::*;

    fn open(disk: &MemoryDisk) -> (Log, DeletedEntries) {
        let options = LogOptions::new(Stamp::default());
        let files = Arc::new(disk.clone());
        let (log, _) =
            Log::open(Path::new("/log"), options, files.clone(), Arc::new(NoObserver)).expect("a log");
        let files = Arc::new(DiskFiles(files));
        let deleted = DeletedEntries::open(files, "/log/deleted".into(), &log).expect("a file");
        (log, deleted)
    }

    /// Calls `work` with a completion callback, and waits until that callback has been called.
    fn run_and_wait(work: impl FnOnce(wiber_storage::Done)) {
        let (sender, done) = std::sync::mpsc::channel();
        work(Box::new(move |result| sender.send(result).expect("a receiver")));
        done.recv().expect("an answer").expect("a working disk");
    }

    /// Deletes the entries up to `last`, as retention does.
    fn delete(log: &Log, deleted: &DeletedEntries, last: u64) {
        deleted.save_marks(log, last).expect("a working disk");
        run_and_wait(|done| log.purge(log.term_of(last).expect("an entry"), last, done));
    }

    #[test]
    fn the_first_entries_of_each_term_are_remembered_after_their_deletion() {
        let disk = MemoryDisk::new();
        let (log, deleted) = open(&disk);
        // Term 1 has the entries 0 to 39, term 2 the entries 40 to 42, and term 5 the others.
        let terms = (0..100).map(|index| {
            (
                index,
                [1, 2, 5][usize::from(index > 39) + usize::from(index > 42)],
            )
        });
        let entries = terms.map(|(index, term)| StoredEntry {
            index,
            term,
            bytes: vec![u8::try_from(index).expect("a small index")].into(),
        });
        run_and_wait(|done| log.append(entries.collect(), done).expect("an open log"));
        let mark = |log: &Log, index| log.mark(index).expect("a working disk");
        let expected: Vec<_> = [0, 15, 40, 42, 43, 58].map(|index| mark(&log, index)).into();
        // The second deletion begins within the first entries of term 5.
        delete(&log, &deleted, 45);
        delete(&log, &deleted, 80);
        log.close();
        let (log, deleted) = open(&disk);
        let found: Vec<_> = [0, 15, 40, 42, 43, 58].map(|index| deleted.mark(index)).into();
        assert_eq!(found, expected);
        let term_only = deleted.mark(70).expect("a known term");
        assert_eq!((term_only.term, term_only.from), (5, NO_HASH));
        assert_eq!(deleted.mark(81), None);
        assert_eq!(deleted.newest_mark_indexes(41)[..4], [41, 40, 15, 14]);

        // Simulate an older Wiber version, which deletes entries without saving their terms and hashes. The terms of
        // those entries are then unknown.
        run_and_wait(|done| log.purge(5, 90, done));
        log.close();
        let (log, deleted) = open(&disk);
        assert_eq!(deleted.mark(43), None);
        delete(&log, &deleted, 95);
        assert_eq!((deleted.mark(90), deleted.mark(91).is_some()), (None, true));
    }

    #[test]
    fn a_damaged_file_is_ignored() {
        let marks = Marks {
            known: vec![Mark {
                index: 3,
                term: 2,
                from: 0,
                hash: 7,
                entry_crc: Some(5),
            }],
            end_index: 9,
        };
        let bytes = marks.encode();
        assert_eq!(Marks::decode(bytes.clone()).as_ref(), Ok(&marks));
        for at in 0..bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 1;
            assert!(Marks::decode(damaged.into()).is_err(), "byte {at}");
            assert!(Marks::decode(bytes.slice(..at)).is_err(), "{at} bytes");
        }
    }
}
