//! Saves the vote, the log's start and the commit position, each in its own file.
//!
//! Each file has two slots in different pages, and a save overwrites only the older slot. If a crash interrupts the
//! save, the other slot is still valid. After the sync, the new record is also copied to the other slot. Without the
//! copy, damage to the new record would bring the previous record back.
//!
//! A new file is written under a temporary name, and renamed when it is complete.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;

use crate::{
    api::MAX_VOTE_BYTES,
    disk::{Disk, DiskFile},
    entry::Stamp,
    error::{OpenError, damaged},
    failure::{Failure, with_context},
    format::{FIRST_VERSION, HeaderError, Mismatch, NEWEST_VERSION, check_crc, u32_at, u64_at, u128_at},
    lost_tail::LostTail,
};

const SLOT_MAGIC: u32 = u32::from_le_bytes(*b"WSLT");
pub(crate) const SLOT_BYTES: usize = 128;
const SLOT_SPACING_BYTES: u64 = 4096;
const FILE_BYTES: u64 = 2 * SLOT_SPACING_BYTES;
const VERSION_OFFSET: usize = 4;
const PAYLOAD_OFFSET: usize = 48;
/// The payload length that the `start` file declares in its header. A [`LostTail`] is stored beyond this length, so
/// that earlier releases ignore it.
const START_BYTES: usize = 32;

/// Which value a file stores. The file contains the variant's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum SlotKind {
    Vote = 1,
    Start = 2,
    Committed = 3,
}

impl SlotKind {
    pub(crate) fn file_name(self) -> &'static str {
        match self {
            Self::Vote => "vote",
            Self::Start => "start",
            Self::Committed => "committed",
        }
    }
}

/// An open file that stores one small value twice, in two slots, so that a crash during a write leaves one of them
/// valid.
pub(crate) struct Slots {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    kind: SlotKind,
    stamp: Stamp,
    sequence: u64,
    /// The format version in which the next slot is written.
    pub(crate) version: u32,
    /// The expected contents of the two slots. Scrubbing compares the file with these bytes.
    written: [[u8; SLOT_BYTES]; 2],
    /// Whether opening has found a damaged slot, which [`Slots::scrub`] has not reported yet.
    was_damaged: bool,
}

impl Slots {
    /// Creates the file with `payload` in both slots, and syncs it. The caller must then sync the folder. Otherwise a
    /// crash could remove the file.
    pub(crate) fn create(
        disk: &dyn Disk,
        dir: &Path,
        kind: SlotKind,
        stamp: Stamp,
        payload: &[u8],
    ) -> Result<Self, Failure> {
        let path = dir.join(kind.file_name());
        let written = [2, 1].map(|sequence| encode(FIRST_VERSION, kind, stamp, sequence, payload));
        let file = match replace(disk, &path, &written) {
            // The disk has no space for a temporary file, so overwrite the commit position's file in place. Otherwise a
            // node with a full disk could not start after a power failure has damaged both copies in this file.
            Err(failure) if failure.is_full() && kind == SlotKind::Committed => {
                let file = disk.open(&path).map_err(|_| failure)?;
                with_context("write", &path, file.write_at(&contents(&written), 0))?;
                with_context("sync", &path, file.sync_all())?;
                file
            }
            replaced => replaced?,
        };
        Ok(Self {
            file,
            path,
            kind,
            stamp,
            sequence: 2,
            version: FIRST_VERSION,
            written,
            was_damaged: false,
        })
    }

    /// Writes the file again if it is missing or differs from what was written. Returns its path if it was damaged.
    pub(crate) fn scrub(&mut self, disk: &dyn Disk) -> Result<Option<PathBuf>, Failure> {
        // Open the file anew, because the existing handle would not notice that the file was deleted.
        let found = disk.open(&self.path).and_then(|file| file.read_all());
        if found.is_ok_and(|found| found == contents(&self.written)) && !self.was_damaged {
            return Ok(None);
        }
        self.file = replace(disk, &self.path, &self.written)?;
        let dir = self.path.parent().unwrap_or(&self.path);
        // Until the folder is synced, a crash could lose the new file, so the writer must not continue after an error
        // here. `io::Error::other` hides the error's kind, so that even a full disk is fatal instead of being retried.
        with_context("fsync", dir, disk.sync_dir(dir).map_err(io::Error::other))?;
        self.was_damaged = false;
        Ok(Some(self.path.clone()))
    }

