//! The report that the admin port serves at `/groups`: how far the consumer groups of a topic have read, and which
//! records their members are working on. It contains no messages. Times are cluster time, in milliseconds since the
//! Unix epoch.

use std::{
    borrow::Cow,
    ops::{Deref, DerefMut},
};

use serde::{Deserialize, Serialize};

pub use crate::group_op::{nats_consumer, nats_group};
use crate::{
    jobs::JobCounts,
    line::GroupDetails,
    progress::{Harm, Progress},
    text::hide,
    work::GroupConfig,
};

/// Maximum number of groups in a report. The groups with the smallest lag are left out.
pub const MAX_REPORTED_GROUPS: usize = 100;

/// The consumer groups of a topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TopicGroups {
    pub at_ms: i64,
    /// False if the nodes report only the `summary` of each group, because they are too old or the gateway lacks the
    /// rights.
    pub is_detailed: bool,
    pub log_start_offset: u64,
    pub high_watermark: u64,
    pub records_per_s: f64,
    /// The number of delayed messages, which become jobs when they are due.
    #[serde(default)]
    pub delayed: u64,
    /// If the topic is a NATS stream, the subjects that it stores.
    pub nats_subjects: Option<Vec<String>>,
    /// The publish times of a few records: the 1st, 10th, 100th, … from the topic's end, the topic's first record, and
    /// each group's oldest unfinished record.
    pub times: Vec<RecordTime>,
    /// The number of groups, including those that are left out.
    pub group_count: u64,
    /// Sorted by name.
    pub groups: Vec<GroupReport>,
}

/// The publish time of a record.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RecordTime {
    pub offset: u64,
    pub at_ms: i64,
}

/// A consumer group of a topic, with the facts that decide whether it needs an operator's attention.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GroupSummary {
    #[serde(flatten)]
    pub line: GroupDetails,
    #[serde(default)]
    pub paused: bool,
    /// `null` from older nodes, and in the first seconds after a node's start.
    #[serde(default)]
    pub progress: Option<Box<Progress>>,
}

impl GroupSummary {
    /// Returns the progress that the node has reported. If the node has reported none, derives the progress from the
    /// summary's other fields, and assumes that none of the `dead_letters` was redriven or dropped.
    pub fn progress(&self) -> Cow<'_, Progress> {
        let of_line = || Cow::Owned(self.plain_progress(self.dead_letters));
        self.progress.as_deref().map_or_else(of_line, Cow::Borrowed)
    }

    /// Derives the progress from the summary's other fields. Use it for nodes that are too old to report the progress.
    /// `open_letters` is the number of dead letters to count as dead jobs.
    pub fn plain_progress(&self, open_letters: u64) -> Progress {
        let harms = [
            (self.members == Some(0) && self.lag > 0).then_some(Harm::NoWorker),
            (open_letters > 0).then_some(Harm::Dead),
        ];
        Progress {
            harms: harms.into_iter().flatten().collect(),
            counts: JobCounts {
                waiting: self.lag,
                dead: open_letters,
                ..JobCounts::default()
            },
            ..Progress::default()
        }
    }

    pub fn is_in_trouble(&self) -> bool {
        !self.progress().harms.is_empty()
    }
}

impl From<GroupDetails> for GroupSummary {
    fn from(line: GroupDetails) -> Self {
        Self {
            paused: line.paused,
            // The JSON must have the key `paused` only once.
            line: GroupDetails {
                paused: false,
                counts: None,
                ..line
            },
            progress: None,
        }
    }
}

impl Deref for GroupSummary {
    type Target = GroupDetails;

    fn deref(&self) -> &GroupDetails {
        &self.line
    }
}

impl DerefMut for GroupSummary {
    fn deref_mut(&mut self) -> &mut GroupDetails {
        &mut self.line
    }
}

