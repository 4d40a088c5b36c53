//! Publishes the runs of schedules on the leader. Also reports failing schedules and *misread* schedules. A misread
//! schedule has a cron expression that probably does not do what its author intended.
//!
//! The next run is always planned from the current time. So after an outage, the oldest missed run is stored, and the
//! later missed runs are skipped.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use wiber_protocol::{
    job_op::{JobOp, Terms},
    line::check_headers,
    record::{Extras, Record},
    rpc::PublishOutcome,
    schedule::{MAX_SCHEDULES, Plan, RunOutcome, ScheduleAction, ScheduleOp, Times, UTC, run_id},
    status::{FAILING_SCHEDULES, ZoneRules},
    stream_op::StreamRefusal,
};
use wiber_state::{
    ScheduleState,
    mutant::{self, Mutant},
};

use crate::{
    clock::Moment,
    cron::{self, Cron, CronError, Dialect},
    platform::pauses::yield_if_slice_used,
    replica::{Replica, leader::Leader},
    write::{PublishResult, Stamper},
};

/// The leader looks at the schedules at least this often. It also pauses this long after a failure.
const PERIOD: Duration = Duration::from_millis(100);
/// The maximum number of schedule runs in one commit, and the maximum total size of their messages.
const RUNS_AT_ONCE: usize = 512;
const BYTES_AT_ONCE: usize = 256 << 10;
/// If the clock jumps back by more than this, all schedules are planned anew, as in Debian's cron. After a smaller
/// jump, cron schedules keep their next run, so that no run happens twice.
const CLOCK_CORRECTION_MS: i64 = 3 * 3_600_000;
/// A backward jump of the clock by less than this never makes the leader recompute a schedule's next run. The clocks of
/// two synchronised nodes can differ by this much.
const MIN_CLOCK_JUMP_MS: i64 = 1_000;
/// A schedule whose run is this late counts as failing.
const OVERDUE_MS: i64 = 60_000;
/// The minimum time between two warnings that runs are delayed for the same reason.
const WARNING_PERIOD: Duration = Duration::from_mins(10);
/// How often the leader checks the planned run times against its own time zone database. A new leader also checks them
/// at the start of its term.
const REPLAN_PERIOD: Duration = Duration::from_mins(1);
/// One status report parses at most this many new cron expressions. Later reports check the rest.
const CHECKS_AT_ONCE: usize = 500;

fn parse(expression: &str, zone: &str) -> Result<Cron, CronError> {
    let rules = cron::zone(zone).ok_or_else(|| CronError::Zone(zone.to_owned()))?;
    Cron::parse(expression.trim(), rules, Dialect::Debian)
}

fn has_zone(known: &ScheduleState) -> bool {
    matches!(&known.schedule.times, Times::Cron { zone, .. } if zone != UTC)
}

/// Returns the plan for the first run after `after_ms`. An interval schedule runs at `anchor_ms` plus a multiple of its
/// interval.
pub(crate) fn plan(times: &Times, anchor_ms: i64, after_ms: i64) -> Result<Plan, CronError> {
    let next_ms = match times {
        Times::EveryMs(ms) => {
            let ms = ms.cast_signed();
            after_ms + ms - (after_ms - anchor_ms).rem_euclid(ms)
        }
        Times::Cron { expression, zone } => {
            let cron = parse(expression, zone)?;
            cron.next(after_ms.div_euclid(1_000)).ok_or(CronError::Never)? * 1_000
        }
    };
    Ok(Plan { after_ms, next_ms })
}

/// Returns what the leader must do for a schedule that [`is_due`].
fn due_action(known: &ScheduleState, now_ms: i64) -> Result<ScheduleAction, CronError> {
    let (revision, Plan { after_ms, next_ms }) = (known.revision, known.plan);
    let after = |ms| plan(&known.schedule.times, next_ms, ms);
    if has_clock_jumped_back(known, now_ms) {
        plan(&known.schedule.times, now_ms, now_ms).map(|plan| ScheduleAction::Move { revision, plan })
    } else if next_ms <= after_ms {
        after(after_ms).map(|plan| ScheduleAction::Move { revision, plan })
    } else {
        after(now_ms).map(|plan| ScheduleAction::Run { revision, plan })
    }
}

