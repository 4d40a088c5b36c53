//! Tracks who holds a group's delivered records, and until when. A *holder* is a group member, or a one-off request for
//! records (a pull). When one of its records times out, it counts as *silent* until it answers again.
//!
//! A record never times out before the records that its holder received earlier, because it might only be waiting in
//! the worker's buffer. As a result, a holder's oldest record is always the next to time out, and one write can extend
//! all later deadlines.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::BytesMut;
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader},
    job::WorkerInfo,
    put, wire,
    work_op::Joiner,
};

use crate::{
    Invariant,
    consumers::{job::PendingJob, transition::Transition},
    mutant::{self, Mutant},
    sorted::reindex,
};

/// Maximum number of members of a group.
pub const MAX_MEMBERS: usize = 1_024;

/// A member of a group, or a pull.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holder {
    pub token: u64,
    /// The node that this group member is connected to. `None` for a pull, which is a one-off request for records. A
    /// pull is removed once it holds no records.
    pub node: Option<Arc<str>>,
    pub(crate) address: Option<Arc<str>>,
    /// The details that a queue's worker has reported, such as its name and version. Stored from log format 5 on.
    pub worker: Option<Arc<WorkerInfo>>,
    /// When the member joined or the pull began, by the replicated clock.
    pub joined_ms: u64,
    /// The maximum number of records that the member can hold at once. From log format 4 on, this becomes 0 when the
    /// member drains (asks for no further records).
    pub(crate) max_in_flight: u64,
    /// How many more records the holder is allowed to receive.
    pub(crate) remaining: u64,
    pub(crate) received: u64,
    /// Whether the worker extends the deadlines of its records while it runs them, see [`Joiner::extends`].
    pub extends: bool,
    /// Whether the holder is running an isolated job: a job that has crashed workers and must run alone. While this is
    /// set, the holder receives no other job.
    pub(crate) is_alone: bool,
    /// When this worker became *silent*: the time of its first timeout since it last answered. `None` if it is not
    /// silent.
    pub(crate) silent_since_ms: Option<u64>,
    /// The number of the most recent delivery that timed out at this member.
    pub(crate) last_timed_out: u64,
    /// Keeps a member from being told about records that were lost before it joined. Losses are numbered, and this was
    /// the newest number (`SkippedRanges::last_number`) when the member joined.
    pub skips_before: u64,
    /// The records that the holder currently holds, by delivery number.
    pub(crate) held: BTreeMap<u64, HeldJob>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HeldJob {
    pub offset: u64,
    /// The deadline set for this record. The effective deadline can be later, because a record never times out before
    /// one that the same worker received earlier.
    pub due_ms: u64,
    /// The log entry that made the delivery.
    pub log_index: u64,
}

/// All members and one-off pulls of a group. Each has a number, and numbers are never reused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holders {
    by_number: BTreeMap<u64, Holder>,
    numbers: BTreeMap<u64, u64>,
    members: BTreeSet<u64>,
    /// The members that have not answered since one of their records timed out.
    ///
    /// Below, `ready` lists the other members that can take more records. `ready_room` is how many records those can
    /// take in total.
    silent: BTreeSet<u64>,
    ready: BTreeSet<u64>,
    ready_room: u64,
    /// `(next deadline, number)` for each member or pull that holds records.
    deadlines: BTreeSet<(u64, u64)>,
    last_number: u64,
    /// Identifies the worker (a group member or a one-off pull) that received the last record. Workers take turns in
    /// the order of these numbers.
    last_served: u64,
}

wire! { Compact:
    struct Holder {
        token, joined_ms, max_in_flight, remaining, received, skips_before, last_timed_out,
        node, address, extends, is_alone, silent_since_ms, held;
        worker
    }
    struct HeldJob { offset, due_ms, log_index }
}

impl Holder {
    pub(crate) fn new(joiner: &Joiner, node: Option<Arc<str>>, joined_ms: u64) -> Self {
        Self {
            token: joiner.token,
            node,
            address: joiner.address.as_deref().map(Into::into),
            joined_ms,
            max_in_flight: joiner.max_in_flight,
            remaining: joiner.limit,
            extends: joiner.extends,
            ..Self::default()
        }
    }

    /// Returns the worker name that is shown in a job's list of attempts.
    pub fn name(&self) -> &str {
        let own = self.worker.as_ref().map(|worker| worker.name.as_str());
        own.or(self.address.as_deref())
            .or(self.node.as_deref())
            .unwrap_or("pull")
    }

