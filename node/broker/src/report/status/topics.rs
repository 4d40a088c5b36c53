//! Selects the topics and consumer groups that a status lists.

use std::{cmp::Reverse, collections::BTreeMap, ops::Bound};

use wiber_protocol::status::{GroupStatus, STATUS_TOPICS, TopicStatus};
use wiber_state::{State, Topic};

use crate::replica::Replica;

/// Maximum number of topics in `/metrics?topics=all`.
const ALL_TOPICS: usize = 10_000;

/// Returns the most recently written topics, newest first. If too few of those still exist, fills the list with other
/// topics.
pub(super) fn recent_topics(state: &State) -> Vec<TopicStatus> {
    let others = state.topics.starting_at(Bound::Unbounded).take(ALL_TOPICS);
    let others = others
        .filter(|(_, topic)| topic.exists())
        .map(|(name, topic)| (&**name, topic));
    take_and_sort_topics(state.topics.recently_written().chain(others), STATUS_TOPICS)
}

/// Returns up to [`ALL_TOPICS`] topics. Recently written topics are chosen first, and the rest in order of their names.
pub(super) fn all_topics(state: &State) -> Vec<TopicStatus> {
    take_and_sort_topics(
        state.topics.recently_written().chain(state.topics.iter()),
        ALL_TOPICS,
    )
}

/// Takes the first `limit` distinct topics from `candidates`, and sorts them by their last write, newest first.
fn take_and_sort_topics<'a>(
    mut candidates: impl Iterator<Item = (&'a str, &'a Topic)>,
    limit: usize,
) -> Vec<TopicStatus> {
    let mut topics = BTreeMap::new();
    while topics.len() < limit
        && let Some((name, topic)) = candidates.next()
    {
        topics.insert((Reverse(topic.last_log_index), name), topic);
    }
    let shown = topics.into_iter().map(|((_, name), topic)| TopicStatus {
        name: name.to_owned(),
        high_watermark: topic.high_watermark,
        log_start_offset: topic.log_start_offset,
        bytes: topic.bytes(),
    });
    shown.collect()
}

/// Returns the consumer groups and the NATS consumers, sorted from the largest lag down.
pub(super) fn groups_by_lag(replica: &Replica, state: &State) -> Vec<GroupStatus> {
    replica.lines_by_lag(state).into_iter().map(Into::into).collect()
}
