//! Decides whether a batch requires a switch from log format 1 to 2, or would only benefit from that switch. Also
//! describes why a switch to any format was made.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use wiber_protocol::{
    record::Record, stream_op::StreamOp, topic_op::CONVERSATION_PREFIX, upkeep::ClusterLimits,
};
use wiber_state::Topics;

use crate::raft::BATCHES_IN_FLIGHT;

/// A log in format 1 switches to format 2 before it exceeds this number of topics.
const FORMAT_2_TOPIC_THRESHOLD: u64 = ClusterLimits::FORMAT_1.topics * 4 / 5;

/// Why the log switches its format.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SwitchCause {
    #[error("the founding of the cluster")]
    Founding,
    #[error("`limits` in cluster.yaml")]
    Limits,
    #[error("an operator's `wiber {0}`")]
    Operator(&'static str),
    #[error("{0}")]
    Request(String),
}

impl From<&Record> for SwitchCause {
    fn from(record: &Record) -> Self {
        let extras = record.extras();
        let request = match (&extras.work_op, extras.stream_op.as_deref()) {
            (Some(op), _) => format!("a request to the group {} of the topic", op.group),
            (_, Some(StreamOp::Consumer(name, _))) => {
                format!("a request to the NATS consumer {name} of the stream")
            }
            (_, Some(_)) => "a change of the stream".to_owned(),
            _ if let Some(op) = &extras.schedule_op => format!("the schedule {} of the topic", op.name),
            _ if extras.topic_op.is_some() => "a change of the topic".to_owned(),
            _ => "a message to the topic".to_owned(),
        };
        Self::Request(format!("{request} {}, through {}", record.topic, record.node))
    }
}

/// Whether a batch requires or merely prefers log format 2, and why.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FormatRequirement {
    None,
    /// Format 1 can store the batch, but format 2 is better. Either the batch writes to a conversation (a `dm:` topic),
    /// which format 1 cannot exempt from retention, or the cluster is near format 1's topic limit.
    Preferred(SwitchCause),
    /// Format 1 cannot store some of the records.
    Required(SwitchCause),
}

/// The topics that recent batches create, one list per batch. They can be missing from the state, because the batches
/// might not be applied yet.
#[derive(Default)]
pub(crate) struct NewTopics(VecDeque<Vec<Arc<str>>>);

impl NewTopics {
    /// Returns whether the next batch, `records`, requires or prefers log format 2.
    pub(crate) fn format_requirement(&mut self, records: &[Record], topics: &Topics) -> FormatRequirement {
        if let Some(record) = records.iter().find(|record| record.extras.is_some()) {
            return FormatRequirement::Required(record.into());
        }
        let is_new = |name: &&Arc<str>| topics.get(name).is_none();
        let messages = records
            .chunk_by(|a, b| a.topic == b.topic)
            .filter_map(|run| run.iter().find(|record| record.is_message()));
        if let Some(record) = messages
            .clone()
            .find(|record| record.topic.starts_with(CONVERSATION_PREFIX))
        {
            return FormatRequirement::Preferred(record.into());
        }
        self.0.truncate(BATCHES_IN_FLIGHT - 1);
        self.0.push_front(
            messages
                .map(|record| &record.topic)
                .filter(is_new)
                .cloned()
                .collect(),
        );
        let new: BTreeSet<_> = self.0.iter().flatten().filter(is_new).collect();
        match new.last() {
            Some(name) if (topics.len() + new.len()) as u64 > FORMAT_2_TOPIC_THRESHOLD => {
                FormatRequirement::Preferred(SwitchCause::Request(format!(
                    "the new topic {name}, because there are more than {FORMAT_2_TOPIC_THRESHOLD}"
                )))
            }
            _ => FormatRequirement::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unapplied_topics_count_once_towards_the_switch() {
        let mut new_topics = NewTopics::default();
        let mut demand = |numbers: std::ops::Range<u32>| {
            let records = numbers.map(|number| Record {
                topic: format!("t{number}").into(),
                ..Record::default()
            });
            new_topics.format_requirement(&records.collect::<Vec<_>>(), &Topics::default())
        };
        assert_eq!(demand(0..4_000), FormatRequirement::None);
        assert_eq!(demand(0..4_000), FormatRequirement::None);
        assert_eq!(demand(4_000..8_000), FormatRequirement::None);
        assert!(matches!(demand(8_000..8_001), FormatRequirement::Preferred(_)));
    }
}
