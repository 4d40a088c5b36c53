//! Takes a person out of all rooms and blocks, and deletes what they wrote in rooms, in steps.
//!
//! One notice deletes all messages that a step has found, so that an erasure fits the reserve of a full disk.

use std::{ops::ControlFlow, time::Duration};

use tokio::time::Instant;
use wiber_protocol::{
    chat::{
        message::{Envelope, Event, EventKind, Reacted},
        op::{AmendmentCheck, ChatChange, ChatOp, ChatOutcome, Erasure, HEADER_ERASED},
        rooms::Erased,
    },
    record::Record,
    rpc::PublishOutcome,
};
use wiber_state::{Committed, Query, Rooms, Start, mutant};

use super::{CallError, Calls, NotStored, deleting::count_notices, rooms::refusal, summaries::cost_of};
use crate::{read::chat::ChatReader, replica::Replica, rights::ClusterRight};

/// One request of an erasure begins no further step after this time.
const ERASURE_TIME: Duration = Duration::from_millis(500);
/// One step reads no further record after this time, once it has read records of `MIN_COST_PER_STEP`. So a slow disk does
/// not multiply the notices.
const STEP_TIME: Duration = Duration::from_millis(250);
const MIN_COST_PER_STEP: u64 = 8_192;
/// One step deletes at most this many messages. That bounds the work of `apply`.
const MESSAGES_PER_STEP: usize = 32_768;
/// One step takes back at most this many reactions one by one.
const REACTIONS_PER_STEP: usize = 256;

/// The messages of a person that one step has found in a room.
struct Found {
    /// Only the newest message, whose notice deletes all.
    messages: Vec<Committed>,
    /// The offsets of the older messages, which get no notice of their own.
    earlier: Vec<u64>,
    /// How many of the records are edits and reactions.
    amendments: u64,
    /// Some of the reactions that are on, as `(offset, target, key)`.
    reactions: Vec<(u64, u64, String)>,
    /// The step has read all records below this offset.
    below: u64,
}

async fn find_messages(replica: &Replica, query: Query<'_>, person: &str) -> Result<Found, CallError> {
    let most = if mutant::has_tiny_steps() {
        3
    } else {
        MESSAGES_PER_STEP
    };
    let until = Instant::now() + STEP_TIME;
    let mut found = Found {
        messages: Vec::new(),
        earlier: Vec::new(),
        amendments: 0,
        reactions: Vec::new(),
        below: query.end,
    };
    let mut cost = 0;
    let mut visit = |mut message: Committed| {
        cost += cost_of(&message);
        let offset = message.offset;
        let envelope = Envelope::from(&message.record);
        if envelope.person() == Some(person) {
            if let Some(event) = envelope.event.filter(|event| event.amended().is_some()) {
                found.amendments += 1;
                let reacted = Reacted::from_body(&message.record.body)
                    .filter(|reacted| reacted.on && event.kind == EventKind::Reacted);
                let reacted = reacted.filter(|_| found.reactions.len() < REACTIONS_PER_STEP);
                found
                    .reactions
                    .extend(reacted.map(|reacted| (offset, event.target, reacted.key)));
            }
            if let Some(older) = found.messages.pop() {
                found.earlier.push(older.offset);
            }
            // The body would keep its whole log entry in memory.
            message.record.body = bytes::Bytes::new();
            found.messages.push(message);
        }
        let has_time = cost < MIN_COST_PER_STEP || Instant::now() < until;
        if has_time && found.messages.len() + found.earlier.len() < most {
            return ControlFlow::Continue(());
        }
        found.below = offset + 1;
        ControlFlow::Break(())
    };
    replica.visit_forwards(query, &mut visit).await?;
    Ok(found)
}

impl Calls {
    pub(super) async fn erase(&self, person: &str, messages: bool) -> Result<Erased, CallError> {
        let erasing = async {
            if let Err(denied) = self.session.rights.check_cluster(ClusterRight::Operate) {
                // A login that may erase conversations needs no further right for a person who has nothing else.
                let has_more = messages
                    || self.session.rights.check_follow(">").is_err()
                    || self
                        .session
                        .strong_replica()
                        .await?
                        .state
                        .read()
                        .rooms
                        .names(person);
                return if has_more {
                    Err(denied.into())
                } else {
                    Ok(Erased::default())
                };
            }
            let (until, mut erased) = (Instant::now() + ERASURE_TIME, Erased::default());
            let mut surveyed = "".into();
            loop {
                let replica = self.session.strong_replica().await?;
                // The survey comes first, because another erasure's survey can add rooms of this person.
                erased.more = self.erase_some_rows(&replica, person, &mut erased).await?
                    || messages
                        && (self.survey_some(&replica, &mut surveyed).await?
                            || self.erase_some_messages(&replica, person, &mut erased).await?);
                if !erased.more || Instant::now() >= until {
                    return Ok(erased);
                }
            }
        };
        self.audited(
            ("erase user", person, if messages { "messages" } else { "" }),
            erasing,
        )
        .await
    }

