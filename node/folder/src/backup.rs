//! Backups: `wiber backup` gets one file from a running node, and [`crate::restore`] makes a new cluster of it.
//!
//! A backup has the same parts as a node's data: the state as of the retention cut, and all later log entries. So it
//! contains the topics with their offsets, the consumer groups and the remembered message ids.
//!
//! ```text
//!  0  magic            8 bytes "WIBERBAK"
//!  8  version u32      the log format minus 1, but at least 1, so that older programs refuse it
//! 12  snapshot_len u32 0 if retention has not deleted anything
//! 16  cluster u128     the cluster that the backup was made of
//! 32  made_at_us i64   in cluster time, since the Unix epoch
//! 40  first_index u64  of the first log entry in the file
//! 48  last_index u64   of the last one
//! 56  snapshot_len u32 its upper half
//! 60  crc32c u32       of bytes 0..60
//! 64  the snapshot, see [`wiber_state::Snapshot`]
//!     the log entries: each with its length as u32, then its bytes, see [`wiber_protocol::entry`]
//!     end: magic u32 "WEND", crc32c u32 of everything before the end, length u64 of the whole file
//! ```
//!
//! Integers are little-endian. A file that was cut off, changed or extended anywhere is refused.

mod piece;
mod times;

use std::{
    fs::File,
    io::{self, BufReader, Read},
    path::Path,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use wiber_protocol::{
    codec::DecodeError,
    entry::Entry,
    ids::{ClusterId, LogId},
};
use wiber_state::Snapshot;
use wiber_storage::MAX_ENTRY_BYTES;

pub use self::piece::{FULL_PIECE_BYTES, Piece, arrival_time_us};
pub use self::times::{BackupKind, BackupTimes};

const MAGIC: &[u8; 8] = b"WIBERBAK";
const VERSION: u32 = wiber_protocol::upkeep::NEWEST_LOG_FORMAT - 1;
pub const HEADER_BYTES: usize = 64;
const END_MAGIC: u32 = u32::from_le_bytes(*b"WEND");
const END_BYTES: usize = 16;

/// Why a file cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("it is not a backup that `wiber backup` wrote; if it is compressed, decompress it first")]
    NotABackup,
    #[error("it has format version {0}, this program reads versions up to {VERSION}")]
    Version(u32),
    #[error("it is incomplete: it ends after {0} bytes")]
    CutOff(u64),
    #[error("it is damaged before byte {at}: {what}")]
    Damaged { at: u64, what: String },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The beginning of a backup file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    pub cluster_id: ClusterId,
    /// The time of the backup, in microseconds since the Unix epoch.
    pub made_at_us: i64,
    pub first_index: u64,
    pub last_index: u64,
}

impl Header {
    /// Decodes the header, and returns it with the length of the snapshot.
    pub fn decode(mut bytes: Bytes) -> Result<(Self, u64), BackupError> {
        if bytes.len() != HEADER_BYTES || !bytes.starts_with(MAGIC) {
            return Err(BackupError::NotABackup);
        }
        let found = crc32c::crc32c(&bytes[..HEADER_BYTES - 4]);
        if found != (&bytes[HEADER_BYTES - 4..]).get_u32_le() {
            return Err(BackupError::Damaged {
                at: HEADER_BYTES as u64,
                what: "the checksum of the header is wrong".to_owned(),
            });
        }
        bytes.advance(MAGIC.len());
        let version = bytes.get_u32_le();
        if !(1..=VERSION).contains(&version) {
            return Err(BackupError::Version(version));
        }
        let lower_half = u64::from(bytes.get_u32_le());
        let header = Self {
            cluster_id: ClusterId(bytes.get_u128_le()),
            made_at_us: bytes.get_i64_le(),
            first_index: bytes.get_u64_le(),
            last_index: bytes.get_u64_le(),
        };
        Ok((header, u64::from(bytes.get_u32_le()) << 32 | lower_half))
    }
}

