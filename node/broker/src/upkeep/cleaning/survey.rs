//! Finds out how much of each index segment is live, by comparing the rows of the locators with the state.
//!
//! A locator keeps its result, and is read again only after records of its own size have been deleted. Locators far from
//! the log's start are not read at all. So the work follows the new and the deleted records, not the history.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use tokio::time::Instant;
use wiber_state::{LiveWeight, LogUsage, SegmentMeta, State, UsageSurvey};

use crate::{
    index::{AllRows, Locator, LocatorSet, Surveyed},
    platform::runtime,
    read::live::LiveReader,
    replica::Replica,
};

/// How long a survey waits for missing locators. Without them, it takes their entries for live.
const LOCATOR_WAIT: Duration = Duration::from_secs(2);
/// The state is locked for this many rows at a time.
const ROWS_PER_LOCK: usize = 256;
const LOCKS_PER_STEP: usize = 256;
/// A locator below this size is read again after any deletion.
const SMALL_BYTES: u64 = 256 << 10;
/// While a disk is nearly full, a larger one is read again after 1/`URGENT_SHARE` of its size has been deleted.
const URGENT_SHARE: u64 = 64;

/// How thorough a survey must be.
#[derive(Clone, Copy)]
pub(super) struct Scope {
    /// The survey can stop after a prefix of the log with this many live bytes. With `None`, it need not read any locator.
    pub max_live_bytes: Option<u64>,
    /// Whether a disk is nearly full.
    pub is_urgent: bool,
}

/// Returns the last log index and the usage of each sealed segment, oldest first. It never takes a live record for dead.
///
/// An urgent survey goes on beyond `scope.max_live_bytes`, until `has_found_enough` accepts its result.
pub(super) async fn survey(
    replica: &Replica,
    scope: Scope,
    has_found_enough: impl Fn(&[(u64, LogUsage)]) -> bool,
) -> io::Result<Vec<(u64, LogUsage)>> {
    let (mut survey, sealed) = {
        let state = replica.state.read();
        (
            UsageSurvey::new(&state),
            state.index.first_index()..state.index.sealed_end(),
        )
    };
    while survey.step(&replica.state.read()) {
        tokio::task::yield_now().await;
    }
    if scope.max_live_bytes.is_some() {
        replica
            .await_locators(sealed.clone(), Instant::now() + LOCATOR_WAIT)
            .await;
    }
    let locators = replica.index.locators.current();
    let mut live_bytes = 0;
    for locator in locators.overlapping(sealed.clone()) {
        if Some(live_bytes) > scope.max_live_bytes
            && (!scope.is_urgent || has_found_enough(&survey.usage(|meta| measured(&locators, meta))))
        {
            break;
        }
        if is_outdated(locator, &replica.state.read(), scope) {
            let mut next = Some(LocatorSurvey::new(replica.live_reader(), locator.clone()));
            while let Some(survey) = next {
                next = runtime::blocking(move || survey.step()).await?;
                tokio::task::yield_now().await;
            }
        }
        if let Some(surveyed) = &*locator.surveyed.lock() {
            let kept = surveyed.by_segment.range(sealed.start..);
            live_bytes += kept.map(|(_, live)| live.originals + live.copies).sum::<u64>();
        }
    }
    usage_with_unlocated(replica, &survey, &locators).await
}

/// An entry that no node can read never gets a locator. The log must still be cut once the records of that entry's
/// segment are deleted. So such segments at the start of the log are compared with the state by their lists of topics.
async fn usage_with_unlocated(
    replica: &Replica,
    survey: &UsageSurvey,
    locators: &LocatorSet,
) -> io::Result<Vec<(u64, LogUsage)>> {
    let mut emptied = BTreeSet::new();
    loop {
        let usage = survey.usage(|meta| {
            let only_copies = LiveWeight {
                originals: 0,
                copies: meta.weight,
            };
            measured(locators, meta).or(emptied.contains(&meta.last.index).then_some(only_copies))
        });
        let oldest_live = usage.iter().find(|(_, usage)| usage.live_bytes > 0);
        let entries = oldest_live.and_then(|(last, _)| {
            let first = replica.state.read().index.segment_at(*last)?.first_index;
            Some(first..last + 1)
        });
        let Some(entries) = entries.filter(|entries| !locators.gaps(entries.clone()).is_empty()) else {
            return Ok(usage);
        };
        let reader = replica.live_reader();
        let is_stored = runtime::blocking(move || stores_any_original(&reader, entries.start)).await?;
        // The segments before an unreadable one can still be cut. The scrubber reports the damage.
        let is_stored = is_stored.unwrap_or(true);
        if is_stored || !emptied.insert(entries.end - 1) {
            return Ok(usage);
        }
    }
}

