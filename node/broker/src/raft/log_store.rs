//! Stores the Raft engine's log and votes in a [`wiber_storage::Log`].
//!
//! This node acknowledges an entry or a vote only after it is on disk. The newest entries are read from memory. Older
//! entries are read from files, on the blocking pool, so that no runtime thread blocks.

mod damage;

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::Stream;
use openraft::{
    OptionalSend, RaftLogReader,
    entry::RaftEntry,
    storage::{IOFlushed, LogState, RaftLogStorage},
};
use parking_lot::RwLock;
use tokio::sync::oneshot;
use wiber_folder::log_version::raise_version_for;
use wiber_protocol::{
    codec::{DecodeError, Reader},
    entry::{Entry, EntryKind},
    event::EventKind,
    ids,
    status::{EntryMark, TAIL_ENTRIES},
    upkeep::Upkeep,
};
use wiber_state::mutant::{self, Mutant};
use wiber_storage::{Done, Log, Recovered, StoredEntry};

use self::damage::LostEntriesBound;
use super::{
    convert,
    entry::LogEntry,
    log_trace,
    types::{LogId, TypeConfig, Vote},
};
use crate::{observe::trace::Trace, platform::runtime, rpc::names::Names};

/// Maximum size of the entries in one `AppendEntries` request, in bytes. A single entry may be larger, because a
/// request has at least one entry.
pub(crate) const APPEND_BYTES: usize = 1 << 20;
/// Maximum size of the log entries that are read at once in order to apply them, in bytes.
const APPLY_BYTES: usize = 4 << 20;
/// `entries_stream` yields at most this many entries, from the end of the requested range. The engine needs only the
/// last entry and those that a proposer is waiting for. The state machine reads the others directly from the log.
pub(super) const MAX_STREAMED_ENTRIES: u64 = 4096;
/// How often an append checks whether the writer has emptied its queue.
const QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The replicated log as the engine's log store. Clones share the log.
#[derive(Clone)]
pub(crate) struct LogStore {
    log: Log,
    shared: Arc<Shared>,
    names: Arc<Names>,
    trace: Trace,
}

struct Shared {
    vote: RwLock<Option<Vote>>,
    committed: RwLock<Option<LogId>>,
    /// The sizes of the newest entries, at most [`TAIL_ENTRIES`]. The dashboard uses them to draw the end of the log.
    tail: RwLock<VecDeque<EntryMark>>,
    /// The membership entries that this node appended as the leader and has not applied yet. `entries_stream` returns
    /// them in full instead of as placeholders, because the engine needs their content to answer the proposer.
    proposed_memberships: RwLock<BTreeMap<LogId, LogEntry>>,
    lost_from: Option<u64>,
    bound: LostEntriesBound,
    /// From this log index on, the copies that cleaning writes count as temporary disk use. This node also stores their
    /// originals, so deleting the old entries will free as much space again.
    ///
    /// Earlier copies do not count. Their originals lie before this node's snapshot, so the node does not store them.
    own_copies_from: RwLock<u64>,
    on_vote: OnceLock<Box<dyn Fn(ids::Vote) + Send + Sync>>,
}

impl LogStore {
    /// Calls `observer` with each new vote, before the engine acts on it. Only the first observer counts.
    pub(crate) fn observe_votes(&self, observer: impl Fn(ids::Vote) + Send + Sync + 'static) {
        self.shared.on_vote.get_or_init(|| Box::new(observer));
    }

    /// Appends the `waiting` entries, and then starts a new log file. The write is not awaited: if it fails, the next
    /// write reports the failure.
    fn end_file(&self, waiting: &mut Vec<StoredEntry>) -> io::Result<()> {
        self.log.append(std::mem::take(waiting), Box::new(drop))?;
        self.log.roll();
        Ok(())
    }

    pub(crate) fn new(log: Log, recovered: &Recovered, names: Arc<Names>, trace: Trace) -> io::Result<Self> {
        let vote = recovered
            .vote
            .clone()
            .map(decode_vote)
            .transpose()
            .map_err(invalid_data_error)?;
        let committed = recovered
            .committed
            .map(|(term, index)| convert::to_engine_log_id(ids::LogId { term, index }));
        let shared = Shared {
            vote: RwLock::new(vote),
            committed: RwLock::new(committed),
            tail: RwLock::new(VecDeque::new()),
            proposed_memberships: RwLock::default(),
            lost_from: recovered.lost.map(|lost| lost.from),
            bound: LostEntriesBound::from_lost_tail(recovered.lost),
            own_copies_from: RwLock::new(0),
            on_vote: OnceLock::new(),
        };
        let store = Self {
            log,
            shared: Arc::new(shared),
            names,
            trace,
        };
        if let Some((_, last)) = recovered.last {
            let first = last.saturating_sub(TAIL_ENTRIES as u64 - 1);
            let mut next = first;
            while next <= last {
                let entries = store.log.read(next, last + 1, APPLY_BYTES)?;
                let Some(newest) = entries.last() else { break };
                next = newest.index + 1;
                store.record_tail_sizes(&entries.into_iter().map(decode).collect::<io::Result<Vec<_>>>()?);
            }
        }
        Ok(store)
    }

    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    /// Returns the last entry, whether it is flushed or not.
    pub(crate) fn last(&self) -> Option<ids::LogId> {
        self.log.last().map(|(term, index)| ids::LogId { term, index })
    }

