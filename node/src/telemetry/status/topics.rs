//! Selects the topics and consumer groups that a status lists.

use wiber_protocol::status::{GroupStatus, TopicStatus};

use crate::state::{GroupState, State};

/// Returns the `limit` topics that were written last, the latest one first.
pub(super) fn recent_topics(state: &State, limit: usize) -> Vec<TopicStatus> {
    let mut topics: Vec<_> = state.topics.iter().collect();
    let newest_first = |(name, topic): &(&str, &crate::state::Topic)| {
        (std::cmp::Reverse(topic.last_log_index), (*name).to_owned())
    };
    if topics.len() > limit {
        topics.select_nth_unstable_by_key(limit, newest_first);
        topics.truncate(limit);
    }
    topics.sort_by_cached_key(newest_first);
    let shown = topics.into_iter().map(|(name, topic)| TopicStatus {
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
