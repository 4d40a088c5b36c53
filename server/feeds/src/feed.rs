//! The recent records of one subscription, and the readers that wait for more. Does no I/O and reads no clock.
//!
//! A record's *position* is its offset, or its Lamport time if the subscription is to a pattern of topics. A reader's
//! position is that of the next record that it wants.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    ops::RangeBounds,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Poll, Waker},
};

use parking_lot::{Mutex, MutexGuard};
use wiber_client::{Restart, tails::TopicEnd};
use wiber_protocol::{
    chat::{message, op::HEADER_DELETED},
    line::OriginLine,
};

use super::event::{Record, is_erasure_notice};

/// The search for a deleted message passes this many records. If it has not ended by then, all older ones are dropped.
const MAX_SEARCH_STEPS: usize = 1_024;
const REMEMBERED_DELETIONS: usize = 256;

/// Why a feed gets no further records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndReason {
    ClusterReplaced,
    /// The topic's offsets have restarted at 1.
    Restarted,
    /// The shared feed was dissolved, and each reader continues with its own subscription.
    Dissolved,
}

/// Returns the target of an edit or a reaction, and the record's own offset otherwise.
pub(crate) fn message_of(record: &Record) -> u64 {
    (message::Event::of_line(record).and_then(message::Event::amended)).unwrap_or(record.offset)
}

impl EndReason {
    pub(crate) fn from_restart(restart: Option<&Restart>) -> Self {
        match restart {
            Some(Restart::Cluster { .. }) => Self::ClusterReplaced,
            Some(_) => Self::Restarted,
            None => Self::Dissolved,
        }
    }
}

/// Distinguishes a feed's topic from earlier and later topics of the same name.
#[derive(Clone)]
pub(crate) struct TopicIncarnation {
    pub cluster: Arc<str>,
    /// If the topic has records, it was created at a log index between `earliest` and `latest`.
    earliest: u64,
    latest: u64,
}

impl TopicIncarnation {
    pub(crate) fn from_topic_end(end: &TopicEnd) -> Self {
        Self {
            cluster: end.cluster.clone(),
            earliest: end.origin.created_index.unwrap_or(end.origin.applied_index),
            latest: end.origin.applied_index,
        }
    }

    pub(crate) fn in_cluster(cluster: Arc<str>) -> Self {
        Self {
            cluster,
            earliest: 0,
            latest: 0,
        }
    }

    /// Returns whether `origin` comes from a lagging node, which still has an earlier topic of the same name.
    ///
    /// Decides by the node's applied index. The topic's creation index would not work, because it is always 0 in log
    /// format 1.
    pub(crate) fn is_later_than(&self, origin: OriginLine) -> bool {
        origin.created_index.is_some() && origin.applied_index < self.earliest
    }

    /// Returns whether a node's offsets refer to the same records as the feed's offsets.
    pub(crate) fn matches_node(&self, cluster: &str, origin: OriginLine) -> bool {
        *self.cluster == *cluster
            && !self.is_later_than(origin)
            && origin.created_index.is_some_and(|created| created <= self.latest)
    }
}

pub(crate) struct Feed(Mutex<State>);

struct State {
    /// Has every record from the position `first` to just before `next`.
    records: VecDeque<(u64, Arc<Record>)>,
    first: u64,
    next: u64,
    numbering: TopicIncarnation,
    /// The node that the feed is connected to, if any.
    node: Option<Arc<str>>,
    /// How often the connection has failed. `failure` describes the last failure.
    failures: u32,
    failure: Arc<str>,
    is_stale: bool,
    ending: Option<EndReason>,
    /// For the feed of a pattern: how often records were deleted before the feed received them.
    deletions: u32,
    /// The position after the newest notice of a deleted message.
    after_notice: u64,
    /// The position after the newest notice of an erasure, which can have deleted any earlier record.
    after_erasure: u64,
    /// The positions of the newest notices, each with the offset of its deleted message.
    deleted: VecDeque<(u64, u64)>,
    /// The readers that wait for a record, sorted by the hash of their key. So a record wakes only the readers of its
    /// key and the readers of all keys.
    sleepers: BTreeMap<SeatId, (Waker, Option<Arc<AtomicU64>>)>,
    last_seat: u64,
}

