//! Read-only reports about a coordinator's members and the records that they hold.

use std::time::Duration;

use wiber_protocol::group_report::{GroupMember, OffsetRange, PendingRecords};
use wiber_state::GroupState;

use super::{Coordinator, History};
use crate::delivery::compat::ids::MemberId;

impl Coordinator {
    /// Consumes the coordinator and returns its events and failed deliveries, so that the group's next coordinator can
    /// add to them.
    pub(in crate::delivery::compat) fn into_history(mut self) -> History {
        self.history.inherit_failures(self.failed);
        self.history
    }

    /// Returns the offsets that a member holds and has not acknowledged.
    pub(crate) fn held_by(&self, member: MemberId, group: &GroupState) -> Vec<u64> {
        (self.pending_acks.iter())
            .filter(|(offset, held)| held.member == member && group.deliveries(**offset) == held.delivery)
            .map(|(offset, _)| *offset)
            .collect()
    }

    pub(crate) fn describe_member(&self, number: MemberId) -> GroupMember {
        let member = self.members.get(&number);
        GroupMember {
            number,
            max_in_flight: member.map_or(0, |member| member.max_in_flight as u64),
            received: member.map_or(0, |member| member.received),
            ..GroupMember::default()
        }
    }

    /// Returns the delivered records that are not acknowledged.
    pub(crate) fn pending(&self, now: Duration, group: &GroupState) -> Vec<PendingRecords> {
        let mut all: Vec<PendingRecords> = Vec::new();
        for offset in group.delivered() {
            let held = self.pending_acks.get(&offset);
            let remaining = held.map_or(Duration::ZERO, |held| held.deadline.saturating_sub(now));
            let next = PendingRecords {
                offsets: OffsetRange::single(offset),
                delivery: group.deliveries(offset),
                member: held.map(|held| held.member),
                remaining_ms: u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX),
                has_failed: self.failed.contains_key(&offset),
            };
            let key = |run: &PendingRecords| (run.delivery, run.member, run.remaining_ms, run.has_failed);
            match all.last_mut() {
                Some(run) if run.offsets.last + 1 == offset && key(run) == key(&next) => {
                    run.offsets.last = offset;
                }
                _ => all.push(next),
            }
        }
        all
    }
}
