//! Tests of the Raft engine with the real log on a real disk.
//!
//! The storage tests of `openraft` expect a snapshot to contain the latest state. A real node's snapshots contain an
//! older state, so these tests use the state machine `SnapshotsLatest` instead.

use std::{io, pin::pin, sync::Arc, time::Duration};

use futures_util::{Stream, TryStreamExt, stream};
use openraft::{
    OptionalSend, RaftLogReader, RaftSnapshotBuilder, StorageError,
    entry::RaftEntry,
    storage::{EntryResponder, RaftLogStorage, RaftStateMachine},
    testing::log::{StoreBuilder, Suite},
};
use parking_lot::RwLock;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use wiber_folder::atomic_file::OsFiles;
use wiber_protocol::{
    config::NetworkKind,
    entry::{Entry, EntryKind},
    ids::{GroupId, RaftId, Vote},
    rpc::AppendRequest,
};
use wiber_state::{Snapshot, StateLimits};
use wiber_storage::{Log, LogOptions, NoObserver, RealDisk, Stamp, StoredEntry};

use super::{
    DecodedAppend, LogStore, Network, PeerCheck, Raft, StateMachine,
    log_store::MAX_STREAMED_ENTRIES,
    snapshot_data::SnapshotData,
    state_machine::to_engine,
    types::{self, LogId, SnapshotMeta, StoredMembership, TypeConfig},
};
use crate::{
    clock::{ClusterClock, Lamport, SystemClock},
    index::{self, IndexWriter},
    observe::{rates::Rates, trace::Trace},
    rpc::{
        link::{Link, LinkError},
        links::tests::{links, member_named},
    },
    timings::Timings,
};

/// A state machine for the tests, whose snapshots contain the latest state.
#[derive(Clone)]
struct SnapshotsLatest(StateMachine);

impl RaftSnapshotBuilder<TypeConfig> for SnapshotsLatest {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<types::Snapshot, io::Error> {
        let snapshot = {
            let state = self.0.state.read();
            if state.applied.is_none() {
                return to_engine(&Snapshot::default());
            }
            state.snapshot().at_cut(None)
        };
        self.0
            .index
            .install(snapshot.encode().map_err(io::Error::other)?)?;
        self.0.clone().build_snapshot().await
    }
}

