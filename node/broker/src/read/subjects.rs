//! Finds, counts and reads the messages of a stream by subject. A long search releases the lock of the state between
//! its steps, so that the node keeps applying the log.

use std::{collections::BTreeMap, sync::Arc};

use tokio::task::yield_now;
use wiber_protocol::{pattern::Pattern, record::Record};
use wiber_state::{Filter, Key, KeyOffsets, Query, Selector, Start, Topic};

use crate::{
    applied::patterns::{PatternWatch, Scope},
    platform::pauses::yield_if_slice_used,
    read::fetch::FetchError,
    replica::Replica,
};

/// A search examines at most this many subjects or records before it releases the state's lock, and fewer if its
/// filters are costly.
const MAX_VISITS_PER_STEP: usize = 4_096;

impl Replica {
    /// Calls `visit` with each key that the selector's filters match. The scan runs in steps of at most `MAX_VISITS_PER_STEP` keys,
    /// and returns how many steps it took.
    pub(crate) async fn visit_subjects(
        &self,
        selector: Selector<'_>,
        mut visit: impl FnMut(&Arc<str>, &KeyOffsets),
    ) -> usize {
        let all = [Pattern::new(">").expect("the wildcard is the last part")];
        let filters = if selector.filters.is_empty() {
            &all
        } else {
            selector.filters
        };
        let mut steps = 0;
        for (at, filter) in filters.iter().enumerate() {
            let earlier: Vec<_> = filters[..at]
                .iter()
                .filter(|earlier| earlier.overlaps(filter))
                .collect();
            let is_new = |key: &str| !earlier.iter().any(|earlier| earlier.matches(key));
            let step = Selector::max_visits_for(earlier.iter().copied().chain([filter]), MAX_VISITS_PER_STEP);
            yield_if_slice_used().await;
            let mut after: Option<Arc<str>> = None;
            loop {
                after = self.inspect_topic(selector.stream, |topic| {
                    let keys = topic.keys_matching(filter, after.as_deref()).take(step);
                    let visited = keys.inspect(|(key, versions)| {
                        versions
                            .iter()
                            .filter(|_| is_new(key))
                            .for_each(|versions| visit(key, versions));
                    });
                    visited
                        .enumerate()
                        .last()
                        .filter(|(at, _)| at + 1 == step)
                        .map(|(_, (key, _))| key.clone())
                });
                if after.is_none() {
                    break;
                }
                steps += 1;
                yield_now().await;
            }
        }
        steps
    }

    /// Watches for new messages whose subjects match `filters`, and for requests that change `consumer` or its stream.
    pub(crate) fn watch_subjects(&self, consumer: &Key, filters: &[Pattern]) -> PatternWatch {
        let subjects = filters
            .iter()
            .map(|filter| (Scope::Subjects(consumer.topic.clone()), filter.to_string()));
        self.watermarks.watch_patterns(
            subjects
                .chain([(
                    Scope::Consumers(consumer.topic.clone()),
                    consumer.name.to_string(),
                )])
                .collect(),
        )
    }

    /// Counts the messages at or after the offset `from` that match `selector`. Returns
    /// `(count, whether counting took several steps)`.
    pub(crate) async fn count_matching(&self, selector: Selector<'_>, from: u64) -> (u64, bool) {
        let (mut count, is_complete) = self.inspect_topic(selector.stream, |topic| {
            let stored = topic.count(from..u64::MAX);
            if selector.wants_all_of(topic, from) {
                return (stored, true);
            }
            let keys = topic.table().map_or(0, wiber_state::RowTable::key_count);
            if stored <= keys.clamp(64, selector.max_visits(MAX_VISITS_PER_STEP) as u64) {
                return (
                    selector
                        .scan(topic, from)
                        .filter(|(_, size)| size.is_some())
                        .count() as u64,
                    true,
                );
            }
            let without_key = topic.count_untracked(from.max(selector.newest_below)..u64::MAX);
            (
                if selector.matches_without_key() {
                    without_key
                } else {
                    0
                },
                false,
            )
        });
        if is_complete {
            return (count, false);
        }
        let steps = self
            .visit_subjects(selector, |_, versions| {
                count += selector.count_wanted(versions, from);
            })
            .await;
        (count, steps > 0)
    }

    /// Returns whether a short scan from the offset `from` finds a message that matches `selector`. The scan is limited
    /// by `MAX_VISITS_PER_STEP`, so false does not rule out a later match.
    pub(crate) fn has_match_nearby(&self, selector: Selector<'_>, from: u64) -> bool {
        self.inspect_topic(selector.stream, |topic| {
            selector
                .scan(topic, from)
                .take(selector.max_visits(MAX_VISITS_PER_STEP))
                .any(|(_, size)| size.is_some())
        })
    }

    /// Returns the offset of the newest message that matches `selector`.
    pub(crate) async fn last_matching_offset(&self, selector: Selector<'_>) -> Option<u64> {
        if selector.filters.is_empty() {
            return self.inspect_topic(selector.stream, |topic| topic.previous_stored(u64::MAX));
        }
        let mut last = self
            .inspect_topic(selector.stream, Topic::newest_untracked)
            .filter(|_| selector.matches_without_key());
        self.visit_subjects(selector, |_, versions| last = last.max(Some(versions.newest)))
            .await;
        last
    }

    /// Returns the offset of the first message at or after `from` that matches `selector`.
    pub(crate) async fn next_matching_offset(&self, selector: Selector<'_>, mut from: u64) -> Option<u64> {
        let step = selector.max_visits(MAX_VISITS_PER_STEP);
        loop {
            let (offset, size) = self.inspect_topic(selector.stream, |topic| {
                let mut visited = selector
                    .scan(topic, selector.skip_unwanted(topic, from))
                    .enumerate();
                visited
                    .find(|(at, (_, size))| size.is_some() || *at == step)
                    .map(|(_, found)| found)
            })?;
            if size.is_some() {
                return Some(offset);
            }
            from = offset;
            yield_now().await;
        }
    }

    /// Reads the records with these offsets. Leaves out those that are deleted.
    pub(crate) async fn read_offsets(
        &self,
        stream: &str,
        mut offsets: Vec<u64>,
    ) -> Result<BTreeMap<u64, Record>, FetchError> {
        offsets.sort_unstable();
        let (mut records, mut unread) = (BTreeMap::new(), &offsets[..]);
        while let Some(first) = unread.first() {
            let query = Query {
                filter: Filter::Offsets(unread),
                ..Query::new(stream, Start::AtLeast(*first))
            };
            let (page, rest) = self.query(&query, usize::MAX).await?;
            records.extend(
                page.into_iter()
                    .filter(|committed| !self.is_orphan(committed))
                    .map(|committed| (committed.offset, committed.record)),
            );
            let next = rest.next_offset().max(first + 1);
            unread = &unread[unread.partition_point(|offset| *offset < next)..];
        }
        Ok(records)
    }

    pub(crate) async fn read_offset(&self, stream: &str, offset: u64) -> Result<Option<Record>, FetchError> {
        Ok(self.read_offsets(stream, vec![offset]).await?.remove(&offset))
    }

    /// Calls `look` with the topic `name` under the state's lock. Returns `T::default()` if the topic is unknown.
    fn inspect_topic<T: Default>(&self, name: &str, look: impl FnOnce(&Topic) -> T) -> T {
        self.state.read().topics.get(name).map_or_default(look)
    }
}