    pub fn running_count(&self) -> u64 {
        self.held.len() as u64
    }

    pub fn supports_steps(&self) -> bool {
        self.worker.as_ref().is_some_and(|worker| worker.knows_steps)
            || mutant::is_broken(Mutant::StepsToAnyWorker)
    }

    pub fn is_silent(&self) -> bool {
        self.silent_since_ms.is_some()
    }

    /// Returns a request to join the group with the member's current limits. If the member later stops taking jobs
    /// (drains), sending this request resumes it.
    pub fn join_request(&self) -> Joiner {
        Joiner {
            token: self.token,
            max_in_flight: self.max_in_flight,
            limit: self.remaining,
            extends: self.extends,
            address: None,
        }
    }

    /// Returns how many of this worker's deliveries have ended, and the number of the delivery that timed out last.
    pub fn ended_delivery_stats(&self) -> (u64, u64) {
        (self.received - self.held.len() as u64, self.last_timed_out)
    }

    /// Returns whether this worker is still allowed to receive jobs, and has not gone silent after a timeout.
    pub fn is_responsive(&self) -> bool {
        !self.is_silent() && self.remaining > 0
    }

    /// Returns whether the holder can take another record.
    pub fn has_room(&self) -> bool {
        self.capacity(u64::MAX) > 0
    }

    /// Returns how many more records this member or pull can take. `most` is an additional limit on the records held at
    /// once.
    pub(crate) fn capacity(&self, most: u64) -> u64 {
        let free = self
            .max_in_flight
            .min(most)
            .saturating_sub(self.held.len() as u64);
        if self.is_alone {
            0
        } else {
            free.min(self.remaining)
        }
    }

    /// Returns the records in the order of their delivery, each with its deadline.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = (u64, HeldJob)> {
        self.held.iter().scan(0, |latest_ms, (delivery, held)| {
            *latest_ms = held.due_ms.max(*latest_ms);
            Some((
                *delivery,
                HeldJob {
                    due_ms: *latest_ms,
                    ..*held
                },
            ))
        })
    }

    /// Returns whether this is a group member that has not answered since a timeout, and how many more records it can
    /// take. Returns `(true, 0)` for such a member, and `(false, 0)` for a one-off pull.
    fn silence_and_capacity(&self) -> (bool, u64) {
        match (self.node.is_some(), self.is_silent()) {
            (true, false) => (false, self.capacity(u64::MAX)),
            (is_member, _) => (is_member, 0),
        }
    }

    fn next_deadline(&self) -> Option<u64> {
        self.held.values().next().map(|held| held.due_ms)
    }
}

impl Holders {
    pub(crate) fn get(&self, number: u64) -> Option<&Holder> {
        self.by_number.get(&number)
    }

    pub(crate) fn number_of(&self, token: u64) -> Option<u64> {
        self.numbers.get(&token).copied()
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (u64, &Holder)> {
        self.by_number.iter().map(|(number, holder)| (*number, holder))
    }

    pub(crate) fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Returns the members, beginning with the one whose turn is next.
    pub(crate) fn members(&self) -> impl Iterator<Item = (u64, &Holder)> + Clone {
        self.round_robin(&self.members, self.last_served)
    }

    /// Like [`Self::members`], but returns only the silent members: those that have not answered since a timeout.
    pub(crate) fn silent_members(&self) -> impl Iterator<Item = (u64, &Holder)> {
        self.round_robin(&self.silent, self.last_served)
    }

    /// Returns the members that have free capacity and no unanswered timeout. Starts after the member number `after`,
    /// and wraps around.
    pub(crate) fn ready_members(&self, after: u64) -> impl Iterator<Item = (u64, &Holder)> {
        self.round_robin(&self.ready, after)
    }

    /// Returns the number of [`Self::ready_members`], and their total free capacity.
    pub(crate) fn ready_totals(&self) -> (usize, u64) {
        (self.ready.len(), self.ready_room)
    }

    fn round_robin<'a>(
        &'a self,
        numbers: &'a BTreeSet<u64>,
        after: u64,
    ) -> impl Iterator<Item = (u64, &'a Holder)> + Clone {
        let numbers = numbers.range(after + 1..).chain(numbers.range(..=after));
        numbers.map(|number| (*number, &self.by_number[number]))
    }

