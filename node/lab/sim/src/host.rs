//! A simulated machine with its disk and its node. Whenever the node's process ends, the machine starts a new one.

mod damage;
mod files;
mod life;

pub use self::{damage::DamagePlace, life::LAG_RECORDS};

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use wiber_broker::{
    Broker, Leader, Operator, Timings,
    clock::{ClusterClock, Lamport},
    platform::{memory::MemoryGauge, runtime::Process},
};
use wiber_memory_disk::{DiskOp, MemoryDisk};
use wiber_protocol::config::ClusterConfig;
use wiber_state::WindowLimits;
use wiber_time::clock_sync::ClockIdentity;

use self::{damage::Damage, files::DamagedFile};
use crate::{
    clock::SimClock,
    count::Count,
    dice::Dice,
    network::Network,
    process::{Death, SimProcess},
    say,
    world::{World, oracle::Cursor},
};

/// Timeout for an orderly shutdown of a node. After that, its process is killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// A node must end within this time after its disk failed. Otherwise the simulation fails.
const DISK_FAILURE_EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How a node's process ends, and what happens to its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessEnd {
    /// `kill -9`: the process ends at once. Unsynced writes are not lost, because the machine keeps running.
    Kill,
    /// A power failure of the machine, which loses unsynced writes.
    PowerLoss,
    /// The node is told to stop, and ends by itself.
    Orderly,
    /// `kill -9`, and then the disk is replaced by an empty one.
    Wipe,
    /// `kill -9`, and then the data folder is set aside. The next start uses `--rebuild`.
    Rebuild,
}

pub struct Host {
    pub world: World,
    pub network: Network,
    pub config: ClusterConfig,
    pub timings: &'static Timings,
    pub window: WindowLimits,
    /// Whether this node's `cluster.yaml` has a shorter retention than the files of the other nodes.
    pub has_stale_file: AtomicBool,
    /// How many bytes of disk space the log reserves, or 0 for the default. If set, each log file is four times this
    /// size, the same ratio as on a real node.
    pub reserve_bytes: AtomicU64,
    /// Measures the memory of the node's next process. Without a gauge, the node is never short of memory.
    pub memory: Mutex<Option<MemoryGauge>>,
    pub index: usize,
    pub name: String,
    pub clock: Arc<SimClock>,
    dice: Dice,
    disk: Mutex<MemoryDisk>,
    /// Maximum duration of a disk sync, in milliseconds.
    pub sync_ms: AtomicU64,
    /// While this is true, the disk hangs: the log's writer is blocked.
    pub disk_hangs: AtomicBool,
    /// True if the crash planned by [`Self::die_after_disk_steps`] is a power failure. False if only the process ends.
    step_takes_power: AtomicBool,
    /// Whether the disk was full while the node was starting. Only then is the node allowed to exit because of a full
    /// disk.
    excused: AtomicBool,
    is_full: AtomicBool,
    /// The bit flip that the simulation injected into the node's log. `None` once the node has recovered from it.
    damaged: Mutex<Option<Damage>>,
    /// Like `damaged`, for any file other than the log.
    damaged_file: Mutex<Option<DamagedFile>>,
    /// Whether the next start of the node uses `--rebuild`.
    join_only: AtomicBool,
    /// The value of `--give-up-entry` at the next start of the node.
    given_up_entry: Mutex<Option<u64>>,
    /// The names of nodes that are passed to this node with `--form-without`.
    pub form_without: Mutex<Vec<String>>,
    /// Whether the oracle checks the node's log.
    pub is_watched: AtomicBool,
    /// Whether the node stays stopped until [`Self::allow_restart`] is called.
    pub held_down: AtomicBool,
    /// Whether the node restarts without a delay after its process has ended.
    pub hurry: AtomicBool,
    running: Mutex<Option<RunningNode>>,
    orders: Mutex<Option<ProcessEnd>>,
    ordered: Notify,
    released: Notify,
    runs: AtomicU64,
}

/// The node's current process, with handles to its parts.
#[derive(Clone)]
struct RunningNode {
    process: Arc<SimProcess>,
    broker: Arc<Mutex<Option<Arc<Broker>>>>,
    cluster_clock: Arc<ClusterClock>,
    lamport: Arc<Mutex<Option<Arc<Lamport>>>>,
    cursor: Arc<Mutex<Cursor>>,
    stop: CancellationToken,
    /// Cancelled when the task that writes the node's log has finished.
    written: CancellationToken,
}

