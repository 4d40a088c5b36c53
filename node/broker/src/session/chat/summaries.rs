//! Describes conversations and rooms as a list shows them.

use std::sync::Arc;

use wiber_protocol::chat::{
    calls::Summary,
    conversation::{Conversation, LastMessage, people_of, side_of},
    message::Envelope,
    rooms::Right,
};
use wiber_state::{Committed, NewestEdit};

use crate::{
    platform::pauses::yield_if_slice_used,
    read::fetch::{FetchError, line_of},
    replica::Replica,
};

/// Returns what reading a record costs its user. See [`wiber_protocol::chat::calls::Answer::cost`].
pub(crate) fn cost_of(stored: &Committed) -> u64 {
    cost_of_body(stored.record.body.len())
}

fn cost_of_body(bytes: usize) -> u64 {
    1 + bytes as u64 / 1_024
}

/// Returns a row in the list of `person` without its last message, and that message's offset. `None` if the person cannot
/// list the topic.
async fn unloaded(
    replica: &Replica,
    person: &str,
    name: &Arc<str>,
    cost: &mut u64,
) -> Result<Option<(Conversation, Option<u64>)>, FetchError> {
    let found = if side_of(name, person).is_some() {
        (markers(replica, name).await?).and_then(|(summary, last)| Some((summary.for_person(person)?, last)))
    } else {
        let state = replica.await_complete_state().await?;
        let row =
            (state.rooms.participation(name, person)).filter(|row| row.grant.allow.has(Right::Subscribe));
        row.and_then(|row| {
            // The tally stays empty, because the count follows.
            let (summary, last) = state.room_summary(name, u64::MAX - 1, u64::MAX)?;
            let is_visible = |last: &u64| *last > row.access().floor() && row.grant.allow.has(Right::History);
            Some((summary.for_participant(&row), last.filter(is_visible)))
        })
    };
    let Some((mut row, last)) = found else {
        return Ok(None);
    };
    {
        let state = replica.state.read();
        // An import's markers come last. Until then, no badge may count the old messages.
        if state.rooms.is_filling(name) {
            return Ok(None);
        }
        let settings = state.rooms.settings(name, person);
        if let Some(label) = state
            .rooms
            .label(name, settings.and_then(|_| state.last_line(name)))
        {
            label.apply(settings, &mut row);
        }
    }
    row.unread = replica
        .count_unread(name, &[(person, row.read)], row.high_watermark, cost)
        .await?[0];
    Ok(Some((row, last)))
}

pub(crate) async fn unread_of(
    replica: &Replica,
    person: &str,
    name: &Arc<str>,
    cost: &mut u64,
) -> Result<u64, FetchError> {
    Ok(unloaded(replica, person, name, cost)
        .await?
        .map_or(0, |(row, _)| row.unread))
}

/// Describes those of `topics` that `person` can list, and adds the work to `cost`.
pub(crate) async fn rows_of(
    replica: &Replica,
    person: &str,
    topics: &[Arc<str>],
    cost: &mut u64,
) -> Result<Vec<Conversation>, FetchError> {
    let mut rows = Vec::with_capacity(topics.len());
    let mut wanted = Vec::with_capacity(topics.len());
    for topic in topics {
        if let Some((row, last)) = unloaded(replica, person, topic, cost).await? {
            wanted.push(WantedLine {
                topic,
                offset: last.unwrap_or(0),
                end: row.high_watermark,
            });
            rows.push(row);
        }
        yield_if_slice_used().await;
    }
    for (row, last) in rows.iter_mut().zip(last_lines(replica, &wanted, cost).await?) {
        // The wanted record can have been quiet, so that the line is an earlier one.
        let floor = replica.state.read().rooms.access(&row.topic, person).floor();
        row.last = last.filter(|last| last.offset > floor);
    }
    Ok(rows)
}

