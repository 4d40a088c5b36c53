//! A complete node: serves its ports, forms or joins a cluster, runs its replica, and shuts down in order.

mod flushes;
mod open_log;
mod start_replica;

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use wiber_folder::identity::{Identity, member};
use wiber_net::ports::Ports;
use wiber_protocol::{
    config::{ClusterConfig, Retention},
    membership::Member,
    status::Formation,
    upkeep::ClusterLimits,
};
use wiber_state::StateLimits;
use wiber_storage::LogOptions;

use crate::{
    clock::{ClusterClock, Lamport},
    divergence::monitor,
    leadership::{elections, failover, full_disk, hand_over, majority},
    line::{self, Clients, LineCache, MemoryBudget},
    membership::{
        awaited,
        bootstrap::bootstrap,
        changes,
        discovery::Discovery,
        joining::{Busy, Joining},
        moves,
        operator::{CurrentRequest, Operator},
        other_clusters::OtherClusters,
        rejoin,
    },
    nats,
    output_budget::OutputBudget,
    peer::{self, handlers::Handlers, server::Server},
    platform::{
        connection_limits::ConnectionLimits, faults::FaultyProbes, machine::Machine,
        probe_socket::ProbeSocket, runtime,
    },
    publish::Stamper,
    read::catch_up,
    repair::{self, copies::ClosedLog, scrubber},
    replica::{Replica, ReplicaCell},
    rpc::{
        addresses::Addresses, inbound::Inbound, link::Local, links::Links, names::Names,
        peer_formats::PeerFormats,
    },
    security::{Gate, Security, SignedProbes},
    shared_identity::SharedIdentity,
    telemetry::{admin, raft_events, slowness, status::StatusBoard},
    time::{self, Clocks, UdpProbes},
    timings::Timings,
    trace::Trace,
    upkeep::retention,
};

/// Everything that a node needs to start. The caller must hold the lock of the data folder.
pub struct Start {
    /// The commit that the program was built from, for `/status`.
    pub commit: &'static str,
    pub machine: Machine,
    pub config: ClusterConfig,
    /// The limits that this node gives the cluster while it leads.
    pub cluster_limits: ClusterLimits,
    /// The log format in which a new cluster begins.
    pub first_log_format: u32,
    pub timings: &'static Timings,
    pub own: Member,
    /// The names of this node's host. Its HTTP port refuses requests to other names.
    pub host_names: Vec<String>,
    /// `None` if this node has no NATS port.
    pub nats: Option<nats::Info>,
    /// Warnings from the start of the process, for `/status`.
    pub warnings: Vec<String>,
    pub form_without: Vec<String>,
    /// Whether a node without data may only join an existing cluster, and never forms a new one.
    pub join_only: bool,
    /// The value of `--give-up-entry`.
    pub given_up_entry: Option<u64>,
    pub identity: Identity,
    pub identity_path: PathBuf,
    pub log_dir: PathBuf,
    /// The options for the log. The node sets `stamp` and `must_exist` itself.
    pub log_options: LogOptions,
    pub index_dir: PathBuf,
    /// The limits of the replicated state. They must be the same on every node of a cluster.
    pub state_limits: StateLimits,
    /// A subscriber gets a `LAG` line when more than this number of records are waiting for it. Normally
    /// [`crate::line::LAG_RECORDS`].
    pub lag_records: u64,
    pub lamport: Arc<Lamport>,
    pub clock: Arc<ClusterClock>,
    /// A new random number for each start of the process. The node derives its RPC ids and message ids from it.
    pub run_seed: u64,
}

/// Runs the node on its ports until `stop` is cancelled. Returns an error if the node cannot start or cannot continue,
/// for example because it can no longer guarantee durability or correct Lamport times.
pub async fn run(
    start: Start,
    ports: Ports,
    limits: ConnectionLimits,
    security: Option<Arc<Security>>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let mut node = Node::new(start);
    let ended = CancellationToken::new();
    let _ends_with_this = ended.clone().drop_guard();
    node.serve(ports, limits, security, &ended)?;
    node.live(&stop, &ended).await
}