/// Drops a host's node when the simulation ends. This breaks a reference cycle: the node refers to its host and to the
/// network, so all three would otherwise leak.
struct NodeGuard<'a>(&'a Host);

impl Drop for NodeGuard<'_> {
    fn drop(&mut self) {
        let Self(host) = self;
        host.network.unlisten(host.index, false);
        let running = host.running.lock().take();
        if let Some(running) = running {
            running.process.die_when(None);
        }
    }
}

impl Host {
    pub fn new(
        world: World,
        network: Network,
        config: ClusterConfig,
        timings: &'static Timings,
        window: WindowLimits,
        index: usize,
    ) -> Arc<Self> {
        Arc::new(Self {
            window,
            has_stale_file: AtomicBool::new(false),
            name: config.nodes[index].id.clone(),
            clock: Arc::new(clock(&world, index)),
            dice: Dice::new(world.seed(), "host", index as u64),
            world,
            network,
            config,
            timings,
            index,
            disk: Mutex::new(blank_disk(index)),
            sync_ms: AtomicU64::new(1),
            disk_hangs: AtomicBool::new(false),
            step_takes_power: AtomicBool::new(false),
            excused: AtomicBool::new(false),
            is_watched: AtomicBool::new(false),
            reserve_bytes: AtomicU64::new(0),
            memory: Mutex::default(),
            is_full: AtomicBool::new(false),
            damaged: Mutex::default(),
            damaged_file: Mutex::default(),
            join_only: AtomicBool::new(false),
            given_up_entry: Mutex::default(),
            form_without: Mutex::default(),
            held_down: AtomicBool::new(false),
            hurry: AtomicBool::new(false),
            running: Mutex::new(None),
            orders: Mutex::new(None),
            ordered: Notify::new(),
            released: Notify::new(),
            runs: AtomicU64::new(0),
        })
    }

    pub fn disk(&self) -> MemoryDisk {
        self.disk.lock().clone()
    }

    /// Ends the node's current process in the given way. Does nothing if no process is running.
    pub fn end_process(&self, end: ProcessEnd) {
        *self.orders.lock() = Some(end);
        self.ordered.notify_one();
    }

    /// Replaces the disk of a stopped node, as when a backup is restored.
    pub fn replace_disk(&self, disk: MemoryDisk) {
        *self.disk.lock() = disk;
    }

    pub fn is_running(&self) -> bool {
        self.running.lock().is_some()
    }

    pub fn process(&self) -> Option<Arc<SimProcess>> {
        self.running
            .lock()
            .as_ref()
            .map(|running| running.process.clone())
    }

    pub fn replica(&self) -> Option<Arc<wiber_broker::Replica>> {
        let running = self.running.lock().clone()?;
        let broker = running.broker.lock().clone()?;
        broker.inspect_replica()
    }

    /// Opens a session with all rights at the node's current process.
    pub fn session(&self) -> Option<wiber_broker::Session> {
        let running = self.running.lock().clone()?;
        let broker = running.broker.lock().clone()?;
        Some(broker.session(wiber_broker::rights::Rights::All))
    }

    pub fn status(&self) -> Option<wiber_protocol::status::NodeStatus> {
        Some(self.session()?.report().ok()?.status())
    }

    /// Returns the handle for changing the cluster's members through the node's current process.
    pub fn operator(&self) -> Option<Arc<Operator>> {
        let running = self.running.lock();
        let running = running.as_ref()?;
        Some(running.broker.lock().as_ref()?.operator().clone())
    }

    /// Returns the cluster clock of the node's current process.
    pub fn cluster_time(&self) -> Option<Arc<ClusterClock>> {
        Some(self.running.lock().as_ref()?.cluster_clock.clone())
    }

    /// Returns how many messages violated Lamport order: their receive time was not later than their send time. Returns
    /// 0 after a disk failure, because violations are allowed then.
    pub fn lamport_violations(&self) -> u64 {
        let running = self.running.lock().clone();
        let healthy = running.filter(|running| running.process.disk_failure().is_none());
        let lamport = healthy.and_then(|running| running.lamport.lock().clone());
        lamport.map_or(0, |lamport| lamport.violation_count())
    }

    /// Adds this process's `leaders_suspected` counter to the simulation's total.
    fn count_suspicions(&self, running: &RunningNode) {
        if let Some(counters) = running.broker.lock().as_ref().map(|broker| broker.counters()) {
            let many = counters.leaders_suspected.load(Relaxed);
            self.world.counters().add_many(Count::LeaderSuspected, many);
        }
    }

