//! Finds out how much of each index segment is live, by comparing the rows of the locators with the state.
//!
//! A locator keeps its result, and is read again only after records of its own size have been deleted. Locators far from
//! the log's start are not read at all. So the work follows the new and the deleted records, not the history.

use std::{io, sync::Arc, time::Duration};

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
    /// The survey stops after a prefix of the log with this many live bytes. With `None`, it reads no locator.
    pub max_live_bytes: Option<u64>,
    /// Whether a disk is nearly full.
    pub is_urgent: bool,
}

/// Returns the last log index and the usage of each sealed segment, oldest first. It never takes a live record for dead.
pub(super) async fn survey(replica: &Replica, scope: Scope) -> io::Result<Vec<(u64, LogUsage)>> {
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
        if Some(live_bytes) > scope.max_live_bytes {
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
    Ok(survey.finish(|meta| measured(&locators, meta)))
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
        let locator = Locator::in_memory(&coverage, []);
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
