//! Exports the messages of one chat, each with its newest data and with the names of those who have reacted.

use std::ops::ControlFlow;

use wiber_protocol::chat::{
    export::{Line, MessageLine, NamedReaction},
    message::{Envelope, Event},
    rooms::Right,
};
use wiber_state::{Committed, Query, Start};

use super::{Chat, Cursor, Export, PAGE_BYTES};
use crate::{index::Amended, read::fetch::FetchError, session::chat::summaries::cost_of};

/// One step reads this many records, of any kind.
const RECORDS_AT_ONCE: usize = 512;

impl Export<'_> {
    /// Returns the offset up to which the chat's messages are hidden from the person.
    fn floor(&self, name: &str) -> u64 {
        let access = self
            .person
            .map(|person| self.replica.state.read().rooms.access(name, person));
        access.map_or(0, |access| {
            if access.permits(Right::History, true) {
                access.floor()
            } else {
                u64::MAX
            }
        })
    }

    pub(super) async fn add_messages(&mut self, chat: Chat, after: u64) -> Result<Cursor, FetchError> {
        let after = after.max(self.floor(&chat.name));
        let reader = self.replica.chat_reader(&chat.name).await?;
        let Some(reader) = reader.filter(|reader| reader.created_index == chat.created && after < chat.end)
        else {
            return Ok(Cursor::Chats { after: chat.name });
        };
        let query = Query {
            end: chat.end.saturating_add(1),
            created_index: Some(chat.created),
            limit: RECORDS_AT_ONCE as u64,
            ..Query::new(&chat.name, Start::AtLeast(after + 1))
        };
        let mut messages = Vec::new();
        let mut last = chat.end;
        let mut visited = 0;
        let mut bytes = 0;
        let mut cost = 0;
        let mut visit = |mut stored: Committed| {
            let offset = stored.offset;
            visited += 1;
            cost += cost_of(&stored);
            bytes += stored.record.body.len();
            if Event::of(&stored.record).is_none() {
                // Copy the body, because a slice would keep its whole log entry in memory.
                stored.record.body = stored.record.body.to_vec().into();
                messages.push(stored);
            }
            if visited < RECORDS_AT_ONCE && bytes < PAGE_BYTES {
                return ControlFlow::Continue(());
            }
            last = offset;
            ControlFlow::Break(())
        };
        self.replica.visit_forwards(query, &mut visit).await?;
        self.cost += cost;
        let offsets: Vec<_> = messages.iter().map(|message| message.offset).collect();
        let all_amended = self
            .replica
            .search_chat(&reader, move |reader| reader.amendments_of(&offsets, None))
            .await?;
        for (message, amended) in messages.iter().zip(all_amended) {
            self.add_message(message, amended).await?;
            if self.bytes >= PAGE_BYTES {
                last = message.offset;
                break;
            }
        }
        Ok(Cursor::Messages { chat, after: last })
    }

    async fn add_message(&mut self, message: &Committed, amended: Amended) -> Result<(), FetchError> {
        let channel = &*message.record.topic;
        let of_reactions = amended
            .reactions
            .iter()
            .flat_map(|(_, all)| all)
            .map(|(offset, _)| *offset);
        let mut offsets: Vec<_> = of_reactions.chain(amended.edit).collect();
        offsets.sort_unstable();
        let query = Query::new(channel, Start::AtLeast(1));
        let (records, _) = self.replica.load_offsets(query, &offsets, usize::MAX).await?;
        let user_at = |offset: &u64| Some(Envelope::from(&records.get(offset)?.record).user()?.to_owned());
        let reactions = amended.reactions.into_iter().map(|(key, all)| {
            let users: Vec<_> = all.iter().filter_map(|(offset, _)| user_at(offset)).collect();
            NamedReaction {
                key,
                count: users.len(),
                users,
            }
        });
        let edit = amended.edit.and_then(|offset| records.get(&offset));
        let envelope = Envelope::from(&message.record);
        let data = Envelope::from(&edit.unwrap_or(message).record).data();
        self.add(&Line::Message(MessageLine {
            channel,
            offset: message.offset,
            id: envelope.given_id(),
            user: envelope.person(),
            time: message.record.corrected_us / 1_000,
            data: &data,
            encoding: data.encoding(),
            quiet: envelope.is_quiet,
            edited: edit.map(|edit| edit.record.corrected_us / 1_000),
            reactions: reactions.filter(|reaction| reaction.count > 0).collect(),
        }));
        Ok(())
    }
}
