//! Keeps the newest events of a consumer group. They show, for example, which member received the records of a lost
//! member. First deliveries and their acknowledgements are not recorded.

use crate::{
    codec::Compact,
    group_report::{GroupEvent, GroupEventKind as Kind, OffsetRange},
};

/// Maximum number of events in each of two categories: events about members, and all other events. A full category
/// drops only its own oldest event, so a flood of timeouts does not displace the event about a lost member.
const MAX_EVENTS: usize = 24;
/// Maximum number of offset ranges in an event. Records beyond this limit are counted, but their offsets are not
/// listed.
const MAX_RANGES: usize = 8;
/// Events of the same kind and with the same members are merged into one event if they occur within this time.
const MERGE_WINDOW_MS: i64 = 2_000;

/// A bounded list of events, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Events(pub Vec<GroupEvent>);

crate::wire! { Compact:
    struct Events { 0 }
    struct GroupEvent { kind, number, at_ms, member, address, from, count, offsets }
    enum Kind [Joined, Left, TookOver, TimedOut, Nacked, Redelivered, DeadLettered]
    struct OffsetRange { first, last }
}

impl Events {
    /// Adds an event for a member that joined, or that left while it held the records `held`.
    pub fn note_member(
        &mut self,
        at_ms: i64,
        kind: Kind,
        member: u64,
        address: Option<String>,
        held: &[u64],
    ) {
        let mut event = GroupEvent {
            at_ms,
            kind,
            member: Some(member),
            address,
            ..GroupEvent::default()
        };
        for offset in held {
            add_offset(&mut event, *offset);
        }
        self.push(event);
    }

    /// Adds an event about the record at `offset`, or merges it into a recent event of the same kind.
    pub fn note(&mut self, at_ms: i64, kind: Kind, member: Option<u64>, from: Option<u64>, offset: u64) {
        let same = (self.0.iter_mut().rev())
            .take_while(|event| event.at_ms > at_ms - MERGE_WINDOW_MS)
            .find(|event| (event.kind, event.member, event.from) == (kind, member, from))
            .filter(|event| !event.offsets.iter().any(|range| range.contains(offset)));
        if let Some(event) = same {
            add_offset(event, offset);
        } else {
            let mut event = GroupEvent {
                at_ms,
                kind,
                member,
                from,
                ..GroupEvent::default()
            };
            add_offset(&mut event, offset);
            self.push(event);
        }
    }

    fn push(&mut self, event: GroupEvent) {
        let number = self.0.last().map_or(1, |last| last.number + 1);
        let is_about_member = |kind| matches!(kind, Kind::Joined | Kind::Left | Kind::TookOver);
        let newest_first = (0..self.0.len()).rev();
        let mut same_sort =
            newest_first.filter(|at| is_about_member(self.0[*at].kind) == is_about_member(event.kind));
        if let Some(oldest) = same_sort.nth(MAX_EVENTS - 1) {
            self.0.remove(oldest);
        }
        self.0.push(GroupEvent { number, ..event });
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