/// Returns whether cluster time has jumped back so far that the schedule's next run must be recomputed.
///
/// For a cron schedule, the jump must exceed `CLOCK_CORRECTION_MS`, because recomputing could repeat a run. For an
/// interval schedule, which is not tied to times of day, a jump of about one interval is enough.
fn has_clock_jumped_back(known: &ScheduleState, now_ms: i64) -> bool {
    let tolerated_ms = match known.schedule.times {
        Times::EveryMs(ms) => ms.cast_signed().clamp(MIN_CLOCK_JUMP_MS, CLOCK_CORRECTION_MS),
        Times::Cron { .. } => CLOCK_CORRECTION_MS,
    };
    known.plan.after_ms - now_ms > tolerated_ms
}

fn is_due(known: &ScheduleState, now_ms: i64) -> bool {
    !known.is_paused && (known.plan.next_ms <= now_ms || has_clock_jumped_back(known, now_ms))
}

/// Returns the plan for a paused schedule that is being resumed. Missed runs are skipped, and later runs keep their
/// original times.
pub(crate) fn plan_after_resume(known: &ScheduleState, now_ms: i64) -> Result<Plan, CronError> {
    if known.plan.next_ms > now_ms {
        return Ok(known.plan);
    }
    plan(
        &known.schedule.times,
        known.plan.next_ms,
        now_ms.max(known.plan.after_ms),
    )
}

/// Returns the lower bound of the current time, so that no run starts early.
fn earliest_ms(moment: &Moment) -> i64 {
    let early_ms = if mutant::is_broken(Mutant::RunEarly) {
        20
    } else {
        0
    };
    let us = moment.corrected_us.saturating_sub_unsigned(moment.error_bound_us);
    us.div_euclid(1_000) + early_ms
}

/// Publishes the due runs while this node leads, and logs why a run is delayed. Runs until the engine stops.
pub(crate) async fn run(replica: Arc<Replica>, stamper: Arc<Stamper>) {
    let mut warned: Option<(String, Instant)> = None;
    let mut replanned: Option<(u64, Instant)> = None;
    while replica.await_leading().await {
        let pause = match replica.leader() {
            Leader::Own { term } if replica.log_format.has_applied_own_term(term) => {
                if replanned.is_none_or(|(known, at)| known != term || at.elapsed() > REPLAN_PERIOD) {
                    Box::pin(replan(&replica, &stamper, term)).await;
                    replanned = Some((term, Instant::now()));
                }
                Box::pin(publish_due(&replica, &stamper, term)).await
            }
            _ => Ok(PERIOD),
        };
        if let Err(cause) = &pause
            && warned
                .as_ref()
                .is_none_or(|(known, at)| known != cause || at.elapsed() > WARNING_PERIOD)
        {
            tracing::warn!(target: "publish", "a run of a schedule is delayed: {cause}");
            warned = Some((cause.clone(), Instant::now()));
        }
        match pause {
            Ok(pause) if pause < PERIOD => sleep(pause).await,
            _ => replica.await_period(PERIOD).await,
        }
    }
}

/// Returns a corrected plan if the next run was planned with time zone rules that differ from this node's.
fn plan_for_local_zone_rules(known: &ScheduleState) -> Option<Plan> {
    let (Times::Cron { expression, zone }, Plan { after_ms, next_ms }) = (&known.schedule.times, known.plan)
    else {
        return None;
    };
    // Return `None` if this node cannot parse the schedule, or if `next_ms` is not after `after_ms`. `publish_due`
    // handles both cases.
    let cron = parse(expression, zone).ok().filter(|_| next_ms > after_ms)?;
    let next_ms = 1_000 * cron.nearest_run(next_ms.div_euclid(1_000), after_ms.div_euclid(1_000))?;
    Some(Plan { after_ms, next_ms }).filter(|plan| *plan != known.plan)
}

