//! Describes the groups and the NATS consumers for listings, metrics and the dashboard, with one `GroupDetails` each.
//!
//! Computing the lag of a consumer with a filter needs a search, and there can be 100,000 consumers. So a task on every
//! node caches the descriptions in a *summary*, which the status and the listings read. For groups without a filter,
//! listings bypass the cache.

use std::{cmp::Reverse, ops::Bound, sync::Arc, time::Duration};

use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};
use wiber_protocol::{
    group_report::{GroupReport, GroupSummary, NatsConsumer, OffsetRange},
    jobs::JobState,
    line::GroupDetails,
    stream_op::AckPolicy,
};
use wiber_state::{Consumer, Key, Kind, Selector, State};

use crate::{
    applied::summary::{Backlog, ConsumerStats, Summary},
    replica::Replica,
};

/// The cached consumer statistics are refreshed at most once in this period.
const PERIOD: Duration = Duration::from_millis(100);
/// The longest pause between two refreshes of the cached consumer statistics. The pause is a multiple of the last
/// refresh's duration. If the process was suspended during that refresh, the pause would be very long without this
/// limit.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// The pause between two refreshes of the cached consumer statistics, as a multiple of the time that the last refresh
/// took.
const PAUSE_FACTOR: u32 = 50;
/// Maximum number of consumers in the status and the metrics. The consumers with the largest lag are chosen.
const MAX_IN_STATUS: usize = 2_000;
/// Maximum number of consumers that are visited under one lock of the state.
const CONSUMERS_PER_LOCK: usize = 512;
/// A listing computes a fresh lag for at most this many groups with filters. Further groups show their cached lag.
const MAX_RECOUNTS_PER_LISTING: usize = 16;
/// Maximum number of cancelled jobs that a group's report lists. The report lists them because they would otherwise
/// look done or undelivered.
const MAX_CANCELLED_IN_REPORT: usize = 1_000;

/// Returns whether the consumer's lag can be computed without searching its topic.
fn is_lag_cheap_to_count(consumer: &Consumer) -> bool {
    consumer.kind == Kind::Group && consumer.definition.filters.is_empty()
}

