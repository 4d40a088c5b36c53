//! Applies committed records to the model, and checks that only those with the right are stored.

use wiber_protocol::{
    chat::{
        conversation::{HEADER_SENDER, people_of},
        message::Event,
        op::{
            ChatChange, ChatOp, ChatOutcome, HEADER_DELETED, HEADER_ERASED, HEADER_QUIET, Notice, OffsetRuns,
        },
        rooms::{Grant, GrantChange, Right, RoomChange, RoomEvent},
    },
    record::Record,
    rpc::PublishOutcome,
    topic_op::TopicAction,
};
use wiber_state::State;

use super::{Channel, Job, Message, Rooms, Seat, Verdict, jobs::Queue, require};
use crate::{
    count::Count,
    topic_names::{APP_QUEUE, CHANNELS},
    world::{World, oracle::Inner},
};

impl Channel {
    /// Moves a marker to `offset`, and then over the person's own messages.
    fn advance(&mut self, person: &str, offset: u64) {
        let Some(&seat) = self.now.seats.get(person) else {
            return;
        };
        let read = seat.read.max(offset.min(self.now.end));
        let own = (self.between(read, self.now.end)).take_while(|(at, of)| {
            *at > self.now.deleted && of.is_own && of.sender.as_deref() == Some(person)
        });
        let read = read + own.count() as u64;
        self.now.seats.insert(person.to_owned(), Seat { read, ..seat });
    }

    pub(super) fn end_deletion(&mut self) {
        if std::mem::take(&mut self.is_deleting) {
            (self.now.exists, self.now.deleted, self.now.trimmed) = (false, self.now.end, self.now.end);
            self.reset_seats();
            self.now.data = None;
            self.now.settings.clear();
            self.position = None;
        }
    }

    fn check_new_message(&self, record: &Record, is_own: bool) -> Verdict {
        let id = &record.id;
        let (new, calls) = (self.sent.get(id)).ok_or_else(|| format!("nobody has sent {id}"))?;
        let found = (
            &record.body,
            record.header(HEADER_SENDER),
            record.header(HEADER_QUIET).is_some(),
        );
        require(found == (&new.body, Some(&new.person), new.is_quiet), || {
            format!("{id} has changed")
        })?;
        require(!is_own || self.now.permits(&new.person, Right::Publish), || {
            format!("{id} is stored although {} may not write", new.person)
        })?;
        require(*calls > 0, || format!("{id} is stored after its refusal"))?;
        match (self.messages.iter().find(|of| of.id == *id)).filter(|_| new.seen.is_some()) {
            Some(Message { notice: Some(_), .. }) => Err(format!("the deleted message {id} has come back")),
            Some(_) => Err(format!("{id} is stored twice")),
            None => Ok(()),
        }
    }

    fn delete_message(&mut self, record: &Record, target: u64) -> Verdict {
        let (message, notice) = (self.message(target)?, self.now.end + 1);
        let is_notice = record.header(HEADER_DELETED) == Some(&target.to_string())
            && record.header(HEADER_QUIET).is_some()
            && record.header(HEADER_SENDER).is_none();
        require(
            is_notice && message.sender.is_some() && (message.notice.is_none() || message.amends.is_some()),
            || format!("{record:?} deletes {message:?}"),
        )?;
        self.drop_with_amendments(target, notice);
        self.note_notice(target);
        Ok(())
    }

    fn drop_with_amendments(&mut self, target: u64, notice: u64) {
        for (offset, message) in (1..).zip(&mut self.messages) {
            if offset == target || message.target() == Some(target) {
                message.notice.get_or_insert(notice);
            }
        }
    }

