//! Checks all groups and NATS consumers for trouble at regular intervals. A metrics scrape reads the latest result, so
//! it does not have to scan the consumers itself.

use std::{ops::Bound, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use wiber_protocol::{
    job_op::serial_at,
    lanes::{LaneWait, ListedLane},
    line::GroupDetails,
};
use wiber_state::{Key, Kind, State, Topic};

use super::Broker;
use crate::{
    observe::{
        progress::GroupSample,
        troubles::{Losses, Sample, TroubleDetector},
    },
    platform::{pauses::yield_if_slice_used, runtime},
    replica::{Replica, leader::Leader},
};

/// The shortest and the longest pause between two checks of all groups. An idle node uses the longest pause.
const PAUSE_RANGE: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(15)];
/// After checking all groups, the task pauses this many times as long as the check took, within `PAUSE_RANGE`. This
/// limits its CPU use.
const PAUSE_FACTOR: u32 = 100;
/// In one round, the leader reads at most `MAX_READS_PER_ROUND` records to learn their publish times, and stops after
/// `READ_TIME_BUDGET`.
const MAX_READS_PER_ROUND: usize = 128;
const READ_TIME_BUDGET: Duration = Duration::from_millis(20);
/// Each periodic check of a group looks at no more than this many of the group's lanes.
const SAMPLED_LANES: usize = 1_000;

/// Counts the jobs that were lost before this node started, so that they are not reported as new losses.
///
/// Call this at startup, not at the first check of the groups. By then, a leader may have deleted records that expired
/// during an outage, and those are new losses.
fn earlier_losses(replica: &Replica) -> Losses {
    let state = replica.state.read();
    let losses = state
        .consumers
        .starting_at(Bound::Unbounded)
        .filter_map(|(key, _)| {
            let lost = replica.job_counts(&state, key)?.lost;
            (lost > 0).then(|| ((key.topic.to_string(), key.listed_name()), lost))
        });
    losses.collect()
}

/// Collects a `Sample` of one group's current state. Returns `None` if the group has been idle since the node started.
fn sample(replica: &Replica, line: &GroupDetails, key: &Key, state: &State) -> Option<Sample> {
    let (mut facts, mut pending) = (
        GroupSample {
            oldest: line.next_offset,
            ..GroupSample::default()
        },
        line.outstanding,
    );
    let mut has_worked = false;
    if let Some(consumer) = state.consumers.get(key) {
        let now_ms = state.clock_ms.max(replica.deliveries.clock_ms(state.clock_ms));
        let (signs, date_ms) = (
            consumer.progress_figures(now_ms),
            replica.cluster_clock.moment().corrected_us / 1_000,
        );
        (has_worked, pending) = (
            signs.is_some(),
            consumer.pending_count() - consumer.parked_count(),
        );
        (facts.counts, facts.signs) = (replica.job_counts(state, key)?, signs.unwrap_or_default());
        (facts.parked_keys, facts.is_paused) = (consumer.parked_count(), consumer.is_paused(now_ms));
        let longest = facts.signs.oldest_delivery.filter(|_| key.is_queue());
        facts.fraction = longest
            .and_then(|(_, offset)| {
                state
                    .job_at(&key.topic, serial_at(offset), now_ms)?
                    .details
                    .progress
            })
            .map(|progress| progress.fraction.to_bits());
        facts.last_dead_ms = consumer.last_dead_letter_ms();
        facts.has_worker = (key.kind == Kind::Group).then(|| consumer.worker_count(now_ms) > 0);
        facts.is_full = pending >= consumer.definition.max_pending;
        facts.next_attempt_in_ms = facts
            .signs
            .next_attempt_ms
            .map(|due_ms| due_ms.saturating_sub(now_ms));
        (facts.dismissed, facts.undismissed_lost) =
            consumer.dismissed_warnings(facts.counts.lost, date_ms.cast_unsigned());
        facts.held_by = consumer.deferred_until_ms(now_ms).map(|_| LaneWait::Deferred);
        facts.lacks_worker_for_steps =
            facts.has_worker == Some(true) && consumer.lacks_worker_for_steps(now_ms);
        facts.sleeping = consumer.sleeping_count().min(facts.counts.retrying);
        if facts.sleeping > 0 {
            let (behind, oldest) =
                consumer.estimate_blocked_by_sleepers(key, &state.topics, facts.counts.waiting);
            (facts.behind_sleepers, facts.oldest) = (behind, oldest.unwrap_or(facts.oldest));
            facts.counts.retrying -= facts.sleeping;
            facts.counts.waiting -= behind;
            pending -= facts.sleeping;
        }
        if facts.counts.waiting > 0 {
            apply_lane_limits(&mut facts, &state.lanes(key, now_ms, "", SAMPLED_LANES)?.lanes);
        }
    } else {
        facts.has_worker = Some(line.members != Some(0));
        facts.counts.waiting = line.lag;
        facts.counts.dead =
            (line.dead_letters).min(state.topics.get(&key.dead_topic()).map_or(0, Topic::records));
    }
    let has_jobs = line.lag + line.dead_letters + facts.parked_keys + facts.counts.lost > 0;
    (has_jobs || has_worked).then(|| Sample {
        line: line.clone(),
        pending,
        facts,
    })
}

