//! Runs the node's own code on a simulated machine.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::{sync::Notify, task::JoinHandle};
use tokio_util::sync::CancellationToken;
use wiber_broker::{
    Broker, Start,
    clock::Lamport,
    platform::{
        machine::Machine,
        runtime::{self, Process},
    },
    rights::Rights,
};
use wiber_folder::{
    atomic_file::DiskFiles,
    identity::{Identity, member_from_spec},
};
use wiber_node::{line::Clients, nats::Pipes};
use wiber_protocol::config::{FileSummary, LimitsEntry, Retention};
use wiber_state::StateLimits;
use wiber_storage::{Disk, LogOptions, Stamp, Writer};

use super::{Host, RunningNode};
use crate::{
    count::Count,
    dice::Dice,
    disk::SimDisk,
    network::NodeServices,
    settings::{Nats, SMALL_RESERVE_BYTES, STATE_LIMITS},
    wait::until,
};

/// Size of a log segment. This size and `HOT_TAIL_BYTES` are small, so that even a short simulation has many segments,
/// and some records are read from files instead of memory.
const SEGMENT_BYTES: u64 = 24 << 10;
const HOT_TAIL_BYTES: usize = 8 << 10;
/// The number of zero bytes that are written in advance at the end of a log segment. The number is small, so that a few
/// flushes use these bytes up.
const FILL_BYTES: u64 = 2 << 10;

/// The node informs a subscriber that lags by more than this number of records. The number is small, so that this
/// happens during a simulation.
pub const LAG_RECORDS: u64 = 8;

/// The probability that a node starts on a new port, in thousandths.
const MOVES_PERMILLE: u64 = 100;

impl Host {
    /// Starts the node's code. `running` is the process that it runs in. The returned task ends when the node ends. If
    /// the node ended with an error, the task returns the error's text.
    pub(super) fn spawn_node(self: &Arc<Self>, running: &RunningNode) -> JoinHandle<Result<(), String>> {
        let (host, running) = (self.clone(), running.clone());
        let process: Arc<dyn Process> = running.process.clone();
        let life = async move { host.run_node(running).await.map_err(|error| format!("{error:#}")) };
        runtime::spawn_in(&process, life)
    }

    async fn run_node(self: Arc<Self>, running: RunningNode) -> anyhow::Result<()> {
        let disk = Arc::new(SimDisk {
            world: self.world.clone(),
            memory: self.disk(),
            process: running.process.clone(),
        });
        let folder = PathBuf::from("/").join(&self.name);
        disk.create_dir_all(&folder)?;
        let machine = Machine {
            faults: None,
            memory: self.memory.lock().clone(),
            disk: disk.clone(),
            transport: self.network.endpoint(self.index),
            drive: Some(self.log_writer_spawner(&running)),
            probes: Some(self.network.datagrams(self.index)),
        };
        let identity_path = folder.join("identity.json");
        let files = machine.atomic_files();
        let identity = Identity::load_or_create(&identity_path, &self.name, &mut runtime::rng(), &*files)?;
        let lamport = Lamport::open_threadless(&folder.join("lamport"), DiskFiles(disk))?;
        let lamport = Arc::new(lamport);
        *running.lamport.lock() = Some(lamport.clone());
        let mut config = self.config.clone();
        let run = self.runs.load(Relaxed);
        let dice = Dice::new(self.world.seed(), "moves", run * 16 + self.index as u64);
        // Change the port only after the cluster has formed, because forming needs all nodes to know the same ports.
        if identity.cluster_id.is_some() && dice.permille(MOVES_PERMILLE) {
            self.network.move_host(self.index);
            self.world.count(Count::Moved);
        }
        self.network.update_ports(&mut config);
        let broker = Arc::new(Broker::new(Start {
            commit: "simulated",
            machine,
            own: member_from_spec(&config.nodes[self.index]),
            warnings: Vec::new(),
            config,
            timings: self.timings,
            form_without: self.form_without.lock().clone(),
            join_only: self.join_only.swap(false, Relaxed),
            given_up_entry: self.given_up_entry.lock().take(),
            identity,
            identity_path,
            log_dir: folder.join("log"),
            index_dir: folder.join("index"),
            state_limits: StateLimits {
                window: self.window,
                ..STATE_LIMITS
            },
            pinned_log_format: None,
            file: self.config_summary(),
            expected_cluster: None,
            log_options: self.log_options(),
            lamport,
            clock: running.cluster_clock.clone(),
            run_seed: running.process.random_u64(),
        }));
        *running.broker.lock() = Some(broker.clone());
        if self.memory.lock().is_some() {
            runtime::spawn(broker.clone().watch_memory());
        }
        let ended = CancellationToken::new();
        let _ends_with_this = ended.clone().drop_guard();
        self.network.listen(
            self.index,
            NodeServices {
                process: running.process.clone(),
                broker: broker.clone(),
                clients: Clients::new(broker.session(Rights::none()), LAG_RECORDS),
                nats: self.start_nats(&broker, &ended),
                ended: ended.clone(),
            },
        );
        self.world.count(Count::Recovered);
        broker.live(&running.stop, &ended).await
    }

