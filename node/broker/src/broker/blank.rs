//! Methods of the broker that only tests and the simulation use.

use std::{path::Path, sync::Arc};

use wiber_folder::{atomic_file::DiskFiles, identity::Identity};
use wiber_memory_disk::MemoryDisk;
use wiber_protocol::{
    config::{ClusterConfig, FileSummary, Limits, NetworkKind, Retention},
    membership::Member,
};
use wiber_state::StateLimits;
use wiber_storage::{LogOptions, Stamp};

use super::{Broker, Start};
use crate::{
    clock::{ClusterClock, Lamport, SystemClock},
    platform::machine::Machine,
    report::status::StatusSource,
    timings::Timings,
};

impl Broker {
    /// Returns the replica, for the oracles of the simulation.
    pub fn inspect_replica(&self) -> Option<Arc<crate::Replica>> {
        self.replica.get()
    }

    /// Creates a broker for tests: the node n1, which has no cluster and never runs. If `source` is given, it supplies
    /// the status reports.
    ///
    /// # Panics
    /// Never, because the broker's disk is in memory.
    pub fn blank(source: Option<Arc<dyn StatusSource>>) -> Arc<Self> {
        let disk = Arc::new(MemoryDisk::new());
        let (files, root) = (DiskFiles(disk.clone()), Path::new("/"));
        let identity = Identity::load_or_create(&root.join("identity"), "n1", &mut rand::rng(), &files);
        let lamport = Lamport::open_threadless(&root.join("lamport"), files);
        let mut broker = Self::new(Start {
            commit: "blank",
            machine: Machine {
                disk,
                ..Machine::real()
            },
            config: ClusterConfig {
                nodes: Vec::new(),
                retention: Retention::default(),
                limits: Limits::default(),
            },
            file: FileSummary::default(),
            expected_cluster: None,
            pinned_log_format: None,
            timings: Timings::for_network(NetworkKind::Lan),
            own: Member {
                name: "n1".into(),
                host: "127.0.0.1".into(),
                port: 9101,
            },
            warnings: Vec::new(),
            form_without: Vec::new(),
            join_only: false,
            given_up_entry: None,
            identity: identity.expect("an empty disk"),
            identity_path: root.join("identity"),
            log_dir: root.join("log"),
            log_options: LogOptions::new(Stamp::default()),
            index_dir: root.join("index"),
            state_limits: StateLimits::default(),
            lamport: Arc::new(lamport.expect("an empty disk")),
            clock: ClusterClock::standalone(Arc::new(SystemClock::new())),
            run_seed: 1,
        });
        broker.source = source.unwrap_or(broker.source);
        Arc::new(broker)
    }
}