    /// Somebody may have deleted some of the `earlier` messages since the node found them.
    fn erase_messages(
        &mut self,
        record: &Record,
        target: u64,
        earlier: &OffsetRuns,
        has_events: bool,
    ) -> Verdict {
        self.delete_message(record, target)?;
        let notice = self.now.end + 1;
        let author = self.message(target)?.sender.clone();
        let count = earlier.offsets().count() + 1;
        require(record.header(HEADER_ERASED) == Some(&count.to_string()), || {
            format!("{record:?} deletes {count} messages")
        })?;
        for offset in earlier.offsets() {
            let message = self.message(offset)?;
            require(offset < target && message.sender == author, || {
                format!("the erasure of {author:?} deletes {message:?}")
            })?;
        }
        earlier.offsets().for_each(|offset| self.note_notice(offset));
        // The previous notice stays if its messages still wait for their jobs.
        let is_awaited = |previous: &u64| has_events && self.position.is_some_and(|first| first <= *previous);
        let previous = self.erasure.filter(|previous| !is_awaited(previous));
        self.erasure = Some(notice);
        for offset in earlier.offsets().chain(previous) {
            self.drop_with_amendments(offset, notice);
        }
        self.erased.extend(author);
        Ok(())
    }

    fn store(&mut self, record: &Record, offset: u64, queue: Queue) -> Verdict {
        self.end_deletion();
        require(offset == self.now.end + 1, || {
            format!("offset {offset} follows {}", self.now.end)
        })?;
        let (op, sender) = (record.extras().chat_op.as_deref(), record.header(HEADER_SENDER));
        let is_own = matches!(op, Some(ChatOp::Send { .. }));
        let event = Event::of(record).filter(|event| event.amended().is_some());
        let amends = event
            .map(|event| self.check_new_amendment(record, event))
            .transpose()?;
        match op {
            _ if amends.is_some() => {}
            Some(&ChatOp::Delete(Notice {
                target, ref erasure, ..
            })) => match erasure {
                Some(erasure) => {
                    self.erase_messages(record, target, &erasure.earlier, queue == Queue::WithEvents)?;
                }
                None => self.delete_message(record, target)?,
            },
            _ => self.check_new_message(record, is_own)?,
        }
        let is_chat = self.now.is_room || people_of(self.name).is_some();
        let is_announcing = queue != Queue::Absent;
        if is_chat && (queue == Queue::WithEvents || is_announcing && !op.is_some_and(ChatOp::is_notice)) {
            self.position.get_or_insert(offset);
        }
        self.messages.push(Message {
            untold_notices: 0,
            is_told_gone: false,
            id: record.id.clone(),
            sender: sender.map(str::to_owned),
            is_quiet: record.header(HEADER_QUIET).is_some(),
            is_own,
            is_in_room: self.now.is_room,
            amends,
            notice: None,
            job: if is_announcing && is_chat && (sender.is_some() || event.is_some()) {
                Job::Due
            } else {
                Job::Unwanted
            },
        });
        (self.now.exists, self.now.end) = (true, offset);
        if let Some(person) = sender.filter(|_| is_own) {
            let seen = self.sent[&record.id].0.seen.as_ref();
            self.advance(person, seen.map_or(offset, |seen| seen.offset));
        }
        Ok(())
    }

    /// Each option of a stored grant must be one that a call has given, or the one that the person had.
    fn check_asked(&self, person: &str, grant: Grant) -> Verdict {
        let seat = self.now.seats.get(person).filter(|_| !self.is_deleting);
        let earlier = seat.map(|seat| seat.grant);
        let explains =
            |(name, change): &(String, GrantChange)| name == person && change.applied_to(earlier) == grant;
        require(self.additions.iter().any(explains), || {
            format!("no call leads {person} from {earlier:?} to {grant:?}")
        })
    }