/// Identifies a reader of a feed: the hash of the reader's key, and a serial number.
type SeatId = (u64, u64);

/// Hashes a reader's key. Returns 0 only for `None`, which stands for a reader of all keys.
fn hash_of(key: Option<&str>) -> u64 {
    key.map_or(0, |key| {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        hasher.finish() | 1
    })
}

impl State {
    fn note_deletion(&mut self, notice_position: u64, offset: u64) {
        self.after_notice = notice_position + 1;
        if self.deleted.len() == REMEMBERED_DELETIONS {
            self.deleted.pop_front();
        }
        self.deleted.push_back((notice_position, offset));
    }

    /// Returns a position at or after a record and its amendments, if the feed may have one of them.
    fn position_to_drop(&self, topic: &str, offset: u64) -> Option<u64> {
        let ends_search = |record: &Record| {
            record.topic == topic && (record.offset <= offset || message_of(record) == offset)
        };
        let mut newest_first = self.records.iter().rev().enumerate();
        let (steps, (position, record)) =
            newest_first.find(|(steps, (_, record))| *steps == MAX_SEARCH_STEPS || ends_search(record))?;
        (steps == MAX_SEARCH_STEPS || message_of(record) == offset || record.offset == offset)
            .then_some(*position)
    }

    fn drop_through(&mut self, last: u64) {
        while let Some((position, _)) = self.records.pop_front_if(|(position, _)| *position <= last) {
            self.first = self.first.max(position + 1);
        }
        if self.records.len() <= self.records.capacity() / 8 {
            self.records.shrink_to_fit();
        }
    }

    fn take_sleepers(&mut self, seats: impl RangeBounds<SeatId>, wakers: &mut Vec<Waker>) {
        for (_, (waker, woken_at)) in self.sleepers.extract_if(seats, |_, _| true) {
            if let Some(woken_at) = woken_at {
                woken_at.store(self.next, Relaxed);
            }
            wakers.push(waker);
        }
    }
}

fn wake(state: MutexGuard<'_, State>, wakers: Vec<Waker>) {
    drop(state);
    wakers.into_iter().for_each(Waker::wake);
}

