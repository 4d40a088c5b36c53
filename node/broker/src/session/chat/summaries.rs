//! Describes conversations and rooms as a list shows them.

use std::{ops::ControlFlow, sync::Arc};

use wiber_protocol::{
    chat::{
        calls::{PAGE_MESSAGES, Summary},
        conversation::{Conversation, HEADER_SENDER, LastMessage, check_person, side_of, split_sender},
        rooms::{Participation, Right, RoomSummary},
    },
    record::Record,
};
use wiber_state::{Committed, Query, Start};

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

/// Returns the person who has sent a message, if it names one.
pub(crate) fn sender_of(record: &Record) -> Option<&str> {
    let text = str::from_utf8(&record.body).unwrap_or_default();
    let (sender, _) = split_sender(text, &record.topic, record.header(HEADER_SENDER));
    sender.filter(|sender| check_person(sender).is_ok())
}

/// A conversation or a room without its last message.
enum Unloaded {
    Conversation(Summary),
    Room(RoomSummary, Participation),
}

/// Returns a topic in the list of `person`, and the offset of its last line. `None` if the person cannot list it.
async fn unloaded(
    replica: &Replica,
    person: &str,
    name: &Arc<str>,
) -> Result<Option<(Unloaded, Option<u64>)>, FetchError> {
    if side_of(name, person).is_some() {
        return Ok(
            (counts(replica, name).await?).map(|(summary, last)| (Unloaded::Conversation(summary), last))
        );
    }
    let state = replica.await_complete_state().await?;
    let row = (state.rooms.participation(name, person)).filter(|row| row.grant.allow.has(Right::Subscribe));
    Ok(row.and_then(|row| {
        let (summary, last) = state.room_summary(name, row.read, u64::MAX)?;
        let last = last.filter(|last| *last > row.access().floor());
        Some((Unloaded::Room(summary, row), last))
    }))
}

impl Unloaded {
    fn with_last(self, last: Option<LastMessage>, person: &str) -> Option<Conversation> {
        match self {
            Self::Conversation(summary) => Summary { last, ..summary }.for_person(person),
            Self::Room(summary, row) => Some(RoomSummary { last, ..summary }.for_participant(&row)),
        }
    }
}

pub(crate) async fn unread_of(replica: &Replica, person: &str, name: &Arc<str>) -> Result<u64, FetchError> {
    Ok(match unloaded(replica, person, name).await? {
        Some((Unloaded::Conversation(summary), _)) => {
            side_of(name, person).map_or(0, |side| summary.unread[side])
        }
        Some((Unloaded::Room(summary, row), _)) => summary.tally.unread(&row, summary.high_watermark),
        None => 0,
    })
}

/// Describes those of `topics` that `person` can list, and adds the work to `cost`.
pub(crate) async fn rows_of(
    replica: &Replica,
    person: &str,
    topics: &[Arc<str>],
    cost: &mut u64,
) -> Result<Vec<Conversation>, FetchError> {
    let (mut rows, mut wanted) = (Vec::with_capacity(topics.len()), Vec::with_capacity(topics.len()));
    for topic in topics {
        if let Some((row, last)) = unloaded(replica, person, topic).await? {
            rows.push(row);
            wanted.push((&**topic, last.unwrap_or(0)));
        }
        yield_if_slice_used().await;
    }
    let lines = last_lines(replica, &wanted, cost).await?;
    Ok(rows
        .into_iter()
        .zip(lines)
        .filter_map(|(row, last)| row.with_last(last, person))
        .collect())
}

/// Returns a conversation without its last message, and that message's offset. `None` for an unknown topic.
pub(crate) async fn counts(
    replica: &Replica,
    name: &Arc<str>,
) -> Result<Option<(Summary, Option<u64>)>, FetchError> {
    let old = replica.old_markers(name).await?;
    let state = replica.await_complete_state().await?;
    Ok(state.topics.existing(name).map(|topic| {
        let old = old.map(|marker| marker.map_or(0, |marker| marker.read_in(topic.created_index)));
        let read = [0, 1].map(|side| topic.markers()[side].max(old[side]));
        let summary = Summary {
            topic: name.clone(),
            high_watermark: topic.high_watermark,
            read,
            unread: [0, 1].map(|side| topic.unread(side, read[side])),
            blocks: state.rooms.blocks_in(name),
            last: None,
        };
        (summary, topic.last_line())
    }))
}

/// Loads the last line of each `(topic, offset)`: the newest message up to that offset that is not quiet.
pub(crate) async fn last_lines(
    replica: &Replica,
    wanted: &[(&str, u64)],
    cost: &mut u64,
) -> Result<Vec<Option<LastMessage>>, FetchError> {
    let mut lines = vec![None; wanted.len()];
    let loaded = replica.load_lines(wanted).await?;
    for ((last, found), &(topic, end)) in lines.iter_mut().zip(loaded).zip(wanted) {
        let mut take = |line: Option<LastMessage>, of_record: u64| {
            (*last, *cost) = (line, *cost + of_record);
            if last.is_some() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        let found = found.unwrap_or_default();
        // The state forgets old quiet messages, and a deletion can make such a message the newest.
        if take(found.line, cost_of_body(found.read_bytes)).is_continue() && end > 0 {
            let query = Query {
                end,
                limit: PAGE_MESSAGES,
                ..Query::new(topic, Start::AtLeast(1))
            };
            Box::pin(replica.visit_backwards(query, &mut |stored| take(line_of(&stored), cost_of(&stored))))
                .await?;
        }
    }
    Ok(lines)
}
