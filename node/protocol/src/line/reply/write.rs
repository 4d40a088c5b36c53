//! Formats reply lines, without their line end.

use std::fmt;

use super::Reply;

impl fmt::Display for Reply<'_> {
    #[expect(clippy::too_many_lines, reason = "a table with one row for each reply")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Pong => write!(f, "PONG"),
            Self::Bye => write!(f, "OK bye"),
            Self::Published {
                id,
                offset: Some(offset),
                logical_time: Some(logical_time),
            } => write!(f, "OK published {id} {offset} {logical_time}"),
            Self::Published { id, .. } => write!(f, "OK published {id}"),
            Self::Duplicate { id, offset: None } => write!(f, "OK duplicate {id}"),
            Self::Duplicate {
                id,
                offset: Some(offset),
            } => write!(f, "OK duplicate {id} {offset}"),
            Self::Redirected { id } => write!(f, "OK REDIRECTED {id}"),
            Self::Redirect { host, port } => write!(f, "REDIRECT {host} {port}"),
            Self::Subscribed {
                topic,
                next_offset: Some(next),
            } => write!(f, "OK subscribed {topic} {next}"),
            Self::Subscribed {
                topic,
                next_offset: None,
            } => write!(f, "OK subscribed {topic}"),
            Self::SubscribedAfter {
                pattern,
                logical_time,
            } => write!(f, "OK subscribed {pattern} after {logical_time}"),
            Self::Joined { topic, group } => {
                write!(f, "OK subscribed {topic} group {group}")
            }
            Self::Unsubscribed { pattern } => write!(f, "OK unsubscribed {pattern}"),
            Self::NotSubscribed { pattern } => write!(f, "ERR not_subscribed {pattern}"),
            Self::Lag { pattern, records } => write!(f, "LAG {pattern} {records}"),
            Self::Ended { pattern, reason } => write!(f, "ENDED {pattern} {reason}"),
            Self::Skipped {
                topic,
                group,
                first,
                last,
            } => write!(f, "SKIPPED {topic} {group} {first} {last}"),
            Self::Delayed { id } => write!(f, "OK delayed {id}"),
            Self::Batch { count } => write!(f, "OK batch {count}"),
            Self::TopicCreated { topic } => write!(f, "OK topic_created {topic}"),
            Self::TopicSet { topic, removed } => write!(f, "OK topic_set {topic} {removed}"),
            Self::TopicPurged { topic, removed } => write!(f, "OK topic_purged {topic} {removed}"),
            Self::TopicDeleted { topic, removed } => write!(f, "OK topic_deleted {topic} {removed}"),
            Self::Cancelled { id } => write!(f, "OK cancelled {id}"),
            Self::KeyMismatch { offset } => write!(f, "ERR key_mismatch {offset}"),
            Self::TopicFull { topic } => write!(f, "ERR topic_full {topic}"),
            Self::TooManyTracked { max } => write!(f, "ERR too_many_tracked {max}"),
            Self::TooManyDelayed { max } => write!(f, "ERR too_many_delayed {max}"),
            Self::BatchRefused { id } => write!(f, "ERR batch_refused {id}"),
            Self::TopicExists { topic } => write!(f, "ERR topic_exists {topic}"),
            Self::NoSuchTopic { topic } => write!(f, "ERR no_topic {topic}"),
            Self::DeleteDenied { topic } => write!(f, "ERR delete_denied {topic}"),
            Self::NotDelayed { id } => write!(f, "ERR not_delayed {id}"),
            Self::Live { topic } => write!(f, "LIVE {topic}"),
            Self::SubscribedTable {
                topic,
                next_offset,
                end,
            } => write!(f, "OK subscribed {topic} {next_offset} table {end}"),
            Self::HistoryEnd => write!(f, "OK history_end"),
            Self::ReadEnd {
                high_watermark,
                log_start_offset,
                consistency,
                next_offset,
            } => write!(
                f,
                "OK read_end {high_watermark} {log_start_offset} {} {next_offset}",
                consistency.as_str()
            ),
            Self::TopicsEnd { count } => write!(f, "OK topics_end {count}"),
            Self::GroupsEnd { count } => write!(f, "OK groups_end {count}"),
            Self::Acked { topic, group, offset } => {
                write!(f, "OK acked {topic} {group} {offset}")
            }
            Self::Nacked { topic, group, offset } => {
                write!(f, "OK nacked {topic} {group} {offset}")
            }
            Self::GroupDeleted { topic, group } => {
                write!(f, "OK group_deleted {topic} {group}")
            }
            Self::GroupMoved {
                topic,
                group,
                next_offset,
            } => write!(f, "OK group_moved {topic} {group} {next_offset}"),
            Self::NotLeader => write!(f, "ERR not_leader"),
            Self::TimeoutWaitingCommit => write!(f, "ERR timeout_waiting_commit"),
            Self::IdConflict { id } => write!(f, "ERR id_conflict {id}"),
            Self::IdExpired { id } => write!(f, "ERR id_expired {id}"),
            Self::OffsetMismatch { end } => write!(f, "ERR offset_mismatch {end}"),
            Self::TooManyTopics { max } => write!(f, "ERR too_many_topics {max}"),
            Self::TooManyGroups { max } => write!(f, "ERR too_many_groups {max}"),
            Self::NoSuchGroup { topic, group } => write!(f, "ERR no_group {topic} {group}"),
            Self::NotDelivered { offset } => write!(f, "ERR not_delivered {offset}"),
            Self::OffsetOutOfRange { start, end } => {
                write!(f, "ERR offset_out_of_range {start} {end}")
            }
            Self::Unavailable { reason } => {
                write!(f, "ERR unavailable {}", one_line(reason))
            }
            Self::Refused { text } => write!(f, "ERR {}", one_line(text)),
        }
    }
}

/// Replaces line ends in an error text, because a reply is a single line.
fn one_line(text: &str) -> String {
    text.replace(['\r', '\n'], " ")
}
