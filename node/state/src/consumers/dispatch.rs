//! Gives the records of a group to its holders, and takes them back after a timeout or a leave.
//!
//! Members take turns and get one record at a time, up to their limits. Two rules keep a broken worker or job from
//! spending the attempts of healthy jobs:
//!
//! - A record whose member was lost twice goes alone, to a holder that has nothing else. The next crash names its cause.
//! - A member is *silent* from a timeout until its next answer. While the group has another worker, a silent member gets
//!   one new record at a time and no redelivery. A sole member is held to one record after a few more timeouts, and later
//!   gets a redelivery only each time that its silence has doubled.

use wiber_protocol::{
    group_report::GroupEventKind as Event,
    jobs::JobState,
    life::LifeStepKind as Step,
    work_op::{Joiner, Parting},
};

use super::{
    Consumer, Failure, Holder, Source, Wanted,
    consumer::LOSSES_TO_ISOLATE,
    holders::Held,
    lanes::{LaneId, Next},
    pending::{Pending, Place},
    plan::plan_steps,
    room::Room,
    takers::Takers,
};
use crate::mutant::{self, Mutant};

/// A sole silent member gets all that it can hold for this many timeouts. It may collect a batch before it answers.
const BATCH_TIMEOUTS: u64 = 3;

/// A sole silent member counts as hung after the timeouts of this many records with all their attempts.
const RECORDS_TO_HANG: u64 = 4;
/// A record whose pulls have timed out this often has its last attempt alone. A pull cannot be lost like a member.
const PULL_TIMEOUTS_TO_ISOLATE: u64 = 3;
/// A worker that extends has this long after the loss of its node to extend its jobs at another one.
const GRACE_MS: u64 = 3_000;
/// The same from log format 4 on. A worker needs up to four seconds to notice that its node is frozen.
const LONG_GRACE_MS: u64 = 6_000;
/// One dispatch makes at most this many deliveries from lanes.
const MOST_IN_LANES: usize = 16_384;
/// Maximum number of skipped ranges that wait for the members. Older ones are joined.
const MAX_SKIPS: usize = 16;

/// What a change of a consumer needs to know about the rest of the state.
pub(crate) struct Context<'a> {
    pub source: Source<'a>,
    pub now_ms: u64,
    /// Cluster time, for what is only shown. `now_ms` stands while the cluster is down.
    pub date_ms: u64,
    pub log_index: u64,
    pub is_format_4: bool,
    pub room: Room,
    /// The tokens of the members that have news.
    pub woken: &'a mut Vec<u64>,
}

impl Consumer {
    pub(super) fn note(&mut self, date_ms: u64, event: Event, holders: [u64; 2], offset: u64) {
        let [member, from] = holders.map(|number| Some(number).filter(|number| *number > 0));
        self.events
            .note(date_ms.cast_signed(), event, member, from, offset);
    }

    /// Makes the group dispatch at the end of the entry, if a member could get something.
    pub(super) fn schedule_dispatch(&mut self, now_ms: u64) {
        self.wake_ms = if self.holders.member_count() > 0 {
            Some(self.wake_ms.unwrap_or(now_ms).min(now_ms))
        } else {
            self.holders.next_deadline().map(|(due_ms, _)| due_ms)
        };
    }

    pub(super) fn join(&mut self, member: Holder, date_ms: u64) {
        let address = member.address.as_deref().map(str::to_owned);
        let skips_before = self.skips.back().map_or(0, |[number, ..]| *number);
        let number = self.holders.add(Holder {
            skips_before,
            ..member
        });
        self.events
            .note_member(date_ms.cast_signed(), Event::Joined, number, address, &[]);
    }