/// Keeps [`Replica::summary`] up to date. Runs forever.
pub(crate) async fn run(replica: Arc<Replica>) {
    let mut applied = replica.watermarks.watch_applied();
    loop {
        applied.mark_unchanged();
        let (mut began, before) = (Instant::now(), replica.summary.lock().clone());
        let mut summary = Summary {
            has_all_groups: replica.state.read().consumers.len() > MAX_IN_STATUS,
            ..Summary::default()
        };
        let mut start = Some(Bound::Unbounded);
        while let Some(from) = start {
            let step;
            (step, start) = replica.visit_next_consumers(
                from.as_ref(),
                |_| true,
                |consumer| summary.has_all_groups || !is_lag_cheap_to_count(consumer),
            );
            for (key, quick) in step {
                if let Some(line) = quick {
                    summary.most_lagging.push(line);
                } else if let Some(row) = summarise(&replica, key, &before).await {
                    summary.most_lagging.push(row.line.clone());
                    summary.rows.push(row);
                }
            }
            if start.is_none() || summary.most_lagging.len() > 2 * MAX_IN_STATUS {
                summary.most_lagging.sort_by_key(|line| Reverse(line.lag));
                summary.most_lagging.truncate(MAX_IN_STATUS);
            }
            // Leave the yield out of the measured time, so that other tasks' work does not lengthen the pause below.
            let yielded = Instant::now();
            yield_now().await;
            began += yielded.elapsed();
        }
        *replica.summary.lock() = summary.into();
        drop(before);
        let pause = began.elapsed() * PAUSE_FACTOR;
        if pause > PERIOD {
            sleep(pause.min(LONGEST_PAUSE)).await;
        } else {
            replica.await_period(PERIOD).await;
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Describes a consumer and counts its backlog. Returns `None` if the consumer is deleted. Reuses the count in `before` if
/// neither the topic nor the consumer has changed.
async fn summarise(replica: &Replica, key: Key, before: &Summary) -> Option<ConsumerStats> {
    let known = before.row(&key).map_or_default(|row| row.backlog);
    let (mut line, mut backlog, definition, newest_below, cancelled) = {
        let state = replica.state.read();
        let consumer = state.consumers.get(&key)?;
        (
            consumer.status_line_to_cursor(&key, &state.topics),
            uncounted_backlog(&state, &key, consumer, known),
            consumer.definition.clone(),
            consumer.newest_below(),
            consumer.cancelled_in_backlog(&key, &state.topics),
        )
    };
    if (backlog.revision, backlog.first, backlog.topic) == (known.revision, known.first, known.topic) {
        backlog.count = known.count;
    } else {
        let selector = Selector {
            newest_below,
            needs_key: key.kind == Kind::Group,
            ..Selector::for_subjects(&key.topic, &definition.filters)
        };
        let first = replica.next_matching_offset(selector, backlog.first).await;
        backlog.first = first.unwrap_or(backlog.first.max(backlog.topic.0 + 1));
        backlog.count = replica.count_matching(selector, backlog.first).await.0;
        // Yield only after a search. Counting without a filter is quick.
        if !selector.wants_all_from(backlog.first) {
            yield_now().await;
        }
    }
    line.lag += backlog.count.saturating_sub(cancelled);
    line.next_offset = line.next_offset.min(backlog.first);
    Some(ConsumerStats { key, line, backlog })
}

/// Prepares the `Backlog` of a consumer, but leaves its `count` at 0. The caller must count the records from the offset
/// `Backlog::first` on. `known` is the result of the previous count.
fn uncounted_backlog(state: &State, key: &Key, consumer: &Consumer, known: Backlog) -> Backlog {
    // Skip the records that the previous count has skipped, unless the consumer has been changed or moved back since.
    let is_same = known.revision == consumer.revision && known.next <= consumer.next_offset();
    Backlog {
        revision: consumer.revision,
        next: consumer.next_offset(),
        first: state
            .position(key, consumer)
            .max(if is_same { known.first } else { 0 }),
        count: 0,
        topic: state
            .topics
            .get(&key.topic)
            .map_or((0, 0), |topic| (topic.high_watermark, topic.records())),
    }
}

/// The consumers that a listing visits while it holds the state's lock once. Each comes with its description
/// (`GroupDetails`) only if its lag is cheap to count.
type VisitedConsumers = Vec<(Key, Option<GroupDetails>)>;

impl Replica {
    /// Visits up to `CONSUMERS_PER_LOCK` consumers, but stops at the first whose topic fails `continues`. Returns those
    /// that pass `is_wanted`, and the `from` for the next call.
    fn visit_next_consumers(
        &self,
        from: Bound<&Key>,
        continues: impl Fn(&str) -> bool,
        is_wanted: impl Fn(&Consumer) -> bool,
    ) -> (VisitedConsumers, Option<Bound<Key>>) {
        let state = self.state.read();
        let visited: Vec<_> = state
            .consumers
            .starting_at(from)
            .take(CONSUMERS_PER_LOCK)
            .take_while(|(key, _)| continues(&key.topic))
            .collect();
        let wanted = visited.iter().filter(|(_, consumer)| is_wanted(consumer));
        let step = wanted.map(|&(key, consumer)| {
            (
                key.clone(),
                is_lag_cheap_to_count(consumer).then(|| consumer.status_line(key, &state.topics)),
            )
        });
        (
            step.collect(),
            visited
                .get(CONSUMERS_PER_LOCK - 1)
                .map(|&(key, _)| Bound::Excluded(key.clone())),
        )
    }

    /// Describes the groups and NATS consumers, sorted by topic. Includes only topics that begin with `prefix` and pass
    /// `is_requested`. `adjust` can change each `GroupDetails`.
    pub(crate) async fn consumer_lines(
        &self,
        prefix: &str,
        is_requested: impl Fn(&str) -> bool,
        adjust: impl Fn(&mut GroupDetails, &Key, &State),
    ) -> Vec<GroupDetails> {
        let (summary, mut lines, mut counted) = (self.summary.lock().clone(), Vec::new(), 0);
        let mut start = Some(Bound::Included(Key::group(prefix, "")));
        while let Some(from) = start {
            let step;
            (step, start) =
                self.visit_next_consumers(from.as_ref(), |topic| topic.starts_with(prefix), |_| true);
            for (key, mut line) in step.into_iter().filter(|(key, _)| is_requested(&key.topic)) {
                let known = summary.row(&key);
                if line.is_none()
                    && key.kind == Kind::Group
                    && (counted < MAX_RECOUNTS_PER_LISTING || known.is_none())
                {
                    counted += 1;
                    line = summarise(self, key.clone(), &summary).await.map(|row| row.line);
                }
                if let Some(mut line) = line.or_else(|| Some(known?.line.clone())) {
                    adjust(&mut line, &key, &self.state.read());
                    lines.push(line);
                }
            }
            yield_now().await;
        }
        lines
    }

    /// Returns the groups and NATS consumers for the status, sorted from the largest lag down.
    pub(crate) fn lines_by_lag(&self, state: &State) -> Vec<GroupDetails> {
        let (summary, mut lines) = (self.summary.lock().clone(), state.group_lines(|_| true));
        if !summary.has_all_groups {
            let all = state.consumers.starting_at(Bound::Unbounded).take(MAX_IN_STATUS);
            let quick =
                all.filter(|(key, consumer)| is_lag_cheap_to_count(consumer) && summary.row(key).is_none());
            lines.extend(quick.map(|(key, consumer)| consumer.status_line(key, &state.topics)));
        }
        lines.extend_from_slice(&summary.most_lagging);
        // The sort is stable, so groups with the same lag remain sorted by name.
        lines.sort_by_key(|line| Reverse(line.lag));
        lines
    }

    /// Builds the full report of the consumer that `summary` names. Returns `None` if there is no such consumer.
    pub(crate) fn consumer_report(&self, summary: GroupSummary) -> Option<GroupReport> {
        let key = Key::from_listed_name(summary.topic.as_str(), &summary.group);
        let first_new = self
            .summary
            .lock()
            .row(&key)
            .filter(|_| key.kind == Kind::Nats)
            .map(|row| row.backlog.first);
        let state = self.state.read();
        let (consumer, now_ms) = (
            state.consumers.get(&key)?,
            self.deliveries.clock_ms(state.clock_ms),
        );
        let (definition, mut report) = (&consumer.definition, consumer.report(&key, &state.topics, now_ms));
        let shift_ms = self.cluster_clock.moment().corrected_us / 1_000 - now_ms.cast_signed();
        for member in &mut report.members {
            member.joined_ms += shift_ms;
        }
        let counts = self.job_counts(&state, &key);
        if counts.is_some_and(|counts| counts.cancelled > 0) {
            let (start, mut jobs) = (state.topics.offsets(&key.topic).log_start_offset, Vec::new());
            let wanted = (
                Some(JobState::Cancelled),
                start..=u64::MAX - 1,
                MAX_CANCELLED_IN_REPORT,
            );
            let next = consumer.list_jobs(&key, &state.topics, now_ms, wanted, &mut jobs);
            let runs = jobs
                .chunk_by(|a, b| a.offset + 1 == b.offset)
                .map(|run| OffsetRange {
                    first: run[0].offset,
                    last: run[run.len() - 1].offset,
                });
            (report.cancelled, report.cancelled_through) = (runs.collect(), next.map(|next| next - 1));
        }
        Some(GroupReport {
            summary,
            counts,
            undelivered_from: report.undelivered_from.max(first_new.unwrap_or(0)),
            nats: (key.kind == Kind::Nats).then(|| NatsConsumer {
                filters: definition.filters.iter().map(ToString::to_string).collect(),
                is_push: definition.is_push,
                pending: consumer.pending_count(),
                max_pending: (definition.ack_policy != AckPolicy::None).then_some(definition.max_pending),
            }),
            ..report
        })
    }
}
