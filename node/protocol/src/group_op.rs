//! The encoding of changes to consumer groups.
//!
//! Each change (creation, delivery, acknowledgement, dead letter) is a record in the log, so all nodes apply the same
//! changes in the same order. If a change is refused when it is applied, its sender receives the reason.
//!
//! ```text
//! op = action u8 · group bytes · by action:
//!      create, configure   settings, create: next_offset varint
//!      deliver, ack        ranges varint, { first varint, length - 1 varint }*
//!      dead letter         topic bytes, offset varint
//!      seek, skip          next_offset varint
//! settings = ack_timeout_ms varint · max_deliveries varint
//! ```

use std::ops::RangeInclusive;

use bytes::{BufMut, Bytes, BytesMut};

use crate::{
    codec::{Compact, DecodeError, Reader, Variants, put_bytes, varint_len},
    put, wire, wire_with,
};

/// Maximum length of a consumer group's name, in bytes. Like a topic name, the name has no white space or control
/// characters.
pub const MAX_GROUP_BYTES: usize = 64;
/// The header of a dead letter that names the topic of the original record.
pub const HEADER_DEAD_TOPIC: &str = "dead-topic";
/// Maximum number of offset ranges in one action.
pub const MAX_OP_RANGES: usize = 1_024;

/// The redelivery settings of a consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    /// The time in milliseconds until an unacknowledged record is delivered again. The group prefers another member for
    /// the redelivery, if one is available.
    pub ack_timeout_ms: u64,
    /// The maximum number of deliveries of a record. If the last delivery is not acknowledged either, the record goes
    /// to the dead-letter topic.
    pub max_deliveries: u32,
}

impl Default for GroupSettings {
    fn default() -> Self {
        Self {
            ack_timeout_ms: 30_000,
            max_deliveries: 5,
        }
    }
}

/// A change to a consumer group, stored as a record. A [`GroupAction::DeadLetter`] is stored in the dead-letter topic,
/// every other change in the group's topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOp {
    pub group: String,
    pub action: GroupAction,
}

/// The action of a change to a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupAction {
    /// Creates the group. It has no effect if the group exists.
    Create {
        /// The offset of the first record that the group receives.
        next_offset: u64,
        settings: GroupSettings,
    },
    Configure {
        settings: GroupSettings,
    },
    Delete,
    /// Counts a delivery attempt for these records. The records are delivered only after this action is committed.
    Deliver {
        offsets: Vec<RangeInclusive<u64>>,
    },
    /// Marks these offsets as acknowledged.
    Ack {
        offsets: Vec<RangeInclusive<u64>>,
    },
    /// Stores a copy of the record at `offset` of `topic` in the dead-letter topic, and acknowledges the original.
    DeadLetter {
        topic: String,
        offset: u64,
    },
    /// Moves the group's position to `next_offset`. Earlier records count as acknowledged. All records from
    /// `next_offset` on are delivered, even if they were acknowledged before.
    Seek {
        next_offset: u64,
    },
    /// Skips the records below `next_offset`, because retention has deleted them. Later records keep their state.
    Skip {
        next_offset: u64,
    },
}

wire! { Compact:
    struct GroupSettings { ack_timeout_ms, max_deliveries }
    enum GroupAction {
        0 => Create { settings, next_offset },
        1 => Configure { settings },
        2 => Delete,
        3 => Deliver { offsets },
        4 => Ack { offsets },
        5 => DeadLetter { topic, offset },
        6 => Seek { next_offset },
        7 => Skip { next_offset },
    }
}

wire_with!(
    Compact,
    RangeInclusive<u64>,
    |range, out| put!(out, *range.start(), range.end().saturating_sub(*range.start())),
    |reader, what| reader
        .get(what)
        .map(|(first, more): (u64, u64)| first..=first.saturating_add(more))
);