    /// Removes a holder, and makes its records wait for another one.
    pub(super) fn leave(&mut self, number: u64, parting: Parting, context: &mut Context<'_>) {
        let Some(holder) = self.holders.get(number) else {
            return;
        };
        let now_ms = context.now_ms;
        let sent = match parting {
            Parting::Left { sent } | Parting::Dismissed { sent } | Parting::Detached { sent } => sent,
            Parting::Excused => u64::MAX,
        };
        let keeps =
            matches!(parting, Parting::Detached { .. }) && !mutant::is_broken(Mutant::DetachTakesJobs);
        let held: Vec<_> = holder
            .deadlines()
            .filter(|(delivery, _)| !keeps || *delivery > sent)
            .collect();
        let grace_ms = match (holder.extends, context.is_format_4) {
            (false, _) => 0,
            (true, false) => GRACE_MS,
            (true, true) => LONG_GRACE_MS,
        };
        if holder.node.is_some() {
            let mut offsets: Vec<_> = held.iter().map(|(_, held)| held.offset).collect();
            offsets.sort_unstable();
            context.woken.push(holder.token);
            let address = holder.address.as_deref().map(str::to_owned);
            self.events.note_member(
                context.date_ms.cast_signed(),
                Event::Left,
                number,
                address,
                &offsets,
            );
        }
        for (delivery, held) in held {
            let is_last = self.is_exhausted(&self.pending[&held.offset]);
            self.remember(
                if delivery > sent {
                    Step::Unsent
                } else {
                    Step::MemberLeft
                },
                held.offset,
                context,
            );
            if delivery > sent {
                self.undo_delivery(held.offset);
            } else if mutant::is_broken(Mutant::LeaveLosesRecords) {
                self.end(held.offset, JobState::Done, context.source);
            } else if parting == Parting::Excused {
                self.change(held.offset, |pending| {
                    (pending.attempts, pending.due_ms) = (pending.attempts.saturating_sub(1), held.due_ms);
                });
            } else if matches!(parting, Parting::Left { .. }) {
                self.meter.count_crash(self.attempts(held.offset));
                let due_ms = now_ms + self.crash_delay_ms(held.offset);
                self.change(held.offset, |pending| {
                    (pending.failure, pending.due_ms) = (Some(Failure::MemberLeft), due_ms);
                    pending.losses = pending.losses.saturating_add(1);
                });
            } else {
                // The worker may still run, and its acknowledgement would spare the record its dead letter.
                let due_ms = if is_last {
                    held.due_ms
                } else {
                    held.due_ms.min(now_ms + grace_ms)
                };
                self.change(held.offset, |pending| pending.due_ms = due_ms);
            }
        }
        self.holders.detach(number);
    }

    /// Takes back the records whose deadlines have passed.
    fn expire(&mut self, context: &mut Context<'_>) {
        let now_ms = context.now_ms;
        while let Some((_, number)) = self
            .holders
            .next_deadline()
            .filter(|(due_ms, _)| *due_ms <= now_ms)
            && let Some(holder) = self.holders.get(number)
            && let Some((&delivery, &Held { offset, .. })) = holder.held.first_key_value()
        {
            let (is_pull, was_alone, extends) = (holder.node.is_none(), holder.is_alone, holder.extends);
            self.holders.edit(number, |holder| {
                holder.silent_since_ms.get_or_insert(now_ms);
                holder.last_timed_out = delivery;
            });
            let (max, due_ms) = (
                self.definition.max_deliveries(),
                now_ms + self.crash_delay_ms(offset),
            );
            self.change(offset, |pending| {
                let is_suspect = is_pull
                    && pending.attempts >= PULL_TIMEOUTS_TO_ISOLATE
                    && Some(pending.attempts + 1) == max;
                pending.losses = if is_suspect { LOSSES_TO_ISOLATE } else { 0 };
                (pending.failure, pending.due_ms) = (Some(Failure::Timeout), due_ms);
            });
            self.note(context.date_ms, Event::TimedOut, [number, 0], offset);
            self.remember(Step::TimedOut, offset, context);
            if extends {
                // The process is frozen. It joins again when it runs.
                self.leave(number, Parting::Dismissed { sent: u64::MAX }, context);
            } else if was_alone && !is_pull {
                // The member may wait for a batch, which single records never fill.
                while let Some(&(_, offset)) = self.isolated.first() {
                    self.change(offset, |pending| pending.losses = 0);
                }
            }
        }
    }

