//! Applies the records that change groups in log format 3, and dispatches at the end of each entry.

use std::{collections::BTreeSet, ops::Bound, sync::Arc};

use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    record::{Origin, Record},
    rpc::PublishOutcome,
    stream_op::Ack,
    work_op::{Expiry, Receipt, Verdict, WorkAction, WorkOutcome},
};

use super::{
    Consumer, Consumers, Grant, Holder, Key, Kind, MAX_MEMBERS, Source, WITH_CAPACITY, dispatch::Context,
    setup::changes_of,
};
use crate::{
    Topic, Topics,
    mutant::{self, Mutant},
    now::Now,
};

/// The dispatches of one entry visit about this many records, and each group counts as [`GROUP_WORK`] of them. The other
/// groups stay due, and the leader appends further entries.
const DISPATCH_WORK: u64 = 32_768;
const GROUP_WORK: u64 = 8;

/// What the consumers need of the rest of the state.
#[derive(Clone, Copy)]
pub(crate) struct Env<'a> {
    pub topics: &'a Topics,
    pub now: Now,
}

impl Now {
    pub(crate) fn with(self, topics: &Topics) -> Env<'_> {
        Env { topics, now: self }
    }
}

impl Consumers {
    /// Changes a consumer. Returns `None` if it does not exist.
    pub(crate) fn edit<T>(
        &mut self,
        key: &Key,
        env: Env<'_>,
        change: impl FnOnce(&mut Consumer, &mut Context<'_>) -> T,
    ) -> Option<T> {
        let (room, mut ended) = (self.room(), std::mem::take(&mut self.ended));
        let result = self.update(key, |consumer, woken| {
            let source = Source::of(env.topics, key, consumer);
            consumer.end_idling(source);
            let mut context = Context {
                source,
                now_ms: env.now.clock_ms,
                date_ms: env.now.date_ms,
                log_index: env.now.log_index,
                is_format_4: env.now.format.at_least(4),
                room,
                woken,
            };
            let result = change(consumer, &mut context);
            consumer.close_change(&context, |kind, offset| match ended.last_mut() {
                Some((of, same, offsets)) if *same == kind && of == key => offsets.push(offset),
                _ => ended.push((key.clone(), kind, vec![offset])),
            });
            result
        });
        self.ended = ended;
        result
    }

    /// Like [`Self::edit`], for a change after which a group may have something to deliver.
    pub(super) fn edit_and_dispatch<T>(
        &mut self,
        key: &Key,
        env: Env<'_>,
        change: impl FnOnce(&mut Consumer, &mut Context<'_>) -> T,
    ) -> Option<T> {
        self.touch(&key.topic);
        self.edit(key, env, |consumer, context| {
            let result = change(consumer, context);
            consumer.schedule_dispatch(context.now_ms);
            result
        })
    }

    /// Applies a change of a group. Also returns the offset of the record that it finishes.
    pub(crate) fn change_work(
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
            // The state declares a queue, because that concerns the topic, too.
            WorkAction::Declare(_) => None,
            WorkAction::Run { offsets, resumes } => self.edit_and_dispatch(key, env, |group, context| {
                WorkOutcome::Done(group.run(offsets, *resumes, context.now_ms))
            }),
            WorkAction::Cancel { offsets } => {
                self.edit_and_dispatch(key, env, |group, context| group.cancel(offsets, context))
            }
            WorkAction::SetLane { lane, changes } => {
                self.edit_and_dispatch(key, env, |group, _| group.set_lane(lane, changes))
            }
            WorkAction::Dismiss { harms } => {
                let counts = self
                    .get(key)
                    .map(|of| of.counts(key, env.topics, env.now.clock_ms, None));
                self.edit(key, env, |group, context| {
                    group.dismiss(harms, counts.map_or(0, |counts| counts.lost), context.date_ms);
                    WorkOutcome::Done(harms.len() as u64)
                })
            }
            WorkAction::Answer { receipt, verdict } => {
                let (outcome, is_done) = self.answer(key, *receipt, verdict, env);
                return (PublishOutcome::Work(outcome), is_done.then_some(receipt.offset));
            }
            WorkAction::Join(joiner) => self.edit_and_dispatch(key, env, |group, context| {
                if group.holders.member_count() >= MAX_MEMBERS {
                    return WorkOutcome::TooManyMembers;
                }
                if group.holders.number_of(joiner.token).is_none() {
                    group.join(
                        Holder::new(joiner, Some(record.node.clone()), context.now_ms),
                        context.date_ms,
                    );
                }
                WorkOutcome::Done(0)
            }),
            WorkAction::Pull { token, max } => self.edit_and_dispatch(key, env, |group, context| {
                let is_new = group.holders.number_of(*token).is_none() && *max > 0;
                WorkOutcome::Done(if is_new {
                    group.pull(*token, *max, context)
                } else {
                    0
                })
            }),
            WorkAction::Drain { token } => self.edit_and_dispatch(key, env, |group, _| {
                if let Some(number) = group.holders.number_of(*token) {
                    group.holders.edit(number, |member| {
                        member.remaining = 0;
                        if env.now.format.at_least(4) {
                            member.max_in_flight = 0;
                        }
                    });
                }
                WorkOutcome::Done(0)
            }),
            WorkAction::Leave { token, parting } => self.edit_and_dispatch(key, env, |group, context| {
                if let Some(number) = group.holders.number_of(*token) {
                    group.leave(number, *parting, context);
                    group.has_capacity &= group.holders.member_count() > 0;
                }
                WorkOutcome::Done(0)
            }),
            WorkAction::Abandon { offset } => self.edit_and_dispatch(key, env, |consumer, context| {
                let is_deleted = context
                    .source
                    .size_of(*offset, consumer.copy_of(*offset))
                    .is_none();
                if is_deleted && consumer.needs_dead_letter(*offset, context.now_ms) {
                    consumer.abandon(*offset, context.source);
                }
                WorkOutcome::Done(is_deleted.into())
            }),
            WorkAction::Settle {
                redrives,
                scope,
                letters,
            } => self.with_dead_topic(key, env, |consumer, dead, context| {
                let dead = dead.filter(|dead| dead.created_index == *scope);
                // The topic may have begun at offset 1 again since the node checked the letters.
                let is_checked = *redrives && env.now.format.at_least(4);
                let end = if is_checked {
                    context.source.topic.high_watermark
                } else {
                    u64::MAX
                };
                let letters = letters.iter().filter(|letter| letter.offset <= end);
                consumer.settle(letters, *redrives, dead, context)
            }),
        };
        (
            outcome.map_or(PublishOutcome::NoSuchGroup, PublishOutcome::Work),
            None,
        )
    }

    /// Like [`Self::edit_and_dispatch`], for a change that concerns the dead-letter topic.
    fn with_dead_topic<T>(
        &mut self,
        key: &Key,
        env: Env<'_>,
        change: impl FnOnce(&mut Consumer, Option<&Topic>, &Context<'_>) -> T,
    ) -> Option<T> {
        let name = key.dead_topic();
        let dead = env.topics.get(&name);
        // The topic may have been deleted with its settings.
        self.summary.changed_pins.insert(name.into());
        self.edit_and_dispatch(key, env, |consumer, context| change(consumer, dead, context))
    }

    /// Fails unless the receipt is current.
    pub(crate) fn check_receipt(&self, key: &Key, receipt: Receipt) -> Result<(), Expiry> {
        let checked = self.get(key).ok_or(Expiry::Remade)?.check(receipt);
        checked.or_else(|expiry| {
            if mutant::is_broken(Mutant::FinishNotFenced) {
                Ok(())
            } else {
                Err(expiry)
            }
        })
    }

    /// Returns the earlier messages that an answer also ends, by the policy `all`.
    pub(crate) fn covered_by(&self, key: &Key, receipt: Receipt, verdict: &Verdict) -> Vec<u64> {
        let ends = matches!(verdict, Verdict::Ack | Verdict::Reject { .. });
        let consumer = self
            .get(key)
            .filter(|consumer| ends && consumer.covers_earlier(Ack::Done));
        consumer
            .into_iter()
            .flat_map(|consumer| consumer.open_below(receipt.offset))
            .collect()
    }

    /// Learns what it can from an answer whose receipt is not current.
    pub(crate) fn note_refused(
        &mut self,
        key: &Key,
        receipt: Receipt,
        (expiry, verdict): (Expiry, &Verdict),
        env: Env<'_>,
    ) {
        let is_last = self
            .get(key)
            .and_then(|group| group.pending.get(&receipt.offset))
            .is_some_and(|pending| pending.delivery == receipt.delivery);
        match (expiry, verdict) {
            (_, Verdict::Extend) | (Expiry::Redelivered, Verdict::Unsent) => {}
            (Expiry::Redelivered, _) => self.note_late_answer(key, receipt, env),
            (Expiry::Cancelled, _) if is_last => {
                self.edit_and_dispatch(key, env, |group, context| {
                    group.release_cancelled(receipt.offset, context.now_ms);
                });
            }
            _ => {}
        }
    }

    /// After a timeout, a member has the new deliveries in its buffer behind the old ones. Its refused answers to the old
    /// ones show that it works. If the new ones timed out meanwhile, it would never catch up.
    fn note_late_answer(&mut self, key: &Key, receipt: Receipt, env: Env<'_>) {
        let late = self.get(key).and_then(|group| {
            let number = group.pending.get(&receipt.offset)?.holder;
            (receipt.delivery <= group.holders.get(number)?.last_timed_out).then_some(number)
        });
        if let Some(number) = late {
            self.edit_and_dispatch(key, env, |group, context| {
                group
                    .holders
                    .note_answer(number, receipt.delivery, group.timeout_ms(1, context.now_ms));
            });
        }
    }

    /// Also returns whether the record is done.
    fn answer(
        &mut self,
        key: &Key,
        receipt: Receipt,
        verdict: &Verdict,
        env: Env<'_>,
    ) -> (WorkOutcome, bool) {
        if let Err(expiry) = self.check_receipt(key, receipt) {
            self.note_refused(key, receipt, (expiry, verdict), env);
            return (WorkOutcome::Expired(expiry), false);
        }
        let consumers = self.len();
        let answered = self.edit_and_dispatch(key, env, |consumer, context| {
            consumer.note_verdict(receipt.delivery, verdict, consumers);
            if key.kind == Kind::Nats {
                consumer.note_use(context.now_ms);
            }
            (
                consumer.apply_verdict(receipt.offset, verdict, context),
                consumer.timeout_ms(1, 0),
            )
        });
        let (is_done, timeout_ms) = answered.unwrap_or_default();
        (WorkOutcome::Done(timeout_ms), is_done)
    }

    /// Applies a change in the form of the older log formats, which the released verbs still use.
    pub(crate) fn change_group(
        &mut self,
        origin: Origin,
        topic: &Arc<str>,
        op: &GroupOp,
        env: Env<'_>,
    ) -> PublishOutcome {
        let (key, end) = (
            Key::group(topic.clone(), op.group.as_str()),
            env.topics.next_offset(topic),
        );
        let is_changed = match &op.action {
            GroupAction::Ack { offsets } => self.edit_and_dispatch(&key, env, |group, context| {
                let is_delivered = offsets
                    .iter()
                    .all(|range| group.has_reached(*range.end(), context.source));
                for range in offsets.iter().filter(|_| is_delivered) {
                    group.acknowledge_range(range, context);
                }
                is_delivered
            }),
            GroupAction::Seek { next_offset } => self.edit_and_dispatch(&key, env, |group, context| {
                group.seek((*next_offset).clamp(1, end), context.source);
                true
            }),
            GroupAction::Delete => self.remove(&key).then(|| {
                self.touch(topic);
                true
            }),
            // A member has begun to join just before the switch.
            GroupAction::Create {
                next_offset,
                settings,
            } if self.get(&key).is_none() => {
                return match self.define_group(origin, key, Some(*next_offset), &changes_of(*settings), env) {
                    PublishOutcome::Work(_) => PublishOutcome::GroupChanged,
                    refusal => refusal,
                };
            }
            // These come from a coordinator that has not noticed the switch yet.
            _ => Some(false),
        };
        match is_changed {
            Some(true) => PublishOutcome::GroupChanged,
            Some(false) => PublishOutcome::OutOfGroupRange,
            None => PublishOutcome::NoSuchGroup,
        }
    }

    /// Returns why the record at `offset` cannot be moved to the dead-letter topic, or `None` if it can.
    pub(crate) fn dead_letter_refusal(
        &self,
        key: &Key,
        offset: u64,
        clock_ms: u64,
    ) -> Option<PublishOutcome> {
        match self.get(key) {
            Some(consumer) if consumer.needs_dead_letter(offset, clock_ms) => None,
            Some(_) => Some(PublishOutcome::OutOfGroupRange),
            None => Some(PublishOutcome::NoSuchGroup),
        }
    }

    /// Notes that the dead letter of the record at `offset` was just stored.
    pub(crate) fn dead_letter_stored(&mut self, key: &Key, offset: u64, env: Env<'_>) {
        self.with_dead_topic(key, env, |consumer, dead, context| {
            dead.map(|dead| consumer.note_dead_letter(offset, dead, context))
        });
    }

    /// Returns the NATS consumers that were unused for too long, as many as one entry may delete.
    pub(crate) fn expired(&self, now: Now) -> Vec<Key> {
        let most = if now.format.at_least(3) {
            now.format.expiries_per_entry()
        } else {
            usize::MAX
        };
        let due = self
            .summary
            .expiries
            .iter()
            .take_while(|(due_ms, _)| *due_ms <= now.clock_ms);
        due.take(most).map(|(_, key)| key.clone()).collect()
    }

    /// Dispatches for the groups that are due, and for the groups with free capacity of the `changed` topics.
    /// Returns the messages that NATS consumers have given up.
    pub(crate) fn dispatch<'a>(
        &mut self,
        changed: impl Iterator<Item = &'a Arc<str>>,
        env: Env<'_>,
    ) -> Vec<(Key, Grant)> {
        let (summary, now_ms) = (&self.summary, env.now.clock_ms);
        let due = summary.wakes.iter().take_while(|(wake_ms, _)| *wake_ms <= now_ms);
        let most = usize::try_from(DISPATCH_WORK / GROUP_WORK).unwrap_or(usize::MAX);
        let mut keys: Vec<Key> = due.take(most).map(|(_, key)| key.clone()).collect();
        if !summary.sets[WITH_CAPACITY].is_empty() {
            for topic in changed.collect::<BTreeSet<_>>() {
                let later = summary.sets[WITH_CAPACITY]
                    .range((Bound::Included(Key::group(topic.clone(), "")), Bound::Unbounded));
                let is_not_due = |key: &&Key| {
                    self.get(key)
                        .is_some_and(|group| group.wake_ms.is_none_or(|ms| ms > now_ms))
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
            if work < DISPATCH_WORK {
                work += GROUP_WORK
                    + match key.kind {
                        Kind::Group => self.edit(&key, env, Consumer::dispatch).unwrap_or(0),
                        Kind::Nats => GROUP_WORK * self.give_up(&key, env, &mut given_up),
                    };
                self.touch(&key.topic);
            } else {
                self.edit(&key, env, |group, _| group.schedule_dispatch(now_ms));
            }
        }
        given_up
    }
}