/// Corrects each schedule's next run to match this node's time zone database. The run may have been planned with a
/// different database, by an earlier leader or by the node that received the schedule.
async fn replan(replica: &Replica, stamper: &Stamper, term: u64) {
    let zoned: Vec<_> = (replica.state.read().schedules.iter())
        .filter(|(_, known)| has_zone(known))
        .map(|(name, known)| (Arc::<str>::from(name), known.clone()))
        .collect();
    for part in zoned.chunks(RUNS_AT_ONCE) {
        let mut records = Vec::new();
        for (name, known) in part {
            if let Some(plan) = plan_for_local_zone_rules(known) {
                let (name, revision) = (name.clone(), known.revision);
                let action = ScheduleAction::Move { revision, plan };
                records.push(record(
                    stamper,
                    &stamper.moment(),
                    known,
                    ScheduleOp { name, action },
                ));
            }
            yield_if_slice_used().await;
        }
        let (count, version) = (records.len(), &cron::RULES.version);
        // A failed commit needs no handling, because the next call finds the same runs again.
        if count > 0
            && matches!(
                replica.publisher.commit(term, records).await,
                PublishResult::Committed(_)
            )
        {
            tracing::info!(target: "publish", "moved the next run of {count} schedules to follow the time zone rules {version}");
        }
    }
}

/// Commits some of the due runs, oldest first. Returns how long to pause before the next call. The error says why a run
/// is delayed.
async fn publish_due(replica: &Replica, stamper: &Stamper, term: u64) -> Result<Duration, String> {
    let moment = stamper.moment();
    if !moment.synchronised {
        return Ok(PERIOD);
    }
    let (now_ms, mut pause, mut due) = (earliest_ms(&moment), PERIOD, Vec::new());
    for (name, known) in replica.state.read().schedules.iter() {
        if is_due(known, now_ms) {
            due.push((Arc::<str>::from(name), known.clone()));
        } else if !known.is_paused {
            pause = pause.min(Duration::from_millis(known.plan.next_ms.abs_diff(now_ms)));
        }
    }
    due.sort_by_key(|(_, known)| known.plan.next_ms);
    let (mut sent, mut records, mut bytes, mut failure) = (Vec::new(), Vec::new(), 0, None);
    for (name, known) in &due {
        if records.len() >= RUNS_AT_ONCE || bytes >= BYTES_AT_ONCE {
            break;
        }
        match due_action(known, now_ms) {
            Ok(action) => {
                let name = name.clone();
                sent.push((name.clone(), known));
                records.push(record(stamper, &moment, known, ScheduleOp { name, action }));
                bytes += known.schedule.size_bytes();
            }
            // Planning fails if the node that received the schedule knows a time zone that this node does not know.
            Err(error) => failure = Some(format!("this node cannot plan {name}: {error}")),
        }
        yield_if_slice_used().await;
    }
    if records.is_empty() {
        return failure.map_or(Ok(pause), Err);
    }
    let outcomes = match replica.publisher.commit(term, records).await {
        PublishResult::Committed(outcomes) => outcomes,
        PublishResult::NoRoom => return Err("the disk is full".to_owned()),
        // No retry is needed here. Runs that were not stored stay due for the next leader.
        _ => return Ok(PERIOD),
    };
    for ((name, before), outcome) in sent.iter().zip(&outcomes) {
        if let Some(cause) = refusal(*outcome)
            && before.last_run.and_then(|(_, last)| refusal(last)) != Some(cause)
        {
            tracing::warn!(target: "publish", "a run of the schedule {name} is refused: {cause} (topic {})", before.schedule.topic);
        }
    }
    // `TopicBusy` means that a schedule's topic is being deleted. Wait one period instead of retrying at once: the
    // deletion removes the topic's schedules within a few entries.
    let is_busy = outcomes.contains(&PublishOutcome::TopicBusy);
    failure.map_or(Ok(if is_busy { PERIOD } else { Duration::ZERO }), Err)
}

