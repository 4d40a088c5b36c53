//! Reads one topic for a subscription: waits for new records and fetches them by offset.

mod keys;
pub(super) mod table;

use tokio::sync::watch;
use wiber_protocol::line::Keys;
use wiber_state::{Committed, FoundEntries, Position, Query, Selection, Start};

use self::keys::FollowedKeys;
use super::{NextRead, PAGE_RECORDS, TableRest};
use crate::{
    read::{
        fetch::FetchError,
        render::{PAGE_BYTES, Page, Renderer, SharedPage},
    },
    replica::Replica,
};

/// How many log entries are looked up in the index at once.
const MAX_LOOKUP_ENTRIES: usize = 32;

/// The position of a subscription to a topic.
pub(in crate::read) struct TopicCursor {
    pub(super) topic: String,
    /// The next offset to deliver.
    next: u64,
    /// If true and the record at `next` is already deleted, a read skips to the oldest stored record. If false, that
    /// read fails.
    follows_start: bool,
    /// The index of the log entry that created the topic, once known. If a read finds a different index, the topic was
    /// deleted and recreated.
    created_index: Option<u64>,
    /// For `SUBSCRIBE --table`: the undelivered part of the table (the newest record of each key). It is delivered
    /// before any new records.
    pub table: Option<TableRest>,
    /// The key filter, if any. Boxed, so that subscriptions without a filter stay small.
    pub(super) keys: Option<Box<FollowedKeys>>,
    pub(super) changed: watch::Receiver<u64>,
}

impl TopicCursor {
    pub(in crate::read) fn new(replica: &Replica, topic: String, keys: Option<Keys>, next: u64) -> Self {
        let keys = keys.map(|keys| Box::new(FollowedKeys::new(replica, &topic, keys)));
        let changed = match &keys {
            Some(keys) => keys.watch.changed.clone(),
            None => replica.watermarks.watch_topic(&topic),
        };
        let state = replica.state.read();
        let known = state.topics.get(&topic).filter(|_| state.has_all_records());
        Self {
            created_index: known.map(|topic| topic.created_index),
            follows_start: false,
            table: None,
            keys,
            changed,
            topic,
            next,
        }
    }

    /// Lets the first read skip to the oldest stored record if the record at the cursor has been deleted. Otherwise
    /// that read would fail.
    pub(in crate::read) fn allow_skip_to_oldest(&mut self) {
        self.follows_start = true;
    }

    pub(super) fn next_read(&self) -> NextRead {
        let table = self.table.as_ref();
        table.map_or(NextRead::Offset(self.next), |table| NextRead::Table {
            first: table.first,
            last: table.last,
        })
    }

    /// Returns the number of records from the cursor to the end of the topic.
    pub(super) fn unread_count(&self, replica: &Replica) -> u64 {
        if self.keys.as_ref().is_some_and(|keys| keys.is_at_end) {
            return 0;
        }
        let state = replica.state.read();
        state
            .topics
            .get(&self.topic)
            .map_or(0, |topic| topic.count(self.next..u64::MAX))
    }

    pub(super) fn describe_position(&self) -> String {
        format!("{} up to offset {}", self.topic, self.next - 1)
    }

    /// Returns the next records and moves the cursor past them. Returns no records at the end of the topic.
    pub(super) async fn records(&mut self, replica: &Replica) -> Result<Vec<Committed>, FetchError> {
        if self.keys.is_some() {
            return Box::pin(self.keyed_records(replica)).await;
        }
        loop {
            let (mut records, unread) = replica.query(&self.query(), PAGE_BYTES).await?;
            self.move_to(&unread);
            let is_end = records.is_empty();
            records.retain(|stored| !replica.is_orphan(stored));
            if is_end || !records.is_empty() {
                return Ok(records);
            }
        }
    }

