//! Makes a page of messages as people see them: with their newest data and their reactions, and without quiet records.

use std::collections::BTreeMap;

use wiber_protocol::chat::{
    calls::{Declined, MessagesQuery, PAGE_BYTES, PAGE_MESSAGES, Window},
    message::{Envelope, Message, MessagePage, Reaction},
    rooms::{Access, Right},
};
use wiber_state::{Committed, Start};

use super::{CallError, Calls, extent::Extent, summaries::cost_of};
use crate::{index::Damaged, read::chat::ChatReader, replica::Replica};

/// The size of a message in JSON without its texts, and that of a reaction without its key.
const MESSAGE_BYTES: usize = 112;
const REACTION_BYTES: usize = 40;

/// The messages of a page, before their records are loaded.
#[derive(Default)]
struct Outline {
    /// Oldest first.
    messages: Vec<Outlined>,
    more_before: bool,
    more_after: bool,
}

struct Outlined {
    offset: u64,
    edit: Option<u64>,
    reactions: Vec<Reaction>,
}

/// Finds the messages from the offset `first` on that `window` asks for. Blocks.
fn outline(
    reader: &ChatReader,
    window: Window,
    first: u64,
    limit: usize,
    person: Option<&str>,
) -> Result<Outline, Damaged> {
    // The page lies around `edge`, and takes from each side up to that side's limit.
    let (edge, most_before, most_after) = match window {
        Window::Newest => (u64::MAX, limit, 0),
        Window::Before(offset) => (offset, limit, 0),
        Window::After(offset) => (offset.saturating_add(1), 0, limit),
        Window::Around(offset) => (offset, limit, limit),
    };
    let before = reader.last_messages(first..edge, most_before + 1)?;
    let after = reader.first_messages(edge.max(first), most_after + 1)?;
    let available_after = after.len().min(most_after);
    let count_before = before
        .len()
        .min(most_before)
        .min((limit / 2).max(limit - available_after));
    let count_after = available_after.min(limit - count_before);
    let offsets: Vec<_> = before[..count_before]
        .iter()
        .rev()
        .chain(&after[..count_after])
        .copied()
        .collect();
    let all_amended = reader.amendments_of(&offsets, person)?;
    let messages = offsets.into_iter().zip(all_amended).map(|(offset, amended)| {
        let mut reactions: Vec<_> = amended
            .reactions
            .into_iter()
            .map(|(key, all)| {
                let mut reaction = Reaction::default();
                reaction.key = key;
                reaction.count = all.len() as u64;
                reaction.mine = all.iter().any(|(_, is_mine)| *is_mine);
                reaction
            })
            .collect();
        reactions.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        Outlined {
            offset,
            edit: amended.edit,
            reactions,
        }
    });
    Ok(Outline {
        messages: messages.collect(),
        more_before: before.len() > count_before,
        more_after: after.len() > count_after,
    })
}

impl Outlined {
    /// Returns `None` if the message has been deleted meanwhile.
    fn fill(&self, records: &BTreeMap<u64, Committed>) -> Option<Message> {
        let mut message = Message::new(self.offset, &records.get(&self.offset)?.record);
        if let Some(offset) = self.edit {
            let edit = &records.get(&offset)?.record;
            message.data = Envelope::from(edit).data();
            message.edited = Some(edit.corrected_us / 1_000);
        }
        message.reactions.clone_from(&self.reactions);
        Some(message)
    }
}

impl Outline {
    /// Keeps about half of the messages: those that are nearest to what `window` asks for.
    fn halve(&mut self, window: Window) {
        let len = self.messages.len();
        let kept = len / 2;
        let start = match window {
            Window::Newest | Window::Before(_) => len - kept,
            Window::After(_) => 0,
            Window::Around(offset) => {
                let middle = self.messages.partition_point(|message| message.offset < offset);
                middle.saturating_sub(kept / 2).min(len - kept)
            }
        };
        self.more_before |= start > 0;
        self.more_after |= start + kept < len;
        self.messages.truncate(start + kept);
        self.messages.drain(..start);
    }

