//! Describes conversations as a list shows them.

use std::{ops::ControlFlow, sync::Arc};

use wiber_protocol::{
    calls::{PAGE_MESSAGES, Summary},
    chat_op::HEADER_QUIET,
    conversation::{HEADER_SENDER, LastMessage, split_sender},
};
use wiber_state::{Committed, Query, Start};

use crate::{platform::pauses::yield_if_slice_used, read::fetch::FetchError, replica::Replica};

const PREVIEW_CHARS: usize = 200;

/// Returns what reading a record costs its user. See [`wiber_protocol::calls::Answer::cost`].
pub(crate) fn cost_of(stored: &Committed) -> u64 {
    1 + stored.record.body.len() as u64 / 1_024
}

/// Returns a conversation without its last message, and that message's offset. `None` for an unknown topic.
pub(crate) async fn counts(
    replica: &Replica,
    name: &Arc<str>,
) -> Result<Option<(Summary, Option<u64>)>, FetchError> {
    let old = replica.old_markers(name).await?;
    Ok(replica
        .await_complete_state()
        .await?
        .topics
        .existing(name)
        .map(|topic| {
            let old = old.map(|marker| marker.map_or(0, |marker| marker.read_in(topic.created_index)));
            let read = [0, 1].map(|side| topic.markers()[side].max(old[side]));
            let summary = Summary {
                topic: name.clone(),
                high_watermark: topic.high_watermark,
                read,
                unread: [0, 1].map(|side| topic.unread(side, read[side])),
                last: None,
            };
            (summary, topic.last_line())
        }))
}

/// Describes those of `topics` that exist, and adds the work to `cost`.
pub(crate) async fn summaries(
    replica: &Replica,
    topics: &[Arc<str>],
    cost: &mut u64,
) -> Result<Vec<Summary>, FetchError> {
    let (mut rows, mut wanted) = (Vec::with_capacity(topics.len()), Vec::with_capacity(topics.len()));
    for topic in topics {
        if let Some((row, last)) = counts(replica, topic).await? {
            rows.push(row);
            wanted.push((&**topic, last.unwrap_or(0)));
        }
        yield_if_slice_used().await;
    }
    let loaded = replica.load_one_of_each(&wanted, line_and_cost).await?;
    for ((row, found), (topic, end)) in rows.iter_mut().zip(loaded).zip(wanted) {
        let mut take = |(line, of_record): (Option<LastMessage>, u64)| {
            (row.last, *cost) = (line, *cost + of_record);
            if row.last.is_some() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        // The state forgets the quiet messages that both people have read, and a deletion can make such a message the newest.
        if take(found.unwrap_or_default()).is_continue() && end > 0 {
            let query = Query {
                end,
                limit: PAGE_MESSAGES,
                ..Query::new(topic, Start::AtLeast(1))
            };
            Box::pin(replica.visit_backwards(query, &mut |stored| take(line_and_cost(&stored)))).await?;
        }
    }
    Ok(rows)
}

/// A quiet message has no line.
fn line_and_cost(stored: &Committed) -> (Option<LastMessage>, u64) {
    (
        stored
            .record
            .header(HEADER_QUIET)
            .is_none()
            .then(|| preview(stored)),
        cost_of(stored),
    )
}

fn preview(
    Committed {
        record,
        offset,
        lamport,
        ..
    }: &Committed,
) -> LastMessage {
    let text = str::from_utf8(&record.body).ok();
    let (sender, message) = split_sender(
        text.unwrap_or_default(),
        &record.topic,
        record.header(HEADER_SENDER),
    );
    let mut last = LastMessage::default();
    (last.offset, last.logical_time, last.at_ms) = (*offset, *lamport, record.corrected_us / 1_000);
    last.sender = sender.map(str::to_owned);
    last.text = text.map(|_| match message.char_indices().nth(PREVIEW_CHARS) {
        Some((end, _)) => format!("{}…", &message[..end]),
        None => message.to_owned(),
    });
    last
}