    /// Returns the next lines and moves the cursor past them. Returns `None` at the end of the topic.
    pub(super) async fn page(
        &mut self,
        replica: &Replica,
        renderer: &Renderer,
    ) -> Result<Option<Page>, FetchError> {
        if self.table.is_some() {
            // Box this future, so that it does not enlarge the future of every subscription.
            return Ok(Page::from_records(
                &Box::pin(self.table_records(replica)).await?,
                renderer,
            ));
        }
        if self.keys.is_some() {
            return Ok(Page::from_records(
                &Box::pin(self.keyed_records(replica)).await?,
                renderer,
            ));
        }
        let applied = Some(replica.state.read())
            .filter(|state| state.is_readable())
            .and_then(|state| state.applied);
        let place = (applied, self.next, self.created_index);
        let can_share = applied.is_some() && !self.follows_start;
        if let Some(shared) = renderer
            .newest
            .lock()
            .as_ref()
            .filter(|shared| can_share && shared.place == place && shared.topic == self.topic)
        {
            self.next = shared.next;
            return Ok(Some(shared.page.clone()));
        }
        if let Some(page) = self.page_from_memory(replica, renderer)? {
            if can_share && self.created_index == place.2 {
                *renderer.newest.lock() = Some(SharedPage {
                    topic: self.topic.clone(),
                    place,
                    next: self.next,
                    page: page.clone(),
                });
            }
            return Ok(Some(page));
        }
        let records = self.records(replica).await?;
        Ok(Page::from_records(&records, renderer))
    }

    /// Returns the query for the next page.
    pub(super) fn query(&self) -> Query<'_> {
        let start = if self.follows_start {
            Start::AtLeast
        } else {
            Start::At
        };
        Query {
            limit: PAGE_RECORDS as u64,
            keys: self.keys.as_ref().map(|followed| &followed.keys),
            // Pass `created_index`, so that the read fails if the topic was deleted and created again. A cursor at
            // offset 1 needs no such check, because offset 1 is also the right position in the new topic.
            created_index: self.created_index.filter(|_| self.next > 1),
            ..Query::new(&self.topic, start(self.next))
        }
    }

    /// Moves forward to `offset`, because the records before it are not wanted.
    pub(super) fn skip_to(&mut self, offset: u64) {
        // Forget `created_index` when leaving offset 1. Reads at that offset do not check it, so it can be outdated,
        // and would then make the next read fail.
        self.created_index = self.created_index.filter(|_| self.next > 1);
        self.next = self.next.max(offset);
    }

    pub(super) fn move_to(&mut self, unread: &Selection) {
        self.next = unread.next_offset();
        self.created_index = unread.created_index;
        self.follows_start = false;
    }

    /// Returns the next lines and moves the cursor past them. Returns `None` if their records are not in memory.
    fn page_from_memory(
        &mut self,
        replica: &Replica,
        renderer: &Renderer,
    ) -> Result<Option<Page>, FetchError> {
        let Some((mut unread, positions)) = self.next_entries(replica) else {
            return Ok(None);
        };
        let mut page = Page::default();
        for position in positions {
            let read = || replica.records_in_memory(&position, &self.topic);
            let Some(lines) = renderer.lines(position.note.log_index, &self.topic, read)? else {
                break;
            };
            let in_entry = position.base_offset..position.base_offset + lines.records.len() as u64;
            let line = |offset: u64| usize::try_from(offset - in_entry.start).unwrap_or(usize::MAX);
            while !page.is_full
                && let Some(offsets) = unread.front().filter(|offsets| in_entry.contains(&offsets.start))
            {
                let added = page.add(&lines, line(offsets.start)..line(offsets.end.min(in_entry.end)));
                unread.advance(offsets.start + added as u64);
            }
            if page.is_full {
                break;
            }
        }
        if page.count == 0 {
            return Ok(None);
        }
        page.is_full |= page.count == PAGE_RECORDS;
        self.move_to(&unread);
        Ok(Some(page))
    }

    /// Selects the next records and finds their log entries. Returns `None` if there are no records, if log cleaning
    /// has moved them, if some may be orphans, or if finding them would require reading the index from disk.
    fn next_entries(&self, replica: &Replica) -> Option<(Selection, Vec<Position>)> {
        let state = replica.state.read();
        let unread = state.select(&self.query()).filter(|unread| !unread.is_empty())?;
        let has_orphans = state
            .topics
            .get(&self.topic)
            .is_some_and(wiber_state::Topic::may_have_orphans);
        if !state.is_readable() || has_orphans || state.chunk_of_next(&self.topic, &unread).is_some() {
            return None;
        }
        match state.find_selected(&self.topic, &unread, MAX_LOOKUP_ENTRIES) {
            FoundEntries::Positions(positions) => Some((unread, positions)),
            FoundEntries::InFile(_) | FoundEntries::Unlisted => None,
        }
    }
}
