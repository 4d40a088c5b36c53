//! The reply lines of a node, except those that carry records. Nodes write them and clients parse them.

mod parse;
mod write;

use std::fmt;

use super::{Consistency, push_fmt};

/// A reply line of the client line protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply<'a> {
    Pong,
    Bye,
    /// The record is committed. Nodes always send `offset` and `logical_time`, but the parser accepts a line without
    /// them.
    Published {
        id: &'a str,
        offset: Option<u64>,
        logical_time: Option<u64>,
    },
    /// A record with this id and the same content is already stored, so no second record was stored. `offset` is set in
    /// the reply to `PUBLISH` and missing in the reply to `PUB`.
    Duplicate {
        id: &'a str,
        offset: Option<u64>,
    },
    /// The node forwarded the record of a `PUB` to the leader, and the record is committed.
    Redirected {
        id: &'a str,
    },
    /// The node cannot forward the command to the leader. The client should connect to the leader at this address.
    Redirect {
        host: &'a str,
        port: u16,
    },
    /// The subscription to a topic began. `next_offset` is the offset of the first record that will be delivered. It is
    /// set in the reply to `SUBSCRIBE` and missing in the reply to `SUB`.
    Subscribed {
        topic: &'a str,
        next_offset: Option<u64>,
    },
    /// A subscription with `--table` began. The table covers the records up to the offset `end`.
    SubscribedTable {
        topic: &'a str,
        next_offset: u64,
        end: u64,
    },
    /// The subscription to a pattern began. It delivers records with Lamport times greater than `logical_time`.
    SubscribedAfter {
        pattern: &'a str,
        logical_time: u64,
    },
    /// The connection joined the consumer group.
    Joined {
        topic: &'a str,
        group: &'a str,
    },
    Unsubscribed {
        pattern: &'a str,
    },
    /// The client asked to end its subscription to this topic or pattern, but the connection has none.
    NotSubscribed {
        pattern: &'a str,
    },
    /// A notification, not a reply to a command: the subscription still has to deliver `records` stored records.
    Lag {
        pattern: &'a str,
        records: u64,
    },
    /// A notification, not a reply to a command: the subscription ended.
    Ended {
        pattern: &'a str,
        reason: Ended,
    },
    /// A notification, not a reply to a command: retention deleted the records `first..=last` before the consumer group
    /// received them. The group continues with the record after `last`.
    Skipped {
        topic: &'a str,
        group: &'a str,
        first: u64,
        last: u64,
    },
    HistoryEnd,
    /// The end of the reply to a `READ`. `high_watermark` is the offset of the topic's newest record.
    ReadEnd {
        high_watermark: u64,
        log_start_offset: u64,
        consistency: Consistency,
        /// The offset at which the next `READ` should start.
        next_offset: u64,
    },
    /// The end of a list of `count` topics.
    TopicsEnd {
        count: u64,
    },
    GroupsEnd {
        count: u64,
    },
    Acked {
        topic: &'a str,
        group: &'a str,
        offset: u64,
    },
    Nacked {
        topic: &'a str,
        group: &'a str,
        offset: u64,
    },
    GroupDeleted {
        topic: &'a str,
        group: &'a str,
    },
    GroupMoved {
        topic: &'a str,
        group: &'a str,
        next_offset: u64,
    },
    /// The node knows no leader. Nothing was published.
    NotLeader,
    /// The commit timed out. The record may still be committed later.
    TimeoutWaitingCommit,
    /// The id was published to this topic before, with different content.
    IdConflict {
        id: &'a str,
    },
    /// The id is so old that the cluster cannot tell whether the record is a duplicate. Nothing was published.
    IdExpired {
        id: &'a str,
    },
    /// The topic's newest offset is `end`, not the offset that the publisher expected. Nothing was published.
    OffsetMismatch {
        end: u64,
    },
    /// The cluster already has the maximum number of topics. Nothing was published.
    TooManyTopics {
        max: u64,
    },
    TooManyGroups {
        max: u64,
    },
    NoSuchGroup {
        topic: &'a str,
        group: &'a str,
    },
    /// An `ACK` names a record that the consumer group has not delivered yet, or a `NACK` names a record that this
    /// connection does not hold.
    NotDelivered {
        offset: u64,
    },
    /// Retention deleted the requested records. For a topic, the offsets from `start` to `end` remain, or none if `end`
    /// is below `start`.
    ///
    /// For a topic pattern, `start` and `end` are Lamport times, and only the records after `start` remain.
    OffsetOutOfRange {
        start: u64,
        end: u64,
    },
    /// The delayed record is committed. It has no offset yet, and receives one when its delay ends. A retry of the
    /// publish receives the same reply.
    Delayed {
        id: &'a str,
    },
    /// The node has accepted a `BATCH`, and expects `count` `PUBLISH` commands. It answers them only after the last has
    /// arrived.
    Batch {
        count: u64,
    },
    TopicCreated {
        topic: &'a str,
    },
    /// The new settings are in effect. `removed` is the number of records deleted because the topic's limits were
    /// lowered.
    TopicSet {
        topic: &'a str,
        removed: u64,
    },
    TopicPurged {
        topic: &'a str,
        removed: u64,
    },
    TopicDeleted {
        topic: &'a str,
        removed: u64,
    },
    /// The delayed record with this id is deleted.
    Cancelled {
        id: &'a str,
    },
    /// The key's current value is not at the expected offset, so nothing was published. `offset` is the actual offset,
    /// or 0 if the key has no value.
    KeyMismatch {
        offset: u64,
    },
    /// The record would exceed the topic's limits. Nothing was published.
    TopicFull {
        topic: &'a str,
    },
    /// The cluster has the maximum number of records with a key or a time to live. Nothing was published.
    TooManyTracked {
        max: u64,
    },
    TooManyDelayed {
        max: u64,
    },
    /// This message was not published, because another message of the same batch was refused.
    BatchRefused {
        id: &'a str,
    },
    /// The topic cannot be created, because it already exists with different settings.
    TopicExists {
        topic: &'a str,
    },
    NoSuchTopic {
        topic: &'a str,
    },
    /// The topic's setting `deny_delete` forbids purging and deleting.
    DeleteDenied {
        topic: &'a str,
    },
    /// No delayed record has this id: it was delivered, cancelled or never published.
    NotDelayed {
        id: &'a str,
    },
    /// A notification, not a reply to a command: the subscription has delivered the whole table.
    Live {
        topic: &'a str,
    },
    /// The node did not execute the command. A retry may succeed.
    Unavailable {
        reason: &'a str,
    },
    /// Any other error, with the text that follows `ERR `.
    Refused {
        text: &'a str,
    },
}

impl Reply<'_> {
    /// Appends the reply line to `out`, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) {
        push_fmt(out, format_args!("{self}"));
        out.push(b'\n');
    }
}

/// The reason why a subscription ended while its connection stays open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// Retention deleted the next records before the subscription delivered them. The topic still has the records from
    /// `start` to `end`, or none if `end` is below `start`.
    OffsetOutOfRange { start: u64, end: u64 },
    /// The node is no longer the leader, and only the leader manages consumer groups. The member should join again at
    /// the new leader.
    NotLeader,
    /// The consumer group was deleted.
    NoSuchGroup,
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OffsetOutOfRange { start, end } => write!(f, "offset_out_of_range {start} {end}"),
            Self::NotLeader => f.write_str("not_leader"),
            Self::NoSuchGroup => f.write_str("no_group"),
        }
    }
}