/// Builds the log record for `op`, which runs or changes the existing schedule `known`.
pub(crate) fn record(stamper: &Stamper, moment: &Moment, known: &ScheduleState, op: ScheduleOp) -> Record {
    let schedule = &known.schedule;
    let (mut record, mut extras) = (
        stamper.stamped(moment, schedule.topic.as_str().into()),
        Extras::default(),
    );
    if op.is_run() {
        let token = match op.action {
            ScheduleAction::RunNow { token } => Some(token),
            _ => None,
        };
        (record.id, record.client_id) = (run_id(&op.name, known.plan.next_ms, token), token.is_some());
        (record.headers, record.binary_safe) = (schedule.header_list(), true);
        record.body = schedule.text.clone().into();
        extras.key.clone_from(&schedule.key);
        if known.belongs_to_queue() {
            extras.job_op = Some(Box::new(JobOp::Enqueue(Terms::default())));
            // Add the job headers only if the combined headers stay within the limit. A schedule that was declared with
            // `--topic` can already have the maximum of headers.
            let headers = schedule.job_headers();
            if check_headers(&headers).is_ok() {
                record.headers = headers;
            }
        }
    }
    extras.schedule_op = Some(Box::new(op));
    record.extras = extras.boxed();
    record
}

/// Returns a text that explains why a run was refused and how to fix the cause. Returns `None` if `outcome` is not a
/// refusal.
pub(crate) fn refusal(outcome: PublishOutcome) -> Option<&'static str> {
    Some(match outcome {
        PublishOutcome::Published { .. } | PublishOutcome::Schedule(_) | PublishOutcome::TopicBusy => {
            return None;
        }
        PublishOutcome::NoSuchGroup => "the queue has lost its group `workers`; declare the queue again",
        PublishOutcome::TopicFull => "the message does not fit into the topic; raise its bounds, or purge it",
        PublishOutcome::TooManyTopics => {
            "the cluster has the maximum number of topics; delete some or raise the limit"
        }
        PublishOutcome::TooManyTracked => {
            "the cluster takes no more records with a key; purge some or raise the limit"
        }
        PublishOutcome::Stream(StreamRefusal::WorkQueueNeedsKeys) => {
            "the topic is a NATS work queue; give the schedule a key with its subject"
        }
        _ => "the topic does not take the message; publish one to see why",
    })
}

/// Caches for each cron expression whether it is *misread*, that is, probably not what its author meant. This saves
/// parsing every expression for each status report. The cache is cleared at `2 * MAX_SCHEDULES` entries.
#[derive(Default)]
pub(crate) struct CheckedExpressions(Mutex<BTreeMap<String, bool>>);

impl Replica {
    /// Returns a warning about the schedules whose cron expressions probably do not do what their authors meant.
    pub(crate) fn suspicious_cron_warning(&self, checked: &CheckedExpressions) -> Option<String> {
        let (mut checked, state) = (checked.0.lock(), self.state.read());
        if checked.len() >= 2 * MAX_SCHEDULES {
            checked.clear();
        }
        let most = checked.len() + CHECKS_AT_ONCE;
        let mut misread = state.schedules.iter().filter_map(|(name, known)| {
            let Times::Cron { expression, .. } = &known.schedule.times else {
                return None;
            };
            if checked.len() < most && !checked.contains_key(expression) {
                checked.insert(
                    expression.clone(),
                    cron::likely_mistake_warning(expression).is_some(),
                );
            }
            checked.get(expression)?.then_some((name, known, expression))
        });
        let (name, known, expression) = misread.next()?;
        let name = state.schedules.listed_name(name, known);
        let (count, warning) = (1 + misread.count(), cron::likely_mistake_warning(expression)?);
        Some(format!(
            "schedules may be misread ({count}), such as {name}: {warning}"
        ))
    }

    pub(crate) fn zone_rules(&self) -> ZoneRules {
        let rules = cron::RULES.clone();
        let state = self.state.read();
        ZoneRules {
            schedules: state
                .schedules
                .iter()
                .filter(|(_, known)| has_zone(known))
                .count() as u64,
            ..rules
        }
    }

