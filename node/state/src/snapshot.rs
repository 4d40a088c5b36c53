//! A snapshot replaces the deleted start of the log. A node reads its own snapshot when it restarts. A follower that
//! needs deleted entries receives the leader's snapshot, and then the remaining log entries.
//!
//! A snapshot contains the state after the last deleted entry. From log format 2 on, that state includes the index of
//! the records that were still live at that entry. `apply` needs this index for later entries.
//!
//! A snapshot never contains the contents of records. Live records survive anyway: before the leader deletes the start
//! of the log, its cleaning task copies them to later entries.

use bytes::{BufMut, Bytes, BytesMut};
use wiber_protocol::codec::{DecodeError, Reader, put_varint};

use crate::{Checkpoint, Delta, RememberedId, delta::DeltaSum};

/// The state after one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    pub checkpoint: Checkpoint,
    /// The message ids in the dedup window, oldest first.
    pub ids: Vec<RememberedId>,
    /// The rest of the state, as a list of changes to apply in order.
    pub deltas: Vec<Delta>,
}

/// An encoded snapshot that still lacks its ids.
pub struct SnapshotEncoder(BytesMut);

impl SnapshotEncoder {
    pub fn finish(self, ids: &[RememberedId]) -> Bytes {
        let mut out = self.0;
        put_varint(&mut out, ids.len() as u64);
        for id in ids {
            id.put(&mut out);
        }
        let crc = crc32c::crc32c(&out);
        out.put_u32_le(crc);
        out.freeze()
    }
}

impl Snapshot {
    /// Notes in the snapshot that the log is deleted up to the snapshot's last entry. `cut_entry` is the log entry that
    /// ordered this deletion (see [`crate::UpkeepState::cut_entry`]).
    #[must_use]
    pub fn at_cut(mut self, cut_entry: Option<u64>) -> Self {
        self.checkpoint.cut = self.checkpoint.applied;
        self.checkpoint.cut_entry = cut_entry;
        self
    }

    /// Encodes the snapshot. Fails if one of its deltas cannot be decoded.
    pub fn encode(&self) -> Result<Bytes, DecodeError> {
        Ok(self.encode_without_ids(self.ids.len())?.finish(&self.ids))
    }

    /// Begins to encode the snapshot, with room for `max_ids`. The caller can then free the snapshot before it loads the ids.
    pub fn encode_without_ids(&self, max_ids: usize) -> Result<SnapshotEncoder, DecodeError> {
        let topic_bytes: usize = self.deltas.iter().map(|delta| delta.topics.len()).sum();
        let mut out = BytesMut::with_capacity((64 << 10) + topic_bytes + max_ids * RememberedId::BYTES);
        let sum = || {
            let mut sum = DeltaSum::default();
            self.deltas.iter().try_for_each(|delta| sum.add(delta.clone()))?;
            sum.cut = self.checkpoint.cut.map(|cut| cut.index);
            Ok::<_, DecodeError>(sum)
        };
        if self.is_format_2() {
            self.checkpoint.encode_into(&mut out, None);
            match &*self.deltas {
                [only] => only.put(&mut out, self.log_format()),
                _ => sum()?.into_delta()?.put(&mut out, self.log_format()),
            }
        } else {
            self.checkpoint
                .encode_into(&mut out, Some(&sum()?.into_topic_ends()?));
        }
        Ok(SnapshotEncoder(out))
    }

    /// Verifies the checksum of an encoded snapshot, and decodes only its checkpoint.
    pub fn checkpoint_of(bytes: &Bytes) -> Result<Checkpoint, DecodeError> {
        Ok(Checkpoint::read(&mut Self::verify_checksum(bytes)?)?.0)
    }

    fn verify_checksum(bytes: &Bytes) -> Result<Reader, DecodeError> {
        let Some(body_len) = bytes.len().checked_sub(4) else {
            return Err(DecodeError::Short {
                what: "snapshot",
                need: 4,
                have: bytes.len(),
            });
        };
        let expected = Reader::new(bytes.slice(body_len..)).u32("snapshot checksum")?;
        let found = crc32c::crc32c(&bytes[..body_len]);
        if found != expected {
            return Err(DecodeError::Checksum {
                what: "snapshot",
                expected,
                found,
            });
        }
        Ok(Reader::new(bytes.slice(..body_len)))
    }

    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let (mut snapshot, ids) = Self::decode_without_ids(bytes)?;
        snapshot.ids = Self::decode_ids(ids)?;
        Ok(snapshot)
    }

    /// Like [`Self::decode`], but returns the ids still encoded. They lie right before the checksum.
    pub fn decode_without_ids(bytes: &Bytes) -> Result<(Self, Bytes), DecodeError> {
        let mut reader = Self::verify_checksum(bytes)?;
        let (checkpoint, ends) = Checkpoint::read(&mut reader)?;
        let delta = match ends {
            Some(ends) => Delta::from_old_snapshot(&checkpoint, &ends),
            None => Delta::read(&mut reader)?,
        };
        let count = reader.count("snapshot ids")?;
        let ids = reader.take("snapshot ids", count * RememberedId::BYTES)?;
        reader.finish("snapshot")?;
        let snapshot = Self {
            checkpoint,
            ids: Vec::new(),
            deltas: vec![delta],
        };
        Ok((snapshot, ids))
    }

    pub fn decode_ids(bytes: Bytes) -> Result<Vec<RememberedId>, DecodeError> {
        let mut ids = Vec::with_capacity(bytes.len() / RememberedId::BYTES);
        let mut reader = Reader::new(bytes);
        while reader.remaining() > 0 {
            ids.push(RememberedId::read(&mut reader)?);
        }
        Ok(ids)
    }
}
