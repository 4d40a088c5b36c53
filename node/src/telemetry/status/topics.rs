//! Selects the topics and consumer groups that a status lists.

use std::{cmp::Reverse, collections::BTreeMap, ops::Bound};

use wiber_protocol::status::{GroupStatus, STATUS_TOPICS, TopicStatus};

use crate::state::{GroupState, State, Topic};

/// Maximum number of topics in `/metrics?topics=all`.
const ALL_TOPICS: usize = 10_000;

/// Returns the topics that were written last, the latest one first. If those are deleted, others fill the list.
pub(super) fn recent_topics(state: &State) -> Vec<TopicStatus> {
    let others = state.topics.starting_at(Bound::Unbounded).take(ALL_TOPICS);
    let others = others
        .filter(|(_, topic)| topic.exists())
        .map(|(name, topic)| (&**name, topic));
    listed(state.topics.latest().chain(others), STATUS_TOPICS)
}

/// Returns the recent topics and the first ones by name, [`ALL_TOPICS`] at most.
pub(super) fn all_topics(state: &State) -> Vec<TopicStatus> {
    listed(state.topics.latest().chain(state.topics.iter()), ALL_TOPICS)
}

/// Returns the first `limit` different topics, the one that was written last first.
fn listed<'a>(mut candidates: impl Iterator<Item = (&'a str, &'a Topic)>, limit: usize) -> Vec<TopicStatus> {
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

/// Returns the `limit` consumer groups with the largest lag, sorted from the largest lag down.
pub(super) fn lagging_groups(state: &State, limit: usize) -> Vec<GroupStatus> {
    let lag = |topic: &str, group: &GroupState| group.lag(state.offsets(topic));
    let all = state.groups.iter();
    let mut groups: Vec<_> = all.map(|of| (std::cmp::Reverse(lag(of.0, of.2)), of)).collect();
    // The sort is stable, so groups with the same lag remain sorted by name.
    groups.sort_by_key(|(lag, _)| *lag);
    groups.truncate(limit);
    let shown = groups
        .into_iter()
        .map(|(lag, (topic, group, state))| GroupStatus {
            topic: topic.to_owned(),
            group: group.to_owned(),
            next_offset: state.next_offset(),
            lag: lag.0,
            outstanding: state.outstanding(),
            redelivered: state.redelivered(),
            dead_letters: state.dead_letters(),
        });
    shown.collect()
}
