//! A piece of a continuous backup: committed log entries that follow those of a backup file or of another piece.
//!
//! ```text
//!  0  magic         8 bytes "WIBERLOG"
//!  8  cluster u128
//! 24  time_us i64   the cluster was at the last entry at this cluster time
//! 32  first u64     the index of the first entry
//! 40  previous u32  the checksum of the entry before it, or 0 if that is unknown
//! 44  the entries, as in a backup file
//!     crc32c u32    of everything before
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use wiber_protocol::{
    entry::{Entry, EntryKind},
    ids::ClusterId,
    record::Batch,
};

use super::BackupError;

const MAGIC: &[u8; 8] = b"WIBERLOG";
const HEADER_BYTES: usize = 44;
/// A continuous backup is sent in pieces. A node stops adding entries to a piece once it has reached this size.
pub const FULL_PIECE_BYTES: usize = 8 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    pub cluster_id: ClusterId,
    pub time_us: i64,
    pub first_index: u64,
    pub previous: Option<u32>,
    /// Empty if the log has nothing new.
    pub entries: Vec<Entry>,
}

impl Piece {
    pub fn encode(&self) -> Bytes {
        let bytes: usize = self.entries.iter().map(|entry| 4 + entry.bytes().len()).sum();
        let mut out = BytesMut::with_capacity(HEADER_BYTES + bytes + 4);
        out.put_slice(MAGIC);
        out.put_u128_le(self.cluster_id.0);
        out.put_i64_le(self.time_us);
        out.put_u64_le(self.first_index);
        out.put_u32_le(self.previous.unwrap_or(0));
        super::put_entries(&mut out, self.entries.iter().map(Entry::bytes));
        out.put_u32_le(crc32c::crc32c(&out));
        out.freeze()
    }

    pub fn decode(mut bytes: Bytes) -> Result<Self, BackupError> {
        let at = bytes.len() as u64;
        let damaged = |what: &dyn ToString| BackupError::Damaged {
            at,
            what: what.to_string(),
        };
        if bytes.len() < HEADER_BYTES + 4 {
            return Err(BackupError::CutOff(at));
        }
        let checksum = bytes.split_off(bytes.len() - 4).get_u32_le();
        if checksum != crc32c::crc32c(&bytes) || bytes.split_to(8) != MAGIC[..] {
            return Err(damaged(&"the checksum is wrong"));
        }
        let mut piece = Self {
            cluster_id: ClusterId(bytes.get_u128_le()),
            time_us: bytes.get_i64_le(),
            first_index: bytes.get_u64_le(),
            previous: Some(bytes.get_u32_le()).filter(|checksum| *checksum != 0),
            entries: Vec::new(),
        };
        while !bytes.is_empty() {
            let len = bytes.try_get_u32_le().map_or(usize::MAX, |len| len as usize);
            let entry =
                Entry::decode(bytes.split_to(len.min(bytes.len()))).map_err(|error| damaged(&error))?;
            if entry.log_id.index != piece.first_index + piece.entries.len() as u64 {
                return Err(damaged(&"the entries are out of order"));
            }
            piece.entries.push(entry);
        }
        Ok(piece)
    }
}

/// Returns when the entry's latest record arrived, in cluster time (microseconds since the Unix epoch). This is within
/// milliseconds of the entry's commit. Copied records are ignored. Returns `None` if no record is left.
pub fn arrival_time_us(entry: &Entry) -> Option<i64> {
    let batch = (entry.kind == EntryKind::Records).then(|| Batch::decode(entry.payload()).ok())??;
    let own = batch.records.iter().filter(|record| !record.extras().is_copy());
    let (_, time_us) = own
        .map(|record| (record.synchronised, record.corrected_us))
        .max()?;
    Some(time_us)
}

#[cfg(test)]
mod tests {
    use wiber_protocol::ids::{GroupId, LogId};

    use super::*;

    #[test]
    fn a_piece_is_read_back_and_any_damage_is_found() {
        let entry = |index| {
            Entry::encode(
                GroupId(0),
                LogId { term: 2, index },
                EntryKind::Blank,
                (0, false),
                &[],
            )
        };
        let piece = Piece {
            cluster_id: ClusterId(9),
            time_us: 17,
            first_index: 5,
            previous: Some(3),
            entries: vec![entry(5), entry(6)],
        };
        let good = piece.encode();
        assert_eq!(Piece::decode(good.clone()).unwrap(), piece);
        for at in 0..good.len() {
            let mut bad = good.to_vec();
            bad[at] ^= 4;
            assert!(
                Piece::decode(bad.into()).is_err() && Piece::decode(good.slice(..at)).is_err(),
                "byte {at}"
            );
        }
    }
}
