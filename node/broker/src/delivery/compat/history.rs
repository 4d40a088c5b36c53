//! Keeps a group's events and failed deliveries when its coordinator is replaced. The *coordinator* decides which
//! member of the group gets which record.

use std::{collections::BTreeMap, time::Duration};

use wiber_protocol::{group_events::Events, group_report::GroupEventKind as Kind};
use wiber_state::{Failure as DeliveryFailure, GROUP_WINDOW};

use super::{ids::MemberId, unsent::UnsentDeliveries};

/// The member that held a record last, and why that delivery failed.
type Failure = (MemberId, DeliveryFailure);

/// The events and failed deliveries of a group during one leader's term. When a coordinator stops, the group's next
/// coordinator continues the same `History`.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// When the current coordinator started, counted from the start of the history.
    pub coordinator_start: Duration,
    /// Identifies the member that joined last.
    pub last_member: MemberId,
    /// The group's events, with times relative to the start of the history.
    pub events: Events,
    pub unsent: UnsentDeliveries,
    /// The failed deliveries of earlier coordinators, by offset. At most [`GROUP_WINDOW`].
    inherited: BTreeMap<u64, Failure>,
}

impl History {
    /// Converts `now`, the time since the current coordinator started, to milliseconds since the history began.
    pub(super) fn at_ms(&self, now: Duration) -> i64 {
        i64::try_from((self.coordinator_start + now).as_millis()).unwrap_or(i64::MAX)
    }

    /// Adds an event for a member that has joined or left. `held` lists the offsets that a leaving member still held.
    pub(super) fn record_member_event(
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

    /// Adds an event about one record to the group's history.
    pub(super) fn record_event(
        &mut self,
        now: Duration,
        kind: Kind,
        member: Option<MemberId>,
        from: Option<MemberId>,
        offset: u64,
    ) {
        self.events.note(self.at_ms(now), kind, member, from, offset);
    }

    pub(super) fn record_redelivery(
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
        self.record_event(now, kind, Some(member), failure.map(|(from, _)| from), offset);
    }

    /// Adds the failed deliveries of a stopping coordinator to `inherited`, where the next coordinator can look them
    /// up.
    pub(super) fn inherit_failures(&mut self, failed: BTreeMap<u64, Failure>) {
        self.inherited.extend(failed);
        while self.inherited.len() as u64 > GROUP_WINDOW {
            self.inherited.pop_first();
        }
    }
}