    /// Returns the last entry that this node knows to be committed and has in its log.
    pub(crate) fn committed(&self) -> Option<ids::LogId> {
        convert::from_log_ids(self.shared.committed.read().as_ref())
    }

    /// Returns the index of the last entry that is committed and on this node's disk.
    pub(crate) fn durable_committed(&self) -> Option<u64> {
        Some(self.committed()?.index.min(self.log.flushed_index()?))
    }

    /// Returns whether the log has, or once had, the entry `at`.
    pub(crate) fn has(&self, at: ids::LogId) -> bool {
        let is_purged = self.log.purged().is_some_and(|(_, purged)| at.index <= purged);
        is_purged || self.log.term_of(at.index) == Some(at.term)
    }

    /// Returns the index of the first entry of `term`, or the index after the last entry if there is none.
    pub(crate) fn first_of_term(&self, term: u64) -> u64 {
        let end = self.log.last().map_or(0, |(_, index)| index + 1);
        let runs = self.log.terms(0, end);
        runs.into_iter()
            .find(|(_, found)| *found == term)
            .map_or(end, |(start, _)| start)
    }

    /// Returns the term of this node's last vote.
    pub(crate) fn voted_term(&self) -> u64 {
        self.shared
            .vote
            .read()
            .map_or(0, |vote| convert::from_vote(&vote).term)
    }

    /// Raises the commit index to at least `applied`. This is needed because the commit index on disk can be older than
    /// the saved state.
    pub(crate) fn raise_commit_index(&self, applied: Option<ids::LogId>) {
        let mut committed = self.shared.committed.write();
        *committed = applied.map(convert::to_engine_log_id).max(*committed);
    }

    /// Sets `own_copies_from` to `cut_entry`, the index of the latest entry that ordered a trim of the log's start.
    /// Call this whenever a state is loaded, with the value from that state.
    pub(crate) fn set_cut_entry(&self, cut_entry: Option<u64>) {
        *self.shared.own_copies_from.write() = cut_entry.unwrap_or(0);
    }

    /// Returns the sizes of the newest entries, oldest first.
    pub(crate) fn tail(&self) -> Vec<EntryMark> {
        self.shared.tail.read().iter().copied().collect()
    }

    /// Checks whether the disk accepts writes.
    pub(crate) async fn probe(&self) -> io::Result<()> {
        let (done, wait) = completion_channel();
        self.log.probe(done);
        await_flush(wait).await
    }

    fn record_tail_sizes(&self, entries: &[LogEntry]) {
        let mut tail = self.shared.tail.write();
        for entry in entries {
            let encoded = entry.encode();
            if tail.len() == TAIL_ENTRIES {
                tail.pop_front();
            }
            tail.push_back(EntryMark {
                index: encoded.log_id.index,
                term: encoded.log_id.term,
                records: entry.record_count(),
                bytes: u32::try_from(encoded.bytes().len()).unwrap_or(u32::MAX),
                checksum: Some(encoded.checksum()),
            });
        }
    }

    /// Reads the stored entries `from..to`. Stops after `max_bytes`, but returns at least one entry if there is any.
    pub(crate) async fn read_stored(
        &self,
        from: u64,
        to: u64,
        max_bytes: usize,
    ) -> io::Result<Vec<StoredEntry>> {
        if from >= to {
            return Ok(Vec::new());
        }
        if let Some(entries) = self.log.read_hot(from, to, max_bytes) {
            return Ok(entries);
        }
        let log = self.log.clone();
        runtime::blocking(move || log.read(from, to, max_bytes)).await?
    }

    /// Reads the entries `from..to`, and stops after [`APPLY_BYTES`]. If the entries are damaged, waits for their
    /// repair.
    pub(super) async fn read(&self, from: u64, to: u64) -> io::Result<Vec<LogEntry>> {
        loop {
            if let Some(entries) = self.try_read(from, to, APPLY_BYTES).await? {
                return Ok(entries);
            }
        }
    }