/// The checksum and the length of the bytes read or written so far.
#[derive(Clone, Copy, Default)]
struct RunningChecksum {
    crc: u32,
    bytes: u64,
}

impl RunningChecksum {
    fn add(&mut self, part: &[u8]) {
        self.crc = crc32c::crc32c_append(self.crc, part);
        self.bytes += part.len() as u64;
    }
}

/// Encodes a backup, part by part.
#[derive(Default)]
pub struct Encoder(RunningChecksum);

impl Encoder {
    /// Begins a backup of the log entries `first_index` to `last_index`. Returns the file's header and snapshot.
    pub fn begin(
        cluster_id: ClusterId,
        made_at_us: i64,
        (first_index, last_index): (u64, u64),
        snapshot: &[u8],
        log_format: u32,
    ) -> io::Result<(Self, Bytes)> {
        let snapshot_len = u64::try_from(snapshot.len())
            .map_err(io::Error::other)?
            .to_le_bytes();
        let mut out = BytesMut::with_capacity(HEADER_BYTES + snapshot.len());
        out.put_slice(MAGIC);
        out.put_u32_le(log_format.max(2) - 1);
        out.put_slice(&snapshot_len[..4]);
        out.put_u128_le(cluster_id.0);
        out.put_i64_le(made_at_us);
        out.put_u64_le(first_index);
        out.put_u64_le(last_index);
        out.put_slice(&snapshot_len[4..]);
        out.put_u32_le(crc32c::crc32c(&out));
        out.put_slice(snapshot);
        let mut sum = RunningChecksum::default();
        sum.add(&out);
        Ok((Self(sum), out.freeze()))
    }

    /// Counts bytes of the backup that were encoded earlier, such as a stored header and snapshot.
    pub fn add_encoded(&mut self, bytes: &[u8]) {
        self.0.add(bytes);
    }

    pub fn encode_entries<'a>(&mut self, entries: impl Iterator<Item = &'a Bytes>) -> Bytes {
        let mut out = BytesMut::new();
        put_entries(&mut out, entries);
        self.0.add(&out);
        out.freeze()
    }

    pub fn end(self) -> Bytes {
        let mut out = BytesMut::with_capacity(END_BYTES);
        out.put_u32_le(END_MAGIC);
        out.put_u32_le(self.0.crc);
        out.put_u64_le(self.0.bytes + END_BYTES as u64);
        out.freeze()
    }
}

fn put_entries<'a>(out: &mut BytesMut, entries: impl Iterator<Item = &'a Bytes>) {
    for entry in entries {
        // The length always fits in a `u32`, because the log refuses entries above `MAX_ENTRY_BYTES`.
        out.put_u32_le(u32::try_from(entry.len()).unwrap_or(u32::MAX));
        out.put_slice(entry);
    }
}

/// Reads a backup sequentially. Do not treat the backup as complete until [`Self::next_entry`] has returned `None`.
pub struct Reader<R> {
    input: R,
    sum: RunningChecksum,
    pub header: Header,
    /// The encoded state as of the last log entry that retention has deleted. Empty if retention has not deleted
    /// anything.
    pub snapshot: Bytes,
    /// The log format that the snapshot needs.
    pub log_format: u32,
    /// The position of the last entry read. Before the first read, the position up to which retention has deleted the
    /// log.
    pub last: Option<LogId>,
    /// A restore needs the log at least up to this index, because the snapshot refers to records that were copied into
    /// those entries.
    pub needed_index: u64,
}