    /// Acts on the deadlines, and gives the members what they can take. Returns the number of visited records.
    pub(super) fn dispatch(&mut self, context: &mut Context<'_>) -> u64 {
        let (now_ms, before) = (context.now_ms, (self.delivered.0, self.next));
        self.expire(context);
        let mut wakes = Vec::new();
        if self.holders.member_count() > 0 {
            let timeout_ms = self.timeout_ms(1, 0);
            let pulled_until_ms = Some(self.active_ms + 2 * timeout_ms)
                .filter(|until_ms| self.active_ms > 0 && *until_ms > now_ms);
            let is_responsive = |holder: &Holder| holder.silent_since_ms.is_none() && holder.remaining > 0;
            let has_other_worker =
                pulled_until_ms.is_some() || self.holders.members().any(|(_, holder)| is_responsive(holder));
            let draining = self.hand_out_isolated(has_other_worker, context);
            let waiting = draining.and(self.isolated.first()).map(|(_, offset)| *offset);
            waiting.inspect(|offset| self.reserve_for_isolated(*offset, true));
            for is_silent in [false, true] {
                let free = if is_silent {
                    let members = self
                        .holders
                        .silent()
                        .filter(|(number, _)| Some(*number) != draining);
                    Takers::of(members.map(|(number, holder)| {
                        let is_probed = holder.silent_since_ms.is_some_and(|since_ms| {
                            has_other_worker || now_ms >= since_ms + BATCH_TIMEOUTS * timeout_ms
                        });
                        (number, holder.capacity(if is_probed { 1 } else { u64::MAX }))
                    }))
                } else {
                    Takers::of_ready(&self.holders, draining)
                };
                if is_silent && free.is_empty() {
                    break;
                }
                let paused_ms = is_silent
                    .then(|| self.redelivery_paused_until_ms(now_ms))
                    .flatten();
                wakes.extend(paused_ms);
                // A member reads its records page by page, so their size does not matter.
                let wanted = Wanted {
                    max_bytes: u64::MAX,
                    takes_redeliveries: !(is_silent && has_other_worker) && paused_ms.is_none(),
                    ..Wanted::records(0, 0)
                };
                if self.hand_out(free, wanted, context) {
                    wakes.push(now_ms);
                }
                wakes.extend(pulled_until_ms.filter(|_| is_silent));
            }
            waiting.inspect(|offset| self.reserve_for_isolated(*offset, false));
            wakes.extend(self.later_ms(now_ms));
            self.end_silence_if_drained();
        }
        wakes.extend(self.holders.next_deadline().map(|(due_ms, _)| due_ms));
        self.wake_ms = wakes.into_iter().min();
        self.has_capacity =
            self.holders.ready_totals().0 > 0 || self.holders.silent().any(|(_, holder)| holder.has_room());
        self.note_if_idle(context.source);
        self.delivered.0 - before.0 + (self.next - before.1).min(plan_steps() as u64)
    }

    /// If all members hang, returns when they get their next redelivery. They must get some, because ignoring a record is
    /// also a way to fail it.
    fn redelivery_paused_until_ms(&self, now_ms: u64) -> Option<u64> {
        let since_ms = self
            .members()
            .try_fold(0, |latest, member| Some(member.silent_since_ms?.max(latest)))?;
        let timeout_ms = self.timeout_ms(1, 0).max(1);
        let timeouts = (now_ms - since_ms) / timeout_ms;
        let hangs = timeouts >= RECORDS_TO_HANG * self.definition.max_deliveries()?.max(BATCH_TIMEOUTS + 1);
        (hangs && !timeouts.is_power_of_two()).then(|| since_ms + timeouts.next_power_of_two() * timeout_ms)
    }

    /// Ends the silence of the members once nothing is left that they could answer.
    fn end_silence_if_drained(&mut self) {
        if self.pending.len() == self.parked.len() {
            for number in self
                .holders
                .silent()
                .map(|(number, _)| number)
                .collect::<Vec<_>>()
            {
                self.holders.edit(number, |holder| holder.silent_since_ms = None);
            }
        }
    }

    /// Gives up to `max` records to a new holder, and returns their number.
    pub(super) fn pull(&mut self, token: u64, max: u64, context: &mut Context<'_>) -> u64 {
        self.expire(context);
        self.active_ms = context.now_ms.max(1);
        let joiner = Joiner {
            token,
            max_in_flight: max,
            limit: max,
            extends: false,
            address: None,
        };
        let number = self.holders.add(Holder::new(&joiner, None, context.now_ms));
        match self.next_isolated(context) {
            Some(offset) => self.give(offset, 0, number, context),
            None => _ = self.hand_out(Takers::of([(number, max)]), Wanted::records(0, 0), context),
        }
        let count = self.holders.get(number).map_or(0, |holder| holder.received);
        if count == 0 {
            self.holders.remove(number);
        }
        count
    }

    /// Returns the next due record that must go alone.
    fn next_isolated(&mut self, context: &Context<'_>) -> Option<u64> {
        loop {
            let &(_, offset) = self
                .isolated
                .first()
                .filter(|(due_ms, _)| *due_ms <= context.now_ms && !self.is_halted(context.now_ms))?;
            if context.source.size_of(offset, self.copy_of(offset)).is_none() {
                self.abandon(offset, context.source);
            } else if let Some(may_start) = self.admits_isolated(offset, context) {
                return may_start.then_some(offset);
            }
        }
    }

    /// Gives isolated records to idle members. If some are left, returns a member that must become idle for them.
    fn hand_out_isolated(&mut self, has_other_worker: bool, context: &mut Context<'_>) -> Option<u64> {
        loop {
            let offset = self.next_isolated(context)?;
            let fit = self
                .holders
                .members()
                .filter(|(_, holder)| holder.remaining > 0 && !(has_other_worker && holder.is_silent()));
            // A member that has an isolated record is the next to become idle, so the others can go on.
            let (number, holder) = fit.min_by_key(|(_, holder)| (holder.held.len(), !holder.is_alone))?;
            if !holder.held.is_empty() {
                return Some(number);
            }
            self.give(offset, 0, number, context);
        }
    }

