//! Lists and searches the topics in the order of their names.

use std::{ops::Bound, sync::Arc};

use wiber_protocol::{line::TopicDetails, pattern::Pattern};
use wiber_state::{Rate, State, Topic};

use crate::replica::Replica;

/// A scan releases the state's lock and yields after this many names, so that it does not delay commits.
pub(crate) const NAMES_PER_LOCK: usize = 1_024;

impl Replica {
    /// Describes up to `limit` topics that pass `is_requested` and whose names sort after `after`. Scans only the names
    /// that start with the literal prefix of `pattern`.
    pub(crate) async fn topics(
        &self,
        pattern: Option<&Pattern>,
        after: Option<&str>,
        limit: u64,
        is_requested: impl Fn(&str) -> bool,
    ) -> Vec<TopicDetails> {
        let (mut found, is_one_topic) = (Vec::new(), pattern.is_some_and(Pattern::is_literal));
        let visit = |state: &State, name: &Arc<str>, topic: &Topic| {
            if topic.exists() && is_requested(name) {
                found.push(state.topic_details(name, topic, Rate::default()));
            }
            is_one_topic || found.len() as u64 >= limit
        };
        self.find_topic(pattern.map_or("", Pattern::prefix), after, visit)
            .await;
        let rates = self
            .rates
            .rates_of(found.iter().map(|details| details.topic.as_str()));
        for (details, rate) in found.iter_mut().zip(rates) {
            (details.records_per_s, details.bytes_per_s) = (rate.records_per_s, rate.bytes_per_s);
        }
        found
    }

    /// Returns whether `is_it` is true for any topic whose name begins with `prefix` and sorts after `after`. Stops at
    /// the first match. Releases the state's lock after every [`NAMES_PER_LOCK`] topics, so that a long search does not
    /// delay commits.
    pub(super) async fn find_topic(
        &self,
        prefix: &str,
        after: Option<&str>,
        mut is_it: impl FnMut(&State, &Arc<str>, &Topic) -> bool,
    ) -> bool {
        let mut after: Option<Arc<str>> = after.filter(|after| *after >= prefix).map(Arc::from);
        loop {
            after = {
                let state = self.state.read();
                let start = after.as_deref().map_or(Bound::Included(prefix), Bound::Excluded);
                let mut topics = state
                    .topics
                    .starting_at(start)
                    .take_while(|(name, _)| name.starts_with(prefix));
                let mut last = None;
                for _ in 0..NAMES_PER_LOCK {
                    let Some((name, topic)) = topics.next() else {
                        return false;
                    };
                    if is_it(&state, name, topic) {
                        return true;
                    }
                    last = Some(name);
                }
                last.cloned()
            };
            tokio::task::yield_now().await;
        }
    }
}
