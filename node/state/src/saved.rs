//! Rebuilds the state from the index files, one file at a time. Starting a node or cutting the log therefore needs
//! memory in proportion to the state, not to the total size of the files.
//!
//! A segment's file contains the whole checkpoint, and the whole of each consumer that has changed. These can take
//! megabytes, yet differ from the previous segment in only a few places. So from log format 4 on, the file is *packed*:
//! it stores the checkpoint and the consumers as patches against their previous versions.
//!
//! In the layout below, `·` separates fields, `{ }*` repeats and `[ ]` is optional. `cut` and `cut_entry` are stored
//! outside the checkpoint's patch, because taking a snapshot changes them.
//!
//! ```text
//! checkpoint = cut · cut_entry · patch
//! delta      = count · { key · exists flag · [patch] }* · the delta without consumers
//! ```

mod patch;

use std::{collections::BTreeMap, sync::Arc};

use bytes::{Bytes, BytesMut};
use wiber_protocol::{
    codec::{DecodeError, Reader},
    ids::LogId,
    put,
};

use self::patch::Signature;
use crate::{
    Checkpoint, Consumer, Delta, Key, RememberedId, SealedSegment, SegmentMeta, Snapshot, State, StateLimits,
    Topic,
    delta::{DeltaSum, SumPurpose},
    journal::Changes,
};

/// The first log format in which an index segment's state may be *packed*: stored as patches against the previous
/// segment.
const PACKED_FORMAT: u32 = 4;

/// Encodes each segment as patches against the previous segment. If this `Packer` did not encode the previous segment,
/// it writes a self-contained file instead.
#[derive(Default)]
pub struct Packer {
    next_index: u64,
    checkpoint: Signature,
    consumers: BTreeMap<Key, Signature>,
}

impl Packer {
    /// Returns the packed checkpoint and delta of a segment, or `None` if its log format has no packed files.
    pub fn pack(&mut self, segment: &SealedSegment) -> Option<[Bytes; 2]> {
        let (after, meta) = (&segment.after, &segment.meta);
        let format = Some(after.log_format()).filter(|format| *format >= PACKED_FORMAT)?;
        if self.next_index != meta.first_index {
            *self = Self::default();
        }
        self.next_index = meta.last.index + 1;
        let (mut checkpoint, mut delta) = (BytesMut::new(), BytesMut::new());
        put!(&mut checkpoint, after.cut, after.cut_entry);
        self.checkpoint = patch::put(&mut checkpoint, &self.checkpoint, &encode_without_cut(after));
        put!(&mut delta, segment.delta.consumers.len() as u64);
        for (key, consumer) in &segment.delta.consumers {
            put!(&mut delta, *key, consumer.is_some());
            let previous = self.consumers.remove(key).unwrap_or_default();
            if let Some(consumer) = consumer {
                let signature = patch::put(&mut delta, &previous, &consumer.encode(format));
                if !signature.is_small() {
                    self.consumers.insert(key.clone(), signature);
                }
            }
        }
        segment.delta.put_with_consumers(&mut delta, format, &Vec::new());
        Some([checkpoint.freeze(), delta.freeze()])
    }
}

fn encode_without_cut(checkpoint: &Checkpoint) -> Bytes {
    let plain = Checkpoint {
        cut: None,
        cut_entry: None,
        ..checkpoint.clone()
    };
    plain.encode()
}

/// A value from an index file, either decoded or still encoded. Decoding is postponed, because the work is wasted if a
/// later file replaces the value.
enum MaybeDecoded<T> {
    Decoded(T),
    Encoded(Bytes),
}

impl<T> MaybeDecoded<T> {
    fn bytes(&self, encode: impl FnOnce(&T) -> Bytes) -> Bytes {
        match self {
            Self::Decoded(value) => encode(value),
            Self::Encoded(bytes) => bytes.clone(),
        }
    }