    /// Opens the file and returns its newest valid record.
    pub(crate) fn open(
        disk: &dyn Disk,
        dir: &Path,
        kind: SlotKind,
        stamp: Stamp,
    ) -> Result<(Self, Bytes), OpenError> {
        let path = dir.join(kind.file_name());
        let file = with_context("open", &path, disk.open(&path))?;
        let size = with_context("size", &path, file.size_bytes())?;
        let mut version = FIRST_VERSION;
        let mut newest: Option<((u64, bool), Bytes)> = None;
        let mut mismatch = Mismatch::new(format!("{FILE_BYTES} bytes"), format!("{size} bytes"));
        let mut valid = [None; 2];
        for (at, valid) in [0, SLOT_SPACING_BYTES].into_iter().zip(&mut valid) {
            let mut bytes = [0; SLOT_BYTES];
            if size < at + SLOT_BYTES as u64 {
                continue;
            }
            with_context("read", &path, file.read_at(&mut bytes, at))?;
            // Pick the valid slot with the highest sequence number.
            //
            // Each save writes the original to `slot_position(sequence)`, and a copy to the other slot. Prefer the
            // original. If only the copy is valid, add one to the sequence number, so that `slot_position` points to
            // the copy.
            let decoded = decode(&bytes, kind, stamp);
            *valid = decoded.is_ok().then_some(bytes);
            match decoded.map(|(sequence, payload)| ((sequence, slot_position(sequence) == at), payload)) {
                Ok((sequence, payload)) if newest.as_ref().is_none_or(|(best, _)| *best < sequence) => {
                    newest = Some((sequence, payload));
                    version = u32_at(&bytes, VERSION_OFFSET);
                }
                Ok(_) => {}
                Err(error) => mismatch = error.into_torn(&path, stamp)?,
            }
        }
        let Some(((sequence, is_original), payload)) = newest else {
            let expected = format!("at least one valid slot ({})", mismatch.expected);
            return Err(damaged(&path, 0, Mismatch { expected, ..mismatch }));
        };
        Ok((
            Self {
                file,
                path,
                kind,
                stamp,
                sequence: sequence + u64::from(!is_original),
                version,
                written: valid.map(|slot| slot.or(valid[0]).or(valid[1]).unwrap_or([0; SLOT_BYTES])),
                was_damaged: valid.contains(&None),
            },
            payload,
        ))
    }

    /// Writes `payload` to the slot with the older record. The new record is durable after [`Slots::sync`].
    pub(crate) fn write(&mut self, payload: &[u8]) -> Result<(), Failure> {
        let sequence = self.sequence + 1;
        let slot = encode(self.version, self.kind, self.stamp, sequence, payload);
        let written = self.write_slot(slot, sequence);
        with_context("write", &self.path, written).map_err(Failure::mark_repeatable)?;
        // Advance the sequence only after a successful write. After a failed write, the next write must use the same
        // slot again, because the other slot has the newest record.
        self.sequence = sequence;
        Ok(())
    }

    fn write_slot(&mut self, slot: [u8; SLOT_BYTES], sequence: u64) -> io::Result<()> {
        self.file.write_at(&slot, slot_position(sequence))?;
        self.written[usize::from(slot_position(sequence) > 0)] = slot;
        Ok(())
    }

    /// Writes and syncs `payload`, and then copies it to the other slot. The copy is durable after the next sync.
    pub(crate) fn save(&mut self, payload: &[u8]) -> Result<(), Failure> {
        self.write(payload)?;
        self.sync()?;
        let slot = encode(self.version, self.kind, self.stamp, self.sequence, payload);
        let written = self.write_slot(slot, self.sequence + 1);
        match with_context("write", &self.path, written) {
            // Ignore a full disk here. This write was only a second copy: the first copy is already durable.
            Err(failure) if failure.is_full() => Ok(()),
            written => written,
        }
    }

    /// Like [`Slots::save`], but also syncs the copy.
    pub(crate) fn save_and_sync_both(&mut self, payload: &[u8]) -> Result<(), Failure> {
        self.save(payload)?;
        self.sync()
    }

    pub(crate) fn sync(&self) -> Result<(), Failure> {
        with_context("fdatasync", &self.path, self.file.sync_data())
    }
}

/// Returns the bytes of a whole file that contains these two slots.
fn contents(slots: &[[u8; SLOT_BYTES]; 2]) -> Vec<u8> {
    let padding = (SLOT_BYTES as u64..SLOT_SPACING_BYTES).map(|_| 0);
    slots
        .iter()
        .flat_map(|slot| slot.iter().copied().chain(padding.clone()))
        .collect()
}

