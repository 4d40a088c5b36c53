//! Retention: deletes the oldest records of topics without settings, by age and size.
//!
//! The leader decides and appends an entry, so that every node deletes the same records. The leader uses the retention
//! that the voters agree on ([`crate::agreement`]).

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;
use wiber_protocol::{config::Retention, upkeep::Upkeep};
use wiber_state::{
    RetentionStep, State,
    mutant::{self, Mutant},
};

use crate::{
    replica::{Replica, leader::Leader},
    write::disk_space::WritePurpose,
};

/// How often the leader checks whether records must be deleted.
const PERIOD: Duration = Duration::from_secs(1);
/// Unless the disk is full, retention waits this long for missing locators. That covers the repair of a damaged entry.
const LOCATOR_PATIENCE: Duration = Duration::from_secs(30);

/// Returns the index of the last log entry to delete, or `None` if there is nothing to delete. Only whole index
/// segments are deleted.
///
/// `segments` are the sealed index segments, oldest first. `growing_bytes` is the size of the log entries after them.
/// `clock_ms` is the replicated clock.
pub(crate) fn last_index_to_delete<'a>(
    retention: Retention,
    segments: impl Iterator<Item = &'a RetentionStep> + Clone,
    growing_bytes: u64,
    clock_ms: u64,
) -> Option<u64> {
    let too_old = |segment: &RetentionStep| {
        retention
            .max_age_ms
            .is_some_and(|age| segment.clock_ms.saturating_add(age) < clock_ms)
    };
    let mut kept_bytes = growing_bytes + segments.clone().map(|segment| segment.bytes).sum::<u64>();
    let mut cut = None;
    for segment in segments {
        kept_bytes -= segment.bytes;
        let too_many = retention.max_bytes.is_some_and(|max| kept_bytes >= max);
        if !too_many && !too_old(segment) {
            break;
        }
        cut = Some(segment.last_index);
    }
    cut
}

/// Returns up to which log entry the next retention entry deletes.
///
/// An entry deletes one step, so that it changes few topics. And it waits until the spans that were
/// merged without retention are split (`spans.rs`), unless that is impossible for lack of locators.
fn next_index_to_delete(state: &State, can_split: bool) -> Option<u64> {
    let is_splitting =
        !state.upkeep.policy.has_retention() || can_split && state.topics.has_merged_retained_spans();
    let step = state.upkeep.ages.kept.front().filter(|_| !is_splitting)?;
    Some(step.last_index)
}

/// If spans must be split, waits a moment for the locators, which usually just lag. Returns whether they have come.
async fn await_locators_for_splits(replica: &Replica) -> bool {
    let (has_merged_spans, sealed_end) = {
        let state = replica.state.read();
        (state.topics.has_merged_retained_spans(), state.index.sealed_end())
    };
    let deadline = Instant::now() + PERIOD;
    has_merged_spans && replica.await_locators(0..sealed_end, deadline).await
}

/// If the disk is full, deletes done jobs before their retention time is over.
async fn free_done_jobs(replica: &Replica) {
    let space = &replica.disk_space;
    let are_kept = {
        let state = replica.state.read();
        state.topics.next_done().is_some_and(|(due_ms, _)| due_ms > 0) || state.can_free_jobs(state.clock_ms)
    };
    if are_kept
        && space.is_full()
        && space.budget(WritePurpose::Expiry) > 0
        && let Err(error) = replica.raft.write(Upkeep::FreeDone.into()).await
    {
        tracing::debug!(target: "storage", "cannot commit the early deletion of done jobs; the leader tries again in a second: {error}");
    }
}

/// If a member is short of memory, forgets the deleted topics. Each takes about as much as an existing conversation.
async fn forget_deleted_topics(replica: &Replica) {
    let is_due = !replica.memory.short_members(&replica.raft).is_empty()
        && replica.state.read().can_forget_deleted()
        && !mutant::is_broken(Mutant::DeletedTopicsKept);
    if is_due
        && replica.disk_space.budget(WritePurpose::Expiry) > 0
        && let Err(error) = replica.raft.write(Upkeep::ForgetDeleted.into()).await
    {
        tracing::debug!(target: "storage", "cannot commit the entry that forgets deleted topics; the leader tries again in a second: {error}");
    }
}

