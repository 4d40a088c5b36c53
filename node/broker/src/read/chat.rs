//! Reads a conversation or a room by its [chat rows](crate::index::ChatView): where its messages lie between the quiet
//! records, and what belongs to them.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use parking_lot::RwLock;
use tokio::time::Instant;
use wiber_protocol::chat::rooms::EXACT_UNREAD;
use wiber_state::{Committed, Filter, Query, Start, State, Topic, Unread, mutant};

use super::fetch::FetchError;
use crate::{
    index::{Amended, ChatView, Damaged},
    platform::{pauses::yield_if_slice_used, runtime},
    replica::Replica,
};

/// How long a read waits for missing locators. Its caller then tries another node.
const LOCATOR_WAIT: Duration = Duration::from_secs(1);

/// One step of a walk covers this many offsets, and the run of quiet records at their edge.
fn step_offsets() -> u64 {
    if mutant::has_tiny_steps() { 4 } else { 512 }
}

/// A topic's chat rows, and the state that says which of their records are stored.
#[derive(Clone)]
pub(crate) struct ChatReader {
    pub rows: ChatView,
    pub created_index: u64,
    name: Arc<str>,
    state: Arc<RwLock<State>>,
}

impl Replica {
    /// Returns `None` for an unknown or deleted topic.
    pub(crate) async fn chat_reader(&self, name: &str) -> Result<Option<ChatReader>, FetchError> {
        let deadline = Instant::now() + LOCATOR_WAIT;
        loop {
            let known = self.index.locators.current();
            {
                let state = self.await_complete_state().await?;
                let Some(topic) = state.topics.existing(name) else {
                    return Ok(None);
                };
                if let Some(rows) = self.index.locators.chat_view(&state, name, topic) {
                    return Ok(Some(ChatReader {
                        rows,
                        created_index: topic.created_index,
                        name: name.into(),
                        state: self.state.clone(),
                    }));
                }
            }
            if !Box::pin(self.await_other_locators(known, deadline)).await {
                return Err(FetchError::Incomplete);
            }
        }
    }