    /// Updates the fields `silent`, `ready` and `ready_room` after the worker `number` has changed. The two tuples are
    /// its [`Holder::silence_and_capacity`] before and after the change.
    fn update_readiness(
        &mut self,
        number: u64,
        (was_silent, had_room): (bool, u64),
        (is_silent, room): (bool, u64),
    ) {
        for (list, was, is) in [
            (&mut self.silent, was_silent, is_silent),
            (&mut self.ready, had_room > 0, room > 0),
        ] {
            match (was, is) {
                (false, true) => _ = list.insert(number),
                (true, false) => _ = list.remove(&number),
                _ => {}
            }
        }
        self.ready_room = self.ready_room.wrapping_sub(had_room).wrapping_add(room);
    }

    pub(crate) fn last_served(&self) -> u64 {
        self.last_served
    }

    /// Returns whether at least one member can take another job.
    pub(crate) fn has_free_capacity(&self) -> bool {
        !self.ready.is_empty() || self.silent_members().any(|(_, holder)| holder.has_room())
    }

    /// Returns the earliest deadline, and the number of its holder.
    pub(crate) fn next_deadline(&self) -> Option<(u64, u64)> {
        self.deadlines.first().copied()
    }

    /// Adds a holder and returns its number.
    pub(crate) fn add(&mut self, holder: Holder) -> u64 {
        self.last_number += 1;
        self.put(self.last_number, holder);
        self.last_number
    }

    fn put(&mut self, number: u64, holder: Holder) {
        self.numbers.insert(holder.token, number);
        self.members.extend(holder.node.is_some().then_some(number));
        self.deadlines
            .extend(holder.next_deadline().map(|due_ms| (due_ms, number)));
        self.update_readiness(number, (false, 0), holder.silence_and_capacity());
        self.by_number.insert(number, holder);
    }

    /// Removes a member or a pull that holds no records.
    pub(crate) fn remove(&mut self, number: u64) {
        if let Some(holder) = self.by_number.remove(&number) {
            self.update_readiness(number, holder.silence_and_capacity(), (false, 0));
            self.numbers.remove(&holder.token);
            self.members.remove(&number);
        }
    }

    /// Ends a group membership. A member that still holds records keeps them, and is from now on treated like a client
    /// that fetched them with a one-off pull.
    pub(crate) fn end_membership(&mut self, number: u64) {
        match self.by_number.get_mut(&number) {
            Some(holder) if !holder.held.is_empty() => {
                let standing = holder.silence_and_capacity();
                (holder.node, holder.extends) = (None, false);
                self.update_readiness(number, standing, (false, 0));
                self.members.remove(&number);
            }
            _ => self.remove(number),
        }
    }

    /// Returns the identifying tokens of the members and pulls that have a deadline at or before `until_ms`.
    pub(crate) fn tokens_due_by(&self, until_ms: u64) -> impl Iterator<Item = u64> {
        let due = self.deadlines.range(..=(until_ms, u64::MAX));
        due.map(|(_, number)| self.by_number[number].token)
    }

    /// Changes a holder, if it exists.
    fn edit(&mut self, number: u64, change: impl FnOnce(&mut Holder)) {
        let Some(holder) = self.by_number.get_mut(&number) else {
            return;
        };
        let (old, before) = (holder.next_deadline(), holder.silence_and_capacity());
        change(holder);
        let after = holder.silence_and_capacity();
        let new = holder
            .next_deadline()
            .filter(|_| !mutant::is_invariant_broken(Invariant::Holders));
        reindex(&mut self.deadlines, &number, old, new);
        self.update_readiness(number, before, after);
    }

    /// Updates the state of the worker that holds `job`. Call this before `transition` is applied.
    ///
    /// An answer from the worker extends deadlines to `renewed_ms`: those of this job, and of all jobs that the worker
    /// received after it.
    pub(crate) fn record_transition(
        &mut self,
        transition: Transition<'_>,
        job: &PendingJob,
        now_ms: u64,
        renewed_ms: u64,
    ) {
        match transition {
            _ if transition.is_answer() => self.record_answer(job.holder, job.delivery, renewed_ms),
            Transition::TimedOut { .. } => self.edit(job.holder, |holder| {
                holder.silent_since_ms.get_or_insert(now_ms);
                holder.last_timed_out = job.delivery;
            }),
            // The job never reached the worker, so do not count it against the worker's `remaining` deliveries. The
            // exception is a worker that wants no further jobs (`max_in_flight` is 0).
            Transition::Unsent => self.edit(job.holder, |holder| {
                holder.remaining = holder.remaining.saturating_add(holder.max_in_flight.min(1));
            }),
            _ => {}
        }
    }

