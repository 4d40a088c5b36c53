//! Records the coordinator task's events in the group's history, and adds the task's data to the group's report.

use std::time::Duration;

use wiber_protocol::{
    group_report::{GroupEventKind, GroupMember, GroupReport},
    rpc::PublishOutcome,
};

use super::{Coordinator, CoordinatorTask, MemberId, MemberSlot, Proposer};
use crate::delivery::compat::report::{describe, to_cluster_time};

impl MemberSlot {
    pub(super) fn address(&self) -> Option<String> {
        self.member.address.map(|address| address.to_string())
    }
}

/// Adds an event to the group's history: a member leaves, still holding these records. Call this before the coordinator
/// removes the member.
pub(super) fn record_leave(
    core: &mut Coordinator,
    proposer: &Proposer,
    now: Duration,
    id: MemberId,
    slot: &MemberSlot,
) {
    if let Some(view) = proposer.view(&proposer.replica.state.read()) {
        let held = core.held_by(id, view.group);
        core.history
            .record_member_event(now, GroupEventKind::Left, id, slot.address(), &held);
    }
}

impl CoordinatorTask {
    /// Adds the stored dead letters to the group's history. The last items of `outcomes` correspond to `offsets`. Each
    /// says whether the dead letter for that offset was stored.
    pub(super) fn record_dead_letters(
        &mut self,
        now: Duration,
        offsets: &[u64],
        outcomes: &[PublishOutcome],
    ) {
        let outcomes = &outcomes[outcomes.len().saturating_sub(offsets.len())..];
        for (offset, outcome) in offsets.iter().zip(outcomes) {
            if matches!(outcome, PublishOutcome::Published { .. }) {
                self.core
                    .history
                    .record_event(now, GroupEventKind::DeadLettered, None, None, *offset);
            }
        }
    }

    pub(super) fn report(&self) -> Option<GroupReport> {
        let (replica, history) = (&self.proposer.replica, &self.core.history);
        let mut report = describe(
            &replica.state.read(),
            &self.proposer.key,
            &self.core,
            self.elapsed(),
        )?;
        report.summary.members = Some(self.members.len() as u64);
        report
            .members
            .extend(self.members.iter().map(|(id, slot)| GroupMember {
                address: slot.address(),
                joined_ms: history.at_ms(slot.joined),
                ..self.core.describe_member(*id)
            }));
        to_cluster_time(&mut report, replica, history.coordinator_start + self.elapsed());
        Some(report)
    }
}