    /// Runs `search` on the blocking pool. A damaged locator is rebuilt, and the search fails as incomplete.
    pub(crate) async fn search_chat<T: Send + 'static>(
        &self,
        reader: &ChatReader,
        search: impl FnOnce(&ChatReader) -> Result<T, Damaged> + Send + 'static,
    ) -> Result<T, FetchError> {
        let reader = reader.clone();
        let index = self.index.clone();
        let searching = move || {
            search(&reader).map_err(|Damaged(locator, damage)| {
                index.report_damaged_locator(&locator, &damage);
                FetchError::Incomplete
            })
        };
        runtime::blocking(searching).await?
    }

    /// Loads the stored records at the sorted `offsets`, until they exceed `max_bytes`. Returns whether it has all.
    pub(crate) async fn load_offsets(
        &self,
        mut query: Query<'_>,
        offsets: &[u64],
        max_bytes: usize,
    ) -> Result<(BTreeMap<u64, Committed>, bool), FetchError> {
        let mut found = BTreeMap::new();
        let mut left = offsets;
        let mut bytes = 0;
        while let (Some(first), Some(last)) = (left.first(), left.last())
            && bytes <= max_bytes
        {
            let is_dense = last - first + 1 == left.len() as u64;
            query.start = Start::AtLeast(*first);
            query.end = last + 1;
            let filter = if is_dense {
                Filter::All
            } else {
                Filter::Offsets(left)
            };
            let (page, unread) = Box::pin(self.query(&Query { filter, ..query }, max_bytes - bytes)).await?;
            left = &left[left
                .partition_point(|offset| *offset < unread.next_offset())
                .max(1)..];
            for mut stored in page {
                bytes += stored.record.size_bytes();
                // Copy the body, because a slice would keep its whole log entry in memory.
                stored.record.body = stored.record.body.to_vec().into();
                found.insert(stored.offset, stored);
            }
        }
        Ok((found, left.is_empty()))
    }

    /// Loads one record. Returns `None` if it is not stored.
    pub(crate) async fn load_offset(&self, name: &str, offset: u64) -> Result<Option<Committed>, FetchError> {
        let query = Query::new(name, Start::AtLeast(offset));
        Ok(self.load_offsets(query, &[offset], 1).await?.0.remove(&offset))
    }

    /// Counts the unread messages up to the offset `last`, for each person with their marker. Adds the work to `cost`.
    pub(crate) async fn count_unread(
        &self,
        name: &str,
        markers: &[(&str, u64)],
        last: u64,
        cost: &mut u64,
    ) -> Result<Vec<u64>, FetchError> {
        let mut counts = Vec::with_capacity(markers.len());
        let mut unknown = Vec::new();
        for (at, &(person, read)) in markers.iter().enumerate() {
            yield_if_slice_used().await;
            let state = self.await_complete_state().await?;
            counts.push(match state.unread(name, person, read, last) {
                Unread::Known(count) => count,
                Unread::Unknown { at_most } => {
                    let has_sent = state.offsets_sent_by(name, person).end > read + 1;
                    unknown.push((at, has_sent.then(|| person.to_owned()), read));
                    at_most
                }
            });
        }
        if unknown.is_empty() {
            return Ok(counts);
        }
        let Some(reader) = Box::pin(self.chat_reader(name)).await? else {
            return Ok(counts);
        };
        let count = move |reader: &ChatReader| {
            let mut steps = Vec::new();
            for (at, sender, read) in unknown {
                let count = reader.count_unread(
                    &mut steps,
                    sender.as_deref(),
                    read + 1..last.min(reader.rows.last) + 1,
                )?;
                if count < EXACT_UNREAD {
                    counts[at] = count;
                }
            }
            Ok(counts)
        };
        let counts = Box::pin(self.search_chat(&reader, count)).await?;
        *cost += reader.rows.cost();
        Ok(counts)
    }
}

/// One step of a walk.
struct Step {
    /// The offsets that the step has covered.
    offsets: Range<u64>,
    /// The stored messages among them that are not quiet, oldest first.
    messages: Vec<Range<u64>>,
}

/// Returns the parts of `offsets` outside the sorted `runs`.
fn outside(offsets: &Range<u64>, runs: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut parts = Vec::new();
    let mut next = offsets.start;
    let first = runs.partition_point(|run| run.end <= offsets.start);
    for run in runs[first..].iter().take_while(|run| run.start < offsets.end) {
        parts.push(next..run.start);
        next = run.end;
    }
    parts.push(next..offsets.end);
    parts.retain(|part| !part.is_empty());
    parts
}

impl ChatReader {
    /// Calls `read` with the topic as it is now. Returns the default if it has been deleted.
    pub(crate) fn with_topic<T: Default>(&self, read: impl FnOnce(&Topic) -> T) -> T {
        let state = self.state.read();
        let topic = state.topics.existing(&self.name);
        topic
            .filter(|topic| topic.created_index == self.created_index)
            .map_or_default(read)
    }

    /// Returns what [`ChatView::keys_of`] does.
    pub(crate) fn keys_of(
        &self,
        target: u64,
        person: &str,
    ) -> Result<BTreeMap<String, Option<u64>>, Damaged> {
        let is_stored = |offset| self.with_topic(|topic| topic.next_stored(offset) == Some(offset));
        self.rows.keys_of(target, person, is_stored)
    }

