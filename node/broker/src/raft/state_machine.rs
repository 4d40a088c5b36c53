//! The Raft engine's state machine, on top of [`wiber_state::State`]. It decodes committed entries, applies them,
//! and passes the results to publishers and subscribers.

use std::{collections::BTreeMap, io, panic::AssertUnwindSafe, sync::Arc, vec};

use futures_util::{FutureExt as _, Stream, TryStreamExt};
use openraft::{
    OptionalSend, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
};
use parking_lot::{RwLock, RwLockWriteGuard};
use tokio::sync::Notify;
use wiber_folder::log_version::raise_version_for;
use wiber_protocol::{
    chat::conversation::MARKERS_TOPIC,
    entry::Entry,
    event::EventKind,
    ids,
    membership::Membership,
    record::{Batch, Record},
    rpc::PublishOutcome,
    upkeep::Upkeep,
};
use wiber_state::{
    Applied, Change, State,
    mutant::{self, Mutant},
};

use super::{
    convert,
    entry::LogEntry,
    log_store::{LogStore, await_flush, completion_channel},
    snapshot_data::SnapshotData,
    types::{LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig},
};
use crate::{
    applied::{
        deliveries::Deliveries, local_members::LocalMembers, outlines::EntryCache, watermark::Watermarks,
    },
    clock::Lamport,
    index::Index,
    observe::{
        rates::{Amount, Rates},
        trace::{Trace, lamport_range},
    },
    platform::{
        memory::MemoryGauge,
        pauses::{yield_if_slice_used, yield_thread},
        runtime,
    },
};

pub(super) type Engine = openraft::Raft<TypeConfig, StateMachine>;

/// The applied state, and the channels that report its changes. Only the Raft engine changes the state. Other tasks
/// read it.
#[derive(Clone)]
pub(crate) struct StateMachine {
    pub state: Arc<RwLock<State>>,
    pub log: LogStore,
    pub index: Arc<Index>,
    pub watermarks: Arc<Watermarks>,
    pub deliveries: Arc<Deliveries>,
    pub local_members: Arc<LocalMembers>,
    pub outlines: Arc<EntryCache>,
    pub rates: Arc<Rates>,
    pub lamport: Arc<Lamport>,
    pub trace: Trace,
    pub memory: Option<MemoryGauge>,
    /// Wakes the index writer.
    pub work: Arc<Notify>,
    /// Notified when the index writer has finished a job.
    pub done: Arc<Notify>,
}

/// Counts the records and bytes that a batch added to each topic.
fn amounts_by_topic<'a>(batch: &'a Batch, applied: &Applied) -> BTreeMap<&'a Arc<str>, Amount> {
    let mut amounts: BTreeMap<&Arc<str>, Amount> = BTreeMap::new();
    for (record, outcome) in batch.records.iter().zip(&applied.outcomes) {
        if matches!(outcome, PublishOutcome::Published { .. }) && !wiber_state::is_hidden(&record.topic) {
            let amount = amounts.entry(&record.topic).or_default();
            amount.records += 1;
            amount.bytes += record.body.len() as u64;
        }
    }
    amounts
}

/// A follower keeps its old state while it loads a snapshot only if it uses less than this share of its memory. Two states
/// and a snapshot take more than twice as much as one state, and the newer state can be larger.
const SECOND_STATE_PERCENT: u64 = 30;

const APPLY_ERROR_PREFIX: &str = "cannot apply log entry";

/// Extracts the state machine's message from an engine error. Returns `None` unless the error came from applying an
/// entry.
///
/// The engine keeps the cause only as text, and prefixes it with the last index of the batch. This function removes
/// that prefix, because an operator could mistake that index for the index of the failed entry.
pub(super) fn apply_failure(error: &impl ToString) -> Option<String> {
    let mut text = error.to_string();
    text.rfind(APPLY_ERROR_PREFIX).map(|at| text.split_off(at))
}