    fn cluster_clock(&self, process: &SimProcess) -> Arc<ClusterClock> {
        let own = ClockIdentity {
            name: self.name.clone(),
            // Give all nodes the same machine id. Nodes on one machine know the actual offset between their clocks, and
            // can compare their measurements with it.
            machine: 1,
            run: process.random_u64(),
        };
        Arc::new(ClusterClock::new(self.clock.clone(), own))
    }

    pub fn leads(&self) -> bool {
        self.replica()
            .is_some_and(|replica| matches!(replica.leader(), Leader::Own { .. }))
    }

    /// Returns whether the node's log has free disk space. Returns `None` if the node has not opened its log.
    pub fn log_has_disk_space(&self) -> Option<bool> {
        Some(self.replica()?.log().has_disk_space())
    }

    /// Lets the oracle check the log of the node's current process. Does nothing if the oracle does not check this node.
    pub fn check_log(&self) {
        if !self.is_watched.load(Relaxed) {
            return;
        }
        let Some(running) = self.running.lock().clone() else {
            return;
        };
        if let Some(replica) = self.replica() {
            self.world.oracle().compare_node_log(
                &self.world,
                &self.name,
                &replica,
                &mut running.cursor.lock(),
            );
        }
    }

    /// Ends the process after `steps` more changes to the disk. If `takes_power` is true, the machine also loses power.
    pub fn die_after_disk_steps(&self, steps: u64, takes_power: bool) {
        self.step_takes_power.store(takes_power, Relaxed);
        self.disk().cut_power_after(steps);
    }

    /// Limits the free disk space to `free_bytes`. `None` removes the limit.
    pub fn set_free_bytes(&self, free_bytes: Option<u64>) {
        self.is_full.store(free_bytes.is_some(), Relaxed);
        let is_early = self.replica().is_none();
        self.excused.fetch_or(is_early && free_bytes.is_some(), Relaxed);
        self.disk().set_free_bytes(free_bytes);
    }

    /// Makes the next disk operation of the kind `op` fail.
    pub fn fail_next(&self, op: DiskOp) {
        self.disk().fail_next(op);
    }

    pub fn allow_restart(&self) {
        self.held_down.store(false, Relaxed);
        self.released.notify_one();
    }

    /// Runs the node for ever: whenever its process has ended, starts a new one.
    pub async fn supervise(self: Arc<Self>) {
        let _vacated = NodeGuard(&self);
        loop {
            while self.held_down.load(Relaxed) {
                self.released.notified().await;
            }
            self.run_once().await;
            let pause = if self.hurry.load(Relaxed) {
                Duration::from_millis(1)
            } else {
                self.dice.duration_between(1, self.dice.pick(&[10, 300, 3_000]))
            };
            tokio::time::sleep(pause).await;
        }
    }

    async fn run_once(self: &Arc<Self>) {
        let run = self.runs.fetch_add(1, Relaxed) + 1;
        let process = SimProcess::new(&self.name, Dice::new(self.world.seed(), &self.name, run));
        self.orders.lock().take();
        self.excused.store(self.is_full.load(Relaxed), Relaxed);
        let running = RunningNode {
            process: process.clone(),
            broker: Arc::default(),
            cluster_clock: self.cluster_clock(&process),
            lamport: Arc::default(),
            cursor: Arc::default(),
            stop: CancellationToken::new(),
            written: CancellationToken::new(),
        };
        *self.running.lock() = Some(running.clone());
        say!(self.world, self.name, "starts, run {run}");
        let mut life = self.spawn_node(&running);
        let (end, death) = tokio::select! {
            biased;
            death = process.died() => (self.end_for_death(death), Some(death)),
            ended = &mut life => (self.check_spontaneous_exit(&process, ended.unwrap_or(Ok(()))), None),
            op = process.survived_disk_failure(DISK_FAILURE_EXIT_TIMEOUT) => (self.fail_for_surviving(op), None),
            end = self.next_end_request() => (end, None),
        };
        // The oracle must also check what the process stored just before it ended.
        self.check_log();
        if end == ProcessEnd::Orderly && death.is_none() {
            running.stop.cancel();
            let orderly = async {
                let outcome = (&mut life).await;
                // The task that writes the log may end later than the node.
                if self.replica().is_some() {
                    running.written.cancelled().await;
                }
                outcome
            };
            tokio::select! {
                biased;
                _ = process.died() => {}
                _ = orderly => {}
                () = tokio::time::sleep(SHUTDOWN_TIMEOUT) => {}
            }
            self.check_log();
        }
        self.remove_ended(&running, end).await;
    }

