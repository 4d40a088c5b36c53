//! Checks the answers to calls. `floor` is the newest entry that any node had applied when the call began. An answer must
//! follow from the log at that entry or a later one.

use wiber_protocol::chat::{
    calls::{HistoryPage, MAX_UNREAD_TOTAL, NewMessage, Start},
    conversation::Conversation,
    rooms::{Grant, GrantChange, ParticipantPage, Right},
};

use super::{Channel, Message, Rooms, Seat, Verdict, Version, require};

impl Channel {
    /// Returns the newest offset.
    pub(crate) fn end(&self) -> u64 {
        self.now.end
    }

    /// Returns the offset of a record that is no event, or 0.
    pub(crate) fn nth_newest_message(&self, skipped: usize) -> u64 {
        let all = self.between(0, self.now.end).rev();
        let mut messages = all.filter(|(_, of)| of.amends.is_none() && of.sender.is_some());
        messages.nth(skipped).map_or(0, |(offset, _)| offset)
    }

    /// Returns what a person has sent since the last purge, and somebody has deleted.
    pub(crate) fn deleted_messages(&self, person: &str) -> Vec<NewMessage> {
        let all = self.between(self.now.trimmed, self.now.end);
        all.filter(|(_, of)| {
            of.notice.is_some() && of.amends.is_none() && of.sender.as_deref() == Some(person)
        })
        .map(|(_, of)| self.sent[&of.id].0.clone())
        .collect()
    }

    pub(crate) fn begin_send(&mut self, message: &NewMessage) {
        let sent = self.sent.entry(message.id.clone());
        sent.or_insert_with(|| (message.clone(), 0)).1 += 1;
    }

    /// Returns whether the message has been deleted.
    pub(crate) fn check_stored(&self, id: &str, offset: Option<u64>) -> Result<bool, String> {
        let message = self.message(offset.unwrap_or(0))?;
        require(message.id == id, || {
            format!("{id} is acknowledged at the offset of {message:?}")
        })?;
        Ok(message.notice.is_some())
    }

    pub(crate) fn check_refused(&mut self, id: &str) -> Verdict {
        let (_, calls) = self.sent.get_mut(id).expect("the call has begun");
        *calls -= 1;
        require(*calls > 0 || self.messages.iter().all(|of| of.id != id), || {
            format!("{id} is refused, but stored")
        })
    }

    /// A repeat with `seen` is recognised even if its sender may no longer write.
    pub(crate) fn check_not_repeated(&self, floor: u64, id: &str) -> Verdict {
        let is_known = |(offset, of): (u64, &Message)| {
            of.id == id && (of.is_in_room || !self.now.is_room) && self.now.stores(offset, of)
        };
        require(
            self.is_deleting || !self.between(0, self.at(floor).end).any(is_known),
            || format!("the repeat of the stored message {id} is refused"),
        )
    }

    /// Some calls need a room, whatever the tokens grant.
    pub(crate) fn check_denied(&self, floor: u64, person: &str, right: Right, needs_seat: bool) -> Verdict {
        let is_denied =
            |at: &Version| !at.permits(person, right) || needs_seat && !at.seats.contains_key(person);
        require(self.since(floor).any(is_denied), || {
            format!("{person} is refused, but has {right:?}")
        })
    }

    pub(crate) fn check_no_room(&self, floor: u64) -> Verdict {
        require(!self.at(floor).is_room, || "a room is not recognised".to_owned())
    }

    /// A position may be refused only if later messages are purged.
    pub(crate) fn check_lost(&self, offset: u64) -> Verdict {
        require(offset < self.now.trimmed, || {
            format!("the position {offset} is refused in {:?}", self.now)
        })
    }

    /// A message may also be refused if its sender has returned after an erasure, and has not read that far.
    pub(crate) fn check_cannot_tell(&self, person: &str, seen: u64) -> Verdict {
        let is_behind = |at: &Version| at.seats.get(person).is_some_and(|seat| seen < seat.joined_after);
        // The node may be behind, so any of the person's seats counts.
        if self.erased.contains(person) && self.since(0).any(is_behind) {
            return Ok(());
        }
        self.check_lost(seen)
    }

    /// Returns whether the channel is a room whose topic is deleted.
    pub(crate) fn is_deleted_room(&self) -> bool {
        self.now.is_room && !self.now.exists
    }

    pub(crate) fn begin_add(&mut self, person: &str, change: GrantChange) {
        self.additions.push((person.to_owned(), change));
    }