/// The details of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GroupReport {
    pub summary: GroupSummary,
    /// `null` before log format 3, and from older nodes.
    #[serde(default)]
    pub counts: Option<JobCounts>,
    /// The offsets of the cancelled jobs that the group still remembers, starting from the beginning of the topic. At
    /// most 1,000 are listed.
    #[serde(default)]
    pub cancelled: Vec<OffsetRange>,
    /// The highest offset up to which the list `cancelled` is complete. `null` if the list is complete for all offsets.
    #[serde(default)]
    pub cancelled_through: Option<u64>,
    /// The offset at which the undelivered records begin. Neither this record nor any later one was delivered.
    pub undelivered_from: u64,
    /// The records that were delivered and are not acknowledged.
    pub pending: Vec<PendingRecords>,
    /// The connected members. Filled only in the report about a single group.
    pub members: Vec<GroupMember>,
    /// The newest events, oldest first. Only in the report about a single group.
    pub events: Vec<GroupEvent>,
    pub dead_topic: String,
    /// The newest stored dead letters, oldest first. The gateway adds them. `null` if they were not read.
    pub dead: Option<Vec<DeadLetter>>,
    /// The settings of a group in log format 3.
    #[serde(default)]
    pub config: Option<GroupConfig>,
    /// Whether the group divides its jobs into lanes by their keys.
    #[serde(default)]
    pub has_lanes: bool,
    /// The keys that are blocked until an operator redrives or drops their dead letters. At most 100 are listed.
    #[serde(default)]
    pub parked: Vec<ParkedKey>,
    /// Up to 100 keys whose later messages wait for an earlier one. Missing for gateway users with the role `look`.
    #[serde(default)]
    pub locked: Vec<LockedKey>,
    /// The number of all keys whose later messages wait, including unlisted ones.
    #[serde(default)]
    pub locked_count: u64,
    /// The number of stored dead letters that were neither redriven nor dropped. If a NATS consumer stores no dead
    /// letters, this is the number of messages that it stopped trying to deliver.
    #[serde(default)]
    pub open_letters: Option<u64>,
    /// The offsets of the newest messages that a NATS consumer has given up without a dead letter, newest first.
    #[serde(default)]
    pub given_up: Vec<u64>,
    /// The dead letters that were redriven or dropped, as offsets in the dead-letter topic. Only the newest 1,024
    /// ranges are listed.
    #[serde(default)]
    pub settled: Vec<OffsetRange>,
    /// The details of a NATS consumer; `null` for other groups. A NATS consumer has no members or events, and has a
    /// dead-letter topic only on request.
    pub nats: Option<NatsConsumer>,
}

impl GroupReport {
    /// Removes the record keys from the report, and also the filters, which can contain keys. Call it if the user is
    /// not allowed to read the topic.
    pub fn hide_keys(&mut self) {
        self.locked.clear();
        self.parked.iter_mut().for_each(|parked| parked.key.clear());
        let of_group = self.config.iter_mut().flat_map(|config| &mut config.keys);
        hide(of_group.chain(self.nats.iter_mut().flat_map(|nats| &mut nats.filters)));
    }
}

/// A key whose record has become a dead letter in a group with `on_exhausted: hold`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ParkedKey {
    pub key: String,
    /// The number of later messages that wait for this key.
    #[serde(default)]
    pub waiting: u64,
    /// The offset of the original record.
    pub offset: u64,
    /// The offset of the copy in the dead-letter topic.
    pub dead_offset: u64,
}

/// The details of a NATS consumer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NatsConsumer {
    /// The subjects that the consumer delivers. An empty list stands for all subjects.
    pub filters: Vec<String>,
    /// Whether messages go to a subscription instead of waiting for pulls.
    pub is_push: bool,
    /// The number of records that wait for an acknowledgement. The report may list only the oldest of them.
    pub pending: u64,
    /// No new record is delivered while this many records are unacknowledged. `null` if records need no
    /// acknowledgement.
    pub max_pending: Option<u64>,
}

/// Consecutive offsets, both ends included.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct OffsetRange {
    pub first: u64,
    pub last: u64,
}

