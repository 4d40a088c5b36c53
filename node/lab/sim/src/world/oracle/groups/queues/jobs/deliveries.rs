//! Checks that each delivery respects the attempts, keys, priorities and lanes of its group.

use std::collections::BTreeMap;

use wiber_protocol::{
    jobs::JobState::{Retrying, Running, Waiting},
    lanes::lane_of,
    settings::Order,
};
use wiber_state::{Consumer, DeliveryGrant, Holder};

use super::{super::Records, CheckedEntry, Job, Jobs, UnansweredDelivery};
use crate::{count::Count, world::World};

impl Jobs {
    /// Checks the new deliveries to `holders`.
    pub(super) fn deliver<'a>(
        &mut self,
        step: CheckedEntry<'_>,
        group: &'a Consumer,
        holders: impl Iterator<Item = &'a Holder>,
        records: &Records,
    ) {
        let (now_ms, checked) = (step.state.clock_ms, self.checked);
        let grants = holders.flat_map(|holder| {
            group
                .held_deliveries(holder, checked)
                .map(move |grant| (holder, grant))
        });
        let mut grants: Vec<_> = grants.collect();
        grants.sort_by_key(|(_, grant)| grant.sequence);
        let waits = |offset| self.all[&offset].states == [Waiting] && !records.may_be_deleted(offset);
        self.lanes.retain_waiting(waits);
        for (
            holder,
            DeliveryGrant {
                offset,
                attempt,
                sequence,
            },
        ) in grants
        {
            self.lanes.note_unseen(sequence - self.checked - 1, now_ms);
            if let Some(fault) = self.forbidden_delivery_reason(offset, attempt, now_ms, records) {
                return self.fail(
                    step.world,
                    offset,
                    &format!("is delivered with attempt {attempt}, although {fault}"),
                );
            }
            let job = self.all.entry(offset).or_default();
            (job.states, job.attempts, job.receipt) = (&[Running], attempt, sequence);
            (job.may_be_unsent, job.due_ms, job.has_started) = (false, 0, true);
            job.hold = Some(UnansweredDelivery {
                token: holder.token,
                since_ms: now_ms,
                is_overdue: false,
                is_in_order: self.settings.order == Order::Key,
            });
            // Check that the lanes take turns. Two kinds of delivery are exempt:
            //
            // - A third or later attempt, because the job might have crashed two workers and then must run alone.
            // - A delivery to an unresponsive member, because the group skips redeliveries for that member.
            let in_turn = attempt < 3 && !holder.is_silent();
            if let Some(other) = self
                .lanes
                .note_start(&self.settings, job.key.as_deref(), now_ms, in_turn)
            {
                self.fail(
                    step.world,
                    other,
                    &format!("waits for more than a round, at the delivery of offset {offset}"),
                );
            }
            if in_turn && sequence == self.checked + 1 {
                self.check_priority(step.world, offset, records);
            }
            self.checked = sequence;
            self.deliveries
                .push((offset, u32::try_from(attempt).unwrap_or(u32::MAX)));
        }
    }

    /// Checks that the job at `offset` has not overtaken a job of higher priority in its lane. Retrying jobs do not count as
    /// overtaken, because the oracle does not know their backoff.
    fn check_priority(&self, world: &World, offset: u64, records: &Records) {
        let (job, parts) = (&self.all[&offset], self.settings.lanes);
        let may_be_locked = |job: &Job| self.has_had_order && job.key.is_some();
        if self.settings.order == Order::Key || may_be_locked(job) {
            return;
        }
        let rivals = self.all.iter().filter(|(at, other)| {
            other.states == [Waiting]
                && other.fate.is_none()
                && !(other.is_new || may_be_locked(other) || records.may_be_deleted(**at))
                && lane_of(other.key.as_deref(), parts) == lane_of(job.key.as_deref(), parts)
        });
        for (&at, other) in rivals {
            if other.priority > job.priority {
                return self.fail(
                    world,
                    at,
                    &format!("has a higher priority than offset {offset}, which starts first"),
                );
            }
            if other.priority < job.priority && at < offset {
                world.count(Count::UrgentJobFirst);
            }
        }
    }

    /// Returns why a job must not be delivered.
    fn forbidden_delivery_reason(
        &self,
        offset: u64,
        attempt: u64,
        now_ms: u64,
        records: &Records,
    ) -> Option<&'static str> {
        let Some(job) = self.all.get(&offset).filter(|job| job.is_open()) else {
            return Some("it has ended");
        };
        let is_overtaken = |(earlier, other): (&u64, &Job)| {
            // A newer job with a higher priority may have started before ordering by key was turned on. It is then
            // allowed to stay ahead of the older job.
            let keeps_lead = job.has_started && !other.has_started && job.priority > other.priority;
            other.key == job.key
                && other.is_open()
                && other.letter.is_none()
                && !(keeps_lead || records.may_be_deleted(*earlier))
        };
        let has_order = self.settings.order == Order::Key && job.key.is_some();
        let attempts = job.attempts + u64::from(!job.may_be_unsent)..=job.attempts + 1;
        let faults = [
            (self.settings.paused, "the group is paused"),
            (now_ms < self.deferred_until_ms, "the group is deferred"),
            (now_ms < job.due_ms, "it is not due"),
            (job.hold.is_some_and(|hold| !hold.is_overdue), "a worker has it"),
            (
                job.letter.is_none() && !records.live.contains_key(&offset),
                "it is deleted",
            ),
            (job.letter.is_some() && job.fate.is_some(), "it is purged"),
            (!attempts.contains(&attempt), "another attempt is next"),
            (
                attempt > job.max_attempts(&self.settings),
                "it has no attempts left",
            ),
            (
                has_order && self.all.range(..offset).any(is_overtaken),
                "it overtakes a job of its key",
            ),
        ];
        faults
            .into_iter()
            .find_map(|(is_so, fault)| is_so.then_some(fault))
            .or_else(|| {
                let running = self
                    .all
                    .values()
                    .filter(|job| job.hold.is_some_and(|hold| !hold.is_overdue));
                let running = running.map(|job| job.key.as_deref()).collect();
                self.lanes
                    .blocking_limit(&self.settings, job.key.as_deref(), &running, now_ms, false)
            })
    }

    /// Checks that no member is idle while a job is ready to start. Also records the lanes that have waiting jobs but
    /// no running job.
    pub(super) fn check_lanes(
        &mut self,
        CheckedEntry { world, state }: CheckedEntry<'_>,
        group: &Consumer,
        records: &Records,
    ) {
        let (settings, now_ms) = (&self.settings, state.clock_ms);
        self.lanes
            .note_unseen(group.progress.delivered.0 - self.checked, now_ms);
        self.checked = group.progress.delivered.0;
        let pending: Vec<_> = group
            .open_records()
            .map(|(offset, _)| &self.all[&offset])
            .collect();
        let running = pending
            .iter()
            .filter(|job| job.states != [Waiting] && job.states != [Retrying]);
        let running: Vec<_> = running.map(|job| job.key.as_deref()).collect();
        let is_locked = |key: &str| {
            self.has_had_order
                && (pending.iter().any(|job| job.key.as_deref() == Some(key))
                    || group.parked_jobs().any(|(_, parked)| parked == key))
        };
        let waiting = self.all.iter().filter(|(offset, job)| {
            job.states == [Waiting]
                && job.letter.is_none()
                && !records.may_be_deleted(**offset)
                && !job.key.as_deref().is_some_and(is_locked)
        });
        let is_at_rest = state
            .consumers
            .next_wake_ms()
            .is_none_or(|wake_ms| wake_ms > now_ms);
        let is_halted = !is_at_rest
            || group.has_isolated()
            || settings.paused
            || now_ms < self.deferred_until_ms
            || self.has_unknown_lane(group);
        let is_free = group
            .members()
            .any(|member| member.has_room() && !member.is_silent());
        let (mut starving, mut of_lanes) = (BTreeMap::new(), settings.clone());
        (of_lanes.max_running, of_lanes.rate) = (None, None);
        for (offset, job) in waiting.filter(|_| !is_halted) {
            let (key, lane) = (job.key.as_deref(), lane_of(job.key.as_deref(), settings.lanes));
            match self.lanes.blocking_limit(settings, key, &running, now_ms, true) {
                None if is_free => return self.fail(world, *offset, "may start, and a member is free"),
                Some(_) if is_free => world.count(Count::JobHeldByLimit),
                _ => {}
            }
            if settings.lanes > 0
                && running.iter().all(|key| lane_of(*key, settings.lanes) != lane)
                && self
                    .lanes
                    .blocking_limit(&of_lanes, key, &running, now_ms, true)
                    .is_none()
            {
                world.count(Count::LaneAwaitsTurn);
                starving.insert(*offset, lane);
            }
        }
        self.lanes.note_starving(&starving);
    }

    /// Returns whether the lane (sub-queue) of some pending job cannot be recomputed. A job's lane follows from the key
    /// of its message, so this happens once the message is deleted.
    fn has_unknown_lane(&self, group: &Consumer) -> bool {
        self.settings.lanes > 0
            && group
                .open_records()
                .any(|(offset, _)| self.all[&offset].fate.is_some() || !self.all[&offset].is_open())
    }
}
