//! Reading the records of all topics that match a pattern, in log order.

use std::{io, sync::Arc};

use wiber_protocol::{entry::Entry, pattern::Pattern, upkeep::Copied};
use wiber_state::{
    MatchedEntry, MatchingLookup, RetentionStep, State, TopicDirectory,
    mutant::{self, Mutant},
};

use super::{Committed, FetchError, decode_accepted_records, entry_in_memory, invalid_data_error};
use crate::{platform::runtime, read::live::LiveReader, replica::Replica};

/// The number of bytes that one step of a log scan reads. The log is scanned where the index cannot find the matches.
const SCAN_BYTES: usize = 128 << 10;
/// One step of a log scan stops decoding entries once it has this many records. Decoding more would be wasted: records
/// that do not fit into the reader's page are read again for the next page.
const SCAN_RECORDS: usize = 512;

/// A reader's position in the log. The reader continues at `next_index`, and skips records with Lamport times up to
/// `lamport`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPlace {
    pub next_index: u64,
    pub lamport: u64,
    /// Up to and including this run of retention, nothing that the reader needs was deleted.
    pub(super) checked: Option<RetentionStep>,
}

/// The result of one search for records of matching topics. It lists either log `entries` that must still be read, or
/// `records` that are already loaded. If both lists are empty, the reader is at the end of the log.
#[derive(Default)]
pub(crate) struct Matches {
    /// Log entries in order. Some of their records may be deleted.
    pub entries: Vec<MatchedEntry>,
    /// Records that are already loaded, in order. They come from the log, or from a copy that log cleaning made.
    pub records: Vec<Committed>,
    /// The position in the log at which the next search starts.
    pub next: u64,
    /// Whether `next` is the end of the log.
    pub is_end: bool,
}

impl LogPlace {
    /// Returns whether the reader can continue without calling [`Replica::find_matches`] first. It cannot if records
    /// that it needs might be gone: retention has run since the last check, or `state` is not readable.
    pub(crate) fn is_checked(&self, state: &State) -> bool {
        self.checked == state.upkeep.ages.expired && state.is_readable()
    }
}

impl Replica {
    /// Finds the next records after `place` whose topics match `pattern`. Searches up to `limit` log entries, and
    /// advances `place` over the parts of the log that have no match.
    ///
    /// # Errors
    /// Returns [`FetchError::OutOfRange`] if retention may have deleted records that the reader needs. The error's
    /// bounds are Lamport times, not offsets.
    pub(crate) async fn find_matches(
        &self,
        pattern: &Pattern,
        place: &mut LogPlace,
        limit: usize,
    ) -> Result<Matches, FetchError> {
        loop {
            self.check_retention(pattern, place).await?;
            if let Some(mut found) = self.search(pattern, place.next_index, limit).await? {
                found.records.retain(|committed| !self.is_orphan(committed));
                found.records.retain(|committed| {
                    let topic = &*committed.record.topic;
                    let is_visible =
                        !wiber_state::is_hidden(topic) || mutant::is_broken(Mutant::NotesMatchPatterns);
                    committed.lamport > place.lamport && pattern.includes(topic) && is_visible
                });
                let state = self.state.read();
                if !place.is_checked(&state) {
                    continue;
                }
                state.drop_deleted_entries(&mut found.entries);
                if !found.entries.is_empty() || !found.records.is_empty() {
                    return Ok(found);
                }
                place.next_index = found.next;
                if found.is_end {
                    return Ok(found);
                }
            } else {
                tokio::task::yield_now().await;
                continue;
            }
            place.next_index = Box::pin(self.skip_unmatched(pattern, place.next_index)).await?;
            tokio::task::yield_now().await;
        }
    }

    /// Returns the address from which to search for `pattern` instead of `from`, because the locators have no matching
    /// record before it.
    async fn skip_unmatched(&self, pattern: &Pattern, from: u64) -> io::Result<u64> {
        let locators = self.index.locators.current();
        let entries = {
            let state = self.state.read();
            let start = from.max(state.index.first_index());
            let gaps = locators.gaps(start..state.next_index());
            let end = gaps.first().map_or(state.next_index(), |gap| gap.start);
            let lacks_copies = from < start && state.upkeep.chunks.has_any_in(end..=u64::MAX);
            // After a restart, a locator can lack the records that entries beyond the state have moved or deleted.
            let is_ahead =
                (locators.intact.iter()).any(|locator| Some(locator.coverage.applied) > state.applied);
            if start >= end || lacks_copies || is_ahead || state.has_many_candidates(pattern) {
                return Ok(from);
            }
            start..end
        };
        let (index, pattern) = (self.index.clone(), pattern.clone());
        runtime::blocking(move || index.next_address(&locators, &pattern, from, entries)).await
    }

