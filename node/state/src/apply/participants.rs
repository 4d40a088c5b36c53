//! Applies what people do in conversations: sending, and moving read markers.

use std::{
    ops::{Bound, Range},
    sync::Arc,
};

use wiber_protocol::{
    chat_op::{ChatOp, ChatOutcome, HEADER_QUIET},
    conversation::{HEADER_SENDER, people_of, side_of},
    jobs::QUEUE_GROUP,
    people::{News, NewsKind},
    record::Record,
    rpc::PublishOutcome,
};

use crate::{
    Key, State, Topic, format_refusal,
    mutant::{self, Mutant},
};

/// Returns whether a node has searched the log for an earlier copy of `record`. Its id then cannot be too old.
pub(super) fn is_searched(record: &Record) -> bool {
    matches!(
        record.extras().chat_op.as_deref(),
        Some(ChatOp::Send { seen: Some(_), .. })
    )
}

impl State {
    /// Returns whether a topic is a queue, and so is closed to an application's users.
    pub fn is_queue(&self, topic: &str) -> bool {
        !self.consumers.is_empty() && self.consumers.get(&Key::queue(topic)).is_some()
            || !self.groups.is_empty() && self.groups.get(topic, QUEUE_GROUP).is_some()
    }

    pub fn queue_names(&self) -> Vec<Arc<str>> {
        let keys = self.consumers.starting_at(Bound::Unbounded).map(|(key, _)| key);
        let old = self.groups.iter().filter(|(_, group, _)| *group == QUEUE_GROUP);
        keys.filter(|key| key.is_queue())
            .map(|key| key.topic.clone())
            .chain(old.map(|(topic, ..)| topic.into()))
            .collect()
    }

    /// Returns whether a message without a key or a time to live may have been deleted from these offsets.
    pub fn may_have_deleted_messages(&self, name: &str, offsets: Range<u64>) -> bool {
        self.topics.get(name).is_some_and(|topic| {
            // Other topics delete such messages only from their start.
            let deletes_anywhere = topic.deletes_done() || self.streams.get(name).is_some();
            offsets.start < topic.log_start_offset
                || deletes_anywhere && topic.count(offsets.clone()) < offsets.end - offsets.start
        })
    }

    /// Refuses a user's message to a queue, and a message with `seen` that could be a repeat although the dedup window
    /// lacks its id.
    pub(super) fn send_refusal(&self, record: &Record, topic: Option<&Topic>) -> Option<PublishOutcome> {
        let ChatOp::Send { is_user, seen } = record.extras().chat_op.as_deref()? else {
            return None;
        };
        if *is_user && self.is_queue(&record.topic) {
            return Some(PublishOutcome::Chat(ChatOutcome::Denied));
        }
        let seen = seen.filter(|_| !mutant::is_broken(Mutant::OutdatedSearchTrusted))?;
        let side = side_of(&record.topic, record.header(HEADER_SENDER)?);
        let is_replaced = seen.created.is_some() && seen.created != topic.map(|topic| topic.created_index);
        let has_unsearched = topic.is_some_and(|topic| topic.offsets_sent_by(side).end - 1 > seen.searched);
        // After a topic is deleted, the dedup window no longer finds its earlier ids.
        let may_be_deleted =
            topic.is_some_and(|topic| topic.generation() > 0 && topic.log_start_offset > seen.searched + 1);
        let is_covered =
            !may_be_deleted && self.ids.window.is_complete_since(seen.searched_ms, self.clock_ms);
        (is_replaced || has_unsearched && !is_covered).then_some(PublishOutcome::Chat(ChatOutcome::Outdated))
    }

    /// Moves the sender's marker, if `record`, which was just stored at `offset`, asks for that.
    pub(super) fn move_senders_marker(&mut self, record: &Record, offset: u64) {
        if let Some(ChatOp::Send { seen, .. }) = record.extras().chat_op.as_deref()
            && let Some(person) = record.header(HEADER_SENDER)
        {
            let seen = seen.filter(|_| !mutant::is_broken(Mutant::SendIgnoresSeen));
            let (seen, is_quiet) = (
                seen.map_or(offset, |seen| seen.offset),
                record.header(HEADER_QUIET).is_some(),
            );
            self.move_marker(&record.topic, person, |topic, side| {
                topic.mark_sent(side, seen, is_quiet);
            });
        }
    }

    pub(super) fn apply_mark(&mut self, record: &Record, op: &ChatOp) -> PublishOutcome {
        if let Some(refusal) = format_refusal(record, self.format.number) {
            return refusal;
        }
        let name = &record.topic;
        let Some(current) = self.topics.existing(name).map(|topic| topic.created_index) else {
            return PublishOutcome::Chat(ChatOutcome::Read(0));
        };
        PublishOutcome::Chat(match *op {
            ChatOp::Read { created, .. } if created.is_some_and(|index| index != current) => {
                ChatOutcome::Outdated
            }
            ChatOp::Read {
                ref person, offset, ..
            } => {
                ChatOutcome::Read(self.move_marker(name, person, |topic, side| topic.mark_read(side, offset)))
            }
            ChatOp::Adopt {
                side,
                record,
                read,
                created,
            } => {
                if self.take_old_marker(name, side.into(), record)
                    && created == current
                    && !mutant::is_broken(Mutant::AdoptionLosesMarker)
                {
                    let offset = self.topics.edit(name, 0, |topic| {
                        topic.mark_read(side.into(), read);
                        topic.markers()[usize::from(side)]
                    });
                    // The person has sent a message since the switch, and its news has waited for this moment.
                    if let Some(people) = people_of(name).filter(|_| offset > read) {
                        self.note_moved_marker(name, &people[usize::from(side)], offset);
                    }
                }
                ChatOutcome::Read(read)
            }
            ChatOp::Send { .. } => unreachable!("a message is no `Command::Mark`"),
        })
    }

    /// Runs `change` on an existing conversation with the side of `person`, and returns that person's marker.
    fn move_marker(&mut self, name: &Arc<str>, person: &str, change: impl FnOnce(&mut Topic, usize)) -> u64 {
        let Some(side) = side_of(name, person) else {
            return 0;
        };
        let (before, offset) = self.topics.edit(name, 0, |topic| {
            let before = topic.markers()[side];
            change(topic, side);
            (before, topic.markers()[side])
        });
        // A marker in the hidden topic could be higher, and news must not go back.
        if offset > before && self.old_marker(name, side).is_none() {
            self.note_moved_marker(name, person, offset);
        }
        offset
    }

    fn note_moved_marker(&mut self, name: &str, person: &str, offset: u64) {
        self.moved_markers.push(News {
            kind: NewsKind::Read,
            channel: name.to_owned(),
            offset,
            user: Some(person.to_owned()),
        });
    }
}