    fn decode(self, decode: impl FnOnce(Bytes) -> Result<T, DecodeError>) -> Result<T, DecodeError> {
        match self {
            Self::Decoded(value) => Ok(value),
            Self::Encoded(bytes) => decode(bytes),
        }
    }
}

/// The changes that one index segment makes to a [`SavedState`].
pub struct SegmentChanges {
    checkpoint: MaybeDecoded<Checkpoint>,
    cut: (Option<LogId>, Option<u64>),
    consumers: Changes<Key, MaybeDecoded<Arc<Consumer>>>,
    /// The segment's changes, except those to consumers, which are in `consumers`.
    delta: Delta,
}

impl SegmentChanges {
    pub fn new(checkpoint: Checkpoint, mut delta: Delta) -> Self {
        let consumers = std::mem::take(&mut delta.consumers).into_iter();
        Self {
            cut: (checkpoint.cut, checkpoint.cut_entry),
            checkpoint: MaybeDecoded::Decoded(checkpoint),
            consumers: consumers
                .map(|(key, new)| (key, new.map(MaybeDecoded::Decoded)))
                .collect(),
            delta,
        }
    }

    /// See [`Delta::repeated_bytes`].
    pub fn repeated_bytes(&self) -> u64 {
        self.delta.repeated_bytes()
    }
}

impl Delta {
    /// Decodes the delta of [`Packer::pack`] without the previous segment. The result lacks the consumers.
    pub fn read_packed(delta: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(delta);
        for _ in 0..reader.count("consumers")? {
            reader.get::<Key>("consumer")?;
            if reader.flag("consumer exists")? {
                patch::skip(&mut reader)?;
            }
        }
        Self::read(&mut reader)
    }
}

/// A state that is being rebuilt from disk: a snapshot, plus the changes of the later index segments.
pub struct SavedState {
    checkpoint: MaybeDecoded<Checkpoint>,
    /// [`Checkpoint::cut`] and [`Checkpoint::cut_entry`].
    cut: (Option<LogId>, Option<u64>),
    consumers: BTreeMap<Key, MaybeDecoded<Arc<Consumer>>>,
    sum: DeltaSum,
}

impl SavedState {
    /// Begins with the `checkpoint` and the `deltas` of a snapshot.
    pub fn new(checkpoint: Checkpoint, deltas: Vec<Delta>, purpose: SumPurpose) -> Result<Self, DecodeError> {
        let mut saved = Self {
            cut: (checkpoint.cut, checkpoint.cut_entry),
            checkpoint: MaybeDecoded::Decoded(Checkpoint::default()),
            consumers: BTreeMap::new(),
            sum: DeltaSum::new(purpose),
        };
        for delta in deltas {
            saved.add(SegmentChanges::new(Checkpoint::default(), delta))?;
        }
        saved.checkpoint = MaybeDecoded::Decoded(checkpoint);
        Ok(saved)
    }

    /// Notes that the log is deleted up to the position of the snapshot with this `checkpoint`.
    pub fn note_cut(&mut self, checkpoint: &Checkpoint) {
        if checkpoint.cut >= self.cut.0 {
            self.cut = (checkpoint.cut, checkpoint.cut_entry);
        }
    }

    /// Decodes the output of [`Packer::pack`] for the next segment. Fails if the patches were made against a different
    /// state.
    pub fn unpack(&self, checkpoint: Bytes, delta: Bytes) -> Result<SegmentChanges, DecodeError> {
        let mut reader = Reader::new(checkpoint);
        let cut = reader.get("retention cut")?;
        let checkpoint = patch::read(&mut reader, || self.checkpoint.bytes(encode_without_cut))?;
        reader.finish("checkpoint")?;
        let mut reader = Reader::new(delta);
        let consumers = reader.list("consumers", |reader| {
            let key: Key = reader.get("consumer")?;
            if !reader.flag("consumer exists")? {
                return Ok((key, None));
            }
            let known = self.consumers.get(&key);
            let previous = || known.map_or_default(|kept| kept.bytes(|of| of.encode(PACKED_FORMAT)));
            Ok((key, Some(MaybeDecoded::Encoded(patch::read(reader, previous)?))))
        })?;
        Ok(SegmentChanges {
            checkpoint: MaybeDecoded::Encoded(checkpoint),
            cut,
            consumers,
            delta: Delta::read(&mut reader)?,
        })
    }