    fn bounds(&self, range: &impl RangeBounds<u64>) -> (u64, u64) {
        let from = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start + 1,
            Bound::Unbounded => 0,
        };
        let from = from.max(self.log.purged().map_or(0, |(_, index)| index + 1));
        let end = self.log.last().map_or(0, |(_, index)| index + 1);
        let to = match range.end_bound() {
            Bound::Included(last) => (last + 1).min(end),
            Bound::Excluded(to) => (*to).min(end),
            Bound::Unbounded => end,
        };
        (from, to)
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, io::Error> {
        let (mut next, to) = self.bounds(&range);
        let mut entries = Vec::new();
        while next < to {
            let segment = self.read(next, to).await?;
            let Some(last) = segment.last() else { break };
            next = last.log_id.index() + 1;
            entries.extend(segment);
        }
        Ok(entries)
    }

    /// Returns the log id of the last entry of each term in `range`. Overrides the engine's default method, which reads
    /// old entries and so could hit a damaged entry. The result is the same: the default method also returns the last
    /// entry of each term, although its documentation says otherwise.
    async fn get_key_log_ids(
        &mut self,
        range: std::ops::RangeInclusive<LogId>,
    ) -> Result<Vec<LogId>, io::Error> {
        let runs = self.log.terms(range.start().index(), range.end().index() + 1);
        let ends = runs.array_windows().map(|&[(_, term), (next, _)]| {
            convert::to_engine_log_id(ids::LogId {
                term,
                index: next - 1,
            })
        });
        Ok(ends.chain([*range.end()]).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(*self.shared.vote.read())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, io::Error> {
        // Limit each append to an eighth of the disk reserve. The leader may send several appends before it learns that
        // a follower's disk is full, and all of them must fit into the follower's reserve.
        let max_bytes = APPEND_BYTES.min(usize::try_from(self.log.reserve_bytes() / 8).unwrap_or(usize::MAX));
        // If the entries are damaged, return an empty list. The engine then sends a heartbeat and requests the entries
        // again.
        Ok(self.try_read(start, end, max_bytes).await?.unwrap_or_default())
    }

    /// Returns placeholders for the entries to apply: log ids without content. The engine collects the whole stream and
    /// reads ahead, so full entries could use unbounded memory. [`super::StateMachine`] reads the content from the log
    /// instead.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<LogEntry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = self.bounds(&range);
        let named = (from.max(to.saturating_sub(MAX_STREAMED_ENTRIES))..to).filter_map(|index| {
            let log_id = LogId::new_term_index(self.log.term_of(index)?, index);
            let membership = self.shared.proposed_memberships.write().remove(&log_id);
            Some(Ok(membership.unwrap_or_else(|| LogEntry::new_blank(log_id))))
        });
        futures_util::stream::iter(named)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let log_id = |(term, index)| convert::to_engine_log_id(ids::LogId { term, index });
        Ok(LogState {
            last_purged_log_id: self.log.purged().map(log_id),
            last_log_id: self.log.last().map(log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let cast = convert::from_vote(vote);
        if let Some(observer) = self.shared.on_vote.get() {
            observer(cast);
        }
        let (done, wait) = completion_channel();
        self.log.save_vote(encode_vote(vote), done);
        await_flush(wait).await?;
        *self.shared.vote.write() = Some(*vote);
        // Trace only votes that this node casts. A committed vote merely records who won the election.
        if !cast.committed {
            let candidate = self.names.name_of(cast.voted_for);
            self.trace
                .record_local_event(EventKind::Vote, cast.term, |event| {
                    event.detail = Some(format!("votes for {candidate} in term {}", cast.term));
                    event.peer = Some(candidate);
                });
        }
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let before = std::mem::replace(&mut *self.shared.committed.write(), committed);
        if let Some(log_id) = committed {
            let log_id = convert::from_log_id(&log_id);
            let first = before.map_or(0, |before| before.index() + 1);
            self.trace.record_entries_event(
                EventKind::Commit,
                self.voted_term(),
                first..=log_id.index,
                |_| {},
            );
            self.log.save_committed(log_id.term, log_id.index);
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        // After a crash, the log may end before the stored commit index. Then ignore that index, so that the engine
        // does not try to apply missing entries.
        let last = self.log.last().map(|(_, index)| index);
        Ok((*self.shared.committed.read())
            .filter(|committed| last.is_some_and(|last| committed.index() <= last)))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().map(|entry| {
            if !entry.is_encoded() && entry.get_membership().is_some() {
                let mut proposed = self.shared.proposed_memberships.write();
                proposed.insert(entry.log_id, entry.clone());
            }
            entry.into_encoded()
        });
        let entries: Vec<LogEntry> = entries.collect();
        // Wait asynchronously for space in the log writer's queue. Appending to a full queue would block this thread
        // while the disk hangs.
        while self.log.is_backed_up() {
            tokio::time::sleep(QUEUE_POLL_INTERVAL).await;
        }
        let mut waiting = Vec::with_capacity(entries.len());
        for entry in entries.iter().map(LogEntry::encode) {
            raise_version_for(&self.log, &entry);
            let is_step = |test: fn(&[u8]) -> bool| entry.kind == EntryKind::Upkeep && test(&entry.payload());
            if is_step(Upkeep::is_erase) && !mutant::is_broken(Mutant::EraseKeepsFile) {
                self.end_file(&mut waiting)?;
            } else if is_step(Upkeep::is_chunk) && entry.log_id.index >= *self.shared.own_copies_from.read() {
                self.log.note_copy(entry.bytes().len() as u64);
            }
            waiting.push(to_stored_entry(&entry));
            if is_step(Upkeep::is_seal) {
                self.end_file(&mut waiting)?;
            }
        }
        self.record_tail_sizes(&entries);
        log_trace::trace_append(&self.trace, &entries);
        self.log
            .append(waiting, Box::new(move |result| callback.io_completed(result)))
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let last =
            last_log_id.map(|log_id| log_id.index() + u64::from(mutant::is_broken(Mutant::TruncateOffByOne)));
        // Refuse to truncate committed entries. The engine requests such a truncation only if the leader has committed
        // different entries at the same indexes. Truncating could then destroy the only copy of this node's committed
        // entries.
        if let Some(committed) = self.committed().filter(|committed| last < Some(committed.index)) {
            return Err(io::Error::other(format!(
                "refused to delete committed log entries after {last:?} (the last one is {}): the leader has another \
                 history of committed entries; see \"Two histories\" in docs/operate/recovery.md",
                committed.index
            )));
        }
        log_trace::trace_truncation(&self.trace, self.voted_term(), last, self.log.last());
        let (done, wait) = completion_channel();
        self.log.truncate_after(last, done);
        self.shared
            .tail
            .write()
            .retain(|mark| last.is_some_and(|last| mark.index <= last));
        await_flush(wait).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let log_id = convert::from_log_id(&log_id);
        let (done, wait) = completion_channel();
        self.log.purge(log_id.term, log_id.index, done);
        self.shared.tail.write().retain(|mark| mark.index > log_id.index);
        await_flush(wait).await
    }
}

pub(super) fn completion_channel() -> (Done, oneshot::Receiver<io::Result<()>>) {
    let (sender, receiver) = oneshot::channel();
    // Ignore a failed send. It happens only while the engine stops, and then nobody needs the result.
    (Box::new(move |result| drop(sender.send(result))), receiver)
}

pub(super) async fn await_flush(wait: oneshot::Receiver<io::Result<()>>) -> io::Result<()> {
    wait.await
        .map_err(|_| io::Error::other("the log's writer has stopped"))?
}

pub(super) fn to_stored_entry(entry: &Entry) -> StoredEntry {
    StoredEntry {
        index: entry.log_id.index,
        term: entry.log_id.term,
        bytes: entry.bytes().clone(),
    }
}

fn decode(stored: StoredEntry) -> io::Result<LogEntry> {
    LogEntry::from_encoded(Entry::decode_stored(stored.bytes).map_err(invalid_data_error)?)
}

fn invalid_data_error(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

pub(super) fn encode_vote(vote: &Vote) -> Bytes {
    let vote = convert::from_vote(vote);
    let mut out = BytesMut::with_capacity(17);
    out.put_u64_le(vote.term);
    out.put_u64_le(vote.voted_for.0);
    out.put_u8(u8::from(vote.committed));
    out.freeze()
}

/// Returns the term of an encoded vote, or `u64::MAX` if the vote cannot be decoded. Recovery uses the result as an
/// upper bound on the terms of lost entries. See [`wiber_storage::LogOptions::term_of_vote`].
pub(crate) fn term_of_vote(bytes: &[u8]) -> u64 {
    decode_vote(Bytes::copy_from_slice(bytes)).map_or(u64::MAX, |vote| convert::from_vote(&vote).term)
}

fn decode_vote(bytes: Bytes) -> Result<Vote, DecodeError> {
    let mut reader = Reader::new(bytes);
    let vote = ids::Vote {
        term: reader.u64("vote term")?,
        voted_for: ids::RaftId(reader.u64("voted for")?),
        committed: reader.flag("vote committed")?,
    };
    reader.finish("vote")?;
    Ok(convert::to_engine_vote(vote))
}