impl StateMachine {
    /// Returns the next log entry to apply. Takes it from the read-ahead buffer `read`. If the buffer is empty, first
    /// refills it from the log with entries below `end`.
    async fn next_stored(&self, read: &mut vec::IntoIter<LogEntry>, end: u64) -> io::Result<Entry> {
        let next = self.state.read().applied.map_or(0, |at| at.index + 1);
        if read.as_slice().is_empty() {
            *read = self.log.read(next, end).await?.into_iter();
        }
        let entry = read.next().filter(|entry| entry.log_id.index() == next);
        let missing = || io::Error::other(format!("the log lacks the committed entry {next}"));
        Ok(entry.ok_or_else(missing)?.encode())
    }

    /// Applies an entry. If that fails or panics, returns an error that names the entry. The error stops the node, so
    /// nothing is applied to the half-changed state.
    async fn apply_with_error_context(&self, entry: &Entry) -> io::Result<Applied> {
        let ids::LogId { term, index } = entry.log_id;
        let cause = match AssertUnwindSafe(self.apply_one(entry)).catch_unwind().await {
            Ok(Ok(applied)) => return Ok(applied),
            Ok(Err(error)) => error.to_string(),
            Err(panic) => {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
                format!(
                    "{}. This is a bug in Wiber. If every node stops at this entry, stop them all, copy their data folders, \
                     and start one with --force-new-cluster --give-up-entry {index}, which deletes this log entry and all \
                     later ones; see \"An entry that stops every node\" in docs/operate/recovery.md",
                    text.unwrap_or("a panic")
                )
            }
        };
        let text = format!("{APPLY_ERROR_PREFIX} {index} of term {term}: {cause}");
        tracing::error!(target: "node", "{text}");
        Err(io::Error::other(text))
    }

    async fn apply_one(&self, entry: &Entry) -> io::Result<Applied> {
        let at = entry.log_id;
        // Raise the log's version here too, not only when the entry is appended. If an older release appended this
        // entry, the version might not have been raised then.
        raise_version_for(self.index.log(), entry);
        // Decode the entry before locking the state, so that readers of the state wait less.
        let change = Change::decode(entry).map_err(invalid_data_error)?;
        let (mut applied, mut is_unfinished, lamport, garbage) = {
            let mut state = self.state.write();
            let applied = state.begin_entry(at, entry.bytes().len() as u64, &change);
            let records = match &change {
                Change::Records(batch) => &batch.records[..],
                _ => &[],
            };
            let located = self
                .index
                .locators
                .add_applied(&state, records, &applied.outcomes);
            (
                applied,
                state.has_entry_steps_left(),
                state.lamport,
                (state.topics.take_garbage(), located),
            )
        };
        while is_unfinished {
            yield_thread().await;
            let mut state = self.state.write();
            state.continue_entry();
            is_unfinished = state.has_entry_steps_left();
            // Unlock fairly, so that readers on other threads get the lock before the next step.
            RwLockWriteGuard::unlock_fair(state);
        }
        if self.state.read().is_segment_full() {
            // Let other tasks run first, because sealing the index segment takes as long as applying a large entry.
            yield_if_slice_used().await;
            self.state.write().finish_entry();
        }
        if !garbage.0.is_empty() || !garbage.1.is_empty() {
            runtime::spawn(runtime::blocking(move || drop(garbage)));
        }
        if matches!(change, Change::Records(_)) {
            // Advance the Lamport clock, so that this node's later events get higher Lamport times than these records.
            self.lamport.observe(lamport);
        }
        self.trace
            .record_entries_event(EventKind::Apply, at.term, at.index..=at.index, |event| {
                event.records = u32::try_from(applied.outcomes.len()).ok();
                event.record_lamports = lamport_range(&applied.outcomes);
                if let Change::Records(Batch { records, .. }) = &change
                    && are_markers(records)
                {
                    event.detail = Some(MARKERS_TOPIC.to_owned());
                }
            });
        let mut topic_count = 0;
        if let Change::Records(batch) = &change {
            self.deliveries
                .dispatch_applied(batch.clock_ms, std::mem::take(&mut applied.deliveries));
            self.deliveries
                .news
                .add(at, entry.bytes().len(), std::mem::take(&mut applied.news));

            // Subscribers are woken in the order of the topics' names, so that a simulation can be repeated exactly.
            let touched = amounts_by_topic(batch, &applied);
            topic_count = touched.len();
            self.rates
                .add(touched.iter().map(|(topic, amount)| (*topic, *amount)));
            self.watermarks.notify_topics(
                touched
                    .keys()
                    .copied()
                    .chain(&applied.trimmed)
                    .map(|topic| &**topic),
                |topic| self.state.read().topics.high_watermark(topic),
            );
            // Notify the readers of topics first, and the readers of patterns second. If a reader switches from a topic
            // watch to a pattern watch at this moment, this order ensures that at least one of the two watches sees
            // this entry.
            self.watermarks
                .notify_patterns(at.index, &batch.records, touched.into_keys());
            self.watermarks
                .notify_people(at.index, &batch.records, &mut applied.trimmed.iter());
            if !applied.rooms.is_empty() {
                self.watermarks
                    .notify_participants(at.index, &applied.rooms, &self.state);
            }
            self.watermarks.notify_keys(&batch.records, &applied.outcomes);
            (self.watermarks.conversations).record_entry(at.index, &batch.records, &mut applied);
        } else {
            self.watermarks
                .conversations
                .record_entry(at.index, &[], &mut applied);
        }
        if matches!(change, Change::Upkeep(Upkeep::Erase)) {
            self.outlines.clear();
        }
        self.local_members.wake_members(&applied.woken);
        self.watermarks
            .jobs
            .wake_for_changes(&self.state.read().jobs.news);
        self.watermarks.notify_background_work(&self.state.read());
        self.watermarks.advance(at.index);
        self.index
            .locators
            .count_applied(entry.bytes().len(), topic_count);
        Ok(applied)
    }