/// Updates `facts` for the group's lanes. Jobs in paused lanes no longer count as waiting. If a limit blocks the lane
/// with the most waiting jobs, notes that limit.
fn apply_lane_limits(facts: &mut GroupSample, lanes: &[ListedLane]) {
    let (paused, others): (Vec<_>, Vec<_>) = lanes.iter().partition(|lane| lane.settings.paused);
    facts.in_paused_lanes = facts
        .counts
        .waiting
        .min(paused.iter().map(|lane| lane.waiting).sum());
    facts.counts.waiting -= facts.in_paused_lanes;
    let deferred = others
        .iter()
        .filter(|lane| lane.why == Some(LaneWait::LaneDeferred));
    facts.in_deferred_lanes = deferred.map(|lane| lane.waiting).sum();
    let why = others
        .iter()
        .max_by_key(|lane| lane.waiting)
        .and_then(|lane| lane.why);
    let is_limit = |why: &LaneWait| {
        !matches!(
            why,
            LaneWait::Turn | LaneWait::NoWorker | LaneWait::Order | LaneWait::Backoff | LaneWait::Paused
        )
    };
    facts.held_by = facts.held_by.or(why.filter(is_limit));
}

/// Sets two values in each group's sample: the age of the oldest job, and how long the most recently started job had
/// waited. Both need publish times, which are read from the log.
///
/// One call has a limited budget. It begins at `samples[first]`, and returns the index where the next call should
/// begin.
async fn read_publish_times(
    replica: &Replica,
    watch: &TroubleDetector,
    samples: &mut [Sample],
    first: usize,
) -> usize {
    let (mut reads, until) = (0, Instant::now() + READ_TIME_BUDGET);
    for at in (first..samples.len()).chain(0..first.min(samples.len())) {
        if reads >= MAX_READS_PER_ROUND || Instant::now() >= until {
            return at;
        }
        let [wants_oldest, wants_newest] = watch.needed_publish_times(&samples[at]);
        let Sample { line, facts, .. } = &mut samples[at];
        let mut age = async |offset, at_ms: i64| {
            reads += 1;
            // If the record is unreadable, the time stays unknown. The failed read has already been reported.
            let found = replica.fetch(&line.topic, offset, 1, 1).await.ok()?.pop()?;
            Some((
                found.offset,
                (at_ms - found.record.corrected_us / 1_000).max(0).cast_unsigned(),
            ))
        };
        if wants_oldest {
            let now_ms = replica.cluster_clock.moment().corrected_us / 1_000;
            facts.oldest_ms = age(facts.oldest, now_ms).await.map(|(_, age_ms)| age_ms);
        }
        if let Some((offset, start_ms)) = facts.signs.newest_start.filter(|_| wants_newest) {
            let found = age(offset, start_ms.cast_signed()).await;
            facts.waited_ms = found
                .filter(|(found, _)| *found == offset)
                .map(|(_, age_ms)| age_ms);
        }
        yield_if_slice_used().await;
    }
    0
}

impl Broker {
    /// Keeps track of which groups are in trouble. Runs until the node shuts down.
    pub async fn watch_groups(self: Arc<Self>) {
        let (replica, [shortest, longest]) = (self.await_replica().await, PAUSE_RANGE);
        let began_ms = replica.cluster_clock.moment().corrected_us / 1_000;
        let earlier = (!replica.state.read().consumers.is_empty()).then(|| earlier_losses(&replica));
        // Catch up first, so that the dead letters in the replayed log are not reported as new.
        while replica.await_read_index().await.is_err() {
            sleep(shortest / 10).await;
        }
        // Report only jobs that are lost after this node's start, so pass in the number of older losses. If the node
        // started without groups, count those now: catching up may have loaded the cluster's whole history.
        let mut watch = TroubleDetector::new(earlier.unwrap_or_else(|| earlier_losses(&replica)), began_ms);
        let (mut applied, mut first_read) = (replica.watermarks.watch_applied(), 0);
        loop {
            applied.mark_unchanged();
            let (began, mut samples) = (Instant::now(), self.sample_all_groups(&replica).await);
            let took = began.elapsed();
            if matches!(replica.leader(), Leader::Own { .. }) {
                first_read = read_publish_times(&replica, &watch, &mut samples, first_read).await;
            }
            let read = Instant::now();
            let has_groups = !samples.is_empty();
            let compare = move || (watch.evaluate_round(&samples, began), watch);
            // Starting a thread costs far more than a round without groups.
            let compared = if has_groups {
                runtime::blocking(compare).await
            } else {
                Ok(compare())
            };
            let Ok((findings, kept)) = compared else {
                return;
            };
            let is_moving = findings.is_moving;
            (*self.troubles.lock(), watch) = (findings.into(), kept);
            let pause = ((took + read.elapsed()) * PAUSE_FACTOR).clamp(shortest, longest);
            sleep(pause).await;
            if !is_moving {
                drop(timeout(longest.saturating_sub(pause), applied.changed()).await);
            }
        }
    }

    async fn sample_all_groups(&self, replica: &Replica) -> Vec<Sample> {
        let samples = Mutex::new(Vec::new());
        let is_out = matches!(replica.leader(), Leader::Unknown);
        let add = |line: &mut GroupDetails, key: &Key, state: &State| {
            if let Some(mut sample) = sample(replica, line, key, state) {
                sample.facts.is_out = is_out;
                samples.lock().push(sample);
            }
        };
        self.adjusted_group_lines(replica, "", |_| true, add).await;
        samples.into_inner()
    }
}