impl<R: Read> Reader<R> {
    pub fn new(mut input: R) -> Result<Self, BackupError> {
        let mut sum = RunningChecksum::default();
        let (header, snapshot_len) = match read_checksummed(&mut input, &mut sum, HEADER_BYTES) {
            Err(BackupError::CutOff(_)) => return Err(BackupError::NotABackup),
            bytes => Header::decode(bytes?)?,
        };
        let snapshot_len = usize::try_from(snapshot_len).map_err(io::Error::other)?;
        let snapshot = read_checksummed(&mut input, &mut sum, snapshot_len)?;
        let (mut last, mut log_format, mut needed_index) = (None, 1, 0);
        if !snapshot.is_empty() {
            let decoded =
                Snapshot::decode(&snapshot).map_err(|error| damage_error(sum, error.to_string()))?;
            if decoded.checkpoint.cut_entry > Some(header.last_index) {
                return Err(damage_error(
                    sum,
                    "the log ends before the copies of the snapshot's records",
                ));
            }
            (last, log_format) = (decoded.checkpoint.applied, decoded.log_format());
            needed_index = decoded.checkpoint.cut_entry.unwrap_or(header.first_index);
        }
        if last.map_or(0, |last| last.index + 1) != header.first_index {
            return Err(damage_error(sum, "the log does not continue the snapshot"));
        }
        Ok(Self {
            input,
            sum,
            header,
            snapshot,
            log_format,
            last,
            needed_index,
        })
    }

    /// Returns the next log entry. After the last one, checks the end of the file and returns `None`.
    pub fn next_entry(&mut self) -> Result<Option<Entry>, BackupError> {
        let next = self.last.map_or(0, |last| last.index + 1);
        if next > self.header.last_index {
            return self.check_end().map(|()| None);
        }
        let len = read_checksummed(&mut self.input, &mut self.sum, 4)?.get_u32_le() as usize;
        if len > MAX_ENTRY_BYTES {
            return Err(damage_error(self.sum, format!("an entry of {len} bytes")));
        }
        let bytes = read_checksummed(&mut self.input, &mut self.sum, len)?;
        let entry =
            Entry::decode(bytes).map_err(|error: DecodeError| damage_error(self.sum, error.to_string()))?;
        let is_next =
            entry.log_id.index == next && self.last.is_none_or(|last| last.term <= entry.log_id.term);
        if !is_next {
            return Err(damage_error(
                self.sum,
                format!("{:?} instead of entry {next}", entry.log_id),
            ));
        }
        self.last = Some(entry.log_id);
        Ok(Some(entry))
    }

    fn check_end(&mut self) -> Result<(), BackupError> {
        let before = self.sum;
        let mut end = read_checksummed(&mut self.input, &mut self.sum, END_BYTES)?;
        let found = (end.get_u32_le(), end.get_u32_le(), end.get_u64_le());
        if found != (END_MAGIC, before.crc, self.sum.bytes) {
            return Err(damage_error(self.sum, "the checksum of the file is wrong"));
        }
        match self.input.read(&mut [0])? {
            0 => Ok(()),
            _ => Err(damage_error(self.sum, "more bytes follow after the end")),
        }
    }
}

/// Opens the backup file `path`.
pub fn open(path: &Path) -> Result<Reader<BufReader<File>>, BackupError> {
    Reader::new(BufReader::with_capacity(1 << 20, File::open(path)?))
}

/// Reads the whole backup file `path`, and returns its header if nothing is missing or damaged.
pub fn check(path: &Path) -> Result<Header, BackupError> {
    let mut reader = open(path)?;
    while reader.next_entry()?.is_some() {}
    Ok(reader.header)
}

/// Reads exactly `len` bytes. The buffer grows only as bytes are read, because a damaged file can contain a wrong
/// `len`.
fn read_checksummed(
    input: &mut impl Read,
    sum: &mut RunningChecksum,
    len: usize,
) -> Result<Bytes, BackupError> {
    let mut bytes = Vec::new();
    input.take(len as u64).read_to_end(&mut bytes)?;
    sum.add(&bytes);
    if bytes.len() < len {
        return Err(BackupError::CutOff(sum.bytes));
    }
    Ok(bytes.into())
}