    /// `None` stands for a removal.
    pub(crate) fn check_granted(&self, floor: u64, person: &str, change: Option<GrantChange>) -> Verdict {
        let holds = |at: &Version| {
            let grant = at.seats.get(person).map(|seat| seat.grant);
            grant == change.map(|change| change.applied_to(grant))
        };
        require(self.since(floor).any(holds), || {
            format!("{person} has not got {change:?}")
        })
    }

    pub(crate) fn check_block(&self, floor: u64, blocker: &str, holds: bool) -> Verdict {
        require(
            self.since(floor).any(|at| at.blockers.contains(blocker) == holds),
            || format!("the block by {blocker} is not {holds}"),
        )
    }

    /// A `user` may delete only their own message.
    pub(crate) fn check_deleted(&self, offset: u64, user: Option<&str>, has_changed: bool) -> Verdict {
        let message = self.message(offset)?;
        let may_delete = !has_changed || user.is_none() || user == message.sender.as_deref();
        require(may_delete && !self.now.stores(offset, message), || {
            format!("the deletion of {message:?} by {user:?} is acknowledged")
        })
    }

    pub(crate) fn check_no_message(&self, floor: u64, offset: u64) -> Verdict {
        let is_message = self
            .message(offset)
            .is_ok_and(|of| of.sender.is_some() && of.amends.is_none() && self.now.stores(offset, of));
        require(
            !is_message || self.at(floor).seats.is_empty() && !self.at(floor).is_room,
            || format!("the message at {offset} is not found"),
        )
    }

    pub(crate) fn check_may_not_delete(&self, floor: u64, person: &str, offset: u64) -> Verdict {
        let is_own = self
            .message(offset)
            .is_ok_and(|of| of.sender.as_deref() == Some(person));
        require(
            !is_own || self.since(floor).any(|at| !at.seats.contains_key(person)),
            || format!("{person} cannot delete their message at {offset}"),
        )
    }

    pub(crate) fn check_participants(&self, floor: u64, user: &str, page: &ParticipantPage) -> Verdict {
        let found = page.participants.iter().map(|of| {
            let grant = Grant {
                allow: of.allow,
                history: of.history,
            };
            (
                of.user.clone(),
                Seat {
                    grant,
                    joined_after: of.joined_after,
                    read: of.read,
                },
            )
        });
        let is_right = |at: &Version| {
            at.permits(user, Right::Presence)
                && page.count == at.seats.len() as u64
                && found.clone().eq(at.seats.clone())
        };
        require(self.since(floor).any(is_right), || {
            format!("{user} gets the participants {page:?}")
        })
    }

    /// Checks a record that somebody gets although it may have been deleted by the entry `floor`.
    pub(super) fn check_not_deleted(&self, floor: u64, offset: u64) -> Verdict {
        let message = self.message(offset)?;
        let at = self.at(floor);
        let is_orphan = message.target().is_some_and(|target| target <= at.trimmed);
        require(
            !is_orphan && message.notice.is_none_or(|notice| notice > at.end),
            || format!("offset {offset} is shown, but was deleted by entry {floor}"),
        )
    }

    pub(crate) fn check_history(
        &self,
        floor: u64,
        person: &str,
        start: Start,
        page: &HistoryPage,
    ) -> Verdict {
        let (offsets, end) = (page.messages.iter().map(|of| of.offset), page.high_watermark);
        for message in &page.messages {
            self.check_stored(&message.id, Some(message.offset))?;
            self.check_not_deleted(floor, message.offset)?;
        }
        let may_see = |at: &&Version| {
            let shows = |offset| offset <= end && at.shows(person, Right::History, self.message_of(offset));
            at.end == end && at.permits(person, Right::History) && offsets.clone().all(shows)
        };
        let mut views = self.since(floor).filter(may_see).peekable();
        let found: Vec<_> = offsets.clone().collect();
        require(views.peek().is_some(), || {
            format!("the history {found:?} of {end} is outside the time or rights of {person}")
        })?;
        let edge = |offset: Option<&u64>| offset.copied().filter(|_| page.may_have_more);
        let older = edge(found.first()).unwrap_or(0);
        let (after, last) = match start {
            Start::Oldest => (0, edge(found.last()).unwrap_or(end)),
            Start::After(offset) => (offset, edge(found.last()).unwrap_or(end)),
            Start::Newest => (older, end),
            Start::Before(offset) => (older, offset.saturating_sub(1).min(end)),
        };
        let is_whole = |at: &Version| {
            (self.stored(&self.now, after, last)).all(|(offset, _)| {
                found.contains(&offset) || !at.shows(person, Right::History, self.message_of(offset))
            })
        };
        require(
            found.is_sorted_by(|one, next| one < next) && views.any(is_whole),
            || format!("the history {found:?} from {start:?} has a gap in {:?}", self.now),
        )
    }