/// A node that is ready to run. [`Node::live`] runs it.
pub struct Node {
    machine: Machine,
    log_dir: PathBuf,
    log_options: LogOptions,
    index_dir: PathBuf,
    state_limits: StateLimits,
    retention: Retention,
    cluster_limits: ClusterLimits,
    first_log_format: u32,
    /// Whether the disk has space for the log.
    disk_space: watch::Sender<bool>,
    host_names: Vec<String>,
    nats: Option<nats::Info>,
    configured: Vec<Member>,
    form_without: Vec<String>,
    join_only: bool,
    given_up_entry: Option<u64>,
    local: Arc<Local>,
    links: Arc<Links>,
    names: Arc<Names>,
    replica: ReplicaCell,
    formation: Arc<Mutex<Formation>>,
    refused: Arc<Mutex<Option<String>>>,
    board: Arc<StatusBoard>,
    clients: Arc<Clients>,
    server: Arc<Server>,
    operator: Arc<Operator>,
    stop_links: CancellationToken,
}

impl Node {
    pub fn new(start: Start) -> Self {
        let clock = start.clock.clone();
        let identity = SharedIdentity::new(
            start.identity.clone(),
            start.identity_path,
            start.machine.atomic_files(),
        );
        let trace = Trace::new(
            start.own.name.clone(),
            clock.clock().wall_us(),
            clock.clone(),
            start.lamport.clone(),
            start.run_seed,
        );
        let local = Arc::new(Local {
            member: start.own.clone(),
            run: start.run_seed,
            rejected: watch::Sender::new(None),
            identity,
            peer_formats: PeerFormats::default(),
            clock: clock.clock().clone(),
            cluster_clock: clock.clone(),
            lamport: start.lamport.clone(),
            trace,
            counters: Arc::default(),
            timings: start.timings,
        });
        let configured: Vec<Member> = start.config.nodes.iter().map(member).collect();
        let stop_links = CancellationToken::new();
        let links = Arc::new(Links::new(
            local.clone(),
            start.machine.transport.clone(),
            stop_links.clone(),
            Arc::new(Addresses::new(&configured)),
        ));
        let (names, replica) = (known_names(&local), ReplicaCell::default());
        let formation = Arc::new(Mutex::new(first_formation(&local)));
        let refused = Arc::default();
        let board = Arc::new(StatusBoard {
            commit: start.commit,
            warnings: start.warnings,
            faults: start.machine.faults.clone(),
            configured: configured.clone(),
            local: local.clone(),
            links: links.clone(),
            names: names.clone(),
            replica: replica.clone(),
            formation: formation.clone(),
            refused: Arc::clone(&refused),
            changes: watch::Sender::new(0),
            started_us: clock.clock().monotonic_us(),
            lamport_start: start.lamport.now(),
            flushed_us: Arc::new(AtomicU64::new(0)),
            repairs: Arc::default(),
        });
        let clients = clients(&local, &replica, &start.config, start.lag_records);
        let operator = Arc::new(Operator {
            replica: replica.clone(),
            names: names.clone(),
            requested: CurrentRequest::default(),
        });
        let closed_log = ClosedLog {
            dir: start.log_dir.clone(),
            disk: start.machine.disk.clone(),
        };
        Self {
            server: server(&configured, &local, &links, &operator, &clients, closed_log),
            machine: start.machine,
            log_dir: start.log_dir,
            log_options: start.log_options,
            index_dir: start.index_dir,
            state_limits: start.state_limits,
            retention: start.config.retention,
            cluster_limits: start.cluster_limits,
            first_log_format: start.first_log_format,
            disk_space: watch::Sender::new(true),
            host_names: start.host_names,
            nats: start.nats,
            configured,
            form_without: start.form_without,
            join_only: start.join_only,
            given_up_entry: start.given_up_entry,
            local,
            links,
            names,
            replica,
            formation,
            refused,
            board,
            clients,
            operator,
            stop_links,
        }
    }

