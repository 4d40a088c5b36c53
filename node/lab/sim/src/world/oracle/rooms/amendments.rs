//! Checks edits and reactions: which are stored, and what a page or a device shows of them.

use std::collections::{BTreeMap, BTreeSet};

use wiber_protocol::{
    chat::{
        calls::{Action, Amendment, Window},
        data::Data,
        message::{self, Envelope, Event, EventKind, MessagePage, Reacted},
        rooms::Right,
    },
    record::Record,
};

use super::{Channel, Message, Rooms, Verdict, Version, require};

/// A message as one person sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shown {
    /// The first word of the newest text, which is the id of the message or of its edit.
    word: String,
    is_edited: bool,
    /// `(count, whether the person is among them)`, by key.
    reactions: BTreeMap<String, (u64, bool)>,
}

fn first_word(data: &Data) -> String {
    let word = data.as_text().and_then(|text| text.split(' ').next());
    word.unwrap_or_default().to_owned()
}

impl From<&message::Message> for Shown {
    fn from(message: &message::Message) -> Self {
        let reactions = message.reactions.iter();
        Self {
            word: first_word(&message.data),
            is_edited: message.edited.is_some(),
            reactions: reactions
                .map(|of| (of.key.clone(), (of.count, of.mine)))
                .collect(),
        }
    }
}

/// The messages of a device that has loaded one page, and applies each later record to it.
#[derive(Debug, Default)]
pub(crate) struct Thread {
    messages: BTreeMap<u64, Shown>,
    /// The device has all messages after this offset.
    after: u64,
    /// The offset at which the page was true.
    loaded_at: u64,
}

impl Thread {
    /// Without a page, the device begins after `offset`.
    pub(crate) fn new(page: Option<&MessagePage>, offset: u64) -> Self {
        let messages = page.iter().flat_map(|page| &page.messages);
        let loaded_at = page.map_or(offset, |page| page.offset);
        Self {
            after: messages
                .clone()
                .next()
                .map_or(loaded_at, |first| first.offset - 1),
            messages: messages.map(|of| (of.offset, of.into())).collect(),
            loaded_at,
        }
    }

    pub(crate) fn apply(&mut self, person: &str, offset: u64, record: &Envelope<'_>) -> Verdict {
        if offset <= self.loaded_at {
            return Ok(());
        }
        let Some(Event { kind, target }) = record.event else {
            let word = first_word(&record.data());
            self.messages.extend((!record.is_quiet).then_some((
                offset,
                Shown {
                    word,
                    ..Shown::default()
                },
            )));
            return Ok(());
        };
        let Some(shown) = self.messages.get_mut(&target) else {
            return Ok(());
        };
        match kind {
            EventKind::Deleted => drop(self.messages.remove(&target)),
            EventKind::Edited => {
                shown.word = first_word(&record.data());
                shown.is_edited = true;
            }
            _ => {
                let Reacted { key, on } =
                    Reacted::from_body(record.data().as_bytes()).ok_or("a reaction has no key")?;
                let (count, is_mine) = shown.reactions.entry(key).or_default();
                *count = if on { *count + 1 } else { count.saturating_sub(1) };
                if record.user() == Some(person) {
                    *is_mine = on;
                }
                shown.reactions.retain(|_, (count, _)| *count > 0);
            }
        }
        Ok(())
    }
}

impl Channel {
    /// Returns the offset of the message to which the record at `offset` belongs.
    pub(super) fn message_of(&self, offset: u64) -> u64 {
        (self.message(offset).ok().and_then(Message::target)).unwrap_or(offset)
    }

