//! Loads one record from each of many topics, such as the last messages for a list of conversations.
//!
//! Pages list again on every message, so the records are cached. Those that must be read from files share one task of
//! the blocking pool.

use std::{io, sync::Arc};

use bytes::Bytes;
use wiber_state::{Committed, Query, Start};

use super::{
    FetchError,
    page::{Page, Source},
};
use crate::{
    applied::outlines::EntryCache, platform::pauses::yield_if_slice_used, read::live::LiveReader,
    replica::Replica,
};

/// Where a wanted record is.
enum Lookup {
    Cached(Arc<Committed>),
    /// The page can read the record from this source.
    InLog(Box<(Page, Source)>),
    /// The record is deleted, or has never existed.
    Missing,
}

impl Replica {
    /// Loads the record at each `(topic, offset)`, and returns what `view` makes of it, in the same order. A record that
    /// is not stored gives `None`. The call holds only one whole record at a time.
    pub(crate) async fn load_one_of_each<T: Send + 'static>(
        &self,
        wanted: &[(&str, u64)],
        view: fn(&Committed) -> T,
    ) -> Result<Vec<Option<T>>, FetchError> {
        let first_index = self.state.read().index.first_index();
        let (mut found, mut on_disk, mut uncached) =
            (Vec::with_capacity(wanted.len()), Vec::new(), Vec::new());
        for (at, &(topic, offset)) in wanted.iter().enumerate() {
            found.push(match self.look_up(topic, offset).await? {
                Lookup::Cached(committed) => Some(view(&committed)),
                Lookup::Missing => None,
                Lookup::InLog(mut read) => {
                    uncached.push(at);
                    yield_if_slice_used().await;
                    if let Some(source) = read.0.add_from_memory(self.log.log(), read.1)? {
                        on_disk.push((at, read.0, source));
                        None
                    } else {
                        view_and_cache(read.0.records, view, &self.outlines)
                    }
                }
            });
        }
        if !on_disk.is_empty() {
            let cache = self.outlines.clone();
            let read = move |reader: &LiveReader| {
                let read_one = |(at, mut page, source): (usize, Page, Source)| {
                    page.add_from_disk(reader, source)?;
                    Ok((at, view_and_cache(page.records, view, &cache)))
                };
                on_disk.into_iter().map(read_one).collect::<io::Result<Vec<_>>>()
            };
            for (at, viewed) in Box::pin(self.read_files(first_index, read))
                .await?
                .unwrap_or_default()
            {
                found[at] = viewed;
            }
        }
        // An ordinary read finds the records that cleaning has moved meanwhile, or that needed a repair.
        uncached.retain(|at| found[*at].is_none());
        for at in uncached {
            let (topic, offset) = wanted[at];
            let (records, _) = Box::pin(self.query(&query_of(topic, offset), 1)).await?;
            found[at] = view_and_cache(records, view, &self.outlines);
        }
        Ok(found)
    }

    async fn look_up(&self, name: &str, offset: u64) -> Result<Lookup, FetchError> {
        let state = self.await_complete_state().await?;
        if let Some(cached) = self.outlines.last_records.get(name, offset)
            && let Some(topic) = state.topics.get(name)
            && topic.is_stored(offset, cached.log_id.index)
        {
            return Ok(Lookup::Cached(cached));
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

/// Returns the view of the only record in `records`, if there is one, and caches that record.
fn view_and_cache<T>(
    mut records: Vec<Committed>,
    view: fn(&Committed) -> T,
    cache: &EntryCache,
) -> Option<T> {
    let mut committed = records.pop()?;
    // Copy the body, because the original slice would keep its whole log entry in memory.
    committed.record.body = Bytes::copy_from_slice(&committed.record.body);
    let viewed = view(&committed);
    cache.last_records.put(committed);
    Some(viewed)
}
