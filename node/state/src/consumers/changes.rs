//! Applies the records that change groups in log format 3, and dispatches at the end of each entry.

use std::{collections::BTreeSet, ops::Bound, sync::Arc};

use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    record::{Origin, Record},
    rpc::PublishOutcome,
    work_op::{Expiry, Receipt, Verdict, WorkAction, WorkOp, WorkOutcome},
};

use super::{
    Consumer, Holder, Key, Kind, MAX_MEMBERS, Source, WITH_CAPACITY, dispatch::Context, setup::changes_of,
};
use crate::{
    AdvisoryKind, State,
    mutant::{self, Mutant},
};

/// The dispatches of one entry visit about this many records, and each group counts as [`GROUP_WORK`] of them. The other
/// groups stay due, and the leader appends further entries.
const DISPATCH_WORK: u64 = 32_768;
const GROUP_WORK: u64 = 8;

impl State {
    /// Changes a consumer. Returns `None` if it does not exist.
    pub(crate) fn edit_consumer<T>(
        &mut self,
        key: &Key,
        change: impl FnOnce(&mut Consumer, &mut Context<'_>) -> T,
    ) -> Option<T> {
        let (now_ms, log_index, room) = (
            self.clock_ms,
            self.next_index() - 1,
            self.consumers.pending_room(),
        );
        let date_ms = self.date_ms();
        self.consumers.edit(key, |consumer, woken| {
            let source = Source::of(&self.topics, key, consumer);
            consumer.end_rest(source);
            change(
                consumer,
                &mut Context {
                    source,
                    now_ms,
                    date_ms,
                    log_index,
                    room,
                    woken,
                },
            )
        })
    }

    /// Like [`Self::edit_consumer`], for a change after which a group may have something to deliver.
    pub(super) fn edit_and_dispatch<T>(
        &mut self,
        key: &Key,
        change: impl FnOnce(&mut Consumer, &mut Context<'_>) -> T,
    ) -> Option<T> {
        if self.touched_topics.last() != Some(&key.topic) {
            self.touched_topics.push(key.topic.clone());
        }
        self.edit_consumer(key, |consumer, context| {
            let result = change(consumer, context);
            consumer.schedule_dispatch(context.now_ms);
            result
        })
    }

    pub(crate) fn change_work(&mut self, origin: Origin, record: &Record, op: &WorkOp) -> PublishOutcome {
        if !self.is_format_3 {
            return PublishOutcome::NeedsFormat3;
        }
        let key = Key::listed(record.topic.clone(), &op.group);
        let outcome = match &op.action {
            WorkAction::Define { start, changes } => return self.define_group(origin, key, *start, changes),
            WorkAction::Answer { receipt, verdict } => Some(self.answer(&key, *receipt, verdict)),
            WorkAction::Join(joiner) => self.edit_and_dispatch(&key, |group, context| {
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
            WorkAction::Pull { token, max } => self.edit_and_dispatch(&key, |group, context| {
                let is_new = group.holders.number_of(*token).is_none() && *max > 0;
                WorkOutcome::Done(if is_new {
                    group.pull(*token, *max, context)
                } else {
                    0
                })
            }),
            WorkAction::Drain { token } => self.edit_and_dispatch(&key, |group, _| {
                if let Some(number) = group.holders.number_of(*token) {
                    group.holders.edit(number, |member| member.remaining = 0);
                }
                WorkOutcome::Done(0)
            }),
            WorkAction::Leave { token, parting } => self.edit_and_dispatch(&key, |group, context| {
                if let Some(number) = group.holders.number_of(*token) {
                    group.leave(number, *parting, context);
                    group.has_capacity &= group.holders.member_count() > 0;
                }
                WorkOutcome::Done(0)
            }),
            WorkAction::Abandon { offset } => self.edit_and_dispatch(&key, |consumer, context| {
                let is_deleted = context
                    .source
                    .size_of(*offset, consumer.copy_of(*offset))
                    .is_none();
                if is_deleted && consumer.needs_dead_letter(*offset, context.now_ms) {
                    consumer.finish(*offset, context.source);
                }
                WorkOutcome::Done(is_deleted.into())
            }),
            WorkAction::Settle {
                redrives,
                scope,
                letters,
            } => self.with_dead_topic(&key, |consumer, dead, context| {
                let dead = dead.filter(|dead| dead.created_index == *scope);
                consumer.settle(letters, *redrives, dead, context)
            }),
        };
        outcome.map_or(PublishOutcome::NoSuchGroup, PublishOutcome::Work)
    }

    /// Like [`Self::edit_and_dispatch`], for a change that concerns the dead-letter topic.
    fn with_dead_topic<T>(
        &mut self,
        key: &Key,
        change: impl FnOnce(&mut Consumer, Option<&crate::Topic>, &Context<'_>) -> T,
    ) -> Option<T> {
        let (name, now_ms, log_index): (Arc<str>, _, _) =
            (key.dead_topic().into(), self.clock_ms, self.next_index() - 1);
        self.touched_topics.push(key.topic.clone());
        // The topic may have been deleted with its settings.
        self.consumers.summary.repinned.insert(name.clone());
        let date_ms = self.date_ms();
        self.consumers.edit(key, |consumer, woken| {
            let source = Source::of(&self.topics, key, consumer);
            consumer.end_rest(source);
            let result = change(
                consumer,
                self.topics.get(&name),
                &Context {
                    source,
                    now_ms,
                    date_ms,
                    log_index,
                    room: 0,
                    woken,
                },
            );
            consumer.schedule_dispatch(now_ms);
            result
        })
    }

    /// Fails unless the receipt is current.
    pub(super) fn check_receipt(&self, key: &Key, receipt: Receipt) -> Result<(), Expiry> {
        let checked = self.consumers.get(key).ok_or(Expiry::Remade)?.check(receipt);
        checked.or_else(|expiry| {
            if mutant::is_broken(Mutant::FinishNotFenced) {
                Ok(())
            } else {
                Err(expiry)
            }
        })
    }

    /// After a timeout, a member has the new deliveries in its buffer behind the old ones. Its refused answers to the old
    /// ones show that it works. If the new ones timed out meanwhile, it would never catch up.
    pub(super) fn note_late_answer(&mut self, key: &Key, receipt: Receipt) {
        let late = self.consumers.get(key).and_then(|group| {
            let number = group.pending.get(&receipt.offset)?.holder;
            (receipt.delivery <= group.holders.get(number)?.lapsed).then_some(number)
        });
        if let Some(number) = late {
            self.edit_and_dispatch(key, |group, context| {
                group
                    .holders
                    .heard(number, receipt.delivery, group.timeout_ms(1, context.now_ms));
            });
        }
    }

    pub(super) fn answer(&mut self, key: &Key, receipt: Receipt, verdict: &Verdict) -> WorkOutcome {
        if let Err(expiry) = self.check_receipt(key, receipt) {
            if expiry == Expiry::Redelivered
                && matches!(
                    verdict,
                    Verdict::Ack | Verdict::Nack { .. } | Verdict::Reject { .. }
                )
            {
                self.note_late_answer(key, receipt);
            }
            return WorkOutcome::Expired(expiry);
        }
        let judged = self.edit_and_dispatch(key, |consumer, context| {
            if key.kind == Kind::Nats {
                consumer.note_use(context.now_ms);
            }
            (
                consumer.judge(receipt.offset, verdict, context),
                consumer.timeout_ms(1, 0),
            )
        });
        let (is_done, timeout_ms) = judged.unwrap_or_default();
        if is_done {
            self.consumed(key, &[receipt.offset]);
        }
        WorkOutcome::Done(timeout_ms)
    }

    /// Applies a change in the form of the older log formats, which the released verbs still use.
    pub(crate) fn change_group(&mut self, origin: Origin, topic: &Arc<str>, op: &GroupOp) -> PublishOutcome {
        let (key, end) = (
            Key::group(topic.clone(), op.group.as_str()),
            self.topics.next_offset(topic),
        );
        let is_changed = match &op.action {
            GroupAction::Ack { offsets } => self.edit_and_dispatch(&key, |group, context| {
                let is_delivered = offsets
                    .iter()
                    .all(|range| group.has_reached(*range.end(), context.source));
                for range in offsets.iter().filter(|_| is_delivered) {
                    group.acknowledge_range(range, context);
                }
                is_delivered
            }),
            GroupAction::Seek { next_offset } => self.edit_and_dispatch(&key, |group, context| {
                group.seek((*next_offset).clamp(1, end), context.source);
                true
            }),
            GroupAction::Delete => self.consumers.remove(&key).then(|| {
                self.touched_topics.push(topic.clone());
                true
            }),
            // A member has begun to join just before the switch.
            GroupAction::Create {
                next_offset,
                settings,
            } if self.consumers.get(&key).is_none() => {
                return match self.define_group(origin, key, Some(*next_offset), &changes_of(*settings)) {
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
        topic: &str,
        group: &str,
        offset: u64,
    ) -> Option<PublishOutcome> {
        if !self.is_format_3 {
            return self.groups.dead_letter_refusal(topic, group, offset);
        }
        match self.consumers.get(&Key::listed(topic, group)) {
            Some(consumer) if consumer.needs_dead_letter(offset, self.clock_ms) => None,
            Some(_) => Some(PublishOutcome::OutOfGroupRange),
            None => Some(PublishOutcome::NoSuchGroup),
        }
    }

    /// Notes that the dead letter of the record at `offset` was just stored.
    pub(crate) fn dead_letter_stored(&mut self, topic: &str, group: &str, offset: u64) {
        let key = Key::listed(topic, group);
        // A rejected message is no longer open, and has had its advisory.
        if let Some(grant) = self
            .consumers
            .get(&key)
            .and_then(|consumer| consumer.last_grant(offset))
        {
            self.advise(AdvisoryKind::MaxDeliveries, &key, grant, "");
        }
        self.with_dead_topic(&key, |consumer, dead, context| {
            dead.map(|dead| consumer.note_dead_letter(offset, dead, context))
        });
        self.consumed(&key, &[offset]);
    }

    /// Deletes the NATS consumers that were unused for too long.
    pub(crate) fn expire_consumers(&mut self, log_index: u64) {
        let most = if self.is_format_3 {
            self.expiries_per_entry()
        } else {
            usize::MAX
        };
        let due = self
            .consumers
            .summary
            .expiries
            .iter()
            .take_while(|(due_ms, _)| *due_ms <= self.clock_ms);
        for key in due.take(most).map(|(_, key)| key.clone()).collect::<Vec<_>>() {
            self.consumers.remove(&key);
            self.streams.consumers_revision = log_index;
            self.review_interest(&key.topic);
        }
    }

    /// Dispatches for the groups that are due, and for the groups with free capacity of the `changed` topics.
    pub(crate) fn dispatch<'a>(&mut self, changed: impl Iterator<Item = &'a Arc<str>>) {
        let (summary, now_ms) = (&self.consumers.summary, self.clock_ms);
        let due = summary.wakes.iter().take_while(|(wake_ms, _)| *wake_ms <= now_ms);
        let most = usize::try_from(DISPATCH_WORK / GROUP_WORK).unwrap_or(usize::MAX);
        let mut keys: Vec<Key> = due.take(most).map(|(_, key)| key.clone()).collect();
        if !summary.sets[WITH_CAPACITY].is_empty() {
            for topic in changed.collect::<BTreeSet<_>>() {
                let later = summary.sets[WITH_CAPACITY]
                    .range((Bound::Included(Key::group(topic.clone(), "")), Bound::Unbounded));
                let is_undue = |key: &&Key| {
                    self.consumers
                        .get(key)
                        .is_some_and(|group| group.wake_ms.is_none_or(|ms| ms > now_ms))
                };
                keys.extend(
                    later
                        .take_while(|key| key.topic == *topic)
                        .filter(is_undue)
                        .cloned(),
                );
            }
        }
        let mut work = 0;
        for key in keys {
            if work < DISPATCH_WORK {
                work += GROUP_WORK
                    + match key.kind {
                        Kind::Group => self.edit_consumer(&key, Consumer::dispatch).unwrap_or(0),
                        Kind::Nats => GROUP_WORK * self.give_up(&key),
                    };
                self.touched_topics.push(key.topic);
            } else {
                self.edit_consumer(&key, |group, _| group.schedule_dispatch(now_ms));
            }
        }
        self.pin_dead_letters();
    }
}