    /// Returns the server for requests from other nodes.
    pub fn server(&self) -> Arc<Server> {
        self.server.clone()
    }

    /// Returns the shared slot that contains the replica once the node is a member of a cluster.
    pub fn replica(&self) -> ReplicaCell {
        self.replica.clone()
    }

    /// Returns the state that all client connections share.
    pub fn clients(&self) -> Arc<Clients> {
        self.clients.clone()
    }

    /// Returns the functions with which an operator changes the members.
    pub fn operator(&self) -> Arc<Operator> {
        self.operator.clone()
    }

    /// Runs the node until `stop` is cancelled. Returns an error if the node can no longer guarantee durability or
    /// correct Lamport times.
    ///
    /// This function cancels `ended` just before it stops the Raft engine. The caller must serve the node's ports until
    /// then. If the engine has not started, the caller must serve them until this function returns.
    ///
    /// The future is boxed, because the simulator would compile an `async fn` again, with all that it calls.
    pub fn live<'a>(
        &'a self,
        stop: &'a CancellationToken,
        ended: &'a CancellationToken,
    ) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(self.live_until(stop, ended))
    }

    async fn live_until(&self, stop: &CancellationToken, ended: &CancellationToken) -> anyhow::Result<()> {
        let (fatal, mut failed) = mpsc::channel(4);
        self.start_clock_sync(ended);
        let outcome = tokio::select! {
            biased;
            () = stop.cancelled() => Ok(()),
            reason = failed.recv() => Err(anyhow::anyhow!(reason.unwrap_or_default())),
            reason = self.local.lamport.failed() => Err(anyhow::anyhow!(reason)),
            reason = self.local.rejection() => Err(anyhow::anyhow!(reason)),
            result = self.take_part(fatal, ended) => match result {
                Ok(never) => match never {},
                Err(error) => Err(error),
            },
        };
        self.leave(ended).await;
        outcome
    }

    /// Serves all ports until `ended` is cancelled.
    fn serve(
        &mut self,
        ports: Ports,
        mut limits: ConnectionLimits,
        security: Option<Arc<Security>>,
        ended: &CancellationToken,
    ) -> io::Result<()> {
        let gate = |limit| Gate::new(security.clone(), limit);
        let listener = tokio::net::TcpListener::from_std(ports.rpc)?;
        runtime::spawn(peer::server::serve(
            listener,
            gate(limits.peers),
            self.server(),
            self.machine.faults.clone(),
            ended.clone(),
        ));
        if let Some((listener, info)) = ports.nats.zip(self.nats.clone()) {
            // The two ports for clients share the limit.
            limits.clients = limits.clients.div_ceil(2);
            let port = nats::Port {
                hub: self.server.nats.clone(),
                gate: gate(limits.clients),
                clients: self.clients.clone(),
                info,
            };
            runtime::spawn(nats::serve(
                tokio::net::TcpListener::from_std(listener)?,
                port,
                ended.clone(),
            ));
        }
        let listener = tokio::net::TcpListener::from_std(ports.client)?;
        runtime::spawn(line::serve(
            listener,
            gate(limits.clients),
            self.clients.clone(),
            ended.clone(),
        ));
        let listener = tokio::net::TcpListener::from_std(ports.admin)?;
        runtime::spawn(admin::serve(
            listener,
            gate(limits.admin),
            self.host_names.clone(),
            self.board.clone(),
            self.operator.clone(),
            self.clients.coordinators.clone(),
            ended.clone(),
        ));
        let listener = tokio::net::TcpListener::from_std(ports.time_lines)?;
        let clock = self.local.cluster_clock.clone();
        runtime::spawn(time::serve_line_form(
            listener,
            gate(limits.time),
            clock,
            ended.clone(),
        ));
        let probes = Arc::new(UdpProbes::new(ports.time)?);
        let probes: Arc<dyn ProbeSocket> = match security {
            Some(security) => Arc::new(SignedProbes::new(probes, security)),
            None => probes,
        };
        self.machine.probes = Some(match self.machine.faults.clone() {
            Some(faults) => Arc::new(FaultyProbes::new(probes, faults)),
            None => probes,
        });
        Ok(())
    }

    /// Starts the task that exchanges time probes with the other nodes until `ended` is cancelled.
    fn start_clock_sync(&self, ended: &CancellationToken) {
        let Some(socket) = self.machine.probes.clone() else {
            return;
        };
        let (board, changed) = (self.board.clone(), self.board.clone());
        let clocks = Clocks {
            name: self.local.member.name.clone(),
            cluster_clock: self.local.cluster_clock.clone(),
            socket,
            identity: self.local.identity.clone(),
            trace: self.local.trace.clone(),
            voters: Box::new(move || board.voters()),
            changed: Box::new(move || changed.touch()),
        };
        runtime::spawn(ended.clone().run_until_cancelled_owned(time::run(clocks)));
    }

    /// Forms or joins a cluster if this node has none, then takes part in it until an error occurs.
    async fn take_part(
        &self,
        fatal: mpsc::Sender<String>,
        ended: &CancellationToken,
    ) -> anyhow::Result<std::convert::Infallible> {
        let discovery = Discovery {
            own: self.local.member.clone(),
            configured: self.configured.clone(),
            without: self.form_without.clone(),
            join_only: self.join_only,
            identity: self.local.identity.clone(),
            links: self.links.clone(),
            names: self.names.clone(),
            formation: self.formation.clone(),
            refused: self.refused.clone(),
        };
        let board = self.board.clone();
        discovery.run(move || board.touch()).await?;
        let replica = self.start_replica(fatal.clone(), ended).await?;
        runtime::spawn(raft_events::run(
            replica.clone(),
            self.board.clone(),
            fatal.clone(),
        ));
        self.start_tasks(&replica, fatal, ended);
        let formed = self
            .local
            .identity
            .formed()
            .expect("discovery ends only when the node has a cluster");
        bootstrap(&replica, &self.local.member, formed).await?;
        rejoin::run(&replica, &discovery).await
    }

    /// Starts the tasks that a replica needs. They end when `ended` is cancelled or the engine stops.
    fn start_tasks(&self, replica: &Arc<Replica>, fatal: mpsc::Sender<String>, ended: &CancellationToken) {
        let (replica, names) = (|| replica.clone(), || self.names.clone());
        let disk_space = self.disk_space.subscribe();
        let counters = self.local.counters.clone();
        runtime::spawn(changes::end(replica()));
        spawn_until(ended, awaited::run(replica(), self.local.identity.clone()));
        spawn_until(ended, moves::run(replica(), self.local.member.clone()));
        spawn_until(ended, self.other_clusters(&replica()).run());
        spawn_until(ended, monitor::run(replica()));
        spawn_until(
            ended,
            repair::run(replica(), self.board.repairs.clone(), names(), fatal),
        );
        spawn_until(
            ended,
            scrubber::run(replica().log.log().clone(), self.board.repairs.clone()),
        );
        spawn_until(ended, catch_up::run(replica()));
        spawn_until(ended, slowness::run(replica()));
        spawn_until(ended, full_disk::run(replica(), names(), disk_space));
        runtime::spawn(failover::run(replica(), names(), counters));
        runtime::spawn(majority::run(replica(), names()));
        spawn_until(ended, elections::run(replica()));
        spawn_until(ended, retention::propose(replica(), self.retention));
        spawn_until(ended, crate::upkeep::disk_space::run(replica()));
        spawn_until(ended, crate::upkeep::log_format::run(replica()));
        spawn_until(ended, crate::upkeep::cleaning::run(replica()));
        spawn_until(
            ended,
            crate::upkeep::timers::run(replica(), self.clients.stamper.clone()),
        );
        spawn_until(ended, nats::summarise_consumers(replica()));
        if self.nats.is_some() {
            let (hub, transport) = (self.server.nats.clone(), self.machine.transport.clone());
            spawn_until(ended, nats::mesh::connect_all(hub, replica(), transport));
        }
    }

    fn other_clusters(&self, replica: &Arc<Replica>) -> OtherClusters {
        OtherClusters {
            replica: replica.clone(),
            identity: self.local.identity.clone(),
            own: self.local.member.clone(),
            configured: self.configured.clone(),
        }
    }

    /// Shuts the node down: transfers leadership, stops the Raft engine, flushes and closes the log, and closes the
    /// links.
    async fn leave(&self, ended: &CancellationToken) {
        if let Some(replica) = self.replica.get() {
            let longest = replica.timings.handover;
            if tokio::time::timeout(longest, hand_over(&replica, &self.names))
                .await
                .is_err()
            {
                tracing::warn!(target: "raft", "stopping without a transfer of leadership: no other node took it within {longest:?}");
            }
            replica.stopping.store(true, Ordering::Relaxed);
            // End the streams of appends from peers before the engine stops. Otherwise, the engine reports an error for
            // each of them.
            ended.cancel();
            if let Err(error) = replica.raft.stop().await {
                tracing::warn!(target: "raft", "the Raft engine did not shut down cleanly: {error}");
            }
            let log = replica.log.log().clone();
            if runtime::blocking(move || log.close()).await.is_err() {
                tracing::warn!(target: "storage", "the log did not close cleanly");
            }
        }
        self.stop_links.cancel();
    }
}