    /// Returns whether anything has changed, or `None` if the model cannot know.
    fn change(&mut self, change: &ChatChange) -> Option<bool> {
        match change {
            ChatChange::Join { person, grant } => {
                self.end_deletion();
                let (earlier, end) = (self.now.seats.get(&**person).copied(), self.now.end);
                let (joined_after, read) = earlier.map_or((end, end), |seat| (seat.joined_after, seat.read));
                let seat = Seat {
                    grant: *grant,
                    joined_after,
                    read,
                };
                (self.now.is_room, self.now.exists) = (true, true);
                Some(self.now.seats.insert(person.to_string(), seat) != Some(seat))
            }
            ChatChange::Leave { person } => {
                let had_seat = self.now.seats.remove(&**person).is_some();
                (!self.is_deleting).then_some(had_seat)
            }
            ChatChange::Block {
                blocker, holds: true, ..
            } => Some(self.now.blockers.insert(blocker.to_string())),
            ChatChange::Block { blocker, .. } => Some(self.now.blockers.remove(&**blocker)),
            _ => None,
        }
    }

    fn apply(&mut self, world: &World, record: &Record, outcome: PublishOutcome, queue: Queue) -> Verdict {
        match (outcome, record.extras().chat_op.as_deref()) {
            (PublishOutcome::Published { offset, .. }, _) => {
                if record.extras().erasure().is_some() {
                    world.count(Count::RoomsErasedAtOnce);
                }
                return self.store(record, offset, queue);
            }
            (PublishOutcome::Chat(ChatOutcome::Changed(_)), Some(ChatOp::Update(update))) => {
                return self.update(update);
            }
            (PublishOutcome::TopicChanged { .. } | PublishOutcome::Sweeping { .. }, _)
                if self.changes.insert(record.id.clone())
                    && matches!(record.extras().topic_op, Some(TopicAction::Delete)) =>
            {
                self.is_deleting = true;
                if matches!(outcome, PublishOutcome::TopicChanged { .. }) {
                    self.end_deletion();
                } else {
                    world.count(Count::RoomsEmptiedInSteps);
                }
            }
            (PublishOutcome::Chat(ChatOutcome::Changed(found)), Some(ChatOp::Change(change))) => {
                if let ChatChange::Join { person, grant } = change {
                    self.check_asked(person, *grant)?;
                }
                let expected = self.change(change);
                return require(expected != Some(!found), || {
                    format!("{change:?} is answered with {found}")
                });
            }
            (PublishOutcome::Chat(ChatOutcome::Denied), Some(ChatOp::Send { .. })) => {
                world.count(Count::RoomsRefusedByLog);
            }
            (PublishOutcome::Chat(ChatOutcome::Read(_)), Some(ChatOp::Read { person, offset, .. }))
                if self.now.exists && self.now.permits(person, Right::Subscribe) =>
            {
                self.advance(person, *offset);
            }
            _ => {}
        }
        Ok(())
    }

    fn has_left(&self, person: &str, events: &[RoomEvent]) -> bool {
        events.iter().any(|event| {
            *event.topic == *self.name
                && matches!(&event.change, RoomChange::Left { person: who } if **who == *person)
        })
    }
}

impl Rooms {
    /// Removes as many rows as one step of an erasure has reported: the person's own blocks before those against them.
    fn erase(&mut self, person: &str, [mut rooms, mut blocks]: [u64; 2], events: &[RoomEvent]) {
        for channel in &mut self.channels {
            if rooms > 0 && channel.has_left(person, events) && channel.now.seats.remove(person).is_some() {
                rooms -= 1;
            }
        }
        for is_own in [true, false] {
            let of_person = self
                .channels
                .iter_mut()
                .filter(|of| of.now.seats.contains_key(person));
            for channel in of_person {
                channel.now.blockers.retain(|blocker| {
                    let is_dropped = blocks > 0 && (blocker == person) == is_own;
                    blocks -= u64::from(is_dropped);
                    !is_dropped
                });
            }
        }
    }

    /// The deletion of a topic goes on before the records of an entry are applied.
    pub(in crate::world::oracle) fn begin_entry(&mut self, events: Vec<RoomEvent>) {
        for channel in self.channels.iter_mut().filter(|channel| channel.is_deleting) {
            let mut seats = std::mem::take(&mut channel.now.seats);
            seats.retain(|person, _| !channel.has_left(person, &events));
            channel.now.seats = seats;
        }
        self.events = events;
    }