impl RaftStateMachine<TypeConfig> for SnapshotsLatest {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        self.0.applied_state().await
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        // The `openraft` test suite applies entries that are not in the log, and skips indexes. So fill the gaps with
        // blank entries.
        while let Some((entry, responder)) = entries.try_next().await? {
            let (leader, index) = (*entry.log_id.committed_leader_id(), entry.log_id.index());
            let next = self.0.state.read().applied.map_or(index, |at| at.index + 1);
            let skipped = (next..index).map(|index| (RaftEntry::new_blank(LogId::new(leader, index)), None));
            let all = skipped.chain([(entry, responder)]);
            let all = all.map(|(entry, responder)| Ok((entry.into_encoded(), responder)));
            self.0.apply(stream::iter(all)).await?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: SnapshotData) -> Result<(), io::Error> {
        self.0.install_snapshot(meta, data).await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<types::Snapshot>, io::Error> {
        self.0.get_current_snapshot().await
    }
}

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, SnapshotsLatest, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, SnapshotsLatest), StorageError<TypeConfig>> {
        let folder = tempfile::tempdir().expect("a folder");
        let lamport = Arc::new(Lamport::open(&folder.path().join("lamport"), OsFiles).expect("a clock"));
        let trace = Trace::new(
            "n1".into(),
            0,
            ClusterClock::standalone(Arc::new(SystemClock::new())),
            lamport.clone(),
            1,
        );
        let stamp = Stamp::default();
        let disk = Arc::new(RealDisk::default());
        let (log, recovered) = Log::open(
            &folder.path().join("log"),
            LogOptions::new(stamp),
            disk.clone(),
            Arc::new(NoObserver),
        )
        .expect("a log");
        let every_entry = StateLimits {
            segment_bytes: u64::MAX,
            segment_entries: 1,
            ..StateLimits::default()
        };
        let opened =
            index::open(folder.path().join("index"), disk, stamp, every_entry, &log).expect("an index");
        let store = LogStore::new(log, &recovered, Arc::default(), trace.clone()).expect("a store");
        let machine = StateMachine {
            state: Arc::new(RwLock::new(opened.state)),
            log: store.clone(),
            index: Arc::new(opened.index),
            watermarks: Arc::default(),
            deliveries: Arc::default(),
            local_members: Arc::default(),
            outlines: Arc::default(),
            rates: Arc::new(Rates::new(Arc::new(SystemClock::new()))),
            lamport,
            trace,
            memory: None,
            work: Arc::default(),
            done: Arc::default(),
        };
        let writer = IndexWriter {
            state: machine.state.clone(),
            index: machine.index.clone(),
            work: machine.work.clone(),
            done: machine.done.clone(),
            // Report all entries as flushed. The suite applies entries without writing them to the log, so the index
            // writer would otherwise wait forever for their flush.
            flushed: watch::Sender::new(Some(u64::MAX)).subscribe(),
            cut: watch::Sender::new(None),
        };
        tokio::spawn(writer.run(CancellationToken::new()));
        Ok((folder, store, SnapshotsLatest(machine)))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_and_the_state_machine_pass_the_engines_test_suite() {
    if let Err(error) = Suite::test_all(Builder).await {
        panic!("{error:?}");
    }
}

fn append_blanks(store: &LogStore, count: u64) {
    let entry = |index| {
        let log_id = wiber_protocol::ids::LogId { term: 1, index };
        let entry = Entry::encode(GroupId(0), log_id, EntryKind::Blank, (0, false), &[]);
        StoredEntry {
            index,
            term: 1,
            bytes: entry.bytes().clone(),
        }
    };
    let stored = store
        .log()
        .append((0..count).map(entry).collect(), Box::new(|_| {}));
    stored.expect("a log that takes entries");
}

/// The engine loads everything that `entries_stream` returns into memory. So the stream must return little data.
/// Otherwise a node that is far behind would load its whole log.
#[tokio::test]
async fn the_engine_gets_no_content_of_the_entries_to_apply_and_few_of_a_long_range() {
    let (_folder, mut store, mut machine) = Builder.build().await.expect("a store");
    append_blanks(&store, 2 * MAX_STREAMED_ENTRIES);
    let named: Vec<_> = store.entries_stream(..).await.try_collect().await.expect("a log");
    assert!(named.iter().all(|entry| !entry.is_encoded()));
    let indexes = named.iter().map(|entry| entry.log_id.index());
    assert!(indexes.eq(MAX_STREAMED_ENTRIES..2 * MAX_STREAMED_ENTRIES));

    let last_two = store.entries_stream(8..10).await.map_ok(|entry| (entry, None));
    machine.0.apply(pin!(last_two)).await.expect("intact entries");
    assert_eq!(machine.0.state.read().applied.map(|at| at.index), Some(9));
}

#[tokio::test]
async fn committed_entries_are_never_truncated() {
    let (_folder, mut store, _) = Builder.build().await.expect("a store");
    append_blanks(&store, 10);
    let at = |index| Some(LogId::new_term_index(1, index));
    store.save_committed(at(5)).await.expect("a log");
    for refused in [None, at(0), at(4)] {
        let error = store
            .truncate_after(refused)
            .await
            .expect_err("committed entries");
        assert!(error.to_string().contains("refused to delete"), "{error}");
        assert_eq!(store.log().last(), Some((1, 9)));
    }
    store.truncate_after(at(5)).await.expect("uncommitted entries");
    assert_eq!(store.log().last(), Some((1, 5)));
}

/// A `PeerCheck` that allows every Raft message to every peer.
struct NoCheck;

impl PeerCheck for NoCheck {
    async fn admit(&self, _link: &Link, _peer: RaftId) -> Result<(), LinkError> {
        Ok(())
    }

    fn refusal(&self, _peer: RaftId) -> Option<String> {
        None
    }

    fn missing(&self) -> Option<String> {
        None
    }
}

/// Starts an engine with an empty log.
async fn start(own: RaftId) -> (TempDir, Raft) {
    let (folder, log, machine) = Builder.build().await.expect("a store");
    let network = Network::new(Arc::new(links()), Arc::new(NoCheck), Duration::from_secs(1));
    let timings = Timings::for_network(NetworkKind::Lan);
    let raft = Raft::start(own, timings, network, log, machine.0).await;
    (folder, raft.expect("an engine"))
}

/// The engine's leadership metrics include the time of the last append, so they change with each append. Such a change
/// must not wake a `LeadershipWatch`.
#[tokio::test]
async fn only_a_new_leader_and_no_other_append_wakes_those_who_watch_the_leadership() {
    let (_folder, raft) = start(RaftId(1)).await;
    let mut leadership = raft.watch_leadership();
    for (term, wakes) in [(1, true), (1, false), (2, true), (2, false)] {
        let append = DecodedAppend::decode(AppendRequest {
            vote: Vote {
                term,
                voted_for: RaftId(2),
                committed: true,
            },
            prev: None,
            leader_commit: None,
            entries: Vec::new(),
        });
        raft.append(append.expect("no entries")).await.expect("an engine");
        let follows = |state: super::RaftState<'_>| (state.vote().term == term).then_some(());
        raft.watch().wait_for(follows).await.expect("an engine");
        let mut woke = false;
        while let Ok(changed) = tokio::time::timeout(Duration::from_millis(50), leadership.changed()).await {
            changed.expect("an engine");
            woke = true;
        }
        assert_eq!(woke, wakes, "in term {term}");
    }
}

/// Regression: a member was removed just before its new address was stored. Storing the address then added the member
/// to the cluster again.
#[tokio::test]
async fn a_new_address_does_not_bring_a_removed_member_back() {
    let (own, moved) = (RaftId(1), RaftId(2));
    let (_folder, raft) = start(own).await;
    let members = std::collections::BTreeMap::from([(own.0, member_named("n1"))]);
    raft.0.initialize(members).await.expect("a new cluster");
    let is_ready = |state: super::RaftState<'_>| state.is_leader() && state.is_membership_committed();
    let ready = |state: super::RaftState<'_>| is_ready(state).then_some(());
    raft.watch().wait_for(ready).await.expect("a leader");
    raft.add_learner(moved, member_named("n2"))
        .await
        .expect("a new member");
    let known = |state: super::RaftState<'_>| state.member(moved).map(|_| state.membership_id());
    let known = raft.watch().wait_for(known).await.expect("a new member");
    let removed = raft.remove_learners(&[moved].into(), &known).await;
    removed.expect("a removed member");
    let stored = raft
        .set_addresses([(moved, member_named("n2"))].into(), &known)
        .await;
    stored.expect_err("the membership has changed");
    assert_eq!(raft.state(|state| state.members().count()), 1);
}