impl Feed {
    pub(crate) fn new(numbering: TopicIncarnation, next: u64, node: Option<Arc<str>>) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            records: VecDeque::new(),
            first: next,
            next,
            numbering,
            node,
            failures: 0,
            failure: Arc::default(),
            is_stale: false,
            ending: None,
            deletions: 0,
            after_notice: 0,
            after_erasure: 0,
            deleted: VecDeque::new(),
            sleepers: BTreeMap::new(),
            last_seat: 0,
        })))
    }

    pub(crate) fn push(&self, position: u64, record: Arc<Record>) {
        let (mut state, mut wakers) = (self.0.lock(), Vec::new());
        for hash in [0, hash_of(record.key.as_deref())] {
            state.take_sleepers((hash, 0)..=(hash, u64::MAX), &mut wakers);
        }
        state.next = position + 1;
        state.numbering.latest = state.numbering.latest.max(record.log_index);
        if let Some(offset) = record
            .headers
            .get(HEADER_DELETED)
            .and_then(|offset| offset.parse::<u64>().ok())
        {
            state.note_deletion(position, offset);
            let last_deleted = if is_erasure_notice(&record) {
                state.after_erasure = position + 1;
                state.records.back().map(|(newest, _)| *newest)
            } else {
                state.position_to_drop(&record.topic, offset)
            };
            // The deleted message leaves the memory at once. A reader that has not got so far reads on from the log.
            if let Some(deleted) = last_deleted {
                state.drop_through(deleted);
                state.take_sleepers(.., &mut wakers);
            }
        }
        state.records.push_back((position, record));
        wake(state, wakers);
    }

    #[cfg(test)]
    fn drop_oldest(&self) {
        let oldest = self.0.lock().records.front().map(|(position, _)| *position);
        self.drop_through(oldest.unwrap_or(0));
    }

    /// Drops the records up to `position`.
    pub(crate) fn drop_through(&self, position: u64) {
        self.0.lock().drop_through(position);
    }

    /// Marks the feed as connected to `node`, which delivers records from the position `next` on. The node has
    /// confirmed that the topic's offsets did not restart up to `log_index`.
    pub(crate) fn connect(&self, node: Arc<str>, next: u64, log_index: u64) {
        self.update_and_wake(|state| {
            state.node = Some(node);
            state.numbering.latest = state.numbering.latest.max(log_index);
            if next > state.next {
                (state.first, state.next) = (next, next);
            }
        });
    }

    pub(crate) fn disconnect(&self, reason: Arc<str>) {
        self.update_and_wake(|state| {
            (state.node, state.failure, state.failures) = (None, reason, state.failures.wrapping_add(1));
        });
    }

    pub(crate) fn set_stale(&self, is_stale: bool) {
        self.update_and_wake(|state| state.is_stale = is_stale);
    }

    pub(crate) fn record_deletion(&self) {
        self.update_and_wake(|state| state.deletions = state.deletions.wrapping_add(1));
    }

    pub(crate) fn end(&self, ending: EndReason) {
        self.update_and_wake(|state| state.ending = state.ending.or(Some(ending)));
    }

    fn update_and_wake(&self, change: impl FnOnce(&mut State)) {
        let (mut state, mut wakers) = (self.0.lock(), Vec::new());
        state.take_sleepers(.., &mut wakers);
        change(&mut state);
        wake(state, wakers);
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.0.lock().ending.is_some()
    }

    pub(crate) fn incarnation(&self) -> TopicIncarnation {
        self.0.lock().numbering.clone()
    }

    /// Returns whether the feed is connected to a node of `cluster` and has no record at or after `position`.
    pub(crate) fn is_caught_up_at(&self, cluster: Option<&str>, position: u64) -> bool {
        let state = self.0.lock();
        state.ending.is_none()
            && !state.is_stale
            && state.node.is_some()
            && position >= state.next
            && cluster == Some(&state.numbering.cluster)
    }

    /// Returns an `EndReason` if the cluster was replaced or the topic's offsets restarted, which makes this feed
    /// outdated. `end` is a report of where the topic ends. It can reveal the change before the feed's own node does.
    pub(crate) fn outdated_by(&self, end: &TopicEnd) -> Option<EndReason> {
        let (state, origin) = (self.0.lock(), end.origin);
        if state.numbering.cluster != end.cluster {
            return Some(EndReason::ClusterReplaced);
        }
        let is_later = origin.created_index.unwrap_or(origin.applied_index) > state.numbering.latest;
        (is_later && state.next > 1).then_some(EndReason::Restarted)
    }
}

/// What a reader must do next.
pub(crate) enum NextStep {
    Connected(Arc<str>),
    Disconnected(Arc<str>),
    /// The reader has all that the feed has, and that may not be all that is committed.
    Stale,
    /// The record at the cursor's position, and the number of records after it. The reader must advance the position.
    Record(Arc<Record>, u64),
    /// The reader is behind the feed. It must read the records below this position from the log.
    Behind(u64),
    /// For the feed of a pattern: some records after the reader's position were deleted.
    Deleted,
    Ended(EndReason),
}

/// One reader's position and registration in a feed.
pub(crate) struct FeedCursor {
    feed: Arc<Feed>,
    id: SeatId,
    pub position: u64,
    /// Records below this position were stored before the reader joined. The reader must read them from the log,
    /// because the feed's copies could include records that were deleted since.
    floor: u64,
    /// Set if the reader follows only one key. Holds the key, and a position that the reader can skip to, because the
    /// records in between have other keys. Those records do not wake the reader.
    key: Option<(Arc<str>, Arc<AtomicU64>)>,
    /// The connection state that was last reported to the reader.
    pub is_connected: bool,
    /// Whether the reader has got [`NextStep::Stale`]. It then gets records, but no `Connected` until the feed is current.
    is_told_stale: bool,
    deletions: u32,
    failures: u32,
}

