//! Checks the groups. `apply` chooses the deliveries, so the log does not contain them.
//!
//! To learn the deliveries, the oracle applies the log to a *reference*: a state that never restarts. Every node must
//! agree with the reference. The oracle does not trust the reference either. It tracks separately which records are
//! done, and uses that to check each delivery that the reference chooses.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use wiber_protocol::{
    group_op::{GroupAction, GroupOp, GroupSettings},
    ids::LogId,
    record::Record,
    rpc::PublishOutcome,
    work::LastAnswer,
    work_op::{Letter, Parting, Receipt, Verdict, WorkAction, WorkOp, WorkOutcome},
};
use wiber_state::{Consumer, DeliveryGrant, Key, State};

use super::{GroupOracle, HandOut, Inner, Model, Oracle, Status, is_dead_letter_of};
use crate::{
    count::Count,
    topic_names::JOBS,
    world::{
        World,
        oracle::{key_of, topics::Topic},
    },
};

/// What the oracle tracks about a group besides the status of its records.
#[derive(Default)]
pub(super) struct GroupTracking {
    /// The number of the last checked delivery.
    checked: u64,
    /// The tokens that identify the workers who pull jobs in the current log entry.
    pulls: Vec<u64>,
    /// The number of each record's last delivery.
    receipts: BTreeMap<u64, u64>,
    /// The token of the worker that received each record's last delivery, by offset.
    tokens: BTreeMap<u64, u64>,
    /// The tokens of the workers whose attempts were not counted because a disk was full. Their jobs can be redelivered
    /// with the same attempt number.
    excused: BTreeSet<u64>,
    /// The deliveries without an answer, by their numbers.
    held: BTreeMap<u64, HeldJob>,
    /// The last delivered offset of each key.
    keys: BTreeMap<String, u64>,
    rejected: BTreeSet<u64>,
    parked: BTreeSet<u64>,
    redriven: BTreeSet<u64>,
    /// The offsets of the dead letters that were already redriven or dropped.
    settled: BTreeSet<u64>,
    /// For each setting, the value from the last accepted change that included this setting.
    settings: BTreeMap<&'static str, wiber_protocol::settings::Value>,
}

struct HeldJob {
    token: u64,
    offset: u64,
    /// When the worker's timeout for this job started. It starts at the delivery, and restarts whenever the same worker
    /// answers an earlier delivery.
    since_ms: u64,
}

/// The results of jobs. A result's body begins with the offset of its job.
#[derive(Default)]
pub(super) struct Results {
    /// The body of each job's result.
    stored: BTreeMap<String, String>,
    /// What workers were told when they finished a job: `(body of the result, whether it was stored)`.
    claims: Vec<(String, bool)>,
    /// The accepted answers to each delivery of a job, by delivery number.
    answers: BTreeMap<u64, Vec<LastAnswer>>,
    /// What workers were told about their answers (ack, nack and so on): `(delivery number, answer, whether it took
    /// effect)`.
    told: Vec<(u64, LastAnswer, bool)>,
}

impl Results {
    fn record_answer(&mut self, receipt: Receipt, verdict: &Verdict) {
        self.answers
            .entry(receipt.delivery)
            .or_default()
            .extend(match verdict {
                Verdict::Ack => Some(LastAnswer::Acked),
                Verdict::Nack { .. } => Some(LastAnswer::Nacked),
                Verdict::Reject { .. } => Some(LastAnswer::Rejected),
                Verdict::Defer { .. } => Some(LastAnswer::Deferred),
                Verdict::Extend | Verdict::Unsent => None,
            });
    }

    pub(super) fn check_claims(&self, world: &World) {
        for (delivery, answer, took_effect) in &self.told {
            let accepted = self.answers.get(delivery);
            world.count(Count::AnswerTold);
            if accepted.is_some_and(|all| all.contains(answer)) != *took_effect {
                world.fail(format!(
                    "asked whether {answer:?} took effect for delivery {delivery}, a worker was told {took_effect}, but the log has {accepted:?}"
                ));
            }
        }
        for (body, is_stored) in &self.claims {
            let stored = self.stored.get(key_of(body.as_bytes()));
            if (stored == Some(body)) != *is_stored {
                world.fail(format!(
                    "a worker was told {is_stored} for its result {body}, but the log has {stored:?}"
                ));
            }
        }
    }
}

impl Oracle {
    /// Records whether a worker was told that its answer took effect. Call it only if no other answer was sent with
    /// this `receipt`.
    pub(crate) fn record_answer_outcome(&self, receipt: &str, answer: LastAnswer, took_effect: bool) {
        let delivery = receipt
            .rsplit('-')
            .next()
            .and_then(|number| u64::from_str_radix(number, 16).ok());
        let told = (
            delivery.expect("a receipt ends with its delivery"),
            answer,
            took_effect,
        );
        self.0.lock().book.results.told.push(told);
    }

