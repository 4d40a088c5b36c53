//! The newest events of a consumer group, so that people can see where the records of a lost member went.
//!
//! No decision depends on the events. A first delivery and its acknowledgement add nothing to it.

use std::{collections::BTreeMap, time::Duration};

use wiber_protocol::group_report::{GroupEvent, GroupEventKind as Kind, OffsetRange};
use wiber_state::GROUP_WINDOW;

use super::{
    coordinator::{DeliveryFailure, MemberId},
    unsent::Unsent,
};

/// Maximum number of events about members, and of other events. The oldest event of the same sort is dropped, so a flood
/// of timeouts does not displace a lost member.
const MAX_EVENTS: usize = 24;
/// Maximum number of offset ranges in an event. Further records are only counted.
const MAX_RANGES: usize = 8;
/// An event also takes the records to which the same happens within this time.
const MERGE_MS: i64 = 2_000;

/// The member that held a record last, and why that delivery failed.
type Failure = (MemberId, DeliveryFailure);

/// The history of a group in one term. It passes from each coordinator of the group to the next one.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// When the current coordinator started, counted from the start of the history.
    pub coordinator_start: Duration,
    /// Identifies the member that joined last.
    pub last_member: MemberId,
    /// Oldest first. The times count from the start of the history.
    pub events: Vec<GroupEvent>,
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
        let mut event = GroupEvent {
            kind,
            member: Some(member),
            address,
            ..GroupEvent::default()
        };
        for offset in held {
            add_offset(&mut event, *offset);
        }
        self.push(now, event);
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
        let since_ms = self.at_ms(now) - MERGE_MS;
        let same = (self.events.iter_mut().rev())
            .take_while(|event| event.at_ms > since_ms)
            .find(|event| (event.kind, event.member, event.from) == (kind, member, from))
            .filter(|event| !event.offsets.iter().any(|range| range.contains(offset)));
        if let Some(event) = same {
            add_offset(event, offset);
        } else {
            let mut event = GroupEvent {
                kind,
                member,
                from,
                ..GroupEvent::default()
            };
            add_offset(&mut event, offset);
            self.push(now, event);
        }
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

    fn push(&mut self, now: Duration, event: GroupEvent) {
        let number = self.events.last().map_or(1, |last| last.number + 1);
        let is_about_member = |kind| matches!(kind, Kind::Joined | Kind::Left | Kind::TookOver);
        let newest_first = (0..self.events.len()).rev();
        let mut same_sort =
            newest_first.filter(|at| is_about_member(self.events[*at].kind) == is_about_member(event.kind));
        if let Some(oldest) = same_sort.nth(MAX_EVENTS - 1) {
            self.events.remove(oldest);
        }
        self.events.push(GroupEvent {
            number,
            at_ms: self.at_ms(now),
            ..event
        });
    }
}

fn add_offset(event: &mut GroupEvent, offset: u64) {
    event.count += 1;
    if let Some(range) = event.offsets.last_mut().filter(|range| range.last + 1 == offset) {
        range.last = offset;
    } else if event.offsets.len() < MAX_RANGES {
        event.offsets.push(OffsetRange::single(offset));
    }
}