    /// Returns the message at `target` after the records up to `end` that `version` has not deleted.
    fn shown(&self, version: &Version, end: u64, target: u64, person: &str) -> Shown {
        let mut shown = Shown::default();
        let mut reacting = BTreeSet::new();
        for (offset, record) in self.stored(version, target - 1, end) {
            match (&record.amends, &record.sender) {
                _ if offset == target => shown.word.clone_from(&record.id),
                (Some((of, Action::Edit(data))), _) if *of == target => {
                    shown.word = first_word(data);
                    shown.is_edited = true;
                }
                (Some((of, Action::React(Reacted { key, on }))), Some(sender)) if *of == target => {
                    if *on {
                        reacting.insert((key, sender));
                    } else {
                        reacting.remove(&(key, sender));
                    }
                }
                _ => {}
            }
        }
        for (key, sender) in reacting {
            let (count, is_mine) = shown.reactions.entry(key.clone()).or_default();
            *count += 1;
            *is_mine |= sender == person;
        }
        shown
    }

    /// Returns the first word of a message's newest text.
    pub(super) fn newest_word(&self, version: &Version, end: u64, target: u64) -> String {
        self.shown(version, end, target, "").word
    }

    fn is_reacting(&self, version: &Version, target: u64, person: &str, key: &str) -> bool {
        let shown = self.shown(version, version.end, target, person);
        shown.reactions.get(key).is_some_and(|(_, is_mine)| *is_mine)
    }

    /// Returns whether `offset` has a message that `person` can amend, if they may write.
    fn is_target(&self, at: &Version, offset: u64, person: Option<&str>) -> bool {
        let is_message = |of: &Message| of.amends.is_none() && of.sender.is_some() && at.stores(offset, of);
        offset <= at.end
            && (at.is_room || !at.seats.is_empty())
            && self.message(offset).is_ok_and(is_message)
            && person.is_none_or(|person| at.shows(person, Right::Publish, offset))
    }

    pub(crate) fn begin_amendment(&mut self, asked: &Amendment) {
        self.amendments.insert(asked.id.clone(), asked.clone());
    }

    /// Checks a record that is about to be stored, and returns its target and its action.
    pub(super) fn check_new_amendment(&self, record: &Record, event: Event) -> Result<(u64, Action), String> {
        let envelope = Envelope::from(record);
        let id = &record.id;
        let target = event.target;
        let action = match Reacted::from_body(&record.body) {
            Some(reacted) if event.kind == EventKind::Reacted => Action::React(reacted),
            _ => Action::Edit(envelope.data()),
        };
        let asked = self.amendments.get(&id[event.kind.id_prefix().len()..]);
        let person = asked.and_then(|asked| asked.person.as_deref());
        require(self.is_target(&self.now, target, person), || {
            format!("{id} is stored without its message")
        })?;
        let Some(asked) = asked else {
            let is_by_erasure =
                envelope.user().is_none() && matches!(action, Action::React(Reacted { on: false, .. }));
            return require(is_by_erasure, || format!("nobody has sent {id}")).map(|()| (target, action));
        };
        let author = self.message(target)?.sender.as_deref();
        require(
            (asked.offset, &asked.action, person.or(author)) == (target, &action, envelope.user())
                && envelope.is_quiet,
            || format!("{id} has changed"),
        )?;
        match &action {
            Action::Edit(_) => require(envelope.user() == author, || {
                format!("{id} edits a message of {author:?}")
            })?,
            Action::React(Reacted { key, on }) => require(
                self.is_reacting(&self.now, target, person.unwrap_or_default(), key) != *on,
                || format!("the reaction {id} changes nothing"),
            )?,
        }
        require(
            asked.seen.is_none() || self.messages.iter().all(|of| of.id != *id),
            || format!("{id} is stored twice"),
        )?;
        Ok((target, action))
    }

    /// `offset` is `None` if the answer says that a reaction has changed nothing.
    pub(crate) fn check_amended(&self, floor: u64, asked: &Amendment, offset: Option<u64>) -> Verdict {
        let is_right = match (offset, &asked.action, &asked.person) {
            (Some(offset), ..) => self
                .message(offset)?
                .id
                .split_once(':')
                .is_some_and(|(_, id)| id == asked.id),
            (None, Action::React(Reacted { key, on }), Some(person)) => self
                .since(floor)
                .any(|at| self.is_reacting(at, asked.offset, person, key) == *on),
            _ => false,
        };
        require(is_right, || format!("{asked:?} is acknowledged at {offset:?}"))
    }