/// Returns whether a record that was published to the sealed segment with this `entry` is still stored. Blocks.
fn stores_any_original(reader: &LiveReader, entry: u64) -> io::Result<bool> {
    let mut contents = None;
    drop(reader.entry_note(entry, &mut contents)?);
    Ok(contents.is_none_or(|contents| {
        contents.topics.chunks(ROWS_PER_LOCK).any(|topics| {
            let state = reader.state.read();
            topics.iter().any(|listed| state.stores_any_of(listed))
        })
    }))
}

/// Returns whether `locator` must be read, and can be.
fn is_outdated(locator: &Locator, state: &State, scope: Scope) -> bool {
    // After a restart, the state can be behind a locator. The records that it has not applied yet would count as dead.
    if state.applied < Some(locator.coverage.applied) {
        return false;
    }
    let Some(surveyed) = &*locator.surveyed.lock() else {
        return true;
    };
    let mut changes = state.topics.deleted_weight().abs_diff(surveyed.deleted_weight);
    let is_cheap = locator.size_bytes() < SMALL_BYTES;
    if is_cheap || scope.is_urgent || locator.coverage.has_copies {
        changes += state.upkeep.copied_bytes.abs_diff(surveyed.copied_bytes);
    }
    let min_changes = match scope {
        _ if is_cheap => 1,
        Scope { is_urgent: true, .. } => locator.size_bytes() / URGENT_SHARE,
        _ => locator.size_bytes(),
    };
    changes >= min_changes
}

/// Returns what was live in an index segment, if all its entries have a surveyed locator.
pub(crate) fn measured(locators: &LocatorSet, meta: &SegmentMeta) -> Option<LiveWeight> {
    let entries = meta.first_index..meta.last.index + 1;
    let mut sum = LiveWeight::default();
    for locator in locators.overlapping(entries.clone()) {
        if let Some(live) = locator
            .surveyed
            .lock()
            .as_ref()?
            .by_segment
            .get(&meta.first_index)
        {
            sum.originals += live.originals;
            sum.copies += live.copies;
        }
    }
    locators.gaps(entries).is_empty().then_some(sum)
}

/// Compares the rows of one locator with the state, in steps.
pub(crate) struct LocatorSurvey {
    reader: LiveReader,
    locator: Arc<Locator>,
    rows: AllRows,
    found: Surveyed,
}

impl LocatorSurvey {
    pub(crate) fn new(reader: LiveReader, locator: Arc<Locator>) -> Self {
        let state = reader.state.read();
        let found = Surveyed {
            deleted_weight: state.topics.deleted_weight(),
            copied_bytes: state.upkeep.copied_bytes,
            ..Surveyed::default()
        };
        drop(state);
        Self {
            rows: locator.all_rows(),
            reader,
            locator,
            found,
        }
    }

    /// Reads the next rows. After the last one, stores the result with the locator, and returns `None`. Also returns `None`
    /// if the locator is damaged. Blocks.
    pub(crate) fn step(mut self) -> Option<Self> {
        for _ in 0..LOCKS_PER_STEP {
            let topics = match self.rows.next(ROWS_PER_LOCK) {
                Ok(topics) => topics,
                Err(damage) => {
                    self.reader.index.report_damaged_locator(&self.locator, &damage);
                    return None;
                }
            };
            if topics.is_empty() {
                *self.locator.surveyed.lock() = Some(self.found);
                return None;
            }
            let state = self.reader.state.read();
            for rows in topics {
                let topic = state.topics.get(&rows.name);
                let Some(topic) = topic.filter(|topic| topic.created_index == rows.created_index) else {
                    continue;
                };
                for placed in rows
                    .placed
                    .iter()
                    .filter(|placed| placed.entry >= state.index.first_index())
                {
                    let segment = state.index.segment_at(placed.entry);
                    let segment = segment.map_or(state.index.sealed_end(), |meta| meta.first_index);
                    let live = self.found.by_segment.entry(segment).or_default();
                    let sum = if placed.are_copies() {
                        &mut live.copies
                    } else {
                        &mut live.originals
                    };
                    *sum += state.live_weight(topic, placed);
                }
            }
        }
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::ids::LogId;
    use wiber_state::Change;

    use super::*;
    use crate::index::Coverage;

    #[test]
    fn a_locator_is_not_surveyed_before_the_state_has_reached_it() {
        let at = |index| LogId { term: 1, index };
        let coverage = Coverage {
            first_index: 0,
            last_index: 1,
            last_position: 0,
            log_hash: 0,
            applied: at(1),
            log_bytes: 0,
            has_copies: false,
        };
        let locator = Locator::empty(&coverage);
        let scope = Scope {
            max_live_bytes: Some(u64::MAX),
            is_urgent: true,
        };
        let mut state = State::default();
        state.apply(at(0), 0, &Change::Nothing);
        assert!(!is_outdated(&locator, &state, scope));
        state.apply(at(1), 0, &Change::Nothing);
        assert!(is_outdated(&locator, &state, scope));
    }
}