/// While this node is the leader, appends a retention entry to the log whenever records must be deleted. Runs forever.
pub(crate) async fn run_retention(replica: Arc<Replica>) {
    let mut has_more = false;
    let mut unlocated_since = None;
    loop {
        if !std::mem::take(&mut has_more) {
            replica.await_period(PERIOD).await;
        }
        let Leader::Own { term } = replica.leader() else {
            continue;
        };
        // Skip this check until the leader has applied an entry of its own term. Before that, its state may have an
        // outdated retention policy.
        if !replica.log_format.has_applied_own_term(term) {
            continue;
        }
        free_done_jobs(&replica).await;
        forget_deleted_topics(&replica).await;
        let policy = replica.agreed_settings().policy;
        let retention = Retention {
            max_age_ms: policy.max_age_ms,
            max_bytes: policy.max_bytes,
        };
        if retention == Retention::default() {
            continue;
        }
        let clock_ms = replica.leader_clock.now_ms(term);
        let can_split = replica.are_segments_located();
        if !can_split && await_locators_for_splits(&replica).await {
            has_more = true;
            continue;
        }
        unlocated_since = (!can_split).then(|| unlocated_since.unwrap_or_else(Instant::now));
        let is_patient = |since: Instant| since.elapsed() < LOCATOR_PATIENCE && !replica.disk_space.is_full();
        let can_split = unlocated_since.is_none_or(is_patient);
        let cut = {
            let state = replica.state.read();
            let steps = state.upkeep.ages.kept.iter();
            let due = last_index_to_delete(retention, steps, state.index.growing_bytes(), clock_ms);
            due.and_then(|due| Some((due, next_index_to_delete(&state, can_split)?)))
        };
        if let Some((due, last_index)) = cut {
            tracing::info!(target: "storage", "retention deletes records up to entry {last_index}");
            let proposal = Upkeep::Expire { last_index }.into();
            let written = replica.raft.write(proposal).await;
            has_more = last_index < due && written.is_ok();
            if let Err(error) = written {
                tracing::debug!(target: "storage", "cannot commit the retention entry for the log up to entry {last_index}; the leader tries again in a second: {error}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segments(of: &[(u64, u64)]) -> Vec<RetentionStep> {
        (0..)
            .zip(of)
            .map(|(n, (bytes, clock_ms))| RetentionStep {
                last_index: n * 10 + 9,
                lamport: 0,
                bytes: *bytes,
                clock_ms: *clock_ms,
            })
            .collect()
    }

    fn cut(
        max_age_ms: Option<u64>,
        max_bytes: Option<u64>,
        growing_bytes: u64,
        clock_ms: u64,
    ) -> Option<u64> {
        let segments = segments(&[(100, 1_000), (50, 2_000), (100, 3_000)]);
        last_index_to_delete(
            Retention {
                max_age_ms,
                max_bytes,
            },
            segments.iter(),
            growing_bytes,
            clock_ms,
        )
    }

    #[test]
    fn retention_keeps_at_least_max_bytes() {
        assert_eq!(cut(None, Some(300), 0, 0), None);
        assert_eq!(cut(None, Some(200), 49, 0), None);
        assert_eq!(cut(None, Some(200), 50, 0), Some(9));
        assert_eq!(cut(None, Some(100), 49, 0), Some(19));
        assert_eq!(cut(None, Some(100), 100, 0), Some(29));
    }

    #[test]
    fn a_segment_is_deleted_when_its_newest_record_is_too_old() {
        assert_eq!(cut(Some(500), None, 0, 1_500), None);
        assert_eq!(cut(Some(500), None, 0, 1_501), Some(9));
        assert_eq!(cut(Some(500), None, 0, 9_000), Some(29));
    }

    #[test]
    fn without_a_limit_nothing_is_deleted() {
        assert_eq!(cut(None, None, u64::MAX / 2, u64::MAX), None);
    }
}
