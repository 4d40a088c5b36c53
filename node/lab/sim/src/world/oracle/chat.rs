//! A naive model of conversations. It keeps every message, and counts the unread ones one by one. The reference state
//! only tells it which records were stored, and where purges and expiry have left a topic's start.

mod answers;
mod deliveries;

use std::collections::{BTreeMap, BTreeSet};

use wiber_protocol::{
    chat::{
        calls::NewMessage,
        conversation::{people_of, side_of},
        op::{ChatOp, ChatOutcome, HEADER_QUIET},
    },
    record::Record,
    rpc::PublishOutcome,
    topic_op::TopicAction,
};
use wiber_state::{State, Unread};

use super::{Inner, Oracle};
use crate::{count::Count, topic_names::CONVERSATIONS, world::World};

/// The error says which guarantee is broken.
pub(crate) type Verdict = Result<(), String>;

/// The model of each of the [`CONVERSATIONS`].
#[derive(Default)]
pub(crate) struct Chat([Talk; CONVERSATIONS.len()]);

#[derive(Default)]
pub(crate) struct Talk {
    /// What the clients have sent, by id.
    sent: BTreeMap<String, Sent>,
    /// For each side, the highest offset that a client has called seen or read.
    seen: [u64; 2],
    /// All messages from offset 1 on, also the deleted ones.
    messages: Vec<Message>,
    /// The ids of the applied changes to the topic.
    changes: BTreeSet<String>,
    now: Version,
    /// By the index of the log entry after which they hold.
    versions: BTreeMap<u64, Version>,
}

struct Sent {
    message: NewMessage,
    /// The calls that were not refused.
    calls: u64,
    offsets: Vec<u64>,
}

struct Message {
    id: String,
    log_index: u64,
    side: usize,
    is_quiet: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Version {
    /// The newest offset when the conversation was last deleted.
    deleted: u64,
    /// The stored offsets are `trimmed + 1..=end`.
    trimmed: u64,
    end: u64,
    /// The log index by which lists sort.
    listed: u64,
    /// The read markers.
    rows: [u64; 2],
}

impl Version {
    fn exists(&self) -> bool {
        self.end > self.deleted
    }
}

pub(super) fn require(holds: bool, otherwise: impl FnOnce() -> String) -> Verdict {
    holds.then_some(()).ok_or_else(otherwise)
}

fn side(topic: &str, person: &str) -> usize {
    side_of(topic, person).expect("people talk only in their own conversations")
}

impl Talk {
    fn at(&self, index: u64) -> Version {
        let found = self.versions.range(..=index).next_back();
        found.map_or_default(|(_, version)| *version)
    }

    fn between(&self, after: u64, last: u64) -> impl DoubleEndedIterator<Item = (u64, &Message)> {
        (after..last).filter_map(|at| Some((at + 1, self.messages.get(usize::try_from(at).ok()?)?)))
    }

    fn unread(&self, at: &Version, side: usize, read: u64) -> u64 {
        let later = self.between(read.max(at.trimmed), at.end);
        later.filter(|(_, of)| !(of.is_quiet || of.side == side)).count() as u64
    }

    fn advance(&mut self, side: usize, offset: u64) {
        let read = self.now.rows[side].max(offset.min(self.now.end));
        let own = (self.between(read, self.now.end))
            .take_while(|(at, of)| *at > self.now.deleted && of.side == side);
        self.now.rows[side] = read + own.count() as u64;
    }

    fn store(&mut self, log_index: u64, record: &Record) -> Verdict {
        let id = &record.id;
        let offset = self.now.end + 1;
        let sent = self
            .sent
            .get_mut(id)
            .ok_or_else(|| format!("nobody has sent {id}"))?;
        let (new, is_quiet) = (&sent.message, record.header(HEADER_QUIET).is_some());
        require((&record.body, is_quiet) == (&new.body, new.is_quiet), || {
            format!("{id} has changed")
        })?;
        require(sent.calls > 0, || format!("{id} is stored after its refusal"))?;
        require(record.extras().chat_op.is_some(), || {
            format!("{id} moves no marker")
        })?;
        let (side, seen) = (
            side(&new.topic, &new.person),
            new.seen.as_ref().map(|seen| seen.offset),
        );
        require(seen < Some(offset), || {
            format!("{id} has seen offsets that do not exist")
        })?;
        require(sent.offsets.is_empty() || seen.is_none(), || {
            format!("{id} is stored twice, at {:?} and {offset}", sent.offsets)
        })?;
        sent.offsets.push(offset);
        self.messages.push(Message {
            id: id.clone(),
            log_index,
            side,
            is_quiet,
        });
        self.now.end = offset;
        self.seen[side] = self.seen[side].max(seen.unwrap_or(offset));
        if !is_quiet {
            self.now.listed = log_index;
        }
        self.advance(side, seen.unwrap_or(offset));
        Ok(())
    }