#[track_caller]
fn spawn_until(ended: &CancellationToken, task: impl Future<Output = ()> + Send + 'static) {
    runtime::spawn(ended.clone().run_until_cancelled_owned(task));
}

/// Returns the names of the Raft ids that the node's identity contains.
fn known_names(local: &Local) -> Arc<Names> {
    let names = Arc::new(Names::default());
    names.learn(local.identity.raft_id(), &local.member.name);
    if let Some(formed) = local.identity.formed() {
        names.learn_all(&formed.founding);
    }
    names
}

/// Returns what `/status` shows until the first round of probes has ended.
fn first_formation(local: &Local) -> Formation {
    match local.identity.formed() {
        Some(_) => Formation::Formed,
        None => Formation::Waiting { missing: Vec::new() },
    }
}

fn clients(local: &Local, replica: &ReplicaCell, config: &ClusterConfig, lag_records: u64) -> Arc<Clients> {
    let (name, clock) = (local.member.name.clone(), local.cluster_clock.clone());
    Arc::new(Clients {
        replica: replica.clone(),
        stamper: Arc::new(Stamper::new(name, clock, local.lamport.clone(), local.run)),
        coordinators: Arc::default(),
        trace: local.trace.clone(),
        counters: local.counters.clone(),
        cursors: Arc::default(),
        lines: LineCache::default(),
        memory_budget: MemoryBudget::new(),
        output: Arc::new(OutputBudget::new(local.counters.clone())),
        max_message_bytes: config.limits.max_message_bytes,
        lag_records,
    })
}

fn server(
    configured: &[Member],
    local: &Arc<Local>,
    links: &Arc<Links>,
    operator: &Operator,
    clients: &Clients,
    closed_log: ClosedLog,
) -> Arc<Server> {
    let (names, replica) = (&operator.names, &operator.replica);
    let joining = Arc::new(Joining {
        identity: local.identity.clone(),
        replica: replica.clone(),
        names: names.clone(),
        busy: Busy::default(),
        requested: operator.requested.clone(),
    });
    Arc::new(Server {
        local: local.clone(),
        names: names.clone(),
        inbound: Inbound::default(),
        nats: nats::Hub::new(clients.output.clone()),
        replica: replica.clone(),
        handlers: Handlers {
            local: local.clone(),
            links: links.clone(),
            configured: configured.to_vec(),
            replica: replica.clone(),
            joining,
            incoming: Mutex::default(),
            closed_log,
        },
    })
}
