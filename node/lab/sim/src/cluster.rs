//! The simulated cluster: its machines, and the network between them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use wiber_broker::{Timings, clock::Clock};
use wiber_protocol::{
    config::{ClusterConfig, Limits, NetworkKind, NodeSpec, Retention},
    upkeep::OLDEST_SERVED_FORMAT,
};
use wiber_state::WindowLimits;

use crate::{
    host::Host,
    network::{FIRST_PORT, Network, Noise},
    settings::Settings,
    world::World,
};

/// The interval between the oracle's regular checks of all nodes. Clients may ask the oracle for further checks.
const ORACLE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Every this many regular checks, the oracle also checks the nodes' measurements of each other's clocks.
const CHECKS_PER_CLOCK_CHECK: u64 = 20;
/// Maximum error of cluster time while all clocks are right, in microseconds. The nodes correct cluster time once its
/// error exceeds a second. The other 100 ms allow for the error of their measurements.
const MAX_CLUSTER_TIME_ERROR_US: i64 = 1_100_000;

#[derive(Clone)]
pub struct Cluster {
    pub world: World,
    pub network: Network,
    pub hosts: Arc<Vec<Arc<Host>>>,
    /// The index of the node that joins after the other nodes have formed the cluster. `None` if all nodes form the
    /// cluster together.
    pub latecomer: Option<usize>,
    /// Whether an operator is changing the members.
    pub is_changing: Arc<AtomicBool>,
}

impl Cluster {
    pub fn new(world: World, size: u16) -> Self {
        let Settings {
            retention,
            window,
            has_latecomer,
            stale_node,
            ..
        } = *world.settings();
        let mut cluster = Self::formed_together(world, size, retention, window);
        for host in cluster.hosts.iter() {
            host.has_stale_file.store(stale_node == Some(host.index), Relaxed);
        }
        if has_latecomer {
            cluster.make_last_node_latecomer();
        }
        cluster
    }

    /// Creates a cluster that all nodes form together.
    pub fn formed_together(world: World, size: u16, retention: Retention, window: WindowLimits) -> Self {
        Self::formed_together_on(NetworkKind::Lan, world, size, retention, window)
    }

    /// Like [`Self::formed_together`], with the given `network` setting in the nodes' configuration.
    pub fn formed_together_on(
        network: NetworkKind,
        world: World,
        size: u16,
        retention: Retention,
        window: WindowLimits,
    ) -> Self {
        let nodes: Vec<NodeSpec> = (1..=size)
            .map(|number| NodeSpec {
                id: format!("n{number}"),
                host: format!("host{number}"),
                port: FIRST_PORT + number - 1,
            })
            .collect();
        let names = nodes.iter().map(|node| node.id.clone()).collect();
        let config = ClusterConfig {
            nodes,
            retention,
            limits: Limits::default(),
        };
        let timings = Timings::for_network(network);
        world.oracle().expects_retention(config.retention);
        world.oracle().expects_window(window);
        let network = Network::new(world.clone(), names);
        let host = |index| {
            Host::new(
                world.clone(),
                network.clone(),
                config.clone(),
                timings,
                window,
                index,
            )
        };
        let hosts: Vec<_> = (0..usize::from(size)).map(host).collect();
        Self {
            world,
            network,
            hosts: Arc::new(hosts),
            latecomer: None,
            is_changing: Arc::default(),
        }
    }

    fn make_last_node_latecomer(&mut self) {
        let late = self.hosts.len() - 1;
        self.hosts[late].held_down.store(true, Relaxed);
        for host in &self.hosts[..late] {
            host.form_without.lock().push(self.hosts[late].name.clone());
        }
        self.latecomer = Some(late);
    }

    /// Starts all nodes, and restarts a node whenever its process ends. The oracle does not check the nodes.
    pub fn start_unwatched(&self) {
        for host in self.hosts.iter() {
            tokio::spawn(host.clone().supervise());
        }
    }

    /// Starts all nodes, and restarts a node whenever its process ends. The oracle checks the nodes regularly.
    pub fn start(&self) {
        for host in self.hosts.iter() {
            host.is_watched.store(true, Relaxed);
        }
        self.start_unwatched();
        let cluster = self.clone();
        tokio::spawn(async move {
            for look in 0..u64::MAX {
                tokio::time::sleep(ORACLE_CHECK_INTERVAL).await;
                cluster.run_oracle_checks();
                cluster.check_clocks(look.is_multiple_of(CHECKS_PER_CLOCK_CHECK));
            }
        });
    }

    /// Makes the oracle check the log of every node. Then retries the checks that the oracle postponed because it had
    /// not seen enough of the log.
    pub fn run_oracle_checks(&self) {
        for host in self.hosts.iter() {
            host.check_log();
        }
        self.world.oracle().retry_deferred_checks(&self.world);
    }

