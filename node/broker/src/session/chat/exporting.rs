//! Writes conversations and rooms as lines (`wiber_protocol::chat::export`), one page at a time.
//!
//! Each chat has the messages that it had when its first line was written. The chats are not of one moment.

mod messages;

use std::{collections::BTreeSet, ops::Bound, sync::Arc};

use serde::{Deserialize, Serialize};
use wiber_protocol::chat::{
    calls::Declined,
    conversation::{people_of, side_of},
    export::{ChatLine, ExportPage, Line, PAUSE_LINE, ParticipantLine, RESUME_LINE},
    import::check_chat,
    rooms::Right,
};
use wiber_state::State;

use super::{CallError, Calls};
use crate::{platform::pauses::yield_if_slice_used, replica::Replica};

/// A page ends after this size, after this many steps, or after reading records of this cost. Edits and reactions are
/// read, but add no line.
const PAGE_BYTES: usize = 256 << 10;
const PAGE_STEPS: usize = 1_024;
const PAGE_COST: u64 = 8_192;
/// The state's lock is held for this many rows or topics.
const ROWS_AT_ONCE: usize = 256;

/// Where an export goes on.
#[derive(Serialize, Deserialize)]
enum Cursor {
    Chats {
        after: String,
    },
    Participants {
        chat: Chat,
        after: Option<String>,
    },
    Messages {
        chat: Chat,
        after: u64,
    },
    /// After the blocked person and the blocker.
    Blocks {
        after: (String, String),
    },
    End,
}

impl Cursor {
    fn is_within_chat(&self) -> bool {
        matches!(self, Self::Participants { .. } | Self::Messages { .. })
    }
}

#[derive(Serialize, Deserialize)]
struct Chat {
    name: String,
    created: u64,
    end: u64,
    order: u64,
}

struct Export<'a> {
    replica: &'a Replica,
    /// The person who may see what is exported, and their chats.
    person: Option<&'a str>,
    own_chats: BTreeSet<Arc<str>>,
    lines: Vec<String>,
    bytes: usize,
    cost: u64,
}

impl Calls {
    pub(super) async fn export(
        &self,
        person: Option<&str>,
        after: Option<&str>,
    ) -> Result<ExportPage, CallError> {
        let exporting = self.export_page(person, after);
        if after.is_some() {
            return exporting.await;
        }
        self.audited(("export chats", person.unwrap_or(">"), ""), exporting)
            .await
    }

    async fn export_page(&self, person: Option<&str>, after: Option<&str>) -> Result<ExportPage, CallError> {
        self.session.rights.check_follow(">")?;
        let mut cursor = match after {
            Some(text) => serde_json::from_str(text).map_err(|_| Declined::BadCursor)?,
            None => Cursor::Chats { after: String::new() },
        };
        let replica = self.session.strong_replica().await?;
        let _turn = self.turn_to_read(&self.page_turns).await?;
        let mut export = Export {
            replica: &replica,
            person,
            own_chats: person.map_or_default(|person| chats_of(&replica.state.read(), person)),
            lines: Vec::from_iter(cursor.is_within_chat().then(|| RESUME_LINE.to_owned())),
            bytes: 0,
            cost: 0,
        };
        for _ in 0..PAGE_STEPS {
            cursor = match cursor {
                Cursor::Chats { after } => export.add_next_chat(&after),
                Cursor::Participants { chat, after } => export.add_participants(chat, after.as_deref()),
                Cursor::Messages { chat, after } => export.add_messages(chat, after).await?,
                Cursor::Blocks { after } => export.add_blocks(&after.0, &after.1),
                Cursor::End => break,
            };
            if export.bytes >= PAGE_BYTES || export.cost >= PAGE_COST {
                break;
            }
            yield_if_slice_used().await;
        }
        let mut page = ExportPage::default();
        page.lines = export.lines;
        page.lines
            .extend(cursor.is_within_chat().then(|| PAUSE_LINE.to_owned()));
        if !matches!(cursor, Cursor::End) {
            page.next_after =
                Some(serde_json::to_string(&cursor).expect("a cursor has only strings and numbers"));
        }
        Ok(page)
    }
}

fn chats_of(state: &State, person: &str) -> BTreeSet<Arc<str>> {
    let candidates = state.topics.conversation_index().candidates(person, None, false);
    let conversations = candidates
        .map(|(_, name)| name)
        .filter(|name| side_of(name, person).is_some());
    conversations
        .chain(state.rooms.of_person(person, None))
        .cloned()
        .collect()
}

