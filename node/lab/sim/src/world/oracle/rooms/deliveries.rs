//! Checks what gateways deliver and tell, and what a device holds in the end.

use std::collections::{BTreeMap, BTreeSet};

use wiber_feeds::RoomNews;
use wiber_protocol::chat::{conversation::Conversation, people::NewsKind, rooms::Right};

use super::{Channel, Rooms, Verdict, Version, require};

impl Channel {
    /// Checks that a reader gets the record at `offset` after `last`. Only deleted records may lie in between.
    pub(crate) fn check_next(&self, last: u64, offset: u64, id: &str) -> Verdict {
        self.check_stored(id, Some(offset))?;
        require(
            last < offset && self.stored(&self.now, last, offset - 1).next().is_none(),
            || format!("offset {offset} is delivered after {last}"),
        )
    }

    /// Checks a delivery to a subscription that a node has granted after the entry `opened`. The person must have had the
    /// right without a break from then until the record was stored.
    pub(crate) fn check_delivered(&self, opened: u64, person: &str, offset: u64) -> Verdict {
        let mut lasting = self
            .since(opened)
            .take_while(|at| at.permits(person, Right::Subscribe));
        require(
            lasting.any(|at| offset <= at.end && at.shows(person, Right::Subscribe, self.message_of(offset))),
            || {
                format!(
                    "offset {offset} is delivered outside the time of {person}, who subscribed at entry {opened}"
                )
            },
        )?;
        self.check_not_deleted(opened, offset)
    }

    /// Checks that a gateway may keep a record from a subscription.
    pub(crate) fn check_hidden(&self, opened: u64, person: &str, offset: u64) -> Verdict {
        require(
            self.since(opened)
                .any(|at| !at.shows(person, Right::Subscribe, self.message_of(offset))),
            || format!("offset {offset} is kept from {person}"),
        )
    }

    pub(crate) fn check_outsider(&self, person: &str) -> Verdict {
        require(!self.now.permits(person, Right::Subscribe), || {
            format!("{person} cannot subscribe")
        })
    }

    /// Fails unless a device has exactly the records after `after` that a new device would load.
    pub(crate) fn check_device(&self, person: &str, after: u64, offsets: &BTreeSet<u64>) -> Verdict {
        require(self.now.permits(person, Right::Subscribe), || {
            format!("{person} stays subscribed")
        })?;
        let after = after.max(self.now.trimmed);
        let expected: Vec<_> = self
            .stored(&self.now, after, self.now.end)
            .map(|(offset, _)| offset)
            .filter(|offset| self.message_of(*offset) > after)
            .collect();
        // A device drops edits and reactions with their message.
        let is_kept =
            |offset: &u64| self.message_of(*offset) > after && offsets.contains(&self.message_of(*offset));
        let found: Vec<_> = offsets.iter().copied().filter(is_kept).collect();
        require(found == expected, || {
            format!("a device has {found:?} instead of {expected:?}")
        })
    }

    /// Checks news from a page that ends with the entry `floor`.
    pub(crate) fn check_news(
        &self,
        floor: u64,
        person: &str,
        RoomNews { news, row, .. }: &RoomNews,
    ) -> Verdict {
        let is_about_self = news.user.as_deref() == Some(person);
        let last = row.as_ref().and_then(|row| Some(row.last.as_ref()?.offset));
        let may_know = |at: &Version| {
            let Some(seat) = at
                .seats
                .get(person)
                .filter(|_| at.permits(person, Right::Subscribe))
            else {
                return false;
            };
            last.is_none_or(|offset| offset <= at.end && at.shows(person, Right::History, offset))
                && match news.kind {
                    NewsKind::Message => (seat.joined_after + 1..=at.end).contains(&news.offset),
                    NewsKind::Deleted | NewsKind::Changed => true,
                    _ => is_about_self || at.permits(person, Right::Presence),
                }
        };
        let is_farewell = news.kind == NewsKind::Left && is_about_self && row.is_none();
        require(is_farewell || self.since(floor).any(may_know), || {
            format!("{news:?} with the last line {last:?} is told outside the time or rights of {person}")
        })?;
        last.map_or(Ok(()), |offset| self.check_not_deleted(floor, offset))
    }
}

impl Rooms {
    /// Fails unless a list that the news have kept current has the rooms of a new list.
    pub(crate) fn check_rows(&self, person: &str, rows: &BTreeMap<String, Conversation>) -> Verdict {
        (self.channels.iter().filter(|channel| channel.now.is_room)).try_for_each(|channel| {
            let (now, row) = (&channel.now, rows.get(channel.name));
            // Only people with this right are told when others join or leave.
            let has_count = |row: &Conversation| {
                row.participants == Some(now.seats.len() as u64) || !now.permits(person, Right::Presence)
            };
            let is_right = row.map_or(
                !channel.is_listed(now, person) || channel.hiding(now, person).1,
                |row| channel.is_row([now, now], person, row) && has_count(row),
            );
            require(is_right, || {
                format!(
                    "the news leave {person} with {row:?} for {}, but the log gives {now:?}",
                    channel.name
                )
            })
        })
    }
}