    /// Loads the messages. Returns `None` if several of them exceed a page.
    async fn load(
        &self,
        replica: &Replica,
        extent: &Extent<'_>,
        cost: &mut u64,
    ) -> Result<Option<Vec<Message>>, CallError> {
        let mut offsets: Vec<_> = self
            .messages
            .iter()
            .flat_map(|message| [Some(message.offset), message.edit])
            .flatten()
            .collect();
        offsets.sort_unstable();
        let max_bytes = if self.messages.len() > 1 {
            2 * PAGE_BYTES
        } else {
            usize::MAX
        };
        let (records, has_all) = replica
            .load_offsets(extent.query(Start::AtLeast(1), u64::MAX), &offsets, max_bytes)
            .await?;
        let messages: Vec<_> = self
            .messages
            .iter()
            .filter_map(|message| message.fill(&records))
            .collect();
        let fits = has_all
            && (self.messages.len() <= 1 || messages.iter().map(json_bytes).sum::<usize>() <= PAGE_BYTES);
        *cost += records.values().map(cost_of).sum::<u64>();
        Ok(fits.then_some(messages))
    }
}

/// Estimates the size of a text or of bytes as a string in JSON.
pub(super) fn escaped_bytes(content: &[u8]) -> usize {
    let escaped = |byte: u8| match byte {
        b'"' | b'\\' | b'\n' => 2,
        ..b' ' => 6,
        _ => 1,
    };
    str::from_utf8(content).map_or(content.len() * 4 / 3, |text| text.bytes().map(escaped).sum())
}

fn json_bytes(message: &Message) -> usize {
    let reactions = message
        .reactions
        .iter()
        .map(|reaction| REACTION_BYTES + escaped_bytes(reaction.key.as_bytes()));
    MESSAGE_BYTES
        + message.id.len()
        + message.user.as_ref().map_or(0, String::len)
        + escaped_bytes(message.data.as_bytes())
        + reactions.sum::<usize>()
}

impl Calls {
    pub(super) async fn messages(
        &self,
        query: &MessagesQuery,
        cost: &mut u64,
    ) -> Result<MessagePage, CallError> {
        let name = &query.channel;
        self.session.rights.check_read(name)?;
        let replica = self.session.strong_replica().await?;
        self.session.check_keys(name, None)?;
        let extent = || match &query.caller {
            Some(caller) => Extent::for_user(&replica, name, caller, Right::History),
            None => Ok(Extent::new(&replica, &replica.state.read(), name, Access::PLAIN)),
        };
        extent()?;
        let _turn = self.turn_to_read(&self.page_turns).await?;
        let reader = replica.chat_reader(name).await?;
        // The rights must be no older than the newest record of the page.
        let extent = extent()?;
        let holds = match query.window {
            Window::After(offset) if offset > extent.high_watermark => false,
            Window::Before(1..) | Window::After(1..) | Window::Around(1..) => {
                extent.has_offsets_of(&replica, &query.epoch).await?
            }
            _ => true,
        };
        if !holds {
            return Err(Declined::LostPosition.into());
        }
        let mut page = MessagePage::default();
        page.epoch = extent.epoch.to_string();
        let Some(reader) = reader.filter(|reader| Some(reader.created_index) == extent.epoch.created_index())
        else {
            // The topic is missing, or has been created just now.
            page.offset = if extent.newest == 0 {
                extent.high_watermark
            } else {
                extent.log_start_offset - 1
            };
            page.more_after = extent.newest > 0;
            return Ok(page);
        };
        let window = query.window;
        let first = extent.log_start_offset;
        let limit = usize::try_from(query.limit.min(PAGE_MESSAGES)).unwrap_or(0);
        let person = query.caller.as_ref().map(|caller| caller.person.clone());
        let search = move |reader: &ChatReader| outline(reader, window, first, limit, person.as_deref());
        let mut outline = replica.search_chat(&reader, search).await?;
        *cost += reader.rows.cost();
        page.messages = loop {
            match outline.load(&replica, &extent, cost).await? {
                Some(messages) => break messages,
                None => outline.halve(window),
            }
        };
        page.more_before = outline.more_before;
        page.more_after = outline.more_after;
        page.offset = reader.rows.last;
        Ok(page)
    }
}
