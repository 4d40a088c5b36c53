//! Puts the parts of a [`Broker`] together.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use wiber_folder::{
    identity::{Identity, member_from_spec},
    repair::RepairableFiles,
};
use wiber_protocol::{
    config::{ClusterConfig, FileSummary},
    membership::Member,
    rpc::MaxFormat,
    status::Formation,
};
use wiber_state::StateLimits;
use wiber_storage::LogOptions;

use super::Broker;
use crate::{
    agreement::ConfigAgreement,
    budget::{input::MemoryBudget, output::OutputBudget},
    clock::{ClusterClock, Lamport},
    cluster::{
        membership::{
            discovery::ExpectedCluster,
            joining::{CurrentJoin, JoinHandler},
            operator::{CurrentRequest, Operator},
        },
        peer::{handlers::Handlers, server::Server},
        repair::copies::ClosedLog,
    },
    delivery::pulls::MAX_WATCHING_PULLS,
    observe::trace::Trace,
    platform::{disk_calls::DiskCalls, machine::Machine, turns::Turns},
    replica::ReplicaCell,
    report::status::StatusBoard,
    rpc::{
        addresses::Addresses, inbound::InboundConnections, links::Links, local_node::LocalNode, names::Names,
        peer_formats::PeerFormats, shared_identity::SharedIdentity,
    },
    timings::Timings,
    write::Stamper,
};

/// Everything that a node needs to start. The caller must hold the lock of the data folder.
pub struct Start {
    /// The commit that the program was built from, for `/status`.
    pub commit: &'static str,
    pub machine: Machine,
    pub config: ClusterConfig,
    /// A summary of this node's `cluster.yaml`, including the retention and the limits.
    pub file: FileSummary,
    /// If set, a node without data forms no new cluster.
    pub expected_cluster: Option<ExpectedCluster>,
    /// If set, the cluster must not switch to a log format newer than this.
    pub pinned_log_format: Option<u32>,
    pub timings: &'static Timings,
    pub own: Member,
    /// The warnings that arose while the process started. `/status` shows them.
    pub warnings: Vec<String>,
    pub form_without: Vec<String>,
    /// If true, a node without data only joins an existing cluster, and never forms a new cluster.
    pub join_only: bool,
    /// The value of `--give-up-entry`: the index of a damaged log entry that the operator has agreed to lose.
    pub given_up_entry: Option<u64>,
    pub identity: Identity,
    pub identity_path: PathBuf,
    pub log_dir: PathBuf,
    /// The options for the log. The node sets `stamp` and `must_exist` itself.
    pub log_options: LogOptions,
    pub index_dir: PathBuf,
    /// The limits of the replicated state. They must be the same on every node of a cluster.
    pub state_limits: StateLimits,
    pub lamport: Arc<Lamport>,
    pub clock: Arc<ClusterClock>,
    /// A new random number for each start of the process. The node derives its RPC ids and message ids from it.
    pub run_seed: u64,
}