    /// Records what a worker was told when it finished a job. `is_stored` is true if it was told that the job's result,
    /// `body`, was stored.
    pub(crate) fn record_finish_outcome(&self, body: &str, is_stored: bool) {
        self.0
            .lock()
            .book
            .results
            .claims
            .push((body.to_owned(), is_stored));
    }
}

impl Model {
    /// Applies a worker's answer to the model. The reference has already accepted the answer.
    fn answer(
        &mut self,
        world: &World,
        Receipt { offset, delivery, .. }: Receipt,
        verdict: &Verdict,
        now_ms: u64,
    ) {
        if self.is_done(offset) || self.account.receipts.get(&offset) != Some(&delivery) {
            world.fail(format!(
                "the expired receipt {delivery} of offset {offset} is accepted for {verdict:?}"
            ));
        }
        let held = &mut self.account.held;
        let token = held
            .get(&delivery)
            .map(|held| held.token)
            .filter(|_| *verdict != Verdict::Unsent);
        for (_, later) in held
            .range_mut(delivery..)
            .filter(|(_, later)| Some(later.token) == token)
        {
            later.since_ms = now_ms;
        }
        if *verdict != Verdict::Extend {
            held.remove(&delivery);
        }
        match verdict {
            Verdict::Ack => self.finish(offset),
            Verdict::Reject { .. } => _ = self.account.rejected.insert(offset),
            _ => {}
        }
    }

    fn resolve_dead_letter(&mut self, world: &World, letter: Letter, redrives: bool) {
        if self.account.settled.insert(letter.dead_offset) {
            self.account.parked.remove(&letter.offset);
            self.account.keys.retain(|_, last| *last != letter.offset);
            if redrives {
                world.count(Count::Redriven);
                self.account.redriven.insert(letter.offset);
                self.records.insert(letter.offset, Status::Out(0));
            }
        }
    }

    /// Returns whether the group still has to process a record.
    pub(super) fn must_still_process(&self, offset: u64, stored: &Topic) -> bool {
        !self.is_done(offset) && (stored.get(offset).is_some() || self.account.redriven.contains(&offset))
    }

    /// Checks a delivery in a group with order by key.
    fn check_order(&mut self, world: &World, offset: u64, key: &str, stored: &Topic) {
        world.count(Count::KeyOrder);
        let last = self
            .account
            .keys
            .insert(key.to_owned(), offset)
            .filter(|last| *last != offset);
        if let Some(last) =
            last.filter(|last| self.must_still_process(*last, stored) || self.account.parked.contains(last))
        {
            world.fail(format!(
                "two records of the key {key} are pending: {last} and {offset}"
            ));
        }
        let is_overtaken = |earlier: &u64| {
            *earlier < offset
                && self.must_still_process(*earlier, stored)
                && !self.account.redriven.contains(earlier)
                && stored
                    .get(*earlier)
                    .is_some_and(|record| record.key() == Some(key))
        };
        if let Some(earlier) = stored.offsets().find(is_overtaken) {
            world.fail(format!(
                "offset {offset} overtakes offset {earlier} of the key {key}"
            ));
        }
    }

    /// Checks that no delivered record has vanished, and that no record was taken from its worker before the timeout.
    fn check_pending(&mut self, world: &World, group: &Consumer, stored: &Topic, now_ms: u64) {
        let open: BTreeMap<_, _> = group.open_records().collect();
        let mut out = self.records.iter().filter(|(_, status)| **status != Status::Done);
        if let Some((lost, _)) =
            out.find(|(offset, _)| self.must_still_process(**offset, stored) && !open.contains_key(offset))
        {
            world.fail(format!(
                "offset {lost} is neither done nor pending nor a dead letter"
            ));
        }
        self.account.held.retain(|delivery, held| {
            let is_held = group.delivery_held_by(held.token, held.offset) == Some(*delivery);
            if !is_held && group.holder(held.token).is_some() {
                world.count(Count::TimedOut);
                if now_ms < held.since_ms + group.definition.settings.ack_timeout_ms {
                    world.fail(format!(
                        "offset {} has timed out {} ms after its holder's last answer",
                        held.offset,
                        now_ms - held.since_ms
                    ));
                }
            }
            is_held
        });
    }
}

