//! Lists and watches a person's conversations. A list has only the topics that the session's user may read.

mod hidden;
mod markers;
mod news;
mod removals;

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::sleep;
use wiber_protocol::{
    conversation::{
        Conversation, ConversationPage, HEADER_SENDER, LastMessage, MARKERS_TOPIC, MAX_CONVERSATIONS,
        marker_key, people_of, side_of, sorted_topic, split_sender,
    },
    line::{Consistency, ConversationQuery},
};
use wiber_state::{Committed, State};

pub use self::hidden::NotStored;
use super::{AccessError, ReadError, Session};
use crate::{
    applied::patterns::{PatternWatch, Scope},
    platform::pauses::yield_if_slice_used,
    read::fetch::FetchError,
    replica::Replica,
};

const PREVIEW_CHARS: usize = 200;
/// The number of conversations whose last messages are loaded at once. Each load can hold a whole log entry.
const MAX_CONCURRENT_LOADS: usize = 5;
/// A watch collects changes for this long before it rebuilds its list. So a busy conversation causes at most 20 rebuilds per
/// second.
const WATCH_PAUSE: Duration = Duration::from_millis(50);

/// A watch on a person's conversations. It holds one page of the list, and updates the page when a conversation
/// changes.
pub struct ConversationWatch {
    session: Session,
    query: ConversationQuery,
    changes: PatternWatch,
    /// The newest page.
    pub page: ConversationPage,
}

impl ConversationWatch {
    /// Waits until [`Self::page`] has changed.
    pub async fn changed(&mut self) -> Result<(), ReadError> {
        self.query.consistency = Consistency::Local;
        loop {
            // The wait cannot fail, because `changes` holds the sender.
            drop(self.changes.changed.changed().await);
            sleep(WATCH_PAUSE).await;
            self.changes.take_first_match();
            let page = Box::pin(self.session.conversations(&self.query)).await?;
            if (&page.conversations, &page.next_after) != (&self.page.conversations, &self.page.next_after) {
                self.page = page;
                return Ok(());
            }
        }
    }
}

impl Session {
    /// Lists a person's conversations, and watches them for changes. The watch starts before the list is read, so that
    /// no change in between is missed.
    pub async fn watch_conversations(
        &self,
        query: ConversationQuery,
    ) -> Result<ConversationWatch, ReadError> {
        let replica = self.broker.serving_replica().map_err(AccessError::from)?;
        let scope = Scope::Person(query.person.as_str().into());
        let changes = replica.watermarks.watch_patterns(vec![(scope, ">".to_owned())]);
        let page = self.conversations(&query).await?;
        Ok(ConversationWatch {
            session: self.clone(),
            query,
            changes,
            page,
        })
    }

    /// Returns one page of a person's conversations, newest first.
    pub async fn conversations(&self, query: &ConversationQuery) -> Result<ConversationPage, ReadError> {
        let is_own = |topic: &str| side_of(topic, &query.person).is_some();
        let replica = self.replica_at_consistency(query.consistency, is_own).await?;
        let mut page = ConversationPage::empty(query.consistency);
        let mut topics = Vec::new();
        if let Some(topic) = &query.topic {
            self.check_reader(topic)?;
            topics.push((0, Arc::from(topic.as_str())));
        } else {
            let limit = usize::try_from(query.limit.clamp(1, MAX_CONVERSATIONS)).unwrap_or(1);
            let mut after = query
                .place()
                .map(|(log_index, topic)| (log_index, Arc::from(topic)));
            while topics.len() <= limit {
                let step: Vec<_> = (replica
                    .state
                    .read()
                    .topics
                    .conversation_index()
                    .candidates(&query.person, after))
                .take(limit + 1)
                .map(|(log_index, topic)| (log_index, topic.clone()))
                .collect();
                after = step.get(limit).cloned();
                topics.extend(
                    step.into_iter()
                        .filter(|(_, topic)| is_own(topic) && self.check_reader(topic).is_ok()),
                );
                if after.is_none() {
                    break;
                }
                yield_if_slice_used().await;
            }
            if topics.len() > limit {
                topics.truncate(limit);
                page.next_after = topics
                    .last()
                    .map(|(log_index, topic)| format!("{log_index}-{topic}"));
            }
        }
        for some in topics.chunks(MAX_CONCURRENT_LOADS) {
            let loads: Vec<_> = some
                .iter()
                .map(|(_, topic)| describe(&replica, topic, &query.person))
                .collect();
            for found in join_all(loads).await {
                page.conversations.extend(found?);
            }
        }
        Ok(page)
    }
}