    /// Like [`ChatView::amendments_of`], without the reactions that have been erased.
    pub(crate) fn amendments_of(
        &self,
        targets: &[u64],
        asking: Option<&str>,
    ) -> Result<Vec<Amended>, Damaged> {
        let mut all = self.rows.amendments_of(targets, asking)?;
        for amended in all.iter_mut().filter(|amended| !amended.reactions.is_empty()) {
            self.with_topic(|topic| {
                for (_, reactions) in amended.reactions.iter_mut().filter(|_| topic.has_gaps()) {
                    reactions.retain(|(offset, _)| topic.next_stored(*offset) == Some(*offset));
                }
            });
            amended.reactions.retain(|(_, reactions)| !reactions.is_empty());
        }
        Ok(all)
    }

    fn step(&self, offsets: Range<u64>) -> Result<Step, Damaged> {
        let quiet = self.rows.quiet_runs(&offsets)?;
        let parts = outside(&offsets, &quiet);
        let messages = self.with_topic(|topic| {
            parts
                .iter()
                .flat_map(|part| topic.stored_ranges(part.clone()))
                .collect()
        });
        let start = quiet.first().map_or(u64::MAX, |run| run.start).min(offsets.start);
        let end = quiet.last().map_or(0, |run| run.end).max(offsets.end);
        Ok(Step {
            offsets: start..end,
            messages,
        })
    }

    /// Covers the last offsets of `offsets`. Returns `None` if none of them is stored.
    fn step_back(&self, offsets: &Range<u64>) -> Result<Option<Step>, Damaged> {
        let last = self
            .with_topic(|topic| topic.previous_stored(offsets.end))
            .filter(|last| *last >= offsets.start);
        last.map(|last| self.step((last + 1).saturating_sub(step_offsets()).max(offsets.start)..last + 1))
            .transpose()
    }

    /// Returns the last `count` of `offsets` that have a message which is not quiet, newest first.
    pub(crate) fn last_messages(&self, mut offsets: Range<u64>, count: usize) -> Result<Vec<u64>, Damaged> {
        offsets.end = offsets.end.min(self.rows.last + 1);
        let mut found = Vec::new();
        while found.len() < count
            && let Some(step) = self.step_back(&offsets)?
        {
            found.extend(
                step.messages
                    .into_iter()
                    .flatten()
                    .rev()
                    .take(count - found.len()),
            );
            offsets.end = step.offsets.start;
        }
        Ok(found)
    }

    /// Returns the first `count` messages from the offset `next` on that are not quiet.
    pub(crate) fn first_messages(&self, mut next: u64, count: usize) -> Result<Vec<u64>, Damaged> {
        let end = self.rows.last + 1;
        let mut found = Vec::new();
        while found.len() < count
            && let Some(first) = self
                .with_topic(|topic| topic.next_stored(next))
                .filter(|first| *first < end)
        {
            let step = self.step(first..end.min(first + step_offsets()))?;
            found.extend(step.messages.into_iter().flatten().take(count - found.len()));
            next = step.offsets.end;
        }
        Ok(found)
    }

    /// Counts the messages among `offsets` that are not quiet and not from `sender`, and stops at [`EXACT_UNREAD`]. `steps`
    /// keeps the walk back from `offsets.end` for the next count.
    fn count_unread(
        &self,
        steps: &mut Vec<Step>,
        sender: Option<&str>,
        offsets: Range<u64>,
    ) -> Result<u64, Damaged> {
        let mut count = 0;
        let mut end = offsets.end;
        let mut taken = 0;
        while count < EXACT_UNREAD && end > offsets.start {
            if taken == steps.len() {
                steps.extend(self.step_back(&(1..end))?);
            }
            let Some(step) = steps.get(taken) else { break };
            let own = match sender.filter(|_| !step.messages.is_empty()) {
                Some(sender) => self.rows.own_runs(sender, &step.offsets)?,
                None => Vec::new(),
            };
            let unread = step
                .messages
                .iter()
                .flat_map(|run| outside(&(run.start.max(offsets.start)..run.end), &own));
            count += unread.map(|run| run.end - run.start).sum::<u64>();
            end = step.offsets.start;
            taken += 1;
        }
        Ok(count)
    }
}
