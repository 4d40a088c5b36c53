//! Opens the log and the index of a member, and starts its Raft engine.

use std::sync::{Arc, atomic::AtomicBool};

use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use wiber_folder::{atomic_file::AtomicFiles as _, origin::ORIGIN_FILE};
use wiber_protocol::{
    status::{Formation, RecoveredLog, TAIL_ENTRIES},
    upkeep::{OLDEST_SERVED_FORMAT, PIN_VARIABLE},
};
use wiber_state::State;
use wiber_storage::LostTail;

use super::{Broker, flushes::FlushObserver, life::spawn_until};
use crate::{
    applied::{deliveries::Deliveries, local_members::LocalMembers, watermark::Watermarks},
    backups::Backups,
    clock::{RunningTime, leader_clock::LeaderClock},
    cluster::{membership::moves, repair::lost_tail},
    history::{Histories, deleted::DeletedEntries},
    index::{self, IndexWriter},
    observe::rates::Rates,
    platform::runtime,
    raft::{self, LogStore, Network, Raft, StateMachine},
    replica::Replica,
    upkeep::purge,
    write::{Batcher, Forwarder, Publisher, disk_space::DiskSpace, log_format::LogFormat},
};

/// The open log and index of a node.
struct LogAndIndex {
    store: LogStore,
    deleted: DeletedEntries,
    opened: index::OpenedIndex,
    lost: Option<LostTail>,
    found: RecoveredLog,
    /// The index of the newest flushed entry.
    flushed: watch::Receiver<Option<u64>>,
}

impl Broker {
    /// Opens the log and its index. Entries that are not indexed yet are checked for damage at once, because the Raft
    /// engine reads them before repairs can run. Older entries are checked later, in the background.
    async fn open_files(&self, fatal: mpsc::Sender<String>) -> anyhow::Result<LogAndIndex> {
        let (dir, disk, stamp) = (
            self.index_dir.clone(),
            self.machine.disk.clone(),
            self.local.identity.log_stamp(),
        );
        let saved_end = runtime::blocking(move || index::saved_end(&dir, &*disk, stamp)).await?;
        let unchecked_below = saved_end.unwrap_or(0).saturating_sub(TAIL_ENTRIES as u64);
        match self.open_and_verify(fatal.clone(), unchecked_below).await {
            Ok(files) if files.opened.state.next_index() < unchecked_below => {
                runtime::blocking(move || files.store.log().close()).await?;
            }
            Err(error)
                if unchecked_below > 0 && error.downcast_ref().is_some_and(wiber_storage::is_damage) => {}
            opened => return opened,
        }
        tracing::info!(target: "storage", "checking the whole log, because the index needs older entries");
        self.open_and_verify(fatal, 0).await
    }

    /// Opens the log and the index, and checks the log's entries from index `from` onwards. Logs a warning for a torn
    /// log tail and for each damaged index segment.
    async fn open_and_verify(&self, fatal: mpsc::Sender<String>, from: u64) -> anyhow::Result<LogAndIndex> {
        let identity = &self.local.identity;
        let formed = identity
            .formed_cluster()
            .expect("discovery ends only when the node has a cluster");
        let continued = identity.continued_log();
        let stamp = identity.log_stamp();
        let (own, founding) = (identity.raft_id(), formed.founding.clone());
        let newest = watch::Sender::new(None);
        let flushed = newest.subscribe();
        let observer = Arc::new(FlushObserver {
            board: self.board.clone(),
            fatal,
            disk_space: self.disk_space.clone(),
            newest: newest.clone(),
        });
        let trace = self.local.trace.clone();
        let shared = identity.clone();
        let names = self.names.clone();
        let (machine, log_dir) = (self.machine.clone(), self.log_dir.clone());
        let (log, mut recovered) = self.open_log(observer, formed.cluster_id, from).await?;
        let (format, pin) = (log.version(), self.local.max_format.format);
        anyhow::ensure!(
            format <= pin,
            "the data folder has log format {format}, but {PIN_VARIABLE} is {pin}: a log cannot go back, so raise or remove the variable"
        );
        let (index_dir, limits, files) = (self.index_dir.clone(), self.state_limits, self.kept_files.clone());
        let (recovered, store, deleted, opened) = runtime::blocking(move || -> anyhow::Result<_> {
            // Check the first entry for damage too, because the Raft engine reads it at startup.
            log.read(0, from, 1)?;
            if let Some(continued) = continued {
                raft::append_founding_entry(&log, &mut recovered, own, continued.founding_entry, &founding)?;
            } else {
                raft::write_founding_entry(&log, &mut recovered, own, &founding)?;
            }
            let store = LogStore::new(log.clone(), &recovered, names, trace)?;
            // Read the file only so that `files` remembers its contents. The scrubber can then rewrite the file if it
            // gets damaged.
            files.read(&log_dir.with_file_name(ORIGIN_FILE))?;
            let deleted = DeletedEntries::open(files, log_dir.join("deleted"), &log)?;
            let opened = index::open(index_dir, machine.disk.clone(), stamp, limits, &log)?;
            shared.note_log_started()?;
            Ok((recovered, store, deleted, opened))
        })
        .await??;
        if recovered.cut_bytes > 0 {
            tracing::warn!(target: "storage", "truncated {} bytes of a torn log tail: an interrupted write, or damage", recovered.cut_bytes);
        }
        let ((last_term, last_index), stats) = (recovered.last.unwrap_or_default(), store.log().stats());
        let found = RecoveredLog {
            last_index,
            last_term,
            voted_term: store.voted_term(),
            checkpoint_index: opened.state.applied.map(|at| at.index),
            segments: stats.segments as u64,
            bytes: stats.bytes,
            torn_bytes: recovered.cut_bytes,
        };
        tracing::info!(target: "storage", "opened the log: last entry {last_index}, segments: {}", found.segments);
        for bad in &opened.dropped {
            tracing::warn!(target: "storage", "rebuilding an index segment: {bad}");
        }
        // Publish the log's flushed index in `newest`. Keep the larger value, because the log's writer could already
        // have reported a newer index.
        newest.send_modify(|newest| *newest = (*newest).max(store.log().flushed_index()));
        Ok(LogAndIndex {
            store,
            deleted,
            opened,
            lost: recovered.lost,
            found,
            flushed,
        })
    }