    /// Returns `(number of failing schedules, warning text)`. A schedule is failing if its last run was refused or its
    /// next run is overdue. Only the leader reports this, because a lagging node would see every run as overdue.
    pub(crate) fn failing_schedules(&self) -> Option<(u64, String)> {
        matches!(self.leader(), Leader::Own { .. }).then_some(())?;
        let (now_ms, state) = (
            self.cluster_clock.moment().corrected_us / 1_000,
            self.state.read(),
        );
        let active = state.schedules.iter().filter(|(_, known)| !known.is_paused);
        let mut failing = active.filter(|(_, known)| {
            known.last_outcome() == Some(RunOutcome::Refused) || now_ms - known.plan.next_ms > OVERDUE_MS
        });
        let (name, first) = failing.next()?;
        let name = state.schedules.listed_name(name, first);
        let cause = first.last_run.and_then(|(_, outcome)| refusal(outcome));
        let cause = cause.unwrap_or("its run is overdue; check the leader's clock, disk and log");
        let count = 1 + failing.count() as u64;
        Some((
            count,
            format!("{FAILING_SCHEDULES} ({count}), such as {name}: {cause}"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::schedule::Schedule;

    use super::*;

    const HOUR: i64 = 3_600_000;
    const EACH_SECOND: &Times = &Times::EveryMs(1_000);

    fn scheduled(times: &Times, after_ms: i64, next_ms: i64) -> ScheduleState {
        let schedule = Schedule::new("t", times.clone()).into();
        ScheduleState::new(
            schedule,
            1,
            Plan { after_ms, next_ms },
            wiber_state::ScheduleOwner::Cluster,
        )
    }

    /// Evaluates a schedule at `now_ms`. Returns `(whether it runs now, time of its next run)`, or `None` if the
    /// schedule is not due.
    fn evaluate_at(times: &Times, after_ms: i64, next_ms: i64, now_ms: i64) -> Option<(bool, i64)> {
        let known = scheduled(times, after_ms, next_ms);
        is_due(&known, now_ms).then(|| match due_action(&known, now_ms).unwrap() {
            ScheduleAction::Run { plan, .. } => (true, plan.next_ms),
            ScheduleAction::Move { plan, .. } => (false, plan.next_ms),
            other => panic!("{other:?}"),
        })
    }

    #[test]
    fn a_run_that_other_rules_of_its_zone_have_planned_moves_to_the_nearest_one() {
        // In this node's time zone rules, the zone is UTC+2. The runs in these cases were planned as if the zone were
        // UTC+1 or UTC+3.
        for (expression, [after, next], expected) in [
            ("0 9 * * *", [7, 31], None),
            ("0 9 * * *", [0, 8], Some(7)),
            ("0 9 * * *", [6, 30], Some(31)),
            ("0 9,11 * * *", [6, 8], Some(9)),
            ("@hourly", [6, 7], None),
        ] {
            let times = Schedule::cron("t", expression, "Etc/GMT-2").times;
            let moved = plan_for_local_zone_rules(&scheduled(&times, after * HOUR, next * HOUR));
            assert_eq!(
                moved.map(|plan| plan.next_ms / HOUR),
                expected,
                "{expression} {next}"
            );
        }
    }

    #[test]
    fn an_outage_costs_all_runs_but_one_and_keeps_the_rhythm() {
        assert_eq!(evaluate_at(EACH_SECOND, 300, 1_300, 1_299), None);
        assert_eq!(evaluate_at(EACH_SECOND, 300, 1_300, 1_300), Some((true, 2_300)));
        assert_eq!(
            evaluate_at(EACH_SECOND, 300, 1_300, HOUR),
            Some((true, HOUR + 300))
        );
    }

    #[test]
    fn a_declaration_that_a_run_has_overtaken_does_not_repeat_that_run() {
        assert_eq!(
            evaluate_at(EACH_SECOND, 1_000, 1_000, 1_020),
            Some((false, 2_000))
        );
    }

    #[test]
    fn an_interval_follows_a_clock_that_goes_back_and_cron_only_a_large_correction() {
        let hourly = &Schedule::cron("t", "@hourly", "UTC").times;
        assert_eq!(evaluate_at(hourly, 9 * HOUR, 10 * HOUR, 7 * HOUR), None);
        assert_eq!(
            evaluate_at(hourly, 9 * HOUR, 10 * HOUR, HOUR),
            Some((false, 2 * HOUR))
        );
        assert_eq!(evaluate_at(EACH_SECOND, 9_300, 10_300, 8_500), None);
        assert_eq!(
            evaluate_at(EACH_SECOND, 9_300, 10_300, 5_000),
            Some((false, 6_000))
        );
    }
}
