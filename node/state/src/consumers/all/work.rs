//! Applies the requests of workers and operators to single consumers. Also *dispatches* at the end of each entry:
//! delivers waiting jobs and handles expired deadlines.

use std::{collections::BTreeSet, ops::Bound, sync::Arc};

use wiber_protocol::{
    life::LifeStepKind as Step,
    record::{Origin, Record},
    rpc::PublishOutcome,
    stream_op::Ack,
    work_op::{Expiry, Receipt, Verdict, WorkAction, WorkOutcome},
};

use super::{Consumers, summary::WITH_CAPACITY};
use crate::{
    Topics,
    consumers::{
        consumer::{Consumer, DeliveryGrant},
        context::Env,
        key::{Key, Kind},
        parts::{
            holders::{Holder, MAX_MEMBERS},
            observers::dismissal::DismissedWarnings,
        },
        transition::Transition,
    },
    mutant::{self, Mutant},
};

/// How much work delivering jobs may take after each log entry, measured in records visited. Each group costs an extra
/// [`DISPATCH_COST_PER_GROUP`]. If the budget runs out, the leader appends further entries to serve the remaining
/// groups.
const DISPATCH_BUDGET: u64 = 32_768;
const DISPATCH_COST_PER_GROUP: u64 = 8;

impl Consumers {
    /// Applies `action` to a group. Returns `(outcome, offset)`. If the action is a worker's answer that ends a job,
    /// `offset` is that job's offset. Otherwise it is `None`.
    pub(crate) fn apply_work_action(
        &mut self,
        origin: Origin,
        record: &Record,
        key: &Key,
        action: &WorkAction,
        env: Env<'_>,
    ) -> (PublishOutcome, Option<u64>) {
        let outcome = match action {
            WorkAction::Define { start, changes } => {
                return (self.define_group(origin, key.clone(), *start, changes, env), None);
            }
            // These actions also change the topic or the stored job states, so `State::apply_work_op` applies them
            // instead.
            WorkAction::Declare(_)
            | WorkAction::DeclareBy(..)
            | WorkAction::ClaimCrash
            | WorkAction::CrashReported { .. } => None,
            WorkAction::Run { offsets, resumes } => self.edit_and_dispatch(key, env, |group, context| {
                WorkOutcome::Done(group.run_retries_now(offsets, *resumes, context))
            }),
            WorkAction::Cancel { offsets } => {
                self.edit_and_dispatch(key, env, |group, context| group.cancel(offsets, context))
            }
            WorkAction::SetLane { lane, changes } => self.edit_and_dispatch(key, env, |group, _| {
                group.backlog.change_lane_settings(lane, changes)
            }),
            WorkAction::Dismiss { harms } => {
                let counts = self
                    .get(key)
                    .map(|of| of.counts(key, env.topics, env.now.clock_ms, None));
                self.edit(key, env, |group, context| {
                    let (lost, exhausted) =
                        (counts.map_or(0, |counts| counts.lost), group.progress.exhausted);
                    group.observers.dismissal =
                        DismissedWarnings::new(harms, lost, exhausted, context.date_ms);
                    WorkOutcome::Done(harms.len() as u64)
                })
            }
            WorkAction::Answer { receipt, verdict } => {
                let (outcome, is_done) = self.apply_answer(key, *receipt, verdict, env);
                return (PublishOutcome::Work(outcome), is_done.then_some(receipt.offset));
            }
            WorkAction::Join(joiner) => self.edit_and_dispatch(key, env, |group, context| {
                let known = group.holders.number_of(joiner.token);
                if let Some(number) = known.filter(|_| group.format_rules.resumes_members()) {
                    group.holders.resume(number, joiner);
                } else if group.holders.member_count() >= MAX_MEMBERS {
                    return WorkOutcome::TooManyMembers;
                } else if known.is_none() {
                    group.add_member(
                        Holder::new(joiner, Some(record.node.clone()), context.now_ms),
                        context.date_ms,
                    );
                }
                group
                    .holders
                    .set_worker_info(joiner.token, record.extras().worker());
                WorkOutcome::Done(0)
            }),
            WorkAction::Pull { token, max } => self.edit_and_dispatch(key, env, |group, context| {
                let is_new = group.holders.number_of(*token).is_none() && *max > 0;
                WorkOutcome::Done(if is_new {
                    group.pull(*token, *max, record.extras().worker(), context)
                } else {
                    0
                })
            }),
            WorkAction::Drain { token } => self.edit_and_dispatch(key, env, |group, _| {
                if let Some(number) = group.holders.number_of(*token) {
                    group
                        .holders
                        .drain(number, group.format_rules.has_permanent_drain());
                }
                WorkOutcome::Done(0)
            }),
            WorkAction::Leave { token, parting } => self.edit_and_dispatch(key, env, |group, context| {
                if let Some(number) = group.holders.number_of(*token) {
                    group.remove_holder(number, *parting, context);
                    group.pace.has_capacity &= group.holders.member_count() > 0;
                }
                WorkOutcome::Done(0)
            }),
            WorkAction::Abandon { offset } => self.edit_and_dispatch(key, env, |consumer, context| {
                let is_deleted = context
                    .source
                    .record_size(*offset, consumer.dead_letter_offset(*offset))
                    .is_none();
                if is_deleted && consumer.needs_dead_letter(*offset, context.now_ms) {
                    consumer.end_deleted_job(*offset, context);
                }
                WorkOutcome::Done(is_deleted.into())
            }),
            WorkAction::Settle {
                redrives,
                scope,
                letters,
            } => self.with_dead_topic(key, env, |consumer, dead, context| {
                let dead = dead.filter(|dead| dead.created_index == *scope);

                consumer.redrive_or_drop(letters, *redrives, dead, context)
            }),
        };
        (
            outcome.map_or(PublishOutcome::NoSuchGroup, PublishOutcome::Work),
            None,
        )
    }