impl FeedCursor {
    pub(crate) fn new(feed: Arc<Feed>, position: u64, floor: u64, key: Option<Arc<str>>) -> Self {
        let mut state = feed.0.lock();
        state.last_seat += 1;
        let id = (hash_of(key.as_deref()), state.last_seat);
        let failures = if state.node.is_some() { state.failures } else { 0 };
        let deletions = state.deletions;
        drop(state);
        Self {
            feed,
            id,
            position,
            floor,
            key: key.map(|key| (key, Arc::default())),
            is_connected: false,
            is_told_stale: false,
            deletions,
            failures,
        }
    }

    /// Returns the position up to which a node must have the topic before it serves this reader a page. A node that is
    /// further behind could serve a message that is known to be deleted.
    pub(crate) fn required_end(&self) -> u64 {
        self.floor.max(self.feed.0.lock().after_notice)
    }

    /// Returns whether the record at `offset` may have been deleted since [`Self::required_end`] returned `known_end`.
    pub(crate) fn may_be_deleted(&self, offset: u64, known_end: u64) -> bool {
        let state = self.feed.0.lock();
        if known_end < state.after_erasure {
            return true;
        }
        let deleted = &state.deleted;
        let later = deleted.range(deleted.partition_point(|(notice, _)| *notice < known_end)..);
        later.len() == REMEMBERED_DELETIONS || later.into_iter().any(|(_, target)| *target == offset)
    }

    /// For a reader that is loading a page: completes if it must be told that the feed is stale.
    pub(crate) fn poll_stale(&mut self, waker: &Waker) -> Poll<()> {
        let mut state = self.feed.0.lock();
        if state.is_stale && !std::mem::replace(&mut self.is_told_stale, true) {
            return Poll::Ready(());
        }
        state.sleepers.insert(self.id, (waker.clone(), None));
        Poll::Pending
    }

    pub(crate) fn poll_next_step(&mut self, waker: &Waker) -> Poll<NextStep> {
        let mut state = self.feed.0.lock();
        if let Some((_, woken_at)) = &self.key {
            let is_asleep = matches!(state.sleepers.get(&self.id), Some((_, Some(_))));
            self.position = self.position.max(if is_asleep {
                state.next
            } else {
                woken_at.load(Relaxed)
            });
        }
        if std::mem::replace(&mut self.deletions, state.deletions) != state.deletions {
            return Poll::Ready(NextStep::Deleted);
        }
        if self.is_told_stale {
            self.is_connected = state.is_stale && state.node.is_some();
            self.is_told_stale = state.is_stale;
        }
        let first = state.first.max(self.floor);
        if self.is_connected && self.position >= first {
            let at = state
                .records
                .partition_point(|(position, _)| *position < self.position);
            let mut rest = state.records.range(at..);
            let key = self.key.as_ref().map(|(key, _)| &**key);
            if let Some((position, record)) =
                rest.find(|(_, record)| key.is_none() || record.key.as_deref() == key)
            {
                self.position = *position;
                return Poll::Ready(NextStep::Record(record.clone(), rest.len() as u64));
            }
            self.position = self.position.max(state.next);
        }
        if let Some(ending) = state.ending {
            return Poll::Ready(NextStep::Ended(ending));
        }
        let has_failed = std::mem::replace(&mut self.failures, state.failures) != state.failures;
        Poll::Ready(match &state.node {
            Some(node) if !self.is_connected => {
                self.is_connected = true;
                NextStep::Connected(node.clone())
            }
            _ if has_failed => {
                self.is_connected = false;
                NextStep::Disconnected(state.failure.clone())
            }
            Some(_) if self.position < first.min(state.next) => NextStep::Behind(first.min(state.next)),
            _ if state.is_stale && !self.is_told_stale => {
                self.is_told_stale = true;
                NextStep::Stale
            }
            _ => {
                let is_at_end = self.is_connected && self.position >= state.next;
                let woken_at = self.key.as_ref().filter(|_| is_at_end).map(|(_, at)| at.clone());
                state.sleepers.insert(self.id, (waker.clone(), woken_at));
                return Poll::Pending;
            }
        })
    }
}

impl Drop for FeedCursor {
    fn drop(&mut self) {
        self.feed.0.lock().sleepers.remove(&self.id);
    }
}