    async fn next_end_request(&self) -> ProcessEnd {
        loop {
            if let Some(end) = self.orders.lock().take() {
                return end;
            }
            self.ordered.notified().await;
        }
    }

    fn end_for_death(&self, death: Death) -> ProcessEnd {
        let (count, takes_power) = match death {
            Death::AtAwait => (Count::CrashAtAwait, false),
            Death::AtDiskStep if self.step_takes_power.load(Relaxed) => (Count::PowerLossAtDiskStep, true),
            Death::AtDiskStep => (Count::CrashAtDiskStep, false),
            Death::InCleaning { count, takes_power } => (count, takes_power),
        };
        say!(self.world, self.name, "{}", count.text());
        self.world.count(count);
        if takes_power {
            ProcessEnd::PowerLoss
        } else {
            ProcessEnd::Kill
        }
    }

    /// Checks a node that exited on its own. Fails the simulation if no disk fault explains the exit, or if the node's
    /// error does not name the file.
    fn check_spontaneous_exit(&self, process: &SimProcess, outcome: Result<(), String>) -> ProcessEnd {
        let text = outcome.err().unwrap_or_else(|| "no error".to_owned());
        say!(self.world, self.name, "ended by itself: {text}");
        if self.is_error_about_damage(&text) {
            return ProcessEnd::Kill;
        }
        let names_file = text.contains(&format!("/{}", self.name));
        match process.disk_failure() {
            Some(_) if names_file => self.world.count(Count::EndedByDisk),
            Some(op) => self.world.fail(format!(
                "{} ended after a failed {op:?}, but its error does not name the file: {text}",
                self.name
            )),
            None if self.excused.load(Relaxed) => {}
            None => self
                .world
                .fail(format!("{} ended without a disk fault: {text}", self.name)),
        }
        ProcessEnd::Kill
    }

    /// Fails the simulation because the node kept running after a failed disk operation. The node must exit, since it
    /// can no longer be sure what is on the disk.
    fn fail_for_surviving(&self, op: DiskOp) -> ProcessEnd {
        self.world
            .fail(format!("{} continued after a failed {op:?}", self.name));
        ProcessEnd::Kill
    }

    /// Removes the ended process, and applies the effect of `end` to the disk. For example, a power loss discards
    /// unsynced writes.
    async fn remove_ended(&self, running: &RunningNode, end: ProcessEnd) {
        let silent = matches!(end, ProcessEnd::PowerLoss | ProcessEnd::Wipe);
        say!(self.world, self.name, "ends: {end:?}");
        self.count_suspicions(running);
        self.network.unlisten(self.index, silent);
        running.process.kill();
        self.running.lock().take();
        // Give the scheduler time to close the files and connections of the aborted tasks.
        tokio::time::sleep(Duration::from_millis(1)).await;
        let disk = self.disk();
        match end {
            ProcessEnd::Kill | ProcessEnd::Orderly => disk.end_process(),
            ProcessEnd::Rebuild => {
                disk.end_process();
                self.move_data_folder_aside();
            }
            ProcessEnd::PowerLoss => disk.crash(self.dice.random_u64()),
            ProcessEnd::Wipe => {
                *self.disk.lock() = blank_disk(self.index);
                self.is_full.store(false, Relaxed);
            }
        }
        if matches!(end, ProcessEnd::Wipe | ProcessEnd::Rebuild) {
            self.damaged_file.lock().take();
        }
        self.rebuild_if_needed();
    }
}

/// Creates a node's clocks. In most simulations, they show a wrong time and run too fast or too slow.
fn clock(world: &World, index: usize) -> SimClock {
    let dice = Dice::new(world.seed(), "clock", index as u64);
    if Dice::new(world.seed(), "clocks", 0).permille(200) {
        return SimClock::new(world.clone(), 0, 0);
    }
    let within =
        |most: u64| i64::try_from(dice.between(0, 2 * most)).unwrap_or(0) - i64::try_from(most).unwrap_or(0);
    SimClock::new(world.clone(), within(300_000), within(100_000))
}

/// Returns an empty disk for the host at `index`. Hosts with an even index get a file system with direct writes.
fn blank_disk(index: usize) -> MemoryDisk {
    let disk = MemoryDisk::new();
    disk.offer_direct_writes(index.is_multiple_of(2));
    disk
}