/// Returns a conversation without its counts and its last message, and that message's offset.
async fn markers(replica: &Replica, name: &Arc<str>) -> Result<Option<(Summary, Option<u64>)>, FetchError> {
    let old = replica.old_markers(name).await?;
    let state = replica.await_complete_state().await?;
    Ok(state.topics.existing(name).map(|topic| {
        let old = old.map(|marker| marker.map_or(0, |marker| marker.read_in(topic.created_index)));
        let summary = Summary {
            topic: name.clone(),
            high_watermark: topic.high_watermark,
            read: [0, 1].map(|side| topic.markers()[side].max(old[side])),
            unread: [0; 2],
            blocks: state.rooms.blocks_in(name),
            last: None,
        };
        (summary, topic.last_line())
    }))
}

/// Returns a conversation without its last message, and that message's offset. `None` for an unknown topic.
pub(crate) async fn counts(
    replica: &Replica,
    name: &Arc<str>,
    cost: &mut u64,
) -> Result<Option<(Summary, Option<u64>)>, FetchError> {
    let Some(((mut summary, last), people)) = markers(replica, name).await?.zip(people_of(name)) else {
        return Ok(None);
    };
    let readers = [0, 1].map(|side| (&*people[side], summary.read[side]));
    let unread = replica
        .count_unread(name, &readers, summary.high_watermark, cost)
        .await?;
    summary.unread = [unread[0], unread[1]];
    Ok(Some((summary, last)))
}

/// Asks for the newest message up to `offset` that is not quiet, with its edits up to the offset `end`.
#[derive(Clone, Copy)]
pub(crate) struct WantedLine<'a> {
    pub topic: &'a str,
    pub offset: u64,
    pub end: u64,
}

pub(crate) async fn last_lines(
    replica: &Replica,
    wanted: &[WantedLine<'_>],
    cost: &mut u64,
) -> Result<Vec<Option<LastMessage>>, FetchError> {
    let places: Vec<_> = wanted.iter().map(|line| (line.topic, line.offset)).collect();
    let mut lines = Vec::with_capacity(wanted.len());
    for (loaded, &wanted) in replica.load_lines(&places).await?.into_iter().zip(wanted) {
        let loaded = loaded.unwrap_or_default();
        *cost += cost_of_body(loaded.read_bytes);
        let mut line = loaded.line;
        if line.is_none() && wanted.offset > 0 {
            line = Box::pin(earlier_line(replica, wanted, cost)).await?;
        }
        if let Some(line) = &mut line {
            let state_edit = replica
                .state
                .read()
                .topics
                .get(wanted.topic)
                .map(|topic| topic.newest_edit(line.offset, wanted.end));
            if let Some(edit) = state_edit.filter(|edit| *edit != NewestEdit::None) {
                Box::pin(apply_edit(replica, wanted, edit, line, cost)).await?;
            }
        }
        lines.push(line);
    }
    Ok(lines)
}

/// The state forgets old quiet messages, and a deletion can make such a message the newest.
async fn earlier_line(
    replica: &Replica,
    wanted: WantedLine<'_>,
    cost: &mut u64,
) -> Result<Option<LastMessage>, FetchError> {
    let Some(reader) = replica.chat_reader(wanted.topic).await? else {
        return Ok(None);
    };
    let offsets = 1..wanted.offset;
    let found = replica
        .search_chat(&reader, |reader| reader.last_messages(offsets, 1))
        .await?;
    let stored = replica
        .load_offset(wanted.topic, found.first().copied().unwrap_or(0))
        .await?;
    *cost += reader.rows.cost() + stored.as_ref().map_or(0, cost_of);
    Ok(stored.as_ref().and_then(line_of))
}

async fn apply_edit(
    replica: &Replica,
    wanted: WantedLine<'_>,
    edit: NewestEdit,
    line: &mut LastMessage,
    cost: &mut u64,
) -> Result<(), FetchError> {
    let target = line.offset;
    let end = wanted.end;
    let offset = match edit {
        NewestEdit::At(offset) => Some(offset),
        NewestEdit::Unknown if let Some(reader) = replica.chat_reader(wanted.topic).await? => {
            replica
                .search_chat(&reader, move |reader| reader.rows.newest_edit(target, end))
                .await?
        }
        _ => None,
    };
    if let Some(stored) = replica.load_offset(wanted.topic, offset.unwrap_or(0)).await? {
        *cost += cost_of(&stored);
        line.set_content(Envelope::from(&stored.record).data());
        line.edited = Some(stored.record.corrected_us / 1_000);
    }
    Ok(())
}