impl Inner {
    /// Applies a request to the model: a group change, a dead letter, or the end of a job together with its results.
    /// `outcomes` are what the reference state answered for these records.
    pub(in crate::world::oracle) fn work(
        &mut self,
        world: &World,
        at: LogId,
        records: &[Record],
        outcomes: &[PublishOutcome],
    ) {
        let (first, is_stored) = (&records[0], |outcome: &PublishOutcome| {
            matches!(outcome, PublishOutcome::Published { .. })
        });
        let is_accepted = matches!(
            outcomes[0],
            PublishOutcome::Work(WorkOutcome::Done(_) | WorkOutcome::Created)
        );
        for (result, outcome) in records.iter().zip(outcomes).skip(1) {
            let (job, body) = (key_of(&result.body), String::from_utf8_lossy(&result.body));
            if is_stored(outcome) != is_accepted {
                world.fail(format!("the finish {body} is carried out in part"));
            } else if is_accepted {
                world.count(Count::Finished);
                if self
                    .book
                    .results
                    .stored
                    .insert(job.to_owned(), body.into_owned())
                    .is_some()
                {
                    world.fail(format!(
                        "job {job} has two results: an expired receipt is accepted"
                    ));
                }
            }
        }
        match (&first.extras().work_op, &first.group_op, outcomes[0]) {
            (Some(op), ..) if is_accepted => self.apply_accepted_op(world, &first.topic, op),
            (.., PublishOutcome::Work(WorkOutcome::Repeated)) => world.count(Count::FinishRepeated),
            (.., PublishOutcome::Work(WorkOutcome::Expired(_))) => world.count(Count::ReceiptExpired),
            (_, Some(op), PublishOutcome::GroupChanged | PublishOutcome::Published { .. }) => {
                self.apply_group_op(world, first, op);
            }
            _ => {}
        }
        for (record, _) in records
            .iter()
            .zip(outcomes)
            .filter(|(_, outcome)| is_stored(outcome))
        {
            self.log.store(at, self.window.clock_ms, record.clone());
        }
    }

    fn apply_accepted_op(&mut self, world: &World, topic: &str, op: &WorkOp) {
        if let WorkAction::Define {
            start: Some(next_offset),
            ..
        } = op.action
        {
            let action = GroupAction::Create {
                next_offset,
                settings: GroupSettings::default(),
            };
            self.book.apply(
                topic,
                &GroupOp {
                    group: op.group.clone(),
                    action,
                },
                self.log.model.current(topic),
            );
        }
        let Some(model) = self.book.groups.get_mut(&GroupOracle::name(topic, &op.group)) else {
            return world.fail(format!("{op:?} is accepted, but {topic} has no such group"));
        };
        match &op.action {
            WorkAction::Define { changes, .. } => {
                let named = changes.values().0.into_iter();
                model
                    .account
                    .settings
                    .extend(named.map(|(field, value)| (field.name, value)));
            }
            WorkAction::Leave {
                token,
                parting: Parting::Excused,
            } => _ = model.account.excused.insert(*token),
            WorkAction::Pull { token, .. } => model.account.pulls.push(*token),
            WorkAction::Answer { receipt, verdict } => {
                model.answer(world, *receipt, verdict, self.window.clock_ms);
                if topic == JOBS {
                    self.book.results.record_answer(*receipt, verdict);
                }
            }
            WorkAction::Settle {
                redrives, letters, ..
            } => {
                let dead = self.log.model.current(&format!("dead.{topic}.{}", op.group));
                for letter in letters
                    .iter()
                    .filter(|letter| dead.get(letter.dead_offset).is_some())
                {
                    model.resolve_dead_letter(world, *letter, *redrives);
                }
            }
            _ => {}
        }
    }

    /// Applies an accepted [`GroupOp`] to the model.
    fn apply_group_op(&mut self, world: &World, record: &Record, op: &GroupOp) {
        match &op.action {
            GroupAction::DeadLetter { topic, offset } => {
                let (Some(model), Some(original)) = (
                    self.book.groups.get_mut(&GroupOracle::name(topic, &op.group)),
                    self.log.record(topic, *offset),
                ) else {
                    return world.fail(format!("the dead letter {record:?} has no original"));
                };
                world.count(Count::DeadLetter);
                let least = if model.account.rejected.remove(offset) {
                    1
                } else {
                    model.settings.max_deliveries
                };
                if !is_dead_letter_of(record, original, &op.group, least..=model.delivery_count(*offset)) {
                    world.fail(format!("{record:?} is not a valid dead letter for {original:?}"));
                }
                model.finish(*offset);
                let group = self
                    .reference
                    .consumers
                    .get(&Key::group(topic.as_str(), op.group.as_str()));
                if group.is_some_and(|group| group.definition.holds()) {
                    world.count(Count::Parked);
                    model.account.parked.insert(*offset);
                }
            }
            GroupAction::Ack { offsets } => {
                if let Some(model) = self
                    .book
                    .groups
                    .get_mut(&GroupOracle::name(&record.topic, &op.group))
                {
                    offsets
                        .iter()
                        .flat_map(Clone::clone)
                        .for_each(|offset| model.finish(offset));
                }
            }
            _ => self
                .book
                .apply(&record.topic, op, self.log.model.current(&record.topic)),
        }
    }