    /// Adds the changes of the next segment. After an error, the caller must discard `self`.
    pub fn add(&mut self, changes: SegmentChanges) -> Result<(), DecodeError> {
        self.checkpoint = changes.checkpoint;
        // Keep the later `cut`, the point up to which the log was deleted. That is usually the segment's. It is the
        // snapshot's if more of the log was deleted after this segment was saved.
        if changes.cut.0 >= self.cut.0 {
            self.cut = changes.cut;
        }
        for (key, consumer) in changes.consumers {
            match consumer {
                Some(consumer) => self.consumers.insert(key, consumer),
                None => self.consumers.remove(&key),
            };
        }
        self.sum.add(changes.delta)
    }

    fn finish(mut self) -> Result<(Checkpoint, DeltaSum), DecodeError> {
        let mut checkpoint = self.checkpoint.decode(Checkpoint::decode)?;
        (checkpoint.cut, checkpoint.cut_entry) = self.cut;
        for (key, kept) in self.consumers {
            let consumer = kept.decode(|bytes| Consumer::read(key.kind, &mut Reader::new(bytes)))?;
            self.sum.consumers.replay([(key, Some(consumer))]);
        }
        Ok((checkpoint, self.sum))
    }

    /// Builds the state. `ids` fills the dedup window. `segments` describes the segments that were passed to `add`,
    /// oldest first.
    pub fn into_state(
        self,
        limits: StateLimits,
        ids: Vec<RememberedId>,
        mut segments: Vec<SegmentMeta>,
    ) -> Result<State, DecodeError> {
        let (checkpoint, sum) = self.finish()?;
        segments.retain(|meta| checkpoint.cut.is_none_or(|cut| meta.first_index > cut.index));
        State::from_delta_sum(limits, checkpoint, ids, sum, segments, &|_, _| true)
    }

    /// Builds a state that can only replay the next index segment. It lacks the idle topics for which `is_needed` returns
    /// false, and the dedup window ([`State::add_ids`]). Check [`crate::Topics::missed_names`] after the replay.
    pub fn into_partial_state(
        self,
        limits: StateLimits,
        is_needed: &dyn Fn(&str, &Topic) -> bool,
    ) -> Result<State, DecodeError> {
        let (checkpoint, sum) = self.finish()?;
        State::from_delta_sum(limits, checkpoint, Vec::new(), sum, [], is_needed)
    }

    /// Returns the whole state as of the end of the last added segment, in the form of a snapshot without ids.
    pub fn into_full_checkpoint(self) -> Result<Snapshot, DecodeError> {
        let (checkpoint, mut sum) = self.finish()?;
        sum.cut = checkpoint.cut.map(|cut| cut.index);
        Ok(Snapshot {
            checkpoint,
            ids: Vec::new(),
            deltas: vec![sum.into_delta()?],
        })
    }

    /// Returns a snapshot as of the end of the last added segment. With it, the log up to that point can be deleted.
    /// See [`Snapshot::at_cut`].
    pub fn into_cut(self, ids: Vec<RememberedId>, cut_entry: Option<u64>) -> Result<Snapshot, DecodeError> {
        let (checkpoint, mut sum) = self.finish()?;
        sum.cut = checkpoint.applied.map(|at| at.index);
        let snapshot = Snapshot {
            checkpoint,
            ids,
            deltas: vec![sum.into_delta()?],
        };
        Ok(snapshot.at_cut(cut_entry))
    }
}