    /// Waits while too many index segments are in memory. The index writer writes them to disk meanwhile.
    async fn await_index_writer(&self) {
        loop {
            let done = self.done.notified();
            let (has_work, may_go_on) = {
                let state = self.state.read();
                (state.index.jobs().0 > 0, self.index.may_apply_more(&state))
            };
            if has_work {
                self.work.notify_one();
            }
            if may_go_on {
                return;
            }
            done.await;
        }
    }

    /// Replaces the state with that of `snapshot`, and returns what is left of the old one. Blocks.
    ///
    /// If the memory cannot hold both states, the old one is freed first. Nobody may see the state in between, so it stays
    /// locked, and the whole node pauses. That is better than being killed.
    fn replace_state(&self, snapshot: wiber_state::Snapshot) -> io::Result<State> {
        let limits = self.state.read().limits;
        let applied = snapshot.checkpoint.applied;
        self.log.set_cut_entry(snapshot.checkpoint.cut_entry);
        let restore = || State::restore(limits, snapshot, []).map_err(invalid_data_error);
        // Members must not act on the new state. Those that join meanwhile are dismissed below.
        self.local_members.dismiss_all();
        let memory = self.memory.as_ref().and_then(|gauge| gauge());
        let has_room =
            memory.is_none_or(|memory| memory.own_bytes < memory.allowed_bytes / 100 * SECOND_STATE_PERCENT);
        let old = if has_room {
            let new = restore()?;
            std::mem::replace(&mut *self.state.write(), new)
        } else {
            tracing::warn!(target: "storage", "pausing to load the leader's snapshot, because the memory cannot hold it beside the old state");
            let mut state = self.state.write();
            *state = State::default();
            // If loading fails, the empty state must count as incomplete until the node has stopped.
            state.upkeep.cut_entry = Some(u64::MAX);
            std::mem::replace(&mut *state, restore()?)
        };
        self.local_members.dismiss_all();
        self.watermarks.reset(applied.map_or(0, |at| at.index));
        Ok(old)
    }

    fn snapshot_at_cut(&self) -> io::Result<Option<Snapshot>> {
        if mutant::is_broken(Mutant::SnapshotAtLastApplied) {
            return self.snapshot_at_last_applied();
        }
        let checkpoint = self.index.cut_checkpoint();
        let data = SnapshotData::OnDisk(self.index.clone());
        checkpoint
            .map(|checkpoint| with_meta(&checkpoint, data))
            .transpose()
    }
}