    fn start_backups(&self, ended: &CancellationToken) -> Arc<Backups> {
        let backups = Arc::<Backups>::default();
        let (kept, files) = (backups.clone(), self.kept_files.clone());
        let path = self
            .log_dir
            .with_file_name(wiber_folder::backup::BackupTimes::FILE);
        spawn_until(ended, async move { kept.persist_times(files, path).await });
        backups
    }

    /// Creates the `LogFormat`. Also starts the task that saves the other nodes' supported log formats in `peers.json`.
    fn start_log_format(
        &self,
        raft: &Raft,
        store: &LogStore,
        state: &Arc<RwLock<State>>,
        ended: &CancellationToken,
    ) -> Arc<LogFormat> {
        let (local, files) = (self.local.clone(), self.kept_files.clone());
        let path = self.log_dir.with_file_name("peers.json");
        spawn_until(ended, async move {
            local.peer_formats.load_and_persist(files, path).await;
        });
        Arc::new(LogFormat {
            log: store.log().clone(),
            raft: raft.clone(),
            state: state.clone(),
            local: self.local.clone(),
            members_lock: tokio::sync::Mutex::default(),
        })
    }

    /// Opens the log and the index. Then starts the Raft engine and the tasks that publish records, write the index and
    /// purge the log.
    #[expect(clippy::too_many_lines, reason = "it lists the parts of a replica")]
    pub(super) async fn start_replica(
        &self,
        fatal: mpsc::Sender<String>,
        ended: &CancellationToken,
    ) -> anyhow::Result<Arc<Replica>> {
        let LogAndIndex {
            store,
            deleted,
            opened,
            lost,
            found,
            flushed,
        } = self.open_files(fatal.clone()).await?;
        lost_tail::warn_if_give_up_unused(self.given_up_entry, lost);
        self.local.lamport.observe(opened.state.lamport);
        let (state, index) = (Arc::new(RwLock::new(opened.state)), Arc::new(opened.index));
        let (watermarks, deliveries, local_members) =
            <(Arc<Watermarks>, Arc<Deliveries>, Arc<LocalMembers>)>::default();
        // The saved state may end with the log's last entry. An idle cluster then gives this node no entry to announce.
        watermarks.advance(state.read().applied.map_or(0, |at| at.index));
        let rates = Arc::new(Rates::new(self.local.clock.clone()));
        let machine = StateMachine {
            state: state.clone(),
            log: store.clone(),
            index: index.clone(),
            watermarks: watermarks.clone(),
            deliveries: deliveries.clone(),
            local_members: local_members.clone(),
            outlines: Arc::default(),
            rates: rates.clone(),
            lamport: self.local.lamport.clone(),
            trace: self.local.trace.clone(),
            memory: self.machine.memory.clone(),
            work: Arc::default(),
            done: Arc::default(),
        };

        let writer = IndexWriter {
            state: state.clone(),
            index: index.clone(),
            work: machine.work.clone(),
            done: machine.done.clone(),
            flushed: flushed.clone(),
            cut: watch::Sender::new(unfinished_cut_end(&state.read(), &store)),
        };
        let (cuts, outlines) = (writer.cut.subscribe(), machine.outlines.clone());
        // Start the index writer before the engine, because the engine may wait for the index writer.
        runtime::spawn(write_index(writer, fatal.clone(), ended.clone()));
        store.raise_commit_index(state.read().applied);
        store.set_cut_entry(state.read().upkeep.cut_entry);
        let histories = Arc::new(Histories::new(store.clone(), deleted, self.names.clone()));
        let (own, timings) = (self.local.identity.raft_id(), self.local.timings);
        let network = Network::new(self.links.clone(), histories.clone(), timings.append);
        let (candidacy, backups) = (network.candidacy.clone(), self.start_backups(ended));
        let disk = crate::replica::disk_state::DiskState::new(network.is_muted.clone());
        let raft = Raft::start(own, timings, network, store.clone(), machine).await?;

        let purging = purge::run(
            raft.clone(),
            histories.clone(),
            cuts,
            backups.clone(),
            store.log().clone(),
        );
        spawn_until(ended, purge_log(purging, fatal));
        let (publisher, queues) = Publisher::new();
        let leader_clock = Arc::new(LeaderClock::new(state.clone(), self.local.clock.clone()));
        let log_format = self.start_log_format(&raft, &store, &state, ended);
        let disk_space = Arc::new(DiskSpace::new(store.log().clone(), flushed.clone()));
        let batcher = Batcher {
            advances: Arc::default(),
            memory: Arc::default(),
            disk_space: disk_space.clone(),
            log_format: log_format.clone(),
            raft: raft.clone(),
            log: store.log().clone(),
            clock: leader_clock.clone(),
            trace: self.local.trace.clone(),
            counters: self.local.counters.clone(),
            flushed,
        };
        let forwarder = Forwarder {
            disk_space: disk_space.clone(),
            log_format: log_format.clone(),
            links: self.links.clone(),
            raft: raft.clone(),
            timings,
        };
        let advances = batcher.advances.clone();
        let memory = batcher.memory.clone();
        queues.start(batcher, forwarder, ended);
        let replica = Arc::new(Replica {
            own,
            raft,
            log: store,
            recovered: found,
            has_served_format: watch::Sender::new(log_format.current() >= OLDEST_SERVED_FORMAT),
            log_format,
            disk_space,
            memory,
            index,
            state,
            watermarks,
            deliveries,
            local_members,
            last_request: crate::replica::readers::LastRequest::default(),
            read_failures: crate::replica::read_failures::ReadFailures::default(),
            older_ids: Mutex::default(),
            read_round: Mutex::default(),
            waits_confirmed_at: Mutex::default(),
            summary: Mutex::default(),
            outlines,
            cleaner: crate::replica::cleaner::Cleaner::default(),
            rates,
            publisher,
            advances,
            links: self.links.clone(),
            histories,
            inbound: self.server.inbound.clone(),
            clock: self.local.clock.clone(),
            cluster_clock: self.local.cluster_clock.clone(),
            caught_up: watch::Sender::new(false),
            leader_clock,
            out_of_service: watch::Sender::default(),
            timings,
            started: tokio::time::Instant::now(),
            ticks: crate::clock::Ticks::default(),
            running: RunningTime::new(self.local.clock.monotonic_us()),
            candidacy,
            leader_heard: Mutex::default(),
            majority_lost: AtomicBool::new(false),
            heartbeats_paused: AtomicBool::new(false),
            disk,
            stopping: AtomicBool::new(false),
            backups,
        });
        self.put_in_service(&replica, lost, ended).await;
        Ok(replica)
    }