fn damage_error(sum: RunningChecksum, what: impl Into<String>) -> BackupError {
    BackupError::Damaged {
        at: sum.bytes,
        what: what.into(),
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::{entry::EntryKind, ids::GroupId};
    use wiber_state::Checkpoint;

    use super::*;

    fn entry(term: u64, index: u64) -> Bytes {
        let log_id = LogId { term, index };
        let entry = Entry::encode(GroupId(0), log_id, EntryKind::Blank, (0, false), &[]);
        entry.bytes().clone()
    }

    /// Returns a backup with a snapshot up to entry 4, and the entries 5 to 7.
    fn backup() -> Vec<u8> {
        let snapshot = Snapshot {
            checkpoint: Checkpoint {
                applied: Some(LogId { term: 1, index: 4 }),
                ..Checkpoint::default()
            },
            ..Snapshot::default()
        };
        let (mut encoder, begin) =
            Encoder::begin(ClusterId(9), 17, (5, 7), &snapshot.encode().unwrap(), 1).unwrap();
        let entries = [entry(1, 5), entry(1, 6), entry(3, 7)];
        [begin, encoder.encode_entries(entries.iter()), encoder.end()].concat()
    }

    fn read_all(bytes: &[u8]) -> Result<Vec<LogId>, BackupError> {
        let mut reader = Reader::new(bytes)?;
        let mut found = Vec::new();
        while let Some(entry) = reader.next_entry()? {
            found.push(entry.log_id);
        }
        Ok(found)
    }

    #[test]
    fn a_backup_is_read_back() {
        let backup = backup();
        let header = Reader::new(&backup[..]).unwrap().header;
        assert_eq!((header.cluster_id, header.made_at_us), (ClusterId(9), 17));
        let expected = [(1, 5), (1, 6), (3, 7)].map(|(term, index)| LogId { term, index });
        assert_eq!(read_all(&backup).unwrap(), expected);
    }

    #[test]
    fn every_changed_bit_and_every_other_length_is_refused() {
        let good = backup();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(read_all(&bad).is_err(), "bit {bit}");
        }
        for len in 0..good.len() {
            let error = read_all(&good[..len]).unwrap_err();
            let expected = if len < HEADER_BYTES {
                "not a backup"
            } else {
                "incomplete"
            };
            assert!(error.to_string().contains(expected), "{len} bytes: {error}");
        }
        let error = read_all(&[&good[..], b"x"].concat()).unwrap_err();
        assert!(error.to_string().contains("more bytes follow"), "{error}");
    }

    #[test]
    fn a_backup_that_ends_before_the_entry_of_its_cut_is_refused() {
        let mut snapshot = Snapshot::default();
        snapshot.checkpoint.applied = Some(LogId { term: 1, index: 4 });
        let snapshot = snapshot.at_cut(Some(7)).encode().unwrap();
        for last in [6, 7] {
            let (_, begin) = Encoder::begin(ClusterId(9), 17, (5, last), &snapshot, 1).unwrap();
            assert_eq!(Reader::new(&begin[..]).is_ok(), last == 7);
        }
    }

    #[test]
    fn a_missing_or_repeated_entry_is_refused() {
        for entries in [
            [entry(1, 0), entry(1, 2)],
            [entry(1, 0), entry(1, 0)],
            [entry(2, 0), entry(1, 1)],
        ] {
            let (mut encoder, begin) = Encoder::begin(ClusterId(9), 17, (0, 1), &[], 1).unwrap();
            let backup = [begin, encoder.encode_entries(entries.iter()), encoder.end()].concat();
            let error = read_all(&backup).unwrap_err();
            assert!(error.to_string().contains("instead of entry 1"), "{error}");
        }
    }

    /// Files of version 1 must stay readable, so the bytes that this test expects must never change.
    #[test]
    fn version_1_is_these_bytes() {
        let (encoder, begin) = Encoder::begin(ClusterId(9), 17, (0, 0), &[], 1).unwrap();
        let hex = |bytes: &[u8]| {
            let pairs: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            pairs.concat()
        };
        assert_eq!(
            hex(&begin[..60]),
            concat!(
                "574942455242414b0100000000000000090000000000000000000000000000001100000000000000",
                "0000000000000000000000000000000000000000"
            )
        );
        assert_eq!(hex(&encoder.end()[..4]), "57454e44");
    }
}