    pub(crate) fn check_no_target(&self, floor: u64, asked: &Amendment) -> Verdict {
        let is_missing = |at: &Version| !self.is_target(at, asked.offset, asked.person.as_deref());
        require(self.is_deleting || self.since(floor).any(is_missing), || {
            format!("{asked:?} finds no message")
        })
    }

    /// Returns whether `asked` edits the message of another person.
    pub(crate) fn edits_foreign_message(&self, asked: &Amendment) -> bool {
        let is_foreign = |of: &Message| asked.person.is_some() && of.sender != asked.person;
        matches!(asked.action, Action::Edit(_)) && self.message(asked.offset).is_ok_and(is_foreign)
    }

    pub(crate) fn check_page(&self, floor: u64, person: &str, window: Window, page: &MessagePage) -> Verdict {
        let end = page.offset;
        for message in &page.messages {
            let offset = message.offset;
            let found = Shown::from(message);
            self.check_not_deleted(floor, offset)?;
            require(
                !self.message(offset)?.is_quiet
                    && self
                        .since(floor)
                        .any(|at| at.end >= end && self.shown(at, end, offset, person) == found),
                || {
                    format!(
                        "a page of {end} has {found:?} at {offset}, but the log gives {:?}",
                        self.shown(&self.now, end, offset, person)
                    )
                },
            )?;
        }
        let found: Vec<_> = page.messages.iter().map(|of| of.offset).collect();
        let (after, last) = match window {
            Window::Before(offset) => (0, offset.saturating_sub(1).min(end)),
            Window::After(offset) => (offset, end),
            Window::Newest | Window::Around(_) => (0, end),
        };
        let is_inside = |offset: u64| {
            (!page.more_before
                || matches!(window, Window::After(_))
                || found.first().is_some_and(|first| *first < offset))
                && (!page.more_after
                    || matches!(window, Window::Before(_))
                    || found.last().is_some_and(|last| offset < *last))
        };
        let is_right = |at: &Version| {
            let shows = |offset| at.shows(person, Right::History, offset);
            let mut expected = self
                .stored(&self.now, after, last)
                .filter(|(offset, of)| !of.is_quiet && shows(*offset) && is_inside(*offset));
            at.end == end
                && at.permits(person, Right::History)
                && found
                    .iter()
                    .all(|offset| shows(*offset) && (after + 1..=last).contains(offset))
                && expected.all(|(offset, _)| found.contains(&offset))
        };
        require(
            found.is_sorted_by(|one, next| one < next) && self.since(floor).any(is_right),
            || {
                format!(
                    "the page {found:?} of {end} for {window:?} has a gap, or is outside the time or rights of {person}"
                )
            },
        )
    }

    /// Fails unless a device shows the messages that a new device would load.
    pub(crate) fn check_thread(&self, person: &str, thread: &Thread) -> Verdict {
        let now = &self.now;
        let offsets = thread.after.max(now.trimmed) + 1..=now.end;
        offsets
            .filter(|offset| now.shows(person, Right::Subscribe, *offset))
            .try_for_each(|offset| {
                let message = self.message(offset)?;
                let is_shown = !message.is_quiet && now.stores(offset, message);
                let expected = is_shown.then(|| self.shown(now, now.end, offset, person));
                let found = thread.messages.get(&offset);
                require(found == expected.as_ref(), || {
                    format!("a device shows {found:?} at {offset} instead of {expected:?}")
                })
            })
    }
}

impl Rooms {
    /// Fails while the state has an edit or a reaction of a message that is gone.
    pub(crate) fn check_no_orphans(&self) -> Verdict {
        self.channels.iter().try_for_each(|channel| {
            channel.orphan.map_or(Ok(()), |offset| {
                Err(format!("{} keeps the orphan at {offset}", channel.name))
            })
        })
    }
}