    /// Returns false if the person is in no room and no block, and has no settings.
    async fn erase_some_rows(
        &self,
        replica: &Replica,
        person: &str,
        erased: &mut Erased,
    ) -> Result<bool, CallError> {
        if !replica.state.read().rooms.names(person) {
            return Ok(false);
        }
        let records = vec![self.change_record(
            "",
            ChatChange::Erase {
                person: person.into(),
            },
        )];
        match self.session.commit_change(replica, records).await?[0] {
            PublishOutcome::Chat(ChatOutcome::Erased { rooms, blocks }) => {
                erased.rooms += rooms;
                erased.blocks += blocks;
                Ok(true)
            }
            outcome => Err(refusal(outcome)),
        }
    }

    /// Returns false if no room is left in which the person may have written. The state remembers the progress.
    async fn erase_some_messages(
        &self,
        replica: &Replica,
        person: &str,
        erased: &mut Erased,
    ) -> Result<bool, CallError> {
        let (room, offsets, created) = {
            let state = replica.state.read();
            let mut rooms = state.rooms.left_behind(person).peekable();
            let Some(first) = rooms.peek().map(|(room, _)| *room) else {
                return Ok(false);
            };
            let found =
                rooms
                    .filter(|(room, _)| !state.rooms.is_filling(room))
                    .find_map(|(room, offsets)| {
                        Some((room.clone(), offsets, state.topics.deletable(room)?.created_index))
                    });
            let obstacle = if state.rooms.is_filling(first) {
                "is being imported; finish the import, or delete its topic"
            } else {
                "has the setting deny_delete"
            };
            found.ok_or_else(|| NotStored::Refused(format!("the room {first} {obstacle}")))?
        };
        let query = Query {
            end: offsets.end,
            created_index: Some(created),
            ..Query::new(&room, Start::AtLeast(offsets.start))
        };
        let found = find_messages(replica, query, person).await?;
        if !found.messages.is_empty() {
            // One entry has both, so that no reaction ends for some readers only.
            let mut records = self
                .take_back_reactions(replica, &room, &found, person, created)
                .await?;
            let taken_back = records.len();
            records.extend(self.notices(&found, person, created));
            let outcomes = self.session.commit_change(replica, records).await?;
            let stored = count_notices(outcomes.into_iter().skip(taken_back))?;
            if stored == 0 {
                // Somebody else has deleted the newest message. The next step finds the older ones again.
                return Ok(true);
            }
            erased.messages += stored + found.earlier.len() as u64 - found.amendments;
        }
        let wiped = ChatChange::Wiped {
            person: person.into(),
            below: found.below,
            created,
        };
        self.change(&room, wiped, |_| false).await?;
        Ok(true)
    }

    /// Returns events that end a person's reactions, and name nobody. A reader who misses one learns from the notice after them that
    /// it must load the room again.
    async fn take_back_reactions(
        &self,
        replica: &Replica,
        room: &str,
        found: &Found,
        person: &str,
        created: u64,
    ) -> Result<Vec<Record>, CallError> {
        let mut reactions = found.reactions.clone();
        reactions.retain(|(_, target, _)| found.earlier.binary_search(target).is_err());
        if reactions.is_empty() {
            return Ok(Vec::new());
        }
        let Some(reader) = replica.chat_reader(room).await? else {
            return Ok(Vec::new());
        };
        let person = person.to_owned();
        let search = move |reader: &ChatReader| {
            let mut still_on = Vec::new();
            for (offset, target, key) in reactions {
                if reader.keys_of(target, &person)?.get(&key) == Some(&Some(offset)) {
                    still_on.push((target, key));
                }
            }
            Ok(still_on)
        };
        let still_on = replica.search_chat(&reader, search).await?;
        let stamper = self.session.broker.stamper();
        let records = still_on.into_iter().map(|(target, key)| {
            let kind = EventKind::Reacted;
            let body = Reacted { key, on: false }.to_data().body_from_backend("");
            let mut record = stamper.record(&stamper.moment(), room.into(), None, body);
            record.id.insert_str(0, kind.id_prefix());
            record.headers = Event { kind, target }.headers();
            record.binary_safe = true;
            let check = AmendmentCheck {
                created,
                is_by_sender: false,
                seen: None,
                reactions_end: None,
                notice_target: found.messages.last().map(|newest| newest.offset),
            };
            record.extras.get_or_insert_default().chat_op = Some(Box::new(ChatOp::Amend(check)));
            record
        });
        Ok(records.collect())
    }

    fn notices(&self, found: &Found, person: &str, created: u64) -> Vec<Record> {
        let notices = found.messages.iter().map(|message| {
            let mut notice = self.notice(message, created);
            // A device that was away must not recover past a reaction that is missing.
            if found.earlier.is_empty() && found.amendments == 0 {
                return notice;
            }
            let target = message.offset;
            let count = found.earlier.len() + 1;
            notice.headers.push((HEADER_ERASED.to_owned(), count.to_string()));
            notice.body = format!(r#"{{"deleted":{target},"erased":{count}}}"#).into();
            notice.extras.get_or_insert_default().set_erasure(Erasure {
                earlier: found.earlier.iter().copied().collect(),
                author: Rooms::author_hash(person),
            });
            notice
        });
        notices.collect()
    }
}
