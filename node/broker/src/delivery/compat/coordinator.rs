//! Decides which member of a group gets which record. This module does no I/O.
//!
//! Members take turns and get one record at a time, up to their limits. A record is redelivered if its member returns
//! it, does not acknowledge it in time, or leaves. After the maximum number of delivery attempts, the record becomes a
//! dead letter.
//!
//! A member's next record is planned as soon as its acknowledgement is submitted, so that both share one commit.
//!
//! A new leader does not know which records are still being processed. It redelivers all unacknowledged records at
//! once, so two members may process the same record. If a record has no delivery attempts left, the new leader waits
//! for the acknowledgement timeout, and then makes the record a dead letter.

mod holdings;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::RangeInclusive,
    time::Duration,
};

use wiber_protocol::{group_op::MAX_OP_RANGES, group_report::GroupEventKind};
use wiber_state::{
    GroupState, Offsets,
    mutant::{self, Mutant},
};

pub(crate) use wiber_state::Failure as DeliveryFailure;

use super::{
    history::History,
    ids::{DeliveredRecord, MemberId},
};

/// Maximum number of dead letters in a plan. The limit is low because each dead letter contains a message body.
const MAX_DEAD_LETTERS: usize = 16;
/// If dead letters could not be stored, the coordinator waits for this time before it tries again.
const DEAD_LETTER_PAUSE: Duration = Duration::from_secs(1);

/// The replicated state of a group and its topic at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupView<'a> {
    pub group: &'a GroupState,
    pub topic: Offsets<'a>,
}

/// What a group does next: which records it delivers, skips, or turns into dead letters. The plan is written to the log
/// before the records are delivered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The first and last offset of the records that the group skips because retention deleted them.
    pub skip: Option<(u64, u64)>,
    /// The offsets of delivered records that cannot be redelivered, because they have since been replaced or have
    /// expired. The leader acknowledges these records itself, as soon as no member holds them.
    pub abandoned: Vec<u64>,
    /// The records to deliver, in order of their offsets.
    pub deliver: Vec<(MemberId, DeliveredRecord)>,
    /// The offsets in `deliver` whose delivery attempt is already counted in the log. These records were assigned
    /// before but never sent, so the new delivery reuses the attempt number.
    pub counted: BTreeSet<u64>,
    /// The records to move to the dead-letter topic, as `(record, why its last delivery failed)`. The reason is `None`
    /// if unknown.
    pub dead_letters: Vec<(DeliveredRecord, Option<DeliveryFailure>)>,
}

impl Plan {
    pub(crate) fn is_empty(&self) -> bool {
        self.skip.is_none()
            && self.abandoned.is_empty()
            && self.deliver.is_empty()
            && self.dead_letters.is_empty()
    }