/// Atomically creates or replaces the file at `path`: writes `slots` to a temporary file, syncs it and renames it.
fn replace(
    disk: &dyn Disk,
    path: &Path,
    slots: &[[u8; SLOT_BYTES]; 2],
) -> Result<Arc<dyn DiskFile>, Failure> {
    let temp = path.with_extension("tmp");
    let file = match disk.create(&temp) {
        // Reuse the temporary file that an earlier attempt left behind when it failed on a full disk.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => disk.open(&temp),
        created => created,
    };
    let file = with_context("create", &temp, file)?;
    with_context("write", &temp, file.write_at(&contents(slots), 0))?;
    with_context("sync", &temp, file.sync_all())?;
    with_context("rename", &temp, disk.rename(&temp, path))?;
    Ok(file)
}

fn slot_position(sequence: u64) -> u64 {
    (sequence % 2) * SLOT_SPACING_BYTES
}

fn encode(version: u32, kind: SlotKind, stamp: Stamp, sequence: u64, payload: &[u8]) -> [u8; SLOT_BYTES] {
    debug_assert!(payload.len() <= MAX_VOTE_BYTES, "the log refuses larger votes");
    let mut out = [0; SLOT_BYTES];
    let len = if kind == SlotKind::Start {
        START_BYTES
    } else {
        payload.len()
    };
    let len = u32::try_from(len).unwrap_or(u32::MAX);
    out[0..4].copy_from_slice(&SLOT_MAGIC.to_le_bytes());
    out[4..8].copy_from_slice(&version.to_le_bytes());
    out[8..16].copy_from_slice(&sequence.to_le_bytes());
    out[16..32].copy_from_slice(&stamp.cluster.to_le_bytes());
    out[32..36].copy_from_slice(&stamp.group.to_le_bytes());
    out[36..40].copy_from_slice(&(kind as u32).to_le_bytes());
    out[40..44].copy_from_slice(&len.to_le_bytes());
    out[PAYLOAD_OFFSET..PAYLOAD_OFFSET + payload.len()].copy_from_slice(payload);
    let crc = crc32c::crc32c(&out[..124]);
    out[124..128].copy_from_slice(&crc.to_le_bytes());
    out
}

fn decode(bytes: &[u8; SLOT_BYTES], kind: SlotKind, expected: Stamp) -> Result<(u64, Bytes), HeaderError> {
    let torn =
        |expected: &str, found: u32| HeaderError::Torn(Mismatch::new(expected, format!("{found:08x}")));
    let magic = u32_at(bytes, 0);
    if magic != SLOT_MAGIC {
        return Err(torn(&format!("slot magic {SLOT_MAGIC:08x}"), magic));
    }
    check_crc("slot", crc32c::crc32c(&bytes[..124]), u32_at(bytes, 124)).map_err(HeaderError::Torn)?;
    let version = u32_at(bytes, VERSION_OFFSET);
    if !(FIRST_VERSION..=NEWEST_VERSION).contains(&version) {
        return Err(HeaderError::Version(version));
    }
    let stamp = Stamp {
        cluster: u128_at(bytes, 16),
        group: u32_at(bytes, 32),
    };
    if stamp != expected {
        return Err(HeaderError::Stamp(stamp));
    }
    let found_kind = u32_at(bytes, 36);
    if found_kind != kind as u32 {
        return Err(torn(&format!("a {} slot", kind.file_name()), found_kind));
    }
    let len = u32_at(bytes, 40) as usize
        + if kind == SlotKind::Start {
            LostTail::BYTES
        } else {
            0
        };
    if len > MAX_VOTE_BYTES {
        return Err(torn("a record of at most 64 bytes", u32_at(bytes, 40)));
    }
    Ok((
        u64_at(bytes, 8),
        Bytes::copy_from_slice(&bytes[PAYLOAD_OFFSET..PAYLOAD_OFFSET + len]),
    ))
}

/// The start of the log, as saved in the `start` file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Start {
    /// The first index that is not purged.
    pub(crate) first_index: u64,
    /// The term of the entry before `first_index`. `None` if the log was never purged.
    pub(crate) purged_term: Option<u64>,
    /// Where the log ended when this struct was saved. If that is above `first_index`, the log had entries, so recovery
    /// treats an empty log as data loss.
    pub(crate) log_end: u64,
}

impl Start {
    pub(crate) fn encode(&self, lost: Option<LostTail>) -> [u8; START_BYTES + LostTail::BYTES] {
        let mut out = [0; START_BYTES + LostTail::BYTES];
        out[START_BYTES..].copy_from_slice(&LostTail::encode(lost));
        out[0..8].copy_from_slice(&self.first_index.to_le_bytes());
        out[8..16].copy_from_slice(&u64::from(self.purged_term.is_some()).to_le_bytes());
        out[16..24].copy_from_slice(&self.purged_term.unwrap_or(0).to_le_bytes());
        out[24..32].copy_from_slice(&self.log_end.to_le_bytes());
        out
    }