    /// Returns the summary of this node's `cluster.yaml`. With `has_stale_file`, the retention is shorter than in the
    /// other nodes' file. The oracle uses only the other nodes' retention.
    fn config_summary(&self) -> FileSummary {
        let limits = LimitsEntry {
            max_ended_jobs: self.world.settings().max_ended_jobs,
            ..LimitsEntry::default()
        };
        if !self.has_stale_file.load(Relaxed) {
            return FileSummary::new(self.config.retention, limits);
        }
        self.world.count(Count::StaleFile);
        let retention = Retention {
            max_age_ms: Some(1),
            max_bytes: Some(1),
        };
        FileSummary::new(retention, limits)
    }

    fn log_options(&self) -> LogOptions {
        let mut options = LogOptions {
            segment_bytes: SEGMENT_BYTES,
            hot_tail_bytes: HOT_TAIL_BYTES,
            fill_bytes: FILL_BYTES,
            ..LogOptions::new(Stamp::default())
        };
        if self.is_watched.load(Relaxed) && self.world.settings().nats == Some(Nats::FullWorkQueue) {
            options.reserve_bytes = SMALL_RESERVE_BYTES;
        }
        if let reserve_bytes @ 1.. = self.reserve_bytes.load(Relaxed) {
            (options.segment_bytes, options.reserve_bytes) = (4 * reserve_bytes, reserve_bytes);
        }
        options
    }

    /// Starts the NATS port, without the connections for core messages between the nodes.
    fn start_nats(&self, broker: &Arc<Broker>, ended: &CancellationToken) -> Option<Arc<Pipes>> {
        self.world.settings().nats?;
        let names = self.config.nodes.iter().map(|node| node.id.clone());
        let others = names.filter(|name| *name != self.name).collect();
        Some(Pipes::start(broker.clone(), others, ended.clone()))
    }

    /// Returns a function that runs the log's writer as a simulated task. The task sleeps before each write, like a
    /// slow disk.
    fn log_writer_spawner(self: &Arc<Self>, running: &RunningNode) -> Arc<dyn Fn(Writer) + Send + Sync> {
        let (host, written) = (self.clone(), running.written.clone());
        Arc::new(move |mut writer: Writer| {
            let work = Arc::new(Notify::new());
            let hear = work.clone();
            writer.on_work(Box::new(move || hear.notify_one()));
            let (host, written) = (host.clone(), written.clone());
            runtime::spawn(async move {
                while !writer.is_done() {
                    let slowest_ms = host.sync_ms.load(Relaxed);
                    let sync = Duration::from_millis(host.dice.between(0, slowest_ms + 1));
                    tokio::time::sleep(sync).await;
                    until(|| !host.disk_hangs.load(Relaxed)).await;
                    if !writer.run_queued_commands() {
                        let next_disk_space_check = writer.next_disk_space_check().unwrap_or(Duration::MAX);
                        drop(tokio::time::timeout(next_disk_space_check, work.notified()).await);
                    }
                }
                writer.finish();
                written.cancel();
            });
        })
    }
}