    fn delete(&mut self) {
        self.now = Version {
            deleted: self.now.end,
            listed: self.messages.last().map_or(0, |last| last.log_index),
            rows: [0; 2],
            ..self.now
        };
    }

    fn compare(&self, state: &State, name: &str, index: u64) -> Verdict {
        let (model, topic) = (self.at(index), state.topics.existing(name));
        let end = topic.map(|topic| topic.high_watermark);
        require(end == model.exists().then_some(model.end), || {
            format!("the end is {end:?}")
        })?;
        let Some(topic) = topic else { return Ok(()) };
        for (side, read) in topic.markers().into_iter().enumerate() {
            require(read >= model.rows[side], || {
                format!("marker {side} is lost or has moved back to {read}")
            })?;
            let mut unseen = self.between(self.seen[side], model.rows[side]);
            require(
                read == model.rows[side] && unseen.all(|(_, of)| of.side == side),
                || format!("marker {side} at {read} has passed an unseen message"),
            )?;
            let person = &people_of(name).expect("the topic is a conversation")[side];
            let found = state.unread(name, person, read, model.end);
            let expected = self.unread(&model, side, read);
            let is_right = match found {
                Unread::Known(count) => count == expected,
                Unread::Unknown { at_most } => expected <= at_most,
            };
            require(is_right, || {
                format!("side {side} has {found:?} unread messages instead of {expected}")
            })?;
        }
        Ok(())
    }
}

impl Chat {
    pub(crate) fn talk(&mut self, topic: &str) -> &mut Talk {
        let at = CONVERSATIONS.iter().position(|name| *name == topic);
        &mut self.0[at.expect("people talk only in the listed conversations")]
    }

    pub(super) fn end_entry(&mut self, index: u64, reference: &State) {
        for (name, talk) in CONVERSATIONS.iter().zip(&mut self.0) {
            talk.now.trimmed = reference.topics.log_start_offset(name) - 1;
            if talk.at(index) != talk.now {
                talk.versions.insert(index, talk.now);
            }
        }
    }

    /// Compares the rows of a node, which has applied the entry `index`, with the model.
    pub(super) fn compare(&self, world: &World, who: &str, state: &State, index: u64) {
        for (name, talk) in CONVERSATIONS.iter().zip(&self.0) {
            if let Err(text) = talk.compare(state, name, index) {
                let model = talk.at(index);
                world.fail(format!(
                    "in {name} on {who} after entry {index}, {text}; the log gives {model:?}"
                ));
            }
        }
    }
}

impl Inner {
    /// Applies a committed record to the model. Returns false if it is not about the conversations.
    pub(super) fn apply_to_chat(
        &mut self,
        world: &World,
        index: u64,
        record: &Record,
        outcome: PublishOutcome,
    ) -> bool {
        let extras = record.extras();
        let name = &*record.topic;
        if !CONVERSATIONS.contains(&name) {
            return false;
        }
        let talk = self.chat.talk(name);
        match (outcome, extras.chat_op.as_deref()) {
            (PublishOutcome::Published { offset, .. }, _) => {
                self.window.remember(name, &record.id, offset);
                let verdict = talk.store(index, record);
                verdict.unwrap_or_else(|text| world.fail(format!("in {name} at entry {index}, {text}")));
            }
            (PublishOutcome::TopicChanged { .. } | PublishOutcome::Sweeping { .. }, _)
                if talk.changes.insert(record.id.clone()) =>
            {
                self.window.remember(name, &record.id, 0);
                if matches!(extras.topic_op, Some(TopicAction::Delete)) {
                    world.count(Count::ChatDeleted);
                    talk.delete();
                }
            }
            (PublishOutcome::Chat(ChatOutcome::Outdated), _) => world.count(Count::ChatOutdated),
            (_, Some(ChatOp::Read { person, offset, .. })) if talk.now.exists() => {
                talk.advance(side(name, person), *offset);
            }
            _ => {}
        }
        true
    }
}

impl Oracle {
    pub(crate) fn with_chat<T>(&self, what: impl FnOnce(&mut Chat) -> T) -> T {
        what(&mut self.0.lock().chat)
    }

    /// Returns the newest entry that a node was seen to apply, if the oracle has applied it too.
    pub(crate) fn current_index(&self) -> Option<u64> {
        let log = &self.0.lock().log;
        log.is_current().then_some(log.applied)
    }
}
