//! Tests liveness: that every job eventually ends. The other tests check safety.
//!
//! The first phase applies a random log with crashing jobs, lost nodes and changing settings for order, lanes and
//! limits. It checks that no job is taken from its worker before the job's deadline.
//!
//! In the second phase, the faults stop, and one worker must finish every job under the same settings. The test appends
//! only the entries that a real leader and that worker would append. So it also fails if the state forgets to schedule
//! a wake-up.

use std::collections::BTreeMap;

use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    jobs::JobCounts,
    settings::LaneChanges,
    stream_op::{Ack, AckPolicy, ConsumerOp, DeliveryRequest, StreamOp},
    work::GroupChanges,
    work_op::{Joiner, Parting, Receipt, Verdict, WorkAction},
};

use super::{
    random_log::{RandomLog, record, stream_record, work_record},
    *,
};
use crate::mutant::Mutant;

/// The index of the first entry that a random log writes in the newest log format.
const NEWEST_FORMAT_INDEX: u64 = 801;
/// A waiting pull looks at its node's state at least this often.
const PULL_POLL_INTERVAL_MS: u64 = 1_000;
const DRAIN_TIMEOUT_MS: u64 = 600_000;
const MOST_ENTRIES: u64 = 20_000;

/// The jobs that members hold, by offset: `(member's token, delivery number, deadline)`.
type HeldJobs = BTreeMap<u64, (u64, u64, u64)>;

/// Returns the group's id, or `None` once the group is deleted. A large deletion can finish several log entries after
/// it was requested.
fn group_id(log: &RandomLog) -> Option<u64> {
    log.state.consumers.get(&log.group).map(|group| group.id)
}

fn held_jobs(log: &RandomLog) -> HeldJobs {
    let state = &log.state;
    let Some(group) = state.consumers.get(&log.group) else {
        return HeldJobs::new();
    };
    let pending = group.report(&log.group, &state.topics, state.clock_ms).pending;
    let deadline = |offset| {
        let range = pending.iter().find(|range| range.offsets.contains(offset));
        state.clock_ms + range.unwrap().remaining_ms
    };
    let of_member = |member| {
        let grants = group.held_deliveries(member, 0);
        grants.map(move |grant| {
            (
                grant.offset,
                (member.token, grant.sequence, deadline(grant.offset)),
            )
        })
    };
    group.members().flat_map(of_member).collect()
}

/// Returns whether `record` is a valid reason to take the job at `offset` away from the worker `token`.
fn may_take(record: &Record, offset: u64, token: u64) -> bool {
    match Command::classify(record) {
        Command::Work(op) => match op.action {
            WorkAction::Answer { receipt, .. } => receipt.offset == offset,
            WorkAction::Leave { token: leaving, .. } => leaving == token,
            _ => false,
        },
        // Any group command can rightly take the job from its worker: it can acknowledge the job by offset, or move the
        // group's position.
        Command::Group(_) => true,
        _ => false,
    }
}