    /// Makes the replica available to the node's ports.
    async fn put_in_service(
        &self,
        replica: &Arc<Replica>,
        lost: Option<LostTail>,
        ended: &CancellationToken,
    ) {
        if let Some(lost) = lost {
            let repairs = self.board.repairs.clone();
            spawn_until(
                ended,
                lost_tail::run(replica.clone(), repairs, lost, self.given_up_entry),
            );
        }
        moves::check_own_address(replica, &self.local.member);
        self.other_clusters(replica).check_at_startup().await;
        self.replica.set(replica.clone());
        *self.formation.lock() = Formation::Formed;
    }
}

/// Runs `purging`, which deletes old log entries. Stops the node if that fails.
async fn purge_log(
    purging: impl Future<Output = Result<(), impl std::fmt::Display>>,
    fatal: mpsc::Sender<String>,
) {
    if let Err(error) = purging.await {
        let reason = format!("cannot delete old log entries: {error}");
        drop(fatal.send(reason).await);
    }
}

/// Runs the index writer until `ended` is cancelled. If the writer fails, stops the node, because the unwritten index
/// segments would fill its memory.
async fn write_index(writer: IndexWriter, fatal: mpsc::Sender<String>, ended: CancellationToken) {
    if let Err(error) = writer.run(ended).await {
        drop(fatal.send(format!("cannot write the index: {error}")).await);
    }
}

/// Returns the entry up to which the log's start must still be deleted, if a crash interrupted that deletion. The crash
/// can come after the snapshot is saved and before the entries are deleted.
fn unfinished_cut_end(state: &State, store: &LogStore) -> Option<wiber_protocol::ids::LogId> {
    state
        .upkeep
        .cut
        .filter(|cut| store.log().purged().is_none_or(|(_, index)| index < cut.index))
}