    /// Adds a newly delivered job to the records of its holder.
    pub(crate) fn assign_job(&mut self, job: &PendingJob, held: HeldJob) {
        self.edit(job.holder, |holder| {
            holder.held.insert(job.delivery, held);
            (holder.received, holder.remaining) = (holder.received + 1, holder.remaining - 1);
            holder.is_alone = job.is_isolated();
        });
        self.last_served = job.holder;
    }

    /// Stops delivering jobs to a member. There is one exception, unless `for_good` is set: if a job was assigned to
    /// the member but never sent, the member gets another one in its place.
    pub(crate) fn drain(&mut self, number: u64, for_good: bool) {
        self.edit(number, |member| {
            member.remaining = 0;
            if for_good {
                member.max_in_flight = 0;
            }
        });
    }

    /// Lets a drained member take jobs again. Does nothing if the member is not drained.
    pub(crate) fn resume(&mut self, number: u64, joiner: &Joiner) {
        self.edit(number, |member| {
            if member.max_in_flight == 0 {
                (member.max_in_flight, member.remaining) = (joiner.max_in_flight, joiner.limit);
            }
        });
    }

    pub(crate) fn mark_all_responsive(&mut self) {
        while let Some(&number) = self.silent.first() {
            self.edit(number, |holder| holder.silent_since_ms = None);
        }
    }

    /// Takes a record away from the worker that holds it, and returns the record's own deadline. The worker's next
    /// record gets at least the same deadline, because no record may time out before an earlier one.
    pub(crate) fn release(&mut self, number: u64, delivery: u64) -> u64 {
        let (mut due_ms, mut has_ended) = (0, false);
        self.edit(number, |holder| {
            due_ms = holder.held.remove(&delivery).map_or(0, |held| held.due_ms);
            if let Some((_, next)) = holder.held.range_mut(delivery..).next()
                && !mutant::is_broken(Mutant::BufferCostsAttempts)
            {
                next.due_ms = next.due_ms.max(due_ms);
            }
            holder.is_alone &= !holder.held.is_empty();
            has_ended = holder.held.is_empty() && holder.node.is_none();
        });
        if has_ended {
            self.remove(number);
        }
        due_ms
    }

    /// Notes that the worker `number` has answered `delivery`. Extends the deadlines of that delivery and the worker's
    /// later deliveries to at least `due_ms`.
    pub(crate) fn record_answer(&mut self, number: u64, delivery: u64, due_ms: u64) {
        self.edit(number, |holder| {
            holder.silent_since_ms = None;
            if let Some((_, held)) = holder.held.range_mut(delivery..).next() {
                held.due_ms = held.due_ms.max(due_ms);
            }
        });
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        put!(
            out,
            self.last_number,
            self.last_served,
            self.by_number.len() as u64
        );
        for (number, holder) in self.iter() {
            put!(out, number, *holder);
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut holders = Self::default();
        (holders.last_number, holders.last_served) = reader.get("holders")?;
        for _ in 0..reader.count("holders")? {
            holders.put(reader.varint("holder")?, reader.get("holder")?);
        }
        Ok(holders)
    }

    /// Encodes each holder's `worker`. [`Self::encode`] omits that field, because it exists only from log format 5 on.
    pub(crate) fn put_workers(&self, out: &mut BytesMut) {
        for holder in self.by_number.values() {
            put!(out, holder.worker);
        }
    }

    pub(crate) fn read_workers(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        for holder in self.by_number.values_mut() {
            holder.worker = reader.get("worker")?;
        }
        Ok(())
    }

    pub(crate) fn set_worker_info(&mut self, token: u64, worker: Option<&Arc<WorkerInfo>>) {
        if let Some(holder) = worker
            .and(self.numbers.get(&token))
            .and_then(|number| self.by_number.get_mut(number))
        {
            holder.worker = worker.cloned();
        }
    }

    /// Returns whether the indexes match the stored members and one-off pulls, and every stored pull still holds a
    /// record.
    pub(crate) fn is_consistent(&self) -> bool {
        let mut rebuilt = Self {
            last_number: self.last_number,
            last_served: self.last_served,
            ..Self::default()
        };
        for (number, holder) in self
            .iter()
            .filter(|(_, of)| of.node.is_some() || !of.held.is_empty())
        {
            rebuilt.put(number, holder.clone());
        }
        *self == rebuilt
    }
}