    /// Checks the deliveries that the reference state has chosen in the entry at `index`.
    pub(in crate::world::oracle) fn audit(&mut self, world: &World, index: u64) {
        let now_ms = self.reference.clock_ms;
        for ((topic, name), model) in &mut self.book.groups {
            let (key, stored) = (
                Key::group(topic.as_str(), name.as_str()),
                self.log.model.current(topic),
            );
            let Some(group) = self.reference.consumers.get(&key) else {
                return world.fail(format!("the group {name} of {topic} has vanished"));
            };
            model.settings.max_deliveries = group.definition.settings.max_deliveries.try_into().unwrap_or(0);
            for (field, value) in group.definition.settings.all().0 {
                match model.account.settings.get(field.name) {
                    Some(named) if *named != value => {
                        world.fail(format!(
                            "the group {name} of {topic} has {} {value}, but {named} by the log",
                            field.name
                        ));
                    }
                    Some(_) => world.count(Count::GroupSettings),
                    None => {}
                }
            }
            let pulls = std::mem::take(&mut model.account.pulls);
            let checked = std::mem::replace(&mut model.account.checked, group.progress.delivered.0);
            for holder in group
                .members()
                .chain(pulls.iter().filter_map(|token| group.holder(*token)))
            {
                for DeliveryGrant {
                    offset,
                    attempt,
                    sequence,
                } in group.held_deliveries(holder, checked)
                {
                    let delivery = u32::try_from(attempt).unwrap_or(u32::MAX);
                    // Accept a repeated attempt number. If an attempt never reached a worker, the redelivery reuses its
                    // number.
                    let count = model.delivery_count(offset);
                    if !model.must_still_process(offset, stored)
                        || !(count..=count + 1).contains(&delivery)
                        || delivery > model.settings.max_deliveries
                    {
                        world.fail(format!(
                            "{name} of {topic} makes attempt {delivery} of offset {offset}, which is {:?}",
                            model.records.get(&offset)
                        ));
                    }
                    if topic == JOBS
                        && let Some(key) = self.log.stored(topic, offset).and_then(|record| record.key())
                    {
                        model.check_order(world, offset, key, stored);
                        model.account.held.insert(
                            sequence,
                            HeldJob {
                                token: holder.token,
                                offset,
                                since_ms: now_ms,
                            },
                        );
                    }
                    model.records.insert(offset, Status::Out(delivery));
                    model.account.receipts.insert(offset, sequence);
                    let hand_out = HandOut {
                        topic: topic.clone(),
                        group: name.clone(),
                        offset,
                        delivery,
                    };
                    let last_holder = model.account.tokens.insert(offset, holder.token);
                    let is_excused = last_holder.is_some_and(|token| model.account.excused.contains(&token));
                    *self.book.counted.entry(hand_out).or_default() +=
                        u64::from(delivery > count || is_excused);
                }
            }
            model.check_pending(world, group, stored, now_ms);
            // Copy the dead-letter topic's settings from the reference state into the model. The model needs them,
            // because they exempt the topic from retention while its dead letters are still needed.
            let dead = key.dead_topic();
            let settings = self
                .reference
                .topics
                .get(&dead)
                .and_then(|topic| topic.settings());
            if settings != self.log.model.current(&dead).settings.as_ref() {
                self.log.model.edit(&dead, index).settings = settings.cloned();
                self.log
                    .model
                    .apply_retention(world, index, self.log.cut.unwrap_or(0));
            }
        }
    }

    /// Compares the groups and NATS consumers of a node that has applied the same entries as the reference.
    pub(super) fn compare_consumers(&self, world: &World, who: &str, state: &State) {
        world.count(Count::GroupState);
        self.book.queues.compare(world, who, state, &self.reference);
        self.steps.compare(world, who, state, &self.reference);
        crate::world::oracle::shop::compare(world, who, state, &self.reference);
        crate::world::oracle::schedules::compare(world, who, state, &self.reference);
        crate::world::oracle::tasks::compare(world, who, state, &self.reference);
        let [found, expected] = [state, &self.reference]
            .map(|state| state.consumers.starting_at(Bound::Unbounded).collect::<Vec<_>>());
        if found != expected {
            let first = found
                .iter()
                .zip(&expected)
                .find(|(found, expected)| found != expected);
            world.fail(format!(
                "{who} has other consumers than a node that never restarted: {first:?}"
            ));
        }
    }
}