impl Broker {
    pub fn new(mut start: Start) -> Self {
        let disk_calls = DiskCalls::default();
        start.machine.disk = disk_calls.wrap_disk(start.machine.disk.clone());
        let (clock, local) = (start.clock.clone(), build_local_node(&start));
        let configured: Vec<Member> = start.config.nodes.iter().map(member_from_spec).collect();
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
            nats: Mutex::default(),
            disk: Mutex::default(),
            shown_warnings: Mutex::default(),
            user_outages: Mutex::default(),
            checked_expressions: crate::upkeep::schedules::CheckedExpressions::default(),
            is_lame_duck: false.into(),
            faults: start.machine.faults.clone(),
            configured: configured.clone(),
            local: local.clone(),
            links: links.clone(),
            names: names.clone(),
            replica: replica.clone(),
            formation: formation.clone(),
            refused: Arc::clone(&refused),
            changes: watch::Sender::new(0),
            progress: watch::Sender::new(0),
            started_us: clock.clock().monotonic_us(),
            lamport_start: start.lamport.now(),
            flushed_us: Arc::new(AtomicU64::new(0)),
            repairs: Arc::default(),
        });
        let stamper = Stamper::new(start.own.name, clock, start.lamport, start.run_seed);
        let operator = Arc::new(Operator {
            replica: replica.clone(),
            names: names.clone(),
            requested: CurrentRequest::default(),
        });
        let closed_log = ClosedLog {
            dir: start.log_dir.clone(),
            index_dir: start.index_dir.clone(),
            disk: start.machine.disk.clone(),
        };
        Self {
            server: build_peer_server(&configured, &local, &links, &operator, closed_log),
            kept_files: Arc::new(RepairableFiles::new(start.machine.atomic_files())),
            machine: start.machine,
            log_dir: start.log_dir,
            log_options: start.log_options,
            index_dir: start.index_dir,
            state_limits: start.state_limits,
            disk_space: watch::Sender::new(true),
            output: Arc::new(OutputBudget::new(local.counters.clone())),
            input: MemoryBudget::new(),
            stamper: Arc::new(stamper),
            consumers: super::consumers::Consumers::default(),
            atomic_batches: parking_lot::Mutex::default(),
            relay: std::sync::OnceLock::new(),
            audit: Arc::default(),
            troubles: parking_lot::Mutex::default(),
            routes: Arc::default(),
            pull_turns: Turns::new(MAX_WATCHING_PULLS),
            reaction_turns: Turns::new(1),
            search_turns: Turns::new(1),
            configured,
            form_without: start.form_without,
            join_only: start.join_only,
            expected_cluster: start.expected_cluster,
            given_up_entry: start.given_up_entry,
            local,
            links,
            names,
            replica,
            formation,
            refused,
            source: board.clone(),
            board,
            operator,
            stop_links,
            disk_calls,
        }
    }
}

fn build_local_node(start: &Start) -> Arc<LocalNode> {
    let clock = &start.clock;
    let identity = SharedIdentity::new(
        start.identity.clone(),
        start.identity_path.clone(),
        start.machine.atomic_files(),
    );
    let trace = Trace::new(
        start.own.name.clone(),
        clock.clock().wall_us(),
        clock.clone(),
        start.lamport.clone(),
        start.run_seed,
    );
    Arc::new(LocalNode {
        member: start.own.clone(),
        run: start.run_seed,
        rejected: watch::Sender::new(None),
        identity,
        max_format: MaxFormat::own(start.pinned_log_format),
        peer_formats: PeerFormats::default(),
        agreement: ConfigAgreement::new(start.file.clone(), start.identity.continued_log.is_some()),
        clock: clock.clock().clone(),
        cluster_clock: clock.clone(),
        lamport: start.lamport.clone(),
        trace,
        counters: Arc::default(),
        timings: start.timings,
    })
}

/// Builds the initial map from Raft ids to node names, with this node and the cluster's founders.
fn known_names(local: &LocalNode) -> Arc<Names> {
    let names = Arc::new(Names::default());
    names.learn(local.identity.raft_id(), &local.member.name);
    if let Some(formed) = local.identity.formed_cluster() {
        names.learn_all(&formed.founding);
    }
    names
}

/// Returns the initial cluster formation state. `/status` shows it until the node has finished probing the other nodes
/// once.
fn first_formation(local: &LocalNode) -> Formation {
    match local.identity.formed_cluster() {
        Some(_) => Formation::Formed,
        None => Formation::Waiting { missing: Vec::new() },
    }
}

fn build_peer_server(
    configured: &[Member],
    local: &Arc<LocalNode>,
    links: &Arc<Links>,
    operator: &Operator,
    closed_log: ClosedLog,
) -> Arc<Server> {
    let (names, replica) = (&operator.names, &operator.replica);
    let joining = Arc::new(JoinHandler {
        identity: local.identity.clone(),
        replica: replica.clone(),
        names: names.clone(),
        busy: CurrentJoin::default(),
        requested: operator.requested.clone(),
    });
    Arc::new(Server {
        local: local.clone(),
        names: names.clone(),
        inbound: InboundConnections::default(),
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