    /// Checks that `receipt` belongs to the latest delivery of an open job. Otherwise returns why the receipt has
    /// expired.
    pub(crate) fn check_receipt(&self, key: &Key, receipt: Receipt) -> Result<(), Expiry> {
        let checked = self.get(key).ok_or(Expiry::Remade)?.check_receipt(receipt);
        checked.or_else(|expiry| {
            if mutant::is_broken(Mutant::FinishNotFenced) {
                Ok(())
            } else {
                Err(expiry)
            }
        })
    }

    /// With the acknowledgement policy `all`, acknowledging a message also acknowledges all earlier ones. Returns the
    /// offsets of those earlier messages, or nothing under any other policy.
    pub(crate) fn implicitly_acked_offsets(
        &self,
        key: &Key,
        receipt: Receipt,
        verdict: &Verdict,
    ) -> Vec<u64> {
        let ends = matches!(verdict, Verdict::Ack | Verdict::Reject { .. });
        let consumer = self
            .get(key)
            .filter(|consumer| ends && consumer.acks_earlier_messages(Ack::Done));
        consumer
            .into_iter()
            .flat_map(|consumer| consumer.unacked_below(receipt.offset))
            .collect()
    }

    /// Handles a worker's answer whose receipt has expired. The answer is refused, but it can still prove that the
    /// worker is alive, or that the worker has stopped running a cancelled job.
    pub(crate) fn handle_expired_receipt(
        &mut self,
        key: &Key,
        receipt: Receipt,
        (expiry, verdict): (Expiry, &Verdict),
        env: Env<'_>,
    ) {
        let is_last = self
            .get(key)
            .and_then(|group| group.pending().get(&receipt.offset))
            .is_some_and(|pending| pending.delivery == receipt.delivery);
        match (expiry, verdict) {
            (Expiry::Cancelled, Verdict::Extend) if is_last => self.extend_cancelled(key, receipt, env),
            (_, Verdict::Extend) | (Expiry::Redelivered, Verdict::Unsent) => {}
            (Expiry::Redelivered, _) => self.extend_after_late_answer(key, receipt, env),
            (Expiry::Cancelled, _) if is_last => {
                self.edit_and_dispatch(key, env, |group, context| {
                    group.apply_transition(receipt.offset, Transition::Stopped, context);
                });
            }
            _ => {}
        }
    }

    /// Handles a worker's request to extend the deadline of a cancelled job.
    ///
    /// The request is granted, because the job's key and unique name must stay locked while its handler is still
    /// running.
    ///
    /// Before log format 6, the cancelled job's own deadline is not extended, only those of the jobs that the worker
    /// received after it.
    fn extend_cancelled(&mut self, key: &Key, receipt: Receipt, env: Env<'_>) {
        let group = self
            .get(key)
            .filter(|group| group.format_rules.holder_keeps_other_jobs());
        if let Some(number) = group.and_then(|group| Some(group.pending().get(&receipt.offset)?.holder)) {
            self.edit_and_dispatch(key, env, |group, context| {
                if key.kind == Kind::Group && group.format_rules.extends_cancelled_jobs() {
                    group.apply_verdict(receipt.offset, &Verdict::Extend, context);
                } else {
                    let due_ms = group.attempt_deadline_ms(1, context.now_ms);
                    group.holders.record_answer(number, receipt.delivery + 1, due_ms);
                }
            });
        }
    }

    /// Gives a member more time for its other jobs when it answers a delivery that has already timed out.
    ///
    /// The member is evidently still working through old deliveries, while their redeliveries wait in its buffer. If
    /// those timed out as well, the member would never catch up.
    fn extend_after_late_answer(&mut self, key: &Key, receipt: Receipt, env: Env<'_>) {
        let late = self.get(key).and_then(|group| {
            let number = group.pending().get(&receipt.offset)?.holder;
            (receipt.delivery <= group.holders.get(number)?.last_timed_out).then_some(number)
        });
        if let Some(number) = late {
            self.edit_and_dispatch(key, env, |group, context| {
                group.holders.record_answer(
                    number,
                    receipt.delivery,
                    group.attempt_deadline_ms(1, context.now_ms),
                );
            });
        }
    }