    /// Plans for `takers`, and gives them the records in turn. Returns whether another plan could find more.
    fn hand_out(&mut self, mut free: Takers, wanted: Wanted, context: &mut Context<'_>) -> bool {
        if self.lanes.is_some() {
            return self.hand_out_by_lanes(free, wanted, context);
        }
        let (source, count) = (context.source, free.room);
        let plan = self.plan(source, context.now_ms, Wanted { count, ..wanted }, context.room);
        let start = source.topic.log_start_offset;
        let deleted = plan.abandoned.iter().copied().filter(|offset| *offset < start);
        let deleted = deleted.chain([self.next, start - 1].into_iter().filter(|_| self.next < start));
        if let Some((first, last)) = deleted.clone().min().zip(deleted.max()) {
            self.note_skip(first, last);
        }
        self.prepare(&plan, source);
        self.next = self.next.max(start);
        self.delivered.1 = self.delivered.1.max(start - 1);
        for offset in &plan.offsets {
            self.give_in_turn(*offset, 0, &mut free, context);
        }
        !free.is_empty() && (plan.is_unfinished || plan.has_other_effects())
    }

    fn hand_out_by_lanes(&mut self, mut free: Takers, wanted: Wanted, context: &mut Context<'_>) -> bool {
        let (source, mut steps, mut bytes) = (context.source, plan_steps(), 0);
        self.delivered.1 = self.delivered.1.max(source.topic.log_start_offset - 1);
        for _ in 0..MOST_IN_LANES {
            if free.is_empty() || bytes >= wanted.max_bytes {
                return false;
            }
            let (offset, lane) = match self.next_in_lanes(wanted.takes_redeliveries, &mut steps, context) {
                Next::Job(offset, lane) => (offset, lane),
                Next::Unfinished => return true,
                Next::Nothing => return false,
            };
            if wanted.max_bytes < u64::MAX {
                bytes += source.size_of(offset, self.copy_of(offset)).unwrap_or(0);
            }
            self.give_in_turn(offset, lane, &mut free, context);
            self.sort_after_start(lane, &mut steps, source);
        }
        true
    }

    fn give_in_turn(&mut self, offset: u64, lane: LaneId, free: &mut Takers, context: &mut Context<'_>) {
        let last = self.pending.get(&offset).map(|pending| pending.holder);
        let number =
            (free.take(&self.holders, last)).expect("no more records are chosen than the holders can take");
        self.give(offset, lane, number, context);
    }

    pub(super) fn note_skip(&mut self, first: u64, last: u64) {
        let number = self.skips.back().map_or(0, |[number, ..]| *number) + 1;
        self.skips.push_back([number, first, last]);
        if self.skips.len() > MAX_SKIPS
            && let Some([_, oldest, _]) = self.skips.pop_front()
        {
            self.skips[0][1] = self.skips[0][1].min(oldest);
        }
    }

    fn give(&mut self, offset: u64, lane: LaneId, number: u64, context: &mut Context<'_>) {
        if let Some(pending) = self.pending.get(&offset).filter(|pending| pending.attempts > 0) {
            let has_left = matches!(pending.failure, None | Some(Failure::MemberLeft)) && pending.holder > 0;
            let event = if has_left {
                Event::TookOver
            } else {
                Event::Redelivered
            };
            self.note(context.date_ms, event, [number, pending.holder], offset);
        }
        let (grant, pending) = self.count_delivery(offset, lane, context.now_ms);
        let held = Held {
            offset,
            due_ms: self.timeout_ms(grant.attempt, context.now_ms),
            log_index: context.log_index,
        };
        self.holders.edit(number, |holder| {
            holder.held.insert(grant.sequence, held);
            (holder.received, holder.remaining) = (holder.received + 1, holder.remaining - 1);
            holder.is_alone = pending.losses >= LOSSES_TO_ISOLATE;
            if context.woken.last() != Some(&holder.token) {
                context.woken.push(holder.token);
            }
        });
        self.holders.last_served = number;
        self.put(
            offset,
            Pending {
                place: Place::Held,
                holder: number,
                ..pending
            },
        );
        self.lock_delivered(offset, context.source);
        let member = self
            .holders
            .get(number)
            .filter(|holder| holder.node.is_some())
            .map(|member| (number, member.address.clone()));
        if let Some(step) = self.remember(Step::Delivered, offset, context) {
            (step.number, step.text) = member.unwrap_or_default();
        }
    }
}