/// Consecutive records that wait for their acknowledgements.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PendingRecords {
    pub offsets: OffsetRange,
    /// The delivery attempt, from 1.
    pub delivery: u32,
    /// The member that holds the records, if known.
    pub member: Option<u64>,
    /// The time until the member's acknowledgement timeout.
    pub remaining_ms: u64,
    /// Whether the delivery has failed, so that the records wait for another member.
    pub has_failed: bool,
}

/// A connected member of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GroupMember {
    /// The members are numbered in the order in which they join.
    pub number: u64,
    pub address: Option<String>,
    pub joined_ms: i64,
    pub max_in_flight: u64,
    /// The number of deliveries to this member.
    pub received: u64,
}

/// An event in a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GroupEvent {
    /// The event's sequence number, which rises with each event.
    pub number: u64,
    pub at_ms: i64,
    pub kind: GroupEventKind,
    pub member: Option<u64>,
    /// The address of a member that joined or left.
    pub address: Option<String>,
    /// The member that held the records before, if known.
    pub from: Option<u64>,
    /// The number of records. `offsets` may name only some of them.
    pub count: u64,
    pub offsets: Vec<OffsetRange>,
}

/// What happened in a consumer group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum GroupEventKind {
    Joined,
    /// The member left while it held the records.
    Left,
    /// The member took over the records of another member, which had left the group.
    TookOver,
    TimedOut,
    Nacked,
    /// The member received records after a timeout, a `NACK` or a change of the leader.
    Redelivered,
    DeadLettered,
    /// A kind of event that only a newer version of Wiber knows.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A record that a group has given up.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeadLetter {
    /// The offset of the original record.
    pub offset: u64,
    /// The offset of the copy in the dead-letter topic.
    pub dead_offset: u64,
    pub at_ms: i64,
    pub deliveries: u32,
    /// `ack_timeout`, `nack`, `reject`, `member_left` or `not_acknowledged`.
    pub reason: String,
    /// The worker's last error. This field, the key and the start of the body are empty for gateway users with the role
    /// `look`.
    #[serde(default)]
    pub error: String,
    #[serde(default)]
    pub key: String,
    #[serde(default)]
    pub preview: String,
}

/// A key whose messages are waiting for an earlier message. `from` is the offset at which the waiting messages begin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LockedKey {
    pub key: String,
    pub from: u64,
}

/// The groups of all topics.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GroupList {
    pub count: u64,
    /// The number of groups that need an operator's attention.
    pub trouble_count: u64,
    /// The number of groups that match the filter.
    pub matching: u64,
    /// Up to 100 of the matching groups, the least healthy first.
    pub groups: Vec<ListedGroup>,
    /// The matching groups that deliver nothing for now, because a worker has deferred the whole group. At most 100 are
    /// listed. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deferred: Vec<DeferredGroup>,
}

/// A group that delivers nothing until a given time, because a worker has deferred the whole group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeferredGroup {
    pub topic: String,
    pub group: String,
    pub until_ms: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListedGroup {
    /// In this summary, `dead_letters` counts only the open dead letters, like `open_letters` in the group's report.
    pub summary: GroupSummary,
    pub parked_keys: u64,
    /// The topic's recent rate of records per second.
    pub records_per_s: f64,
}

impl OffsetRange {
    pub fn single(offset: u64) -> Self {
        Self {
            first: offset,
            last: offset,
        }
    }

    pub fn count(&self) -> u64 {
        self.last + 1 - self.first
    }

    pub fn contains(&self, offset: u64) -> bool {
        (self.first..=self.last).contains(&offset)
    }
}

/// Truncates the list to [`MAX_REPORTED_GROUPS`] groups, and then sorts it by name. Keeps the least healthy groups.
/// Among equally healthy groups, keeps those with the largest lag.
pub fn keep_most_lagging(groups: &mut Vec<GroupSummary>) {
    let harm = |group: &GroupSummary| group.progress.as_ref().map(|progress| progress.rank().0);
    groups.sort_by_key(|group| std::cmp::Reverse((harm(group), group.lag)));
    groups.truncate(MAX_REPORTED_GROUPS);
    groups.sort_by(|a, b| a.group.cmp(&b.group));
}