impl GroupOp {
    pub fn put(&self, out: &mut BytesMut) {
        out.put_u8(self.action.tag());
        put_bytes(out, self.group.as_bytes());
        self.action.put_fields(out);
    }

    /// Returns the number of bytes that [`Self::put`] writes.
    pub fn encoded_len(&self) -> usize {
        let bytes_len = |text: &str| varint_len(text.len() as u64) + text.len();
        let settings_len = |settings: &GroupSettings| {
            varint_len(settings.ack_timeout_ms) + varint_len(u64::from(settings.max_deliveries))
        };
        let action = match &self.action {
            GroupAction::Create {
                next_offset,
                settings,
            } => settings_len(settings) + varint_len(*next_offset),
            GroupAction::Configure { settings } => settings_len(settings),
            GroupAction::Delete => 0,
            GroupAction::Deliver { offsets } | GroupAction::Ack { offsets } => {
                let each = offsets.iter().map(|range| {
                    varint_len(*range.start()) + varint_len(range.end().saturating_sub(*range.start()))
                });
                varint_len(offsets.len() as u64) + each.sum::<usize>()
            }
            GroupAction::DeadLetter { topic, offset } => bytes_len(topic) + varint_len(*offset),
            GroupAction::Seek { next_offset } | GroupAction::Skip { next_offset } => varint_len(*next_offset),
        };
        1 + bytes_len(&self.group) + action
    }

    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let tag = reader.u8("group action")?;
        let group = reader.string("group name")?;
        let action = GroupAction::read_fields(tag, &mut reader)?;
        reader.finish("group op")?;
        Ok(Self { group, action })
    }
}

/// Group listings also show NATS consumers, with this suffix appended to their names. The result cannot collide with a
/// real group, because group names cannot contain a space.
const NATS_SUFFIX: &str = " (NATS)";

/// Returns the name of a NATS consumer in group listings: `<consumer> (NATS)`.
pub fn nats_group(consumer: &str) -> String {
    [consumer, NATS_SUFFIX].concat()
}

/// Returns the consumer's name if `group` has the form `<consumer> (NATS)`. Returns `None` for an ordinary consumer
/// group.
pub fn nats_consumer(group: &str) -> Option<&str> {
    group.strip_suffix(NATS_SUFFIX)
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn group_op() -> impl Strategy<Value = GroupOp> {
        let settings =
            (any::<u64>(), any::<u32>()).prop_map(|(ack_timeout_ms, max_deliveries)| GroupSettings {
                ack_timeout_ms,
                max_deliveries,
            });
        let ranges = proptest::collection::vec(
            (any::<u64>(), 0_u64..1_000).prop_map(|(first, more)| first..=first.saturating_add(more)),
            0..4,
        );
        let action = prop_oneof![
            (any::<u64>(), settings.clone()).prop_map(|(next_offset, settings)| GroupAction::Create {
                next_offset,
                settings
            }),
            settings.prop_map(|settings| GroupAction::Configure { settings }),
            Just(GroupAction::Delete),
            ranges
                .clone()
                .prop_map(|offsets| GroupAction::Deliver { offsets }),
            ranges.prop_map(|offsets| GroupAction::Ack { offsets }),
            ("[a-z]{1,9}", any::<u64>())
                .prop_map(|(topic, offset)| GroupAction::DeadLetter { topic, offset }),
            any::<u64>().prop_map(|next_offset| GroupAction::Seek { next_offset }),
            any::<u64>().prop_map(|next_offset| GroupAction::Skip { next_offset }),
        ];
        ("[a-z]{1,9}", action).prop_map(|(group, action)| GroupOp { group, action })
    }

    proptest! {
        #[test]
        fn an_op_decodes_to_itself(op in group_op()) {
            let mut out = BytesMut::new();
            op.put(&mut out);
            prop_assert_eq!(out.len(), op.encoded_len());
            prop_assert_eq!(GroupOp::decode(out.freeze()), Ok(op));
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = GroupOp::decode(bytes.into());
        }
    }
}
