//! Decides whether a batch for a log in format 1 has a use for format 2.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use wiber_protocol::{record::Record, topic_op::CONVERSATION_PREFIX, upkeep::ClusterLimits};
use wiber_state::Topics;

use crate::raft::BATCHES_IN_FLIGHT;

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