    /// Returns the offsets in `deliver` that are not in `counted`, as ranges. Their delivery attempts must still be
    /// counted in the log.
    pub(crate) fn uncounted_ranges(&self) -> Vec<RangeInclusive<u64>> {
        let mut ranges: Vec<RangeInclusive<u64>> = Vec::new();
        let offsets = self.deliver.iter().map(|(_, record)| &record.offset);
        for offset in offsets.filter(|offset| !self.counted.contains(offset)) {
            match ranges.last_mut() {
                Some(range) if *range.end() + 1 == *offset => *range = *range.start()..=*offset,
                _ => ranges.push(*offset..=*offset),
            }
        }
        ranges
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberLimits {
    /// Maximum number of records that the member holds at the same time.
    pub max_in_flight: usize,
    /// Maximum number of records that the member receives in total.
    pub limit: u64,
}

impl From<usize> for MemberLimits {
    fn from(max_in_flight: usize) -> Self {
        Self {
            max_in_flight,
            limit: u64::MAX,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Member {
    max_in_flight: usize,
    held: usize,
    /// How many more records the member may receive.
    remaining: u64,
    received: u64,
}

impl Member {
    /// Returns how many more records can be assigned to the member now. `released` is how many of its records to treat
    /// as already acknowledged.
    fn capacity(&self, released: usize) -> usize {
        let remaining = usize::try_from(self.remaining).unwrap_or(usize::MAX);
        (self.max_in_flight + released)
            .saturating_sub(self.held)
            .min(remaining)
    }
}

#[derive(Clone, Copy, Debug)]
struct PendingAck {
    member: MemberId,
    delivery: u32,
    deadline: Duration,
    /// Whether an acknowledgement of this record has been submitted to the log but is not applied yet.
    is_acking: bool,
}

/// The coordinator of a group. All times are durations since the coordinator started.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coordinator {
    members: BTreeMap<MemberId, Member>,
    pub(super) history: History,
    /// The records that members hold, by offset.
    pending_acks: BTreeMap<u64, PendingAck>,
    /// The records whose last delivery failed: offset to `(member that held the record, reason)`.
    failed: BTreeMap<u64, (MemberId, DeliveryFailure)>,
    /// The member that received a record last. The member after it has the next turn.
    last_served: MemberId,
    no_dead_letters_before: Duration,
    /// When the coordinator started, this node had already been the leader for at least this long.
    led_before_start: Duration,
    /// The time by which all deliveries made by earlier leaders have timed out.
    earlier_leaders_expire_at: Duration,
}

impl Coordinator {
    /// Creates a coordinator on a node that has been the leader for at least `led_before_start`.
    pub(crate) fn new(led_before_start: Duration) -> Self {
        Self {
            led_before_start,
            ..Self::default()
        }
    }

    pub(crate) fn join(&mut self, capacity: impl Into<MemberLimits>) -> MemberId {
        let MemberLimits { max_in_flight, limit } = capacity.into();
        self.history.last_member += 1;
        let member = Member {
            max_in_flight,
            held: 0,
            remaining: limit,
            received: 0,
        };
        self.members.insert(self.history.last_member, member);
        self.history.last_member
    }

    pub(crate) fn leave(&mut self, member: MemberId) {
        self.members.remove(&member);
        let failed = &mut self.failed;
        self.pending_acks.retain(|offset, pending_ack| {
            if pending_ack.member == member {
                failed.insert(*offset, (member, DeliveryFailure::MemberLeft));
            }
            pending_ack.member != member
        });
    }

    /// Handles a member's rejection of a record, so that the record is redelivered. Returns `false` if the member did
    /// not hold the record.
    pub(crate) fn nack(&mut self, member: MemberId, offset: u64) -> bool {
        // Ignore the nack if the record's current delivery has not been sent yet. The nack must then refer to an
        // earlier delivery that has timed out.
        let is_unsent = self.pending_acks.get(&offset).is_some_and(|pending_ack| {
            let delivery = pending_ack.delivery;
            self.history.unsent.contains(DeliveredRecord { offset, delivery })
        });
        !is_unsent && self.take_back(member, offset)
    }

    /// Takes a record away from a member. Returns `false` if the member did not hold the record.
    pub(crate) fn take_back(&mut self, member: MemberId, offset: u64) -> bool {
        if self
            .pending_acks
            .get(&offset)
            .is_none_or(|pending_ack| pending_ack.member != member)
        {
            return false;
        }
        self.pending_acks.remove(&offset);
        self.release(member);
        self.failed.insert(offset, (member, DeliveryFailure::Nacked));
        true
    }

    /// Notes that an acknowledgement for the records at `offsets` is on its way into the log. It will be applied before
    /// the next assignment of records, so the members that hold these records can already be given new ones.
    pub(crate) fn expect_ack(&mut self, offsets: RangeInclusive<u64>, view: GroupView<'_>) {
        // Ignore a range that extends beyond the delivered records, because `apply` will refuse that acknowledgement.
        if !offsets.is_empty() && *offsets.end() <= view.group.highest_reached_offset() {
            for (_, pending_ack) in self.pending_acks.range_mut(offsets) {
                pending_ack.is_acking = true;
            }
        }
    }

    /// Adds one to the number of records that a member can still receive. Call it when an assigned record was deleted
    /// before it was sent, so that the record does not count against the member's limit.
    pub(crate) fn refund_delivery(&mut self, member: MemberId) {
        if let Some(member) = self.members.get_mut(&member) {
            member.remaining = member.remaining.saturating_add(1);
        }
    }

    fn release(&mut self, member: MemberId) {
        if let Some(member) = self.members.get_mut(&member) {
            member.held -= 1;
        }
    }

    /// Returns how many records a member holds.
    #[cfg(test)]
    pub(super) fn held_count(&self, member: MemberId) -> usize {
        self.members.get(&member).map_or(0, |member| member.held)
    }

    /// Ends the deliveries that were acknowledged or have timed out.
    pub(crate) fn end_finished_deliveries(&mut self, now: Duration, view: GroupView<'_>) {
        self.earlier_leaders_expire_at = ack_timeout(view.group).saturating_sub(self.led_before_start);
        let end: Vec<(u64, PendingAck)> = self
            .pending_acks
            .iter()
            .filter(|(offset, pending_ack)| {
                pending_ack.deadline <= now || view.group.deliveries(**offset) != pending_ack.delivery
            })
            .map(|(offset, pending_ack)| (*offset, *pending_ack))
            .collect();
        for (offset, pending_ack) in end {
            if pending_ack.deadline <= now && view.group.deliveries(offset) == pending_ack.delivery {
                let member = Some(pending_ack.member);
                self.history
                    .record_event(now, GroupEventKind::TimedOut, member, None, offset);
            }
            // Count this attempt even if the record is not sent yet, because a slow connection may still send it.
            let delivery = pending_ack.delivery;
            self.history.unsent.remove(DeliveredRecord { offset, delivery });
            self.pending_acks.remove(&offset);
            self.release(pending_ack.member);
            self.failed
                .insert(offset, (pending_ack.member, DeliveryFailure::Timeout));
        }
        // Forget the failed deliveries of records that were acknowledged, or that were reset by moving the group to
        // another offset. Their delivery count is back at 0.
        self.failed.retain(|offset, _| view.group.deliveries(*offset) > 0);
        self.history.unsent.remove_outdated(view.group);
    }

    /// Returns when the next timeout ends. The caller must then call [`Self::end_finished_deliveries`] and [`Self::plan`] again.
    pub(crate) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let pending_acks = self.pending_acks.values().map(|pending_ack| pending_ack.deadline);
        let dead_letters = [self.no_dead_letters_before, self.earlier_leaders_expire_at];
        pending_acks
            .chain(dead_letters.into_iter().filter(|at| *at > now))
            .min()
    }

    /// Plans the group's next deliveries and dead letters. The callback `is_ready` tells whether a member can receive
    /// records now.
    pub(crate) fn plan(
        &mut self,
        now: Duration,
        view: GroupView<'_>,
        is_ready: impl Fn(MemberId) -> bool,
    ) -> Plan {
        // If retention has deleted the group's next records, the group must skip them. The members must be told about
        // the skip before they receive later records.
        let must_skip = view.group.next_offset() < view.topic.log_start_offset;
        let mut acking: BTreeMap<MemberId, usize> = BTreeMap::new();
        for pending_ack in self.pending_acks.values_mut() {
            // Count each member's acknowledgements that are submitted but not committed. This plan assumes that they
            // succeed, and reuses the capacity that they free.
            //
            // Reset `is_acking`, so that later plans do not assume this too: the leader can still refuse them.
            if std::mem::take(&mut pending_ack.is_acking) && !must_skip {
                *acking.entry(pending_ack.member).or_default() += 1;
            }
        }
        let plan = self.plan_with_capacities(now, view, self.capacities(&is_ready, &acking));
        // Never use a record's last attempt on a member that has uncommitted acknowledgements. The member might leave
        // once they are confirmed, and the record would become a dead letter without being processed.
        //
        // If this plan would, make a new one that treats those acknowledged records as still held.
        let is_at_risk = |(member, record): &(MemberId, DeliveredRecord)| {
            record.delivery >= view.group.settings.max_deliveries && acking.contains_key(member)
        };
        if plan.deliver.iter().any(is_at_risk) {
            return self.plan_with_capacities(now, view, self.capacities(&is_ready, &BTreeMap::new()));
        }
        plan
    }

    fn plan_with_capacities(
        &self,
        now: Duration,
        view: GroupView<'_>,
        mut capacities: VecDeque<(MemberId, usize)>,
    ) -> Plan {
        let (group, next) = (view.group, view.group.next_offset());
        let is_abandoned =
            |offset: &u64| view.topic.is_gap(*offset) && !self.pending_acks.contains_key(offset);
        let mut plan = Plan {
            skip: self.range_to_skip(view),
            abandoned: group
                .delivered()
                .filter(is_abandoned)
                .take(MAX_OP_RANGES)
                .collect(),
            ..Plan::default()
        };
        let may_dead_letter = now >= self.no_dead_letters_before;
        let earlier_leaders_expired = now >= self.earlier_leaders_expire_at;
        let (window_end, highest) = (view.topic.window_end(next), group.highest_reached_offset());
        for offset in view
            .topic
            .stored_from(next)
            .take_while(|offset| *offset <= window_end)
        {
            if capacities.is_empty() && offset > highest {
                break;
            }
            if group.is_done(offset) || self.pending_acks.contains_key(&offset) {
                continue;
            }
            let delivery = group.deliveries(offset);
            let (before, failure) = self
                .failed
                .get(&offset)
                .map_or((None, None), |(member, failure)| (Some(*member), Some(*failure)));
            if delivery > 0 && self.history.unsent.contains(DeliveredRecord { offset, delivery }) {
                if let Some(member) = next_member(&mut capacities, before) {
                    plan.deliver.push((member, DeliveredRecord { offset, delivery }));
                    plan.counted.insert(offset);
                }
            } else if delivery >= group.settings.max_deliveries {
                let has_failed = failure.is_some() || earlier_leaders_expired;
                if has_failed && may_dead_letter && plan.dead_letters.len() < MAX_DEAD_LETTERS {
                    plan.dead_letters
                        .push((DeliveredRecord { offset, delivery }, failure));
                }
            } else if let Some(member) = next_member(&mut capacities, before) {
                let delivery = delivery + 1;
                plan.deliver.push((member, DeliveredRecord { offset, delivery }));
            }
        }
        plan
    }

    /// Returns the first and last offset that the group must skip, because retention deleted these records. The range
    /// ends before the first record that a member still holds.
    fn range_to_skip(&self, view: GroupView<'_>) -> Option<(u64, u64)> {
        let next = view.group.next_offset();
        let held = self.pending_acks.keys().next().copied().unwrap_or(u64::MAX);
        let end = view.topic.log_start_offset.min(held);
        (next < end).then(|| (next, end - 1))
    }

    /// Returns the ready members with their free capacity, starting with the member whose turn is next. `released`
    /// says, for each member, how many of its records to treat as already acknowledged.
    fn capacities(
        &self,
        is_ready: impl Fn(MemberId) -> bool,
        released: &BTreeMap<MemberId, usize>,
    ) -> VecDeque<(MemberId, usize)> {
        let later = self.members.range(self.last_served + 1..);
        let earlier = self.members.range(..=self.last_served);
        later
            .chain(earlier)
            .map(|(id, member)| (*id, member.capacity(released.get(id).copied().unwrap_or(0))))
            .filter(|(id, capacity)| *capacity > 0 && is_ready(*id))
            .collect()
    }

    /// Starts the acknowledgement timeouts of a committed plan, and returns its records by member. Leaves out records
    /// that have changed since the plan was made, for example because they were acknowledged.
    pub(crate) fn deliver(
        &mut self,
        now: Duration,
        view: GroupView<'_>,
        deliver: &[(MemberId, DeliveredRecord)],
    ) -> BTreeMap<MemberId, Vec<DeliveredRecord>> {
        let deadline = now + ack_timeout(view.group);
        let mut assignments: BTreeMap<MemberId, Vec<DeliveredRecord>> = BTreeMap::new();
        for (id, delivered) in deliver {
            let is_as_planned = view.group.deliveries(delivered.offset) == delivered.delivery;
            if !is_as_planned && !mutant::is_broken(Mutant::HandOutUnchecked) {
                continue;
            }
            self.history.unsent.add(*delivered);
            let Some(member) = self.members.get_mut(id) else {
                self.failed
                    .insert(delivered.offset, (*id, DeliveryFailure::MemberLeft));
                continue;
            };
            member.held += 1;
            member.received += 1;
            member.remaining = member.remaining.saturating_sub(1);
            let pending_ack = PendingAck {
                member: *id,
                delivery: delivered.delivery,
                deadline,
                is_acking: false,
            };
            self.pending_acks.insert(delivered.offset, pending_ack);
            let failure = self.failed.remove(&delivered.offset);
            if delivered.delivery > 1 {
                self.history
                    .record_redelivery(now, *id, delivered.offset, failure);
            }
            self.last_served = *id;
            assignments.entry(*id).or_default().push(*delivered);
        }
        assignments
    }

    /// Postpones new dead letters by `DEAD_LETTER_PAUSE`. Call it after storing dead letters has failed.
    pub(crate) fn delay_dead_letters(&mut self, now: Duration) {
        self.no_dead_letters_before = now + DEAD_LETTER_PAUSE;
    }
}

fn ack_timeout(group: &GroupState) -> Duration {
    Duration::from_millis(group.settings.ack_timeout_ms)
}

/// Selects the member that receives a record, and reduces its entry in `capacities` by one. `before` is the member that
/// held the record last. It is selected only if no other member has free capacity.
fn next_member(capacities: &mut VecDeque<(MemberId, usize)>, before: Option<MemberId>) -> Option<MemberId> {
    let is_another = |(id, _): &(MemberId, usize)| Some(*id) != before;
    let at = capacities.iter().position(is_another).unwrap_or(0);
    let (id, capacity) = capacities.remove(at)?;
    if capacity > 1 {
        capacities.push_back((id, capacity - 1));
    }
    Some(id)
}