/// A snapshot of a conversation's offsets, taken from the replicated state.
struct ConversationExtent {
    origin: u64,
    log_start_offset: u64,
    high_watermark: u64,
    records: u64,
    last: Option<u64>,
    /// The offsets of the two people's records in [`MARKERS_TOPIC`].
    markers: [Option<u64>; 2],
}

impl ConversationExtent {
    fn from_state(state: &State, name: &str) -> Option<Self> {
        let (topic, markers) = (state.topics.existing(name)?, state.topics.get(MARKERS_TOPIC));
        Some(Self {
            origin: topic.created_index,
            log_start_offset: topic.log_start_offset,
            high_watermark: topic.high_watermark,
            records: topic.records(),
            last: topic.previous_stored(u64::MAX),
            markers: [0, 1]
                .map(|side| Some(markers?.table()?.current_value(&marker_key(name, side))?.offset)),
        })
    }

    /// Returns a conversation's offsets, and how far each of its two people has read. `None` for an unknown topic.
    async fn with_markers(replica: &Replica, name: &str) -> Result<Option<(Self, [u64; 2])>, FetchError> {
        let mut missed = None;
        loop {
            let Some(extent) = Self::from_state(&*replica.await_complete_state().await?, name) else {
                return Ok(None);
            };
            let loaded = replica
                .load_all(MARKERS_TOPIC, extent.markers.into_iter().flatten().collect())
                .await?;
            let read = extent.markers.map(|marker| match marker {
                Some(at) => loaded
                    .get(&at)
                    .map(|marker| markers::offset_in(&marker.record.body, extent.origin)),
                None => Some(0),
            });
            // Return if both read markers were found. Otherwise retry: a marker can be missing because a newer marker
            // replaced it during the read.
            if let [Some(first), Some(second)] = read {
                return Ok(Some((extent, [first, second])));
            }
            if missed.replace(extent.markers) == Some(extent.markers) {
                return Err(std::io::Error::other("a read marker is missing from the log").into());
            }
        }
    }
}

async fn describe(replica: &Replica, topic: &str, person: &str) -> Result<Option<Conversation>, FetchError> {
    let (Some(people), Some((extent, read))) = (
        people_of(topic),
        ConversationExtent::with_markers(replica, topic).await?,
    ) else {
        return Ok(None);
    };
    let (own, other) = (usize::from(people[0] != person), usize::from(people[1] != person));
    let last = replica.load_all(topic, extent.last.into_iter().collect()).await?;
    let mut found = Conversation::default();
    (found.topic, found.with) = (topic.to_owned(), people[other].to_string());
    (found.sorted_topic, found.high_watermark) = (sorted_topic(topic), extent.high_watermark);
    (found.read, found.read_by_other) = (read[own], read[other]);
    let passed = found.read.max(extent.log_start_offset - 1);
    found.unread = extent
        .last
        .unwrap_or(0)
        .saturating_sub(passed)
        .min(extent.records);
    found.last = last.values().next().map(preview);
    Ok(Some(found))
}

fn preview(
    Committed {
        record,
        offset,
        lamport,
        ..
    }: &Committed,
) -> LastMessage {
    let header = record.headers.iter().find(|(name, _)| name == HEADER_SENDER);
    let text = str::from_utf8(&record.body).ok();
    let (sender, message) = split_sender(
        text.unwrap_or_default(),
        &record.topic,
        header.map(|(_, name)| &**name),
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