    /// Decodes where the log starts, and which entries were lost from its end, if any. `slots` and `bytes` are the two
    /// results of [`Slots::open`].
    pub(crate) fn read(slots: &Slots, bytes: &[u8]) -> Result<(Self, Option<LostTail>), OpenError> {
        let start = Self::decode(bytes).ok_or_else(|| {
            damaged(
                &slots.path,
                0,
                Mismatch::new("the log's start", format!("{bytes:02x?}")),
            )
        })?;
        Ok((start, LostTail::decode(&bytes[START_BYTES..])))
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.len() != START_BYTES + LostTail::BYTES || u64_at(bytes, 8) > 1 {
            return None;
        }
        Some(Self {
            first_index: u64_at(bytes, 0),
            purged_term: (u64_at(bytes, 8) == 1).then(|| u64_at(bytes, 16)),
            log_end: u64_at(bytes, 24),
        })
    }

    /// Returns `(term, index)` of the last purged entry.
    pub(crate) fn purged(&self) -> Option<(u64, u64)> {
        self.purged_term.zip(self.first_index.checked_sub(1))
    }
}

/// The commit position, as saved in the `committed` file. The file is not synced, so it may contain an older position
/// after a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Committed {
    pub(crate) term: u64,
    pub(crate) index: u64,
    /// All entries below this index were on disk when the file was written. If one of them is missing, the log has lost
    /// data.
    pub(crate) durable_end: u64,
}

impl Committed {
    /// Creates the record for the commit position `(term, index)`. All entries below `flushed_end` must be on disk.
    pub(crate) fn new(term: u64, index: u64, flushed_end: u64) -> Self {
        Self {
            term,
            index,
            durable_end: flushed_end.min(index.saturating_add(1)),
        }
    }

    pub(crate) fn encode(self) -> [u8; 24] {
        let mut out = [0; 24];
        out[..8].copy_from_slice(&self.term.to_le_bytes());
        out[8..16].copy_from_slice(&self.index.to_le_bytes());
        out[16..].copy_from_slice(&self.durable_end.to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        (bytes.len() == 24).then(|| Self {
            term: u64_at(bytes, 0),
            index: u64_at(bytes, 8),
            durable_end: u64_at(bytes, 16),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: Stamp = Stamp { cluster: 7, group: 2 };

    /// The format of version 1 is final, so do not change the expected bytes.
    #[test]
    fn version_1_is_these_bytes() {
        let bytes = encode(FIRST_VERSION, SlotKind::Vote, STAMP, 6, b"ABCD");
        let hex = bytes
            .iter()
            .fold(String::new(), |text, byte| text + &format!("{byte:02x}"));
        assert_eq!(
            hex,
            concat!(
                "57534c540100000006000000000000000700000000000000000000000000000002000000010000000400000000000000",
                "414243440000000000000000000000000000000000000000000000000000000000000000000000000000000000000000",
                "000000000000000000000000000000000000000000000000000000001da4e3b5"
            )
        );
    }

    #[test]
    fn a_slot_is_read_back_and_any_flipped_byte_is_detected() {
        let bytes = encode(FIRST_VERSION, SlotKind::Vote, STAMP, 6, b"ABCD");
        assert_eq!(
            decode(&bytes, SlotKind::Vote, STAMP),
            Ok((6, Bytes::from_static(b"ABCD")))
        );
        assert!(matches!(
            decode(&bytes, SlotKind::Start, STAMP),
            Err(HeaderError::Torn(_))
        ));
        for at in 0..bytes.len() {
            let mut flipped = bytes;
            flipped[at] ^= 1;
            assert!(
                matches!(decode(&flipped, SlotKind::Vote, STAMP), Err(HeaderError::Torn(_))),
                "byte {at}"
            );
        }
    }

    #[test]
    fn a_start_is_read_back() {
        for purged_term in [None, Some(0), Some(9)] {
            let start = Start {
                first_index: 4,
                purged_term,
                log_end: 7,
            };
            assert_eq!(Start::decode(&start.encode(None)), Some(start));
        }
        assert_eq!(Start::decode(&[0; 31]), None);
        assert_eq!(
            Start {
                first_index: 4,
                purged_term: Some(2),
                log_end: 7
            }
            .purged(),
            Some((2, 3))
        );
    }
}
