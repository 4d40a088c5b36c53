//! The *locators* say where in the log each record lies. They are the only way to an old record of a topic in log
//! format 8, and take almost no memory.
//!
//! Each locator covers a range of log entries, and has their rows sorted by topic and offset (`row.rs`, `sorted.rs`).
//! New locators are small and stay in memory. `upkeep/locators.rs` makes them from the log, and merges them into ever
//! larger files, as in a log-structured merge tree (O'Neil and others, 1996). So a search reads a few files at any age.
//!
//! A locator also has *chat rows* (`chat.rs`), which find quiet records, and the edits and reactions of a message.
//!
//! Locators are local. They are not replicated or backed up, `apply` never reads them, and a node rebuilds a missing or
//! damaged one from its log.

mod chat;
mod files;
mod locator;
mod merge;
mod row;
mod set;
mod sorted;
mod withdrawn;

use std::{
    cmp::Reverse,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use wiber_protocol::{pattern::Pattern, record::Record, rpc::PublishOutcome};
use wiber_state::{State, Topic};

use self::chat::{RecentChatRows, Source};
pub(super) use self::files::entries_in_name;
pub(crate) use self::{
    chat::{Amended, ChatRows, ChatView, Damaged},
    locator::{AllRows, Coverage, Locator, Surveyed},
    merge::{Destination, Merge},
    row::{Row, Spot, TopicKey},
    set::LocatorSet,
};
use super::Index;

/// A search for a pattern's next record gives up after visiting this many topics.
const MAX_VISITED_TOPICS: usize = 16_384;
/// New entries are scanned at the latest when they have this size. The log keeps several times as much in memory, so
/// the scan need not read them from the disk.
const GROWTH_BYTES: u64 = 8 << 20;
/// Each topic of an entry needs a row of its own, and counts as this many bytes. That keeps the scans of a chat small.
const TOPIC_GROWTH_BYTES: u64 = 512;

#[derive(Default)]
pub(crate) struct Locators {
    current: watch::Sender<Arc<LocatorSet>>,
    /// Notified when somebody waits for entries that have no locator.
    pub wanted: Notify,
    /// Notified each time that the applied entries have grown by [`GROWTH_BYTES`].
    pub grown: Notify,
    applied_bytes: AtomicU64,
    recent_chat: Mutex<RecentChatRows>,
}

impl Locators {
    pub(crate) fn count_applied(&self, entry_bytes: usize, topic_count: usize) {
        let bytes = entry_bytes as u64 + topic_count as u64 * TOPIC_GROWTH_BYTES;
        let before = self.applied_bytes.fetch_add(bytes, Relaxed);
        if before % GROWTH_BYTES + bytes >= GROWTH_BYTES {
            self.grown.notify_one();
        }
    }

    /// Notes the chat rows of the entry that `state` has just applied. Returns what the caller should drop once it has
    /// unlocked the state.
    pub(crate) fn add_applied(
        &self,
        state: &State,
        records: &[Record],
        outcomes: &[PublishOutcome],
    ) -> Vec<impl Send + use<>> {
        let mut recent = self.recent_chat.lock();
        recent.add_entry(state, records, outcomes);
        recent.take_located(|| {
            self.current
                .borrow()
                .intact
                .last()
                .map_or(0, |newest| newest.entries().end)
        })
    }

    /// Returns the chat rows of a topic as of `state`. Returns `None` while some entries lack their locators.
    pub(crate) fn chat_view(&self, state: &State, name: &str, topic: &Topic) -> Option<ChatView> {
        let (first_recent, recent) = self.recent_chat.lock().up_to(state);
        let set = self.current();
        // A cut has deleted the rows of the originals. The copies lie before it, and only locators have their rows.
        let end = first_recent.max(state.upkeep.cut_entry.unwrap_or(0));
        let needed = topic.created_index.max(state.index.first_index())..end;
        if set.first_index > state.index.first_index() || !needed.is_empty() && !set.gaps(needed).is_empty() {
            return None;
        }
        let locators = set.starting_at(topic.created_index).iter();
        let locators = locators
            .filter(|locator| locator.entries().start <= topic.last_log_index || locator.coverage.has_copies);
        Some(ChatView {
            topic: TopicKey::new(name, topic.created_index),
            sources: (locators.cloned().map(Source::Locator))
                .chain(recent.into_iter().map(Source::Recent))
                .collect(),
            last: topic.high_watermark,
            steps: Arc::default(),
        })
    }

    pub(crate) fn current(&self) -> Arc<LocatorSet> {
        self.current.borrow().clone()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Arc<LocatorSet>> {
        self.current.subscribe()
    }

    /// Stops using the intact blocks of damaged locators, because their open files keep their disk space.
    pub(crate) fn close_damaged(&self) {
        if !self.current().damaged.is_empty() {
            self.edit(|set| set.damaged.clear());
        }
    }

    fn edit<T>(&self, change: impl FnOnce(&mut LocatorSet) -> T) -> T {
        let mut result = None;
        // Keep the old set until the lock is released. Dropping it can close a deleted file, which takes long.
        let mut old = None;
        self.current.send_modify(|set| {
            old = Some(set.clone());
            result = Some(change(Arc::make_mut(set)));
        });
        drop(old);
        result.expect("the change has run")
    }
}

/// The records that a reader wants to locate.
pub(crate) struct WantedRows {
    pub topic: TopicKey,
    /// From the entry that created the topic to the last one that wrote to it.
    pub addresses: Range<u64>,
    pub offsets: Range<u64>,
    /// The entry that is likely to hold the first record. Its locator is searched first.
    pub likely_entry: u64,
    /// About the most rows that are taken from each locator.
    pub limit: usize,
}

/// Rows of one topic, sorted by their last offsets. A record has a row for its original and for each copy.
pub(crate) struct FoundRows(Vec<Row>);

impl FoundRows {
    /// Returns the row with the newest copy of the stored record at `offset`.
    pub(crate) fn containing(&self, offset: u64) -> Option<&Row> {
        let later = &self.0[self.0.partition_point(|row| row.placed.offsets.end <= offset)..];
        let first = later.iter().position(|row| row.placed.offsets.start <= offset)?;
        let containing = later[first..]
            .iter()
            .take_while(|row| row.placed.offsets.start <= offset);
        containing.max_by_key(|row| row.placed.entry)
    }
}

impl Index {
    /// Returns rows of the first wanted offsets. If `set` has the row of the very first one, it is among them. Blocks.
    pub(crate) fn find_rows(&self, set: &LocatorSet, wanted: &WantedRows) -> FoundRows {
        let mut rows = Vec::new();
        let newest_first = set.starting_at(wanted.addresses.start).iter().rev();
        let likely = set.starting_at(wanted.likely_entry).first();
        let others = newest_first.filter(|other| likely.is_none_or(|likely| !Arc::ptr_eq(likely, other)));
        for locator in likely.into_iter().chain(others).chain(&set.damaged) {
            if locator.entries().start >= wanted.addresses.end && !locator.coverage.has_copies {
                continue;
            }
            match locator.rows(&wanted.topic, &wanted.offsets, wanted.limit) {
                Ok(found) => {
                    let has_first = found
                        .iter()
                        .any(|row| row.placed.offsets.contains(&wanted.offsets.start));
                    rows.extend(found);
                    if has_first {
                        break;
                    }
                }
                Err(damage) => self.report_damaged_locator(locator, &damage),
            }
        }
        rows.sort_by_key(|row| (row.placed.offsets.end, Reverse(row.placed.entry)));
        FoundRows(rows)
    }

    /// Returns the offset of the first record that was written to `topic` in `entries`, or `Ok(None)` if there is none.
    /// Fails if the locators cannot tell. Blocks.
    pub(crate) fn first_offset_in(
        &self,
        topic: &TopicKey,
        entries: Range<u64>,
    ) -> Result<Option<u64>, Unlocated> {
        let set = self.locators.current();
        let gap = set.gaps(entries.clone()).first().map(|gap| gap.start);
        for locator in set.overlapping(entries.start..gap.unwrap_or(entries.end)) {
            match locator.row_since(topic, entries.start) {
                Ok(Some(row)) => return Ok(Some(row.placed.offsets.start)),
                Ok(None) => {}
                Err(damage) => {
                    self.report_damaged_locator(locator, &damage);
                    return Err(Unlocated);
                }
            }
        }
        gap.map_or(Ok(None), |_| Err(Unlocated))
    }

    /// Returns an address from `from` on before which no topic that matches `pattern` has a record. All records with such
    /// an address must lie in `entries`, as originals or as copies. `set` must cover those entries. Blocks.
    pub(crate) fn next_address(
        &self,
        set: &LocatorSet,
        pattern: &Pattern,
        from: u64,
        entries: Range<u64>,
    ) -> u64 {
        let mut next = entries.end.max(from);
        let mut budget = MAX_VISITED_TOPICS;
        for locator in set.overlapping(entries) {
            if next > from && (locator.entries().start < next || locator.coverage.has_copies) {
                next = next.min(
                    locator
                        .next_address(pattern, from, &mut budget)
                        .unwrap_or_else(|damage| {
                            self.report_damaged_locator(locator, &damage);
                            from
                        }),
                );
            }
        }
        next
    }
}

/// The error of a search in entries that have no locator yet.
pub(crate) struct Unlocated;
