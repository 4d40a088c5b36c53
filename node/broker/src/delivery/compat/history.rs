//! What passes from one coordinator of a group to the next: its events, and what is known about its deliveries.

use std::{collections::BTreeMap, time::Duration};

use wiber_protocol::{group_events::Events, group_report::GroupEventKind as Kind};
use wiber_state::GROUP_WINDOW;

use super::{
    coordinator::{DeliveryFailure, MemberId},
    unsent::Unsent,
};

/// The member that held a record last, and why that delivery failed.
type Failure = (MemberId, DeliveryFailure);

/// The history of a group in one term. It passes from each coordinator of the group to the next one.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// When the current coordinator started, counted from the start of the history.
    pub coordinator_start: Duration,
    /// Identifies the member that joined last.
    pub last_member: MemberId,
    /// The group's events, with times relative to the start of the history.
    pub events: Events,
    pub unsent: Unsent,
    /// The failed deliveries of earlier coordinators, by offset. At most [`GROUP_WINDOW`].
    inherited: BTreeMap<u64, Failure>,
}

impl History {
    /// Converts a time of the current coordinator to a time of the history.
    pub(super) fn at_ms(&self, now: Duration) -> i64 {
        i64::try_from((self.coordinator_start + now).as_millis()).unwrap_or(i64::MAX)
    }

    /// Notes that a member joined, or that it left with the records `held`.
    pub(super) fn note_member(
        &mut self,
        now: Duration,
        kind: Kind,
        member: MemberId,
        address: Option<String>,
        held: &[u64],
    ) {
        self.events
            .note_member(self.at_ms(now), kind, member, address, held);
    }

    /// Notes what happened to a record.
    pub(super) fn note(
        &mut self,
        now: Duration,
        kind: Kind,
        member: Option<MemberId>,
        from: Option<MemberId>,
        offset: u64,
    ) {
        self.events.note(self.at_ms(now), kind, member, from, offset);
    }

    pub(super) fn note_redelivery(
        &mut self,
        now: Duration,
        member: MemberId,
        offset: u64,
        failure: Option<Failure>,
    ) {
        let failure = failure.or(self.inherited.remove(&offset));
        let kind = match failure {
            Some((_, DeliveryFailure::MemberLeft)) => Kind::TookOver,
            _ => Kind::Redelivered,
        };
        self.note(now, kind, Some(member), failure.map(|(from, _)| from), offset);
    }

    /// Keeps the failed deliveries of a coordinator that ends.
    pub(super) fn inherit(&mut self, failed: BTreeMap<u64, Failure>) {
        self.inherited.extend(failed);
        while self.inherited.len() as u64 > GROUP_WINDOW {
            self.inherited.pop_first();
        }
    }
}