impl Export<'_> {
    fn add(&mut self, line: &Line<'_>) {
        let text = serde_json::to_string(line).expect("a message has only valid JSON");
        self.bytes += text.len();
        self.lines.push(text);
    }

    fn add_next_chat(&mut self, after: &str) -> Cursor {
        let state = self.replica.state.read();
        let later = (Bound::Excluded(after), Bound::Unbounded);
        let names: Vec<_> = match self.person {
            Some(_) => self.own_chats.range::<str, _>(later).take(1).cloned().collect(),
            None => state
                .topics
                .starting_at(later.0)
                .map(|(name, _)| name.clone())
                .take(16)
                .collect(),
        };
        let is_whole_chat = |name: &&Arc<str>| state.is_chat(name) && !state.rooms.is_filling(name);
        let found = names.iter().filter(is_whole_chat).find_map(|name| {
            let topic = state.topics.existing(name)?;
            Some(Chat {
                name: name.to_string(),
                created: topic.created_index,
                end: topic.high_watermark,
                order: state.listed_index(name)?,
            })
        });
        let Some(chat) = found else {
            return match names.last() {
                Some(last) => Cursor::Chats {
                    after: last.to_string(),
                },
                None => Cursor::Blocks {
                    after: Default::default(),
                },
            };
        };
        // No user can see another spelling of a conversation, and no import takes it.
        if check_chat(&chat.name).is_err() {
            return Cursor::Chats { after: chat.name };
        }
        let line = ChatLine {
            channel: &chat.name,
            data: state.rooms.data(&chat.name),
            end: chat.end,
            order: chat.order,
        };
        let is_room = state.rooms.is_room(&chat.name);
        self.add(&if is_room {
            Line::Room(line)
        } else {
            Line::Conversation(line)
        });
        Cursor::Participants { chat, after: None }
    }

    /// Adds a participant with their settings, which only they may see.
    fn add_participant<'a>(&mut self, state: &'a State, mut line: ParticipantLine<'a>) {
        let is_own = self.person.is_none_or(|person| person == line.user);
        if let Some(settings) = state.rooms.settings(line.channel, line.user).filter(|_| is_own) {
            line.muted = settings.muted;
            line.hidden = state.is_hidden_row(line.channel, line.user);
            line.own = settings.own.as_ref();
        }
        self.add(&Line::Participant(line));
    }

    fn add_participants(&mut self, chat: Chat, after: Option<&str>) -> Cursor {
        let replica = self.replica;
        let state = replica.state.read();
        let channel = &*chat.name;
        let sees_others = self
            .person
            .is_none_or(|person| state.rooms.access(channel, person).permits(Right::Presence, true));
        let asking = self.person;
        let is_shown = |user: &str| sees_others || asking == Some(user);
        if let Some((people, topic)) = people_of(channel).zip(state.topics.existing(channel)) {
            let sides = if people[0] == people[1] { 1 } else { 2 };
            for (user, read) in people
                .iter()
                .zip(topic.markers())
                .take(sides)
                .filter(|(user, _)| is_shown(user))
            {
                self.add_participant(
                    &state,
                    ParticipantLine {
                        channel,
                        user,
                        read,
                        ..ParticipantLine::default()
                    },
                );
            }
        }
        let mut last = None;
        for (user, row) in state.rooms.participants(channel, after).take(ROWS_AT_ONCE) {
            last = Some(user.to_string());
            let place = state.room_place(channel, user).map(|(index, _)| index);
            let line = ParticipantLine {
                channel,
                user,
                allow: Some(row.grant.allow),
                history: Some(row.grant.history),
                joined_after: Some(row.joined_after),
                read: row.read,
                order: place.filter(|place| *place > chat.order),
                ..ParticipantLine::default()
            };
            if is_shown(user) {
                self.add_participant(&state, line);
            }
        }
        match last {
            Some(_) => Cursor::Participants { chat, after: last },
            None => Cursor::Messages { chat, after: 0 },
        }
    }

    fn add_blocks(&mut self, last_other: &str, last_user: &str) -> Cursor {
        let replica = self.replica;
        let rooms = &replica.state.read().rooms;
        let blocks: Vec<_> = match self.person {
            Some(person) => rooms
                .blocked_by(person, Some(last_other))
                .map(|other| (&**other, person))
                .take(ROWS_AT_ONCE)
                .collect(),
            None => rooms
                .blocks_after(last_other, last_user)
                .map(|(other, user)| (&**other, &**user))
                .take(ROWS_AT_ONCE)
                .collect(),
        };
        for &(other, user) in &blocks {
            self.add(&Line::Block { user, other });
        }
        blocks
            .last()
            .map_or(Cursor::End, |&(other, user)| Cursor::Blocks {
                after: (other.to_owned(), user.to_owned()),
            })
    }
}
