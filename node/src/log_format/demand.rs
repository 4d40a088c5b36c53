//! Decides whether a batch has a use for a newer log format.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use wiber_protocol::{
    record::Record,
    stream_op::StreamOp,
    topic_op::{CONVERSATION_PREFIX, TopicOp},
    upkeep::ClusterLimits,
};

use crate::{
    publish::BATCHES_IN_FLIGHT,
    state::{SMALL_RECORDS, State, Table, Topic, Topics},
};

/// The log switches before it has more topics than this.
const SWITCH_TOPICS: u64 = ClusterLimits::FORMAT_1.topics * 4 / 5;

/// How much a batch needs log format 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Demand {
    None,
    /// Format 1 can store the batch, but would not protect its conversations from retention, or is short of topics.
    Preferred,
    /// Format 1 cannot store some of the records.
    Required,
}

impl Demand {
    /// Returns whether the batch has a deletion that would stop the nodes for a while before log format 3.
    pub(crate) fn wants_sweep(records: &[Record], state: &State) -> bool {
        records.iter().any(|record| {
            let (extras, name) = (record.extras(), &*record.topic);
            let (stream_op, topic_op) = (extras.stream_op.as_deref(), extras.topic_op.as_ref());
            let is_partial = matches!(topic_op, Some(TopicOp::Purge { before, key }) if before.is_some() || key.is_some())
                || matches!(stream_op, Some(StreamOp::Purge { filter, before, keep }) if filter.is_some() || *before < u64::MAX || *keep > 0);
            let is_deletion = matches!(topic_op, Some(TopicOp::Delete)) || matches!(stream_op, Some(StreamOp::Delete));
            let rows = || state.topics.get(name).and_then(Topic::table).map_or(0, Table::records);
            (is_partial && rows() > SMALL_RECORDS) || (is_deletion && state.delayed.count_in(name) > SMALL_RECORDS)
        })
    }
}

/// The topics that each of the latest batches creates. These batches may not be applied yet.
#[derive(Default)]
pub(crate) struct NewTopics(VecDeque<Vec<Arc<str>>>);

impl NewTopics {
    /// Returns the demand of the next batch.
    pub(crate) fn demand(&mut self, records: &[Record], topics: &Topics) -> Demand {
        if records.iter().any(|record| record.extras.is_some()) {
            return Demand::Required;
        }
        let is_new = |name: &&Arc<str>| topics.get(name).is_none();
        let names = records
            .chunk_by(|a, b| a.topic == b.topic)
            .filter(|run| run.iter().any(Record::is_message))
            .map(|run| &run[0].topic);
        if names.clone().any(|name| name.starts_with(CONVERSATION_PREFIX)) {
            return Demand::Preferred;
        }
        self.0.truncate(BATCHES_IN_FLIGHT - 1);
        self.0.push_front(names.filter(is_new).cloned().collect());
        let new: BTreeSet<_> = self.0.iter().flatten().filter(is_new).collect();
        if !new.is_empty() && (topics.len() + new.len()) as u64 > SWITCH_TOPICS {
            Demand::Preferred
        } else {
            Demand::None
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
            new_topics.demand(&records.collect::<Vec<_>>(), &Topics::default())
        };
        assert_eq!(demand(0..4_000), Demand::None);
        assert_eq!(demand(0..4_000), Demand::None);
        assert_eq!(demand(4_000..8_000), Demand::None);
        assert_eq!(demand(8_000..8_001), Demand::Preferred);
    }
}