    /// Returns `None` if the person cannot list the channel.
    fn unread(&self, at: &Version, person: &str) -> Option<u64> {
        let seat = (at.seats.get(person)).filter(|_| at.exists && at.permits(person, Right::Subscribe))?;
        let later = self.stored(at, seat.read, at.end);
        let unread =
            later.filter(|(_, of)| !(of.is_quiet || of.is_own && of.sender.as_deref() == Some(person)));
        Some(unread.count() as u64)
    }

    pub(super) fn is_listed(&self, at: &Version, person: &str) -> bool {
        self.unread(at, person).is_some()
    }

    /// Returns whether `row` is right for the version `at`. A node loads the last line afterwards, in the version
    /// `loaded`. The number of participants is left out.
    pub(super) fn is_row(&self, [at, loaded]: [&Version; 2], person: &str, row: &Conversation) -> bool {
        if self.unread(at, person) != Some(row.unread) {
            return false;
        }
        let last = self.stored(loaded, 0, at.end).rfind(|(_, of)| !of.is_quiet);
        let last = last.filter(|(offset, _)| at.shows(person, Right::History, *offset));
        let shown = (row.last.as_ref()).map(|of| {
            (
                of.offset,
                of.text
                    .as_ref()
                    .and_then(|text| text.split(' ').next())
                    .map(str::to_owned),
            )
        });
        let other = at.seats.get(&row.with).filter(|_| !at.is_blocked(person));
        (row.room, row.high_watermark, row.read) == (at.is_room, at.end, at.seats[person].read)
            && (row.blocked, row.read_by_other)
                == (at.blockers.contains(person), other.map_or(0, |of| of.read))
            && self.has_labels(at, person, row)
            && row.allow == at.is_room.then(|| at.seats[person].grant.allow)
            && shown == last.map(|(offset, _)| (offset, Some(self.newest_word(loaded, at.end, offset))))
    }
}

impl Rooms {
    /// Checks a whole list.
    pub(crate) fn check_list(&self, floor: u64, person: &str, rows: &[Conversation], total: u64) -> Verdict {
        let (mut least, mut most) = (0, 0);
        for channel in &self.channels {
            let (row, versions) = (
                rows.iter().find(|row| row.topic == channel.name),
                channel.since(floor),
            );
            let is_right = |(skipped, at): (usize, &Version)| match row {
                Some(row) => {
                    row.participants == at.is_room.then_some(at.seats.len() as u64)
                        && (versions.clone().skip(skipped))
                            .any(|loaded| channel.is_row([at, loaded], person, row))
                }
                None => !channel.is_listed(at, person) || channel.hiding(at, person).1,
            };
            require(versions.clone().enumerate().any(is_right), || {
                let (name, versions) = (channel.name, channel.history_since(floor));
                format!("the list of {person} has {row:?} for {name}, but the log gives {versions:?}")
            })?;
            let shares = versions
                .map(|at| channel.share_of_total(at, person, channel.unread(at, person).unwrap_or(0)));
            least += shares.clone().map(|(least, _)| least).min().unwrap_or(0);
            most += shares.map(|(_, most)| most).max().unwrap_or(0);
        }
        require((least.min(MAX_UNREAD_TOTAL)..=most).contains(&total), || {
            format!("unread_total of {person} is {total}, but the log gives {least} to {most}")
        })
    }

    /// Checks that a person was in no room and no block at some time, and that their earlier messages in rooms are gone.
    pub(crate) fn check_erased(&self, floor: u64, person: &str, with_messages: bool) -> Verdict {
        self.channels.iter().try_for_each(|channel| {
            let is_gone =
                |at: &Version| !at.seats.contains_key(person) || !at.is_room && at.blockers.is_empty();
            let is_surveyed = channel.at(floor).is_room;
            let mut earlier = channel.stored(&channel.now, 0, channel.at(floor).end);
            let kept = earlier.find(|(_, of)| {
                with_messages && (of.is_in_room || is_surveyed) && of.sender.as_deref() == Some(person)
            });
            require(channel.since(floor).any(is_gone) && kept.is_none(), || {
                format!(
                    "the erasure of {person} has left a row or {kept:?} in {}",
                    channel.name
                )
            })
        })
    }
}
