//! Defines the *parts* of a restore from a backup. Each record of the restore carries one part. Names and times are
//! already translated for the receiving cluster.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use wiber_protocol::{
    codec::{Compact, Fixed},
    settings::TopicSettings,
    wire,
};

use crate::{
    consumers::Key,
    delayed::DueTime,
    jobs::{Child, Join, NotePlace, PortableCard, Register},
    schedules::ScheduleState,
    topic::{DeletionCounts, Topic},
};

/// Identifies the state of a topic at the time of a backup: `(last offset, log index of the newest record)`. If the
/// cluster's topic still has this version, the backup contains all of its records, so a restore can safely replace it.
pub(crate) type TopicVersion = (u64, u64);

/// Returns whether `topic` still has the version `stamp`: no record was added, and the topic was not recreated. Returns
/// false if `stamp` is `None`.
pub(crate) fn has_version(topic: &Topic, stamp: Option<TopicVersion>) -> bool {
    stamp.is_some_and(|(last, log_index)| topic.high_watermark == last && topic.created_index <= log_index)
}

/// One piece of a restore from a backup. The variants are listed in the order in which they are sent. Most apply to the
/// topic of the log record that carries them.
#[derive(Debug)]
pub(crate) enum RestorePart {
    /// Deletes the topics and reserves their names. Unless `replaces` is set, this is allowed only for topics that are
    /// empty or have not changed since the backup (see `TopicVersion`).
    Begin {
        topics: BTreeMap<Arc<str>, Option<TopicVersion>>,
        replaces: bool,
        needs: NeededCapacity,
    },
    Topic {
        settings: Option<TopicSettings>,
        start: u64,
        register: Option<Register>,
    },
    Message(Message),
    /// A placeholder that uses up the offset of a deleted record. A topic's records in one entry must have consecutive
    /// offsets, so a gap cannot simply be left out.
    Filler,
    /// Extends the topic's index of jobs by lane, up to the offset `end`. The index is built in pieces, because `Open`
    /// would otherwise have to build all of it in one log entry.
    Lanes {
        parts: u64,
        end: u64,
    },
    Card(PortableCard),
    Note {
        queue: Arc<str>,
        serial: u64,
        place: NotePlace,
    },
    /// The state of a parent job that waits for its child jobs, without the list of children. The parent's queue is the
    /// topic of this log record.
    Join {
        id: u64,
        join: Join,
    },
    /// The next batch of child jobs that a parent waits for. `id` identifies the wait. A child's `number` usually is
    /// its queue's number. Here it is the queue's index in the sorted list of restored topics.
    Children {
        id: u64,
        children: Vec<Child>,
    },
    /// A piece of a group's pending jobs and locks.
    Pending {
        group: Arc<str>,
        piece: Bytes,
    },
    /// A piece of the encoded [`FinalPart`]. The whole can be too large for one log entry.
    Stage(Bytes),
    Open,
    /// Resumes the background work (`JoinTask`) for a parent job that waits for its children. The value identifies the
    /// wait. This work is paused until the groups are restored.
    Chore(u64),
    /// Restores one delayed message. Sent after `Open` has opened the topics, because the message could be due at once.
    Delayed {
        due: DueTime,
        content: u64,
        card: Option<PortableCard>,
    },
    Schedule {
        name: Arc<str>,
        known: ScheduleState,
    },
    End,
}

/// How much the restored topics will count towards each of the cluster's limits.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NeededCapacity {
    pub topics: u64,
    pub tracked: u64,
    pub delayed: u64,
    pub groups: u64,
    pub schedules: u64,
}

/// The offset and times of a restored message. [`crate::Row`] describes the fields.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Message {
    pub offset: u64,
    pub clock_ms: u64,
    pub ttl_ms: u64,
    pub is_light: bool,
}

/// The data that a restore installs last: the groups, and each topic's last offset and deletion counters. This data
/// refers to records and jobs, so they must arrive first. `RestorePart::Open` then installs it.
#[derive(Debug, Default)]
pub(crate) struct FinalPart {
    /// For each topic, its last offset and its bookkeeping of ended and deleted records.
    pub topics: BTreeMap<Arc<str>, (u64, Option<DeletionCounts>)>,
    pub groups: Vec<Group>,
}

#[derive(Debug)]
pub(crate) struct Group {
    pub key: Key,
    /// Whether the group's saved offsets of dead letters are valid in the restored dead-letter topic.
    pub has_letters: bool,
    /// The group's state, encoded as in a snapshot, but without its pending jobs and locks.
    pub bytes: Bytes,
}

wire! { Compact:
    enum RestorePart {
        0 => Begin { topics, replaces, needs },
        1 => Topic { settings, start, register },
        2 => Message(message),
        3 => Filler,
        4 => Lanes { parts, end },
        5 => Card(card),
        6 => Note { queue, serial, place },
        7 => Stage(bytes as Fixed),
        8 => Open,
        9 => Delayed { due, content, card },
        10 => Schedule { name, known },
        11 => End,
        12 => Join { id, join },
        13 => Children { id, children },
        14 => Pending { group, piece as Fixed },
        15 => Chore(id),
    }
    struct NeededCapacity { topics, tracked, delayed, groups, schedules }
    struct Message { offset, clock_ms, ttl_ms, is_light }
    struct FinalPart { topics, groups }
    struct Group { key, has_letters, bytes as Fixed }
}