    /// Does one step of the search. A step covers one index segment, one chunk (a block of records that log cleaning
    /// has copied) or a few log entries. The caller must still filter the returned `records` by topic. Returns `None`
    /// if old log entries were deleted during the step.
    async fn search(
        &self,
        pattern: &Pattern,
        from: u64,
        limit: usize,
    ) -> Result<Option<Matches>, FetchError> {
        let (found, first_index, uncleaned, end) = {
            let state = self.await_complete_state().await?;
            let found = state.find_matching(pattern, from, limit);
            (
                found,
                state.index.first_index(),
                state.upkeep.chunks.uncleaned,
                state.next_index(),
            )
        };
        let of_entries = move |(entries, next)| Matches {
            entries,
            next,
            is_end: next >= end,
            records: Vec::new(),
        };
        let of_records = move |live: Vec<Copied>, next| Matches {
            records: live.into_iter().filter_map(Committed::from_copy).collect(),
            ..of_entries((Vec::new(), next))
        };
        let is_in_memory = matches!(found, MatchingLookup::Here { .. });
        let wanted = pattern.clone();
        let read = move |reader: &LiveReader| {
            Ok(match found {
                MatchingLookup::Here { entries, next } => of_entries((entries, next)),
                MatchingLookup::InSegment(tables) => {
                    of_entries(reader.index.contents_of(tables)?.find_matching_entries(
                        &wanted,
                        from.max(uncleaned),
                        limit,
                    ))
                }
                MatchingLookup::InChunk(chunk) => {
                    of_records(reader.live_records_in_chunk(chunk)?, chunk.last_index + 1)
                }
                MatchingLookup::Unindexed { first, last } => {
                    let (entries, mut live) = (reader.entries(first, last, SCAN_BYTES)?, Vec::new());
                    let mut next = first;
                    for entry in &entries {
                        live.extend(reader.live_records_in_entry(entry)?);
                        next += 1;
                        if live.len() >= SCAN_RECORDS {
                            break;
                        }
                    }
                    of_records(live, next)
                }
            })
        };
        if is_in_memory {
            return Ok(Some(read(&self.live_reader())?));
        }
        Ok(self.read_files(first_index, read).await?)
    }

    /// Returns the matching records of a log entry, or `None` if the entry is not in memory.
    pub(crate) fn matches_in_memory(
        &self,
        matched: &MatchedEntry,
    ) -> Result<Option<Vec<Committed>>, FetchError> {
        let Some(bytes) = entry_in_memory(self.log.log(), matched.note.log_index) else {
            return Ok(None);
        };
        let entry = Entry::decode_stored(bytes).map_err(invalid_data_error)?;
        if matched.topics.len() < TopicDirectory::MIN_TOPICS
            && let Some(directory) = self
                .outlines
                .directory(&entry, &matched.note)
                .map_err(invalid_data_error)?
        {
            let topics = matched.topics.iter().map(|(topic, base)| (&**topic, *base));
            return Ok(Some(directory.records(topics).map_err(invalid_data_error)?));
        }
        Ok(Some(expand_matched(&entry, matched)?))
    }

    /// Reads log entries from files and returns the matching records of each entry. Stops when the entries reach
    /// `max_bytes`, but reads at least one. Returns an empty list if the entries were deleted in the meantime.
    pub(crate) async fn read_matches_from_disk(
        &self,
        entries: Vec<MatchedEntry>,
        max_bytes: usize,
    ) -> Result<Vec<Vec<Committed>>, FetchError> {
        let first = entries.first().map_or(0, |matched| matched.note.log_index);
        let read = move |reader: &LiveReader| {
            let indexes: Vec<u64> = entries.iter().map(|matched| matched.note.log_index).collect();
            let read = reader.entries_at(&indexes, max_bytes)?;
            read.iter()
                .zip(&entries)
                .map(|(entry, matched)| expand_matched(entry, matched))
                .collect()
        };
        Ok(self.read_files(first, read).await?.unwrap_or_default())
    }
}

fn expand_matched(entry: &Entry, matched: &MatchedEntry) -> io::Result<Vec<Committed>> {
    let mut next: Vec<u64> = matched.topics.iter().map(|(_, base)| *base).collect();
    // Cache the last lookup as `(topic, index in matched.topics)`, because consecutive records often share a topic.
    let mut last: Option<(Arc<str>, usize)> = None;
    let offset = |topic: &Arc<str>| {
        let at = match &last {
            Some((known, at)) if known == topic => *at,
            _ => {
                let found = matched
                    .topics
                    .binary_search_by(|(name, _)| name.cmp(topic))
                    .ok()?;
                last = Some((topic.clone(), found));
                found
            }
        };
        next[at] += 1;
        Some(next[at] - 1)
    };
    decode_accepted_records(entry, &matched.note, offset).map_err(invalid_data_error)
}
