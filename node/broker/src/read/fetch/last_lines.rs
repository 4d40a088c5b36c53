//! Loads the *lines* of a list of conversations: the sender and the beginning of one message from each of many topics.
//!
//! Pages list again on every message, so the lines are cached. The records that must be read from files share one task
//! of the blocking pool.

use std::io;

use wiber_protocol::chat::{conversation::LastMessage, message::Envelope};
use wiber_state::{Committed, Query, Start};

use super::{
    FetchError,
    page::{Page, Source},
};
use crate::{
    applied::outlines::EntryCache, platform::pauses::yield_if_slice_used, read::live::LiveReader,
    replica::Replica,
};

#[derive(Default)]
pub(crate) struct LoadedLine {
    /// `None` for a quiet message.
    pub line: Option<LastMessage>,
    /// The size of the message's body, or 0 if the line was cached.
    pub read_bytes: usize,
}

/// Where a wanted record is.
enum Lookup {
    Cached(Option<LastMessage>),
    /// The page can read the record from this source.
    InLog(Box<(Page, Source)>),
    /// The record is deleted, or has never existed.
    Missing,
}

impl Replica {
    /// Loads the line of the record at each `(topic, offset)`, in the same order. A record that is not stored gives `None`.
    /// The call holds only one whole record at a time.
    pub(crate) async fn load_lines(
        &self,
        wanted: &[(&str, u64)],
    ) -> Result<Vec<Option<LoadedLine>>, FetchError> {
        let first_index = self.state.read().index.first_index();
        let (mut found, mut on_disk, mut uncached) =
            (Vec::with_capacity(wanted.len()), Vec::new(), Vec::new());
        for (at, &(topic, offset)) in wanted.iter().enumerate() {
            found.push(match self.look_up(topic, offset).await? {
                Lookup::Cached(line) => Some(LoadedLine { line, read_bytes: 0 }),
                Lookup::Missing => None,
                Lookup::InLog(mut read) => {
                    uncached.push(at);
                    yield_if_slice_used().await;
                    if let Some(source) = read.0.add_from_memory(self.log.log(), read.1)? {
                        on_disk.push((at, read.0, source));
                        None
                    } else {
                        cache_line(&read.0.records, &self.outlines)
                    }
                }
            });
        }
        if !on_disk.is_empty() {
            let cache = self.outlines.clone();
            let read = move |reader: &LiveReader| {
                let read_one = |(at, mut page, source): (usize, Page, Source)| {
                    page.add_from_disk(reader, source)?;
                    Ok((at, cache_line(&page.records, &cache)))
                };
                on_disk.into_iter().map(read_one).collect::<io::Result<Vec<_>>>()
            };
            for (at, loaded) in Box::pin(self.read_files(first_index, read))
                .await?
                .unwrap_or_default()
            {
                found[at] = loaded;
            }
        }
        // An ordinary read finds the records that cleaning has moved meanwhile, or that needed a repair.
        uncached.retain(|at| found[*at].is_none());
        for at in uncached {
            let (topic, offset) = wanted[at];
            let (records, _) = Box::pin(self.query(&query_of(topic, offset), 1)).await?;
            found[at] = cache_line(&records, &self.outlines);
        }
        Ok(found)
    }

    async fn look_up(&self, name: &str, offset: u64) -> Result<Lookup, FetchError> {
        let state = self.await_complete_state().await?;
        if let Some(cached) = self.outlines.last_lines.get(name, offset)
            && let Some(topic) = state.topics.get(name)
            && topic.is_stored(offset, cached.log_index)
        {
            return Ok(Lookup::Cached(cached.line.clone()));
        }
        let Some(selection) = state
            .select(&query_of(name, offset))
            .filter(|selection| !selection.is_empty())
        else {
            return Ok(Lookup::Missing);
        };
        let mut page = Page::new(name, selection, 1, self.outlines.clone());
        page.index = Some(self.index.clone());
        let source = page.source(&state);
        Ok(source.map_or(Lookup::Missing, |source| Lookup::InLog(Box::new((page, source)))))
    }
}

fn query_of(topic: &str, offset: u64) -> Query<'_> {
    Query {
        end: offset.saturating_add(1),
        ..Query::new(topic, Start::AtLeast(offset))
    }
}

/// Returns the line of the only record in `records`, if there is one, and caches that line.
fn cache_line(records: &[Committed], cache: &EntryCache) -> Option<LoadedLine> {
    let stored = records.last()?;
    let line = line_of(stored);
    cache.last_lines.put(stored, line.clone());
    Some(LoadedLine {
        line,
        read_bytes: stored.record.body.len(),
    })
}

/// A quiet message has no line.
pub(crate) fn line_of(stored: &Committed) -> Option<LastMessage> {
    let envelope = Some(Envelope::from(&stored.record)).filter(|envelope| !envelope.is_quiet)?;
    let mut last = LastMessage::default();
    last.offset = stored.offset;
    last.logical_time = stored.lamport;
    last.at_ms = stored.record.corrected_us / 1_000;
    last.sender = envelope.user().map(str::to_owned);
    last.set_content(envelope.data());
    Some(last)
}