/// Applies `entries` random entries. Fails if an entry takes a job away from its worker without a valid cause.
fn run_fault_phase(log: &mut RandomLog, entries: u64) -> Result<(), String> {
    for _ in 0..NEWEST_FORMAT_INDEX {
        log.step();
    }
    let mut before = held_jobs(log);
    for _ in 0..entries {
        let (id, change) = (group_id(log), log.next_change());
        log.apply(&change);
        let after = held_jobs(log);
        let records = if let Change::Records(batch) = &change {
            &batch.records[..]
        } else {
            &[]
        };
        for (&offset, &(token, delivery, due_ms)) in &before {
            let is_kept = after
                .get(&offset)
                .is_some_and(|now| (now.0, now.1) == (token, delivery));
            let has_cause = due_ms <= log.state.clock_ms
                || group_id(log) != id
                || records.iter().any(|record| may_take(record, offset, token));
            if !is_kept && !has_cause {
                return Err(format!("offset {offset} is taken from its worker by {records:?}"));
            }
        }
        before = after;
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Worker {
    Member,
    Pulling,
    Nats,
}

/// The phase of the test after the faults have stopped, in which one worker must finish all jobs.
struct RecoveryPhase {
    log: RandomLog,
    worker: Worker,
    key: Key,
    now_ms: u64,
    token: u64,
}

impl RecoveryPhase {
    fn consumer(&self) -> Option<&Consumer> {
        self.log.state.consumers.get(&self.key)
    }

    fn commit(&mut self, records: Vec<Record>) -> Applied {
        let clock_ms = self.now_ms;
        self.log.apply(&Change::Records(Batch { clock_ms, records }))
    }

    fn apply_action(&mut self, action: WorkAction) {
        self.commit(vec![work_record(&self.key, action)]);
    }

    /// Removes the earlier members, and resumes everything that is paused. All limits stay in place.
    fn begin(&mut self) {
        for token in 0..3 {
            let sent = u64::MAX;
            let parting = if self.log.one_in(2) {
                Parting::Dismissed { sent }
            } else {
                Parting::Left { sent }
            };
            self.apply_action(WorkAction::Leave { token, parting });
        }
        if self.worker != Worker::Nats {
            let mut changes = GroupChanges::default();
            changes.paused = Some(false);
            // In half of the runs, choose settings that make several crashing jobs wait at the same time. Random
            // settings seldom produce this situation.
            if self.log.one_in(2) {
                (changes.max_deliveries, changes.backoff_ms) =
                    (Some(8), Some(vec![self.log.random_below(200)]));
                changes.backoff_crashes_from = Some(Some(1 + self.log.random_below(2)));
                changes.max_running = Some(Some(1 + self.log.random_below(2)));
            }
            self.apply_action(WorkAction::Define { start: None, changes });
        }
        let names = (0..20)
            .map(|number| number.to_string())
            .chain(["a", "b", "c", "d"].map(String::from));
        for lane in names.map(|name| format!("s.{name}")).chain(["s".to_owned()]) {
            if self.consumer().is_some_and(|of| of.lane_settings(&lane).paused) {
                let mut changes = LaneChanges::default();
                changes.paused = Some(false);
                self.apply_action(WorkAction::SetLane {
                    lane: lane.clone(),
                    changes,
                });
                // If the lane is still paused, the request was refused because the lane does not exist now. The only
                // change allowed then is to remove its settings, so reset them all to the defaults.
                if self.consumer().is_some_and(|of| of.lane_settings(&lane).paused) {
                    let changes = (&wiber_protocol::settings::LanePolicy::DEFAULT.all()).into();
                    self.apply_action(WorkAction::SetLane { lane, changes });
                }
            }
        }
    }

    /// Acts as an operator or as the leader. If a dead letter keeps its key locked, drops that letter, as an operator
    /// would. Otherwise writes a dead letter that is due, as the leader would.
    fn handle_dead_letters(&mut self) -> Option<()> {
        let consumer = self
            .consumer()
            .filter(|of| of.definition.rules.has_dead_letters)?;
        if let Some((letter, _)) = { consumer.parked_jobs().next() } {
            let scope = consumer.letters_of(&[]).1;
            let (redrives, letters) = (false, vec![letter]);
            self.apply_action(WorkAction::Settle {
                redrives,
                scope,
                letters,
            });
            return Some(());
        }
        let offset = consumer.due_letters(self.now_ms).next()?.offset;
        let (group, topic) = (self.key.listed_name(), "S".to_owned());
        let action = GroupAction::DeadLetter { topic, offset };
        self.commit(vec![Record {
            group_op: Some(GroupOp { group, action }),
            ..record(&self.key.dead_topic(), |_| ())
        }]);
        Some(())
    }

    /// Sends the worker's answer for one job. Some jobs still crash their worker, lose the worker's node or hang, but
    /// only in their first attempts.
    fn answer(&mut self) -> Option<()> {
        let group = self.consumer()?;
        let grant = group.held_deliveries(group.holder(self.token)?, 0).next()?;
        let (token, sent) = (self.token, u64::MAX);
        let receipt = Receipt {
            consumer: group.id,
            offset: grant.offset,
            delivery: grant.sequence,
        };
        let parting = match (grant.offset % 5, grant.attempt) {
            (0 | 1, 1 | 2) => Parting::Left { sent },
            (0, 3) | (2, 1) => Parting::Dismissed { sent },
            (1, 3) | (3, 1) => return None,
            _ => {
                self.apply_action(WorkAction::Answer {
                    receipt,
                    verdict: Verdict::Ack,
                });
                return Some(());
            }
        };
        self.apply_action(WorkAction::Leave { token, parting });
        Some(())
    }

    /// Lets the worker ask for jobs. A member joins the group if it has not joined yet. A pulling worker pulls, but
    /// only if the state shows that a pull would have an effect.
    fn request_jobs(&mut self) -> Option<()> {
        let (consumer, now_ms) = (self.consumer()?, self.now_ms);
        let plan =
            self.log
                .state
                .plan_deliveries(&self.key, consumer, now_ms, ChoiceLimits::for_record_count(1, 0));
        let has_work = !plan.offsets.is_empty() || plan.has_other_effects() || plan.is_unfinished;
        let (revision, max) = (consumer.revision, 1 + self.token % 3);
        match self.worker {
            Worker::Member if consumer.holder(self.token).is_none() => {
                self.token += 1;
                self.apply_action(WorkAction::Join(Joiner {
                    token: self.token,
                    max_in_flight: max,
                    limit: u64::MAX,
                    extends: self.token.is_multiple_of(2),
                    address: None,
                }));
            }
            Worker::Pulling if has_work || consumer.has_overdue(now_ms) => {
                self.token += 1;
                self.apply_action(WorkAction::Pull {
                    token: self.token,
                    max,
                });
            }
            Worker::Nats if has_work => {
                let request = DeliveryRequest {
                    revision,
                    skip_to: plan.skip_to,
                    count: max,
                    receiver: 0,
                };
                let change = |op| vec![stream_record(StreamOp::Consumer("c".into(), op))];
                let deliveries = self.commit(change(ConsumerOp::Deliver(request))).deliveries;
                let grants = deliveries.iter().flat_map(|delivery| &delivery.grants);
                let acks = grants.map(|grant| (grant.offset, Ack::Done)).collect();
                self.commit(change(ConsumerOp::Acknowledge(acks)));
            }
            _ => return None,
        }
        Some(())
    }

    /// Lets the time pass until the leader or a waiting pull has a reason to act.
    fn wait(&mut self) {
        let (state, now_ms) = (&self.log.state, self.now_ms);
        let tick_ms = state
            .next_work_ms()
            .into_iter()
            .chain(state.consumers.next_wake_ms())
            .min();
        let letter_ms = state.consumers.due_dead_letters().map(|(due_ms, _)| *due_ms);
        let chance_ms = self.consumer().and_then(|of| of.next_deliverable_ms(now_ms));
        let others = letter_ms.chain(chance_ms).filter(|ms| *ms > now_ms);
        self.now_ms = others
            .chain(tick_ms)
            .fold(now_ms + PULL_POLL_INTERVAL_MS, u64::min)
            .max(now_ms);
        if tick_ms.is_some_and(|tick_ms| tick_ms <= self.now_ms) {
            self.commit(Vec::new());
        }
    }

    /// Returns the job counts, or `None` once all jobs have ended.
    fn open_jobs(&self) -> Option<JobCounts> {
        let (state, consumer) = (&self.log.state, self.consumer()?);
        let (topic, position) = (state.topics.get("S")?, state.position(&self.key, consumer));
        let selected = consumer
            .selector("S")
            .scan(topic, position)
            .filter(|(_, size)| size.is_some());
        let counts = consumer.counts(
            &self.key,
            &state.topics,
            self.now_ms,
            Some(selected.count() as u64),
        );
        (counts.waiting + counts.running + counts.retrying > 0).then_some(counts)
    }

    fn finish_all_jobs(&mut self) -> Result<(), String> {
        self.begin();
        let (until_ms, last_index) = (
            self.now_ms + DRAIN_TIMEOUT_MS,
            self.log.state.next_index() + MOST_ENTRIES,
        );
        while let Some(counts) = self.open_jobs() {
            if self.now_ms > until_ms || self.log.state.next_index() > last_index {
                let (state, now_ms, worker) = (&self.log.state, self.now_ms, self.worker);
                let lanes = state.lanes(&self.key, now_ms, "", 3);
                return Err(format!(
                    "jobs do not end with the worker {worker:?}: {counts:?}, {lanes:?}"
                ));
            }
            self.now_ms += 1;
            let is_due =
                (self.log.state.consumers.next_wake_ms()).is_some_and(|wake_ms| wake_ms <= self.now_ms);
            let has_acted = self
                .handle_dead_letters()
                .or_else(|| self.answer())
                .or_else(|| self.request_jobs());
            if is_due || has_acted.is_none() {
                self.wait();
            }
        }
        Ok(())
    }
}

fn run(seed: u64) -> Result<(), String> {
    let mut log = if seed % 3 == 2 {
        RandomLog::about_queue(seed)
    } else {
        RandomLog::about_jobs(seed)
    };
    let entries = log.random_below(600);
    run_fault_phase(&mut log, entries)?;
    let has_acks = |of: &Consumer| of.definition.ack_policy != AckPolicy::None;
    let (worker, key) = match seed % 4 {
        0 if log.state.consumers.nats_consumer("S", "c").is_some_and(has_acks) => {
            (Worker::Nats, Key::nats("S", "c"))
        }
        1 => (Worker::Pulling, log.group.clone()),
        _ => (Worker::Member, log.group.clone()),
    };
    let now_ms = log.state.clock_ms;
    RecoveryPhase {
        log,
        worker,
        key,
        now_ms,
        token: 1 << 32,
    }
    .finish_all_jobs()
}

/// Set `WIBER_CHECK_SEEDS=10000` to try more seeds.
#[test]
fn healthy_workers_keep_their_jobs_and_every_job_ends() {
    let seeds = std::env::var("WIBER_CHECK_SEEDS").map_or(24, |seeds| seeds.parse().unwrap());
    let failures: Vec<_> = (0..seeds)
        .inspect(|seed| println!("seed {seed}"))
        .filter_map(|seed| Some(format!("seed {seed}: {}", run(seed).err()?)))
        .inspect(|failure| println!("{failure}"))
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn the_rules_of_log_format_4_fail_these_checks() {
    for (mutant, failure) in [
        (Mutant::OrphanKeepsPlace, "jobs do not end"),
        (Mutant::OrderTakesRunningJob, "is taken from its worker"),
        (Mutant::TimeoutTakesNeighbours, "is taken from its worker"),
    ] {
        mutant::set_active_mutant(Some(mutant));
        let found =
            (0..300).find_map(|seed| run(seed).err().inspect(|_| println!("{mutant:?}: seed {seed}")));
        assert!(
            found.as_ref().is_some_and(|found| found.contains(failure)),
            "{mutant:?}: {found:?}"
        );
    }
}