    pub(in crate::world::oracle) fn end_entry(&mut self, index: u64, reference: &State) {
        for channel in &mut self.channels {
            let name = channel.name;
            if reference.topics.existing(name).is_none() {
                channel.end_deletion();
            } else if channel.is_deleting && channel.now.is_room {
                (channel.now.seats).retain(|person, _| reference.rooms.participation(name, person).is_some());
            }
            channel.now.trimmed = reference.topics.log_start_offset(name) - 1;
            let is_kept = |offset| {
                reference
                    .topics
                    .existing(name)
                    .is_some_and(|topic| topic.next_stored(offset) == Some(offset))
            };
            let orphan = (channel.between(channel.now.trimmed, channel.now.end))
                .find(|(offset, of)| {
                    of.amends.is_some() && !channel.now.stores(*offset, of) && is_kept(*offset)
                })
                .map(|(offset, _)| offset);
            channel.orphan = orphan;
            channel.save(index);
        }
    }

    fn apply(&mut self, world: &World, record: &Record, outcome: PublishOutcome) -> Verdict {
        let queue = self.queue();
        if let Some(channel) = self.find(&record.topic) {
            return channel.apply(world, record, outcome, queue);
        }
        match (outcome, record.extras().chat_op.as_deref()) {
            (PublishOutcome::Published { .. }, _) => {
                world.count(Count::RoomsJob);
                return self.store_job(record);
            }
            (
                PublishOutcome::Chat(ChatOutcome::Changed(true)),
                Some(ChatOp::Change(ChatChange::Pass(advance))),
            ) => self.advance(advance),
            (PublishOutcome::Chat(ChatOutcome::Changed(true)), Some(ChatOp::Update(_))) => {
                self.begin_events();
            }
            (PublishOutcome::Chat(ChatOutcome::Outdated), _) => world.count(Count::RoomsSecondJobRefused),
            (
                PublishOutcome::Chat(ChatOutcome::Changed(_)),
                Some(ChatOp::Change(ChatChange::BeginAnnouncing)),
            ) => {
                self.is_announcing = true;
            }
            (
                PublishOutcome::Chat(ChatOutcome::Erased { rooms, blocks }),
                Some(ChatOp::Change(ChatChange::Erase { person })),
            ) => {
                let events = std::mem::take(&mut self.events);
                self.erase(person, [rooms, blocks], &events);
                self.erase_settings(person);
                self.events = events;
            }
            _ => {}
        }
        Ok(())
    }
}

impl Inner {
    /// Applies a committed record to the model. Returns false if it is not about the channels or their queue.
    pub(in crate::world::oracle) fn apply_to_rooms(
        &mut self,
        world: &World,
        index: u64,
        record: &Record,
        outcome: PublishOutcome,
    ) -> bool {
        let name = &*record.topic;
        let is_erasure = matches!(
            record.extras().chat_op.as_deref(),
            Some(ChatOp::Change(ChatChange::Erase { .. }))
        );
        if !(CHANNELS.contains(&name) || name == APP_QUEUE || is_erasure) {
            return false;
        }
        // These ids displace others from the dedup window.
        let is_remembered = match outcome {
            PublishOutcome::Published { .. } => record.client_id,
            PublishOutcome::TopicChanged { .. } | PublishOutcome::Sweeping { .. } => {
                (self.rooms.find(name)).is_some_and(|channel| !channel.changes.contains(&record.id))
            }
            _ => false,
        };
        if is_remembered {
            self.window.remember(name, &record.id, 0);
        }
        if let Err(text) = self.rooms.apply(world, record, outcome) {
            world.fail(format!("in {name} at entry {index}, {text}"));
        }
        for channel in &mut self.rooms.channels {
            channel.save(index);
        }
        true
    }
}