    /// Lets the oracle check the cluster time of every node. If `whole` is true, the oracle also checks the nodes'
    /// measurements of each other's clocks, and the Lamport times.
    pub fn check_clocks(&self, whole: bool) {
        let clocks = self
            .hosts
            .iter()
            .filter_map(|host| Some((host.name.clone(), host.cluster_time()?)));
        let clocks: Vec<_> = clocks.collect();
        let moments: Vec<_> = clocks
            .iter()
            .map(|(name, clock)| (name.clone(), clock.moment()))
            .collect();
        let oracle = self.world.oracle();
        oracle.check_cluster_times(&self.world, &moments);
        if whole {
            for (name, clock) in &clocks {
                oracle.check_clock_measurements(&self.world, name, &clock.status());
            }
            for host in self.hosts.iter() {
                oracle.check_lamport_violations(&self.world, &host.name, host.lamport_violations());
            }
        }
    }

    /// Returns how far the cluster time of each synchronised node is ahead of the true time, in microseconds.
    fn cluster_time_errors_us(&self) -> impl Iterator<Item = i64> {
        self.hosts.iter().filter_map(|host| {
            let moment = host.cluster_time()?.moment();
            let true_us = moment.ts_us - host.clock.injected_ns() / 1_000;
            moment.synchronised.then_some(moment.corrected_us - true_us)
        })
    }

    /// Returns whether all nodes are synchronised.
    pub fn is_synchronised(&self) -> bool {
        self.cluster_time_errors_us().count() == self.hosts.len()
    }

    /// Returns whether any synchronised node's cluster time is more than `MAX_CLUSTER_TIME_ERROR_US` ahead of the true
    /// time. If so, the nodes must set their cluster time back once the wall clocks are correct.
    pub fn is_cluster_time_ahead(&self) -> bool {
        self.cluster_time_errors_us()
            .any(|error_us| error_us > MAX_CLUSTER_TIME_ERROR_US)
    }

    /// Returns whether all nodes are synchronised and have the right cluster time.
    pub fn has_right_time(&self) -> bool {
        let right = self
            .cluster_time_errors_us()
            .filter(|error_us| error_us.abs() <= MAX_CLUSTER_TIME_ERROR_US);
        right.count() == self.hosts.len()
    }

    /// Ends all faults of the network and of all machines.
    pub fn heal(&self) {
        self.network.unblock_all();
        self.network.set_noise(Noise::default());
        for host in self.hosts.iter() {
            host.hurry.store(true, Relaxed);
            self.heal_host(host);
        }
    }

    /// Ends all faults of one machine, but not those of the network.
    pub fn heal_host(&self, host: &Host) {
        host.sync_ms.store(1, Relaxed);
        host.disk_hangs.store(false, Relaxed);
        host.set_free_bytes(None);
        host.disk().cancel_injected_failures();
        host.allow_restart();
        host.clock.reset_to_true_time();
        if let Some(process) = host.process() {
            process.cancel_planned_crashes();
            process.resume();
        }
    }

    /// Returns whether all nodes have joined: every node lists every node as a voter, with its current identity.
    pub fn all_nodes_joined(&self) -> bool {
        all_are_voters(&self.hosts)
    }

    /// Returns whether a majority of the nodes have full disks, so that the cluster refuses messages.
    pub fn is_full(&self) -> bool {
        let full = self
            .hosts
            .iter()
            .filter(|host| host.log_has_disk_space() == Some(false));
        full.count() > self.hosts.len() / 2
    }

    /// Returns whether the remaining nodes still form a majority if one node loses its data or is removed.
    pub fn may_lose_a_node(&self) -> bool {
        self.all_nodes_joined()
            && !self.is_changing.load(Relaxed)
            && self.hosts.iter().all(|host| host.is_sound())
    }

    /// Returns whether the nodes have formed a cluster, and know each other as voters. Ignores a node that joins later.
    pub fn has_formed(&self) -> bool {
        all_are_voters(&self.hosts[..self.latecomer.unwrap_or(self.hosts.len())])
    }
}

fn all_are_voters(hosts: &[Arc<Host>]) -> bool {
    hosts.iter().all(|host| {
        host.replica().is_some_and(|replica| {
            let state = replica.state();
            let sets = &state.membership.1.voter_sets;
            let is_voter = |other: &Arc<Host>| {
                other
                    .replica()
                    .is_some_and(|other| sets[0].contains(&other.own_id()))
            };
            state.log_format() >= OLDEST_SERVED_FORMAT
                && sets.len() == 1
                && sets[0].len() == hosts.len()
                && hosts.iter().all(is_voter)
        })
    })
}
