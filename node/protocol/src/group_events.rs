//! The newest events of a consumer group, so that people can see where the records of a lost member went. A first
//! delivery and its acknowledgement add nothing.

use bytes::BytesMut;

use crate::{
    codec::{DecodeError, Reader, put_option, put_optional_text, put_varint, put_varints},
    group_report::{GroupEvent, GroupEventKind as Kind, OffsetRange},
};

/// Maximum number of events about members, and of other events. The oldest event of the same sort is dropped, so a flood
/// of timeouts does not displace a lost member.
const MAX_EVENTS: usize = 24;
/// Maximum number of offset ranges in an event. Further records are only counted.
const MAX_RANGES: usize = 8;
/// An event also takes the records to which the same happens within this time.
const MERGE_MS: i64 = 2_000;
/// The kinds in the order of their declaration.
const KINDS: [Kind; 7] = [
    Kind::Joined,
    Kind::Left,
    Kind::TookOver,
    Kind::TimedOut,
    Kind::Nacked,
    Kind::Redelivered,
    Kind::DeadLettered,
];

/// A bounded list of events, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Events(pub Vec<GroupEvent>);

impl Events {
    /// Notes that a member joined, or that it left with the records `held`.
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

    /// Notes what happened to a record.
    pub fn note(&mut self, at_ms: i64, kind: Kind, member: Option<u64>, from: Option<u64>, offset: u64) {
        let same = (self.0.iter_mut().rev())
            .take_while(|event| event.at_ms > at_ms - MERGE_MS)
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

    pub fn put(&self, out: &mut BytesMut) {
        put_varint(out, self.0.len() as u64);
        for event in &self.0 {
            put_varints(
                out,
                &[event.kind as u64, event.number, event.at_ms.cast_unsigned()],
            );
            put_option(out, event.member);
            put_optional_text(out, event.address.as_deref());
            put_option(out, event.from);
            put_varints(out, &[event.count, event.offsets.len() as u64]);
            for range in &event.offsets {
                put_varints(out, &[range.first, range.last]);
            }
        }
    }

    pub fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let range = |reader: &mut Reader| {
            Ok(OffsetRange {
                first: reader.varint("event offset")?,
                last: reader.varint("event offset")?,
            })
        };
        let events = reader.list("group events", |reader| {
            Ok(GroupEvent {
                kind: KINDS
                    .get(usize::from(reader.u8("event kind")?))
                    .copied()
                    .unwrap_or_default(),
                number: reader.varint("event number")?,
                at_ms: reader.varint("event time")?.cast_signed(),
                member: reader.option("event member")?,
                address: reader.optional_text("event address")?,
                from: reader.option("event member")?,
                count: reader.varint("event count")?,
                offsets: reader.list("event offsets", range)?,
            })
        });
        events.map(Self)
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