    /// Applies a worker's answer. Returns the outcome, and whether the record is done.
    fn apply_answer(
        &mut self,
        key: &Key,
        receipt: Receipt,
        verdict: &Verdict,
        env: Env<'_>,
    ) -> (WorkOutcome, bool) {
        if let Err(expiry) = self.check_receipt(key, receipt) {
            self.handle_expired_receipt(key, receipt, (expiry, verdict), env);
            return (WorkOutcome::Expired(expiry), false);
        }
        let consumers = self.len();
        let answered = self.edit_and_dispatch(key, env, |consumer, context| {
            if key.kind == Kind::Nats {
                consumer.mark_active(context.now_ms);
            } else {
                let pending = consumer.pending().len();
                consumer
                    .observers
                    .answered
                    .record_verdict(receipt.delivery, verdict, pending, consumers);
            }
            (
                consumer.apply_verdict(receipt.offset, verdict, context),
                consumer.attempt_deadline_ms(1, 0),
            )
        });
        let (is_done, timeout_ms) = answered.unwrap_or_default();
        (WorkOutcome::Done(timeout_ms), is_done)
    }

    /// Adds to a job's history that the job has published the record at `offset` of `topic`. `job` is the job's own
    /// offset.
    pub(crate) fn remember_result(
        &mut self,
        key: &Key,
        job: u64,
        topic: &Arc<str>,
        offset: u64,
        env: Env<'_>,
    ) {
        self.edit(key, env, |consumer, context| {
            if let Some(step) = consumer.add_history_event(Step::Produced, job, context) {
                (step.number, step.text) = (offset, Some(topic.clone()));
            }
        });
    }

    /// Wakes the idle groups whose filters match `record`. Call it before the record is stored.
    pub(crate) fn wake_idle_groups(&mut self, record: &Record, env: Env<'_>) {
        let key = record.extras().key.as_deref();
        if let Some(groups) = key
            .and_then(|key| self.idle.matching(&record.topic, key))
            .map(|of| of.cloned().collect::<Vec<_>>())
        {
            for group in groups {
                self.edit(&group, env, |_, _| ());
            }
        }
        self.wake_quiet_ledgers(record, env.topics);
    }

    /// Wakes the counter of ended jobs (the ledger) in each idle consumer whose filter matches `record`. Counting
    /// resumes at `record`. Call this before the record is stored.
    fn wake_quiet_ledgers(&mut self, record: &Record, topics: &Topics) {
        let key = record.extras().key.as_deref();
        let Some(matching) = self.quiet.matching(&record.topic, key.unwrap_or(&record.topic)) else {
            return;
        };
        let matching = matching.filter(|of| key.is_some() || of.kind == Kind::Nats);
        for key in matching.cloned().collect::<Vec<_>>() {
            self.update(&key, |consumer, _| {
                if let Some(ledger) = &mut consumer.ledger {
                    ledger.resume_at(topics.next_offset(&key.topic));
                }
            });
        }
    }

    /// Delivers jobs and handles deadlines at the end of a log entry. Returns the messages that NATS consumers have
    /// stopped redelivering.
    ///
    /// Visits each consumer whose wake time has come. Also visits each group of a `changed` topic, if the group's
    /// members can take more jobs.
    pub(crate) fn dispatch<'a>(
        &mut self,
        changed: impl Iterator<Item = &'a Arc<str>>,
        env: Env<'_>,
    ) -> Vec<(Key, DeliveryGrant)> {
        let (summary, now_ms) = (&self.summary, env.now.clock_ms);
        let due = summary.wakes.iter().take_while(|(wake_ms, _)| *wake_ms <= now_ms);
        let most = usize::try_from(DISPATCH_BUDGET / DISPATCH_COST_PER_GROUP).unwrap_or(usize::MAX);
        let mut keys: Vec<Key> = due.take(most).map(|(_, key)| key.clone()).collect();
        if !summary.sets[WITH_CAPACITY].is_empty() {
            for topic in changed.collect::<BTreeSet<_>>() {
                let later = summary.sets[WITH_CAPACITY]
                    .range((Bound::Included(Key::group(topic.clone(), "")), Bound::Unbounded));
                let is_not_due = |key: &&Key| {
                    self.get(key)
                        .is_some_and(|group| group.pace.wake_ms.is_none_or(|ms| ms > now_ms))
                };
                keys.extend(
                    later
                        .take_while(|key| key.topic == *topic)
                        .filter(is_not_due)
                        .cloned(),
                );
            }
        }
        let (mut work, mut given_up) = (0, Vec::new());
        for key in keys {
            if work < DISPATCH_BUDGET {
                work += DISPATCH_COST_PER_GROUP
                    + match key.kind {
                        Kind::Group => self.edit(&key, env, Consumer::dispatch).unwrap_or(0),
                        Kind::Nats => {
                            let grants = self
                                .edit(&key, env, |consumer, context| consumer.give_up_exhausted(context))
                                .unwrap_or_default();
                            given_up.extend(grants.iter().map(|grant| (key.clone(), *grant)));
                            DISPATCH_COST_PER_GROUP * grants.len() as u64
                        }
                    };
                self.mark_topic_changed(&key.topic);
            } else {
                self.edit(&key, env, |group, _| group.schedule_dispatch(now_ms));
            }
        }
        given_up
    }
}