fn are_markers(records: &[Record]) -> bool {
    let is_marker = |record: &Record| {
        *record.topic == *MARKERS_TOPIC
            || matches!(
                wiber_state::Command::classify(record),
                wiber_state::Command::Mark(_)
            )
    };
    !records.is_empty() && records.iter().all(is_marker)
}

impl StateMachine {
    /// Returns a snapshot of the latest state. Only the deliberate bug [`Mutant::SnapshotAtLastApplied`] uses it.
    fn snapshot_at_last_applied(&self) -> io::Result<Option<Snapshot>> {
        let state = self.state.read();
        let snapshot = state
            .upkeep
            .cut
            .map(|_| state.snapshot().at_cut(state.upkeep.cut_entry));
        snapshot.map(|snapshot| to_engine(&snapshot)).transpose()
    }
}

pub(super) fn to_engine(snapshot: &wiber_state::Snapshot) -> io::Result<Snapshot> {
    let bytes = snapshot.encode().map_err(invalid_data_error)?;
    with_meta(&snapshot.checkpoint, SnapshotData::InMemory(bytes))
}

fn with_meta(checkpoint: &wiber_state::Checkpoint, data: SnapshotData) -> io::Result<Snapshot> {
    Ok(Snapshot {
        meta: SnapshotMeta {
            last_log_id: checkpoint.applied.map(convert::to_engine_log_id),
            last_membership: stored_membership(&checkpoint.membership)?,
        },
        snapshot: data,
    })
}

fn stored_membership(
    (set_by, membership): &(Option<ids::LogId>, Membership),
) -> io::Result<StoredMembership> {
    Ok(StoredMembership::new(
        set_by.map(convert::to_engine_log_id),
        convert::to_engine_membership(membership)?,
    ))
}

fn invalid_data_error(error: wiber_protocol::codec::DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let state = self.state.read();
        Ok((
            state.applied.map(convert::to_engine_log_id),
            stored_membership(&state.membership)?,
        ))
    }

    /// Applies committed entries. [`LogStore`]'s `entries_stream` can pass a placeholder, which is an entry without
    /// bytes. This method then reads the unapplied entries up to that index from the log.
    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let named: Vec<_> = entries.try_collect().await?;
        let end = named.last().map_or(0, |(last, _)| last.log_id.index() + 1);
        let mut read = Vec::new().into_iter();
        for (named, mut responder) in named {
            loop {
                let entry = if named.is_encoded() {
                    named.encode()
                } else {
                    self.next_stored(&mut read, end).await?
                };
                let applied = self.apply_with_error_context(&entry).await?;
                let is_named = entry.log_id.index >= named.log_id.index();
                if let Some(responder) = responder.take_if(|_| is_named) {
                    responder.send(applied);
                }
                self.await_index_writer().await;
                yield_if_slice_used().await;
                if is_named {
                    break;
                }
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: SnapshotData) -> Result<(), io::Error> {
        let last = convert::from_log_ids(meta.last_log_id.as_ref());
        let data = data.load(last).await?;
        let bytes = data.clone();
        let snapshot =
            runtime::blocking(move || wiber_state::Snapshot::decode(&bytes).map_err(invalid_data_error))
                .await??;
        let applied = snapshot.checkpoint.applied;
        if applied != last {
            let text = format!(
                "the snapshot contains the state at {applied:?}, but was sent as one at {:?}",
                meta.last_log_id
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        if snapshot.log_format() > self.index.log().version() {
            let (done, wait) = completion_channel();
            self.index.log().raise_version(snapshot.log_format(), done);
            await_flush(wait).await?;
        }
        let machine = self.clone();
        let old = runtime::blocking(move || {
            machine.index.install(data)?;
            machine.replace_state(snapshot)
        });
        let old = old.await??;
        runtime::spawn(runtime::blocking(move || drop(old)));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        self.snapshot_at_cut()
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;

    /// Builds a snapshot of the state at the retention cut (the last entry that retention has deleted), not of the
    /// newest state.
    ///
    /// A snapshot contains no record bodies, and a node that installs it never receives the log entries that it covers.
    /// So a snapshot of a newer state would leave that node without records that must still be kept.
    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let no_cut = || io::Error::other("there is no snapshot before retention has deleted records");
        self.snapshot_at_cut()?.ok_or_else(no_cut)
    }
}
