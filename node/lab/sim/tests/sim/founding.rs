//! Crashes the founder of a new cluster at every point between its start and the first commit, one point per run.

use std::{
    ops::ControlFlow,
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use wiber_folder::{atomic_file::DiskFiles, identity::Identity};
use wiber_protocol::config::Retention;
use wiber_sim::{
    cluster::Cluster,
    host::{Host, ProcessEnd},
    run::{Plan, catch_panics, run_in, with_healthy_cluster},
};
use wiber_state::{
    WindowLimits,
    mutant::{self, Mutant},
};

use crate::distance::{publish, until};

const ELECTION_TIMEOUT: Duration = Duration::from_secs(6);
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
const NO_LEADER: &str = "the cluster exists, but its majority elects no leader";

fn has_stored_cluster(host: &Host) -> bool {
    let path = Path::new("/").join(&host.name).join("identity.json");
    let identity = Identity::load(&path, &host.name, &DiskFiles(Arc::new(host.disk())));
    identity
        .expect("a readable file")
        .is_some_and(|identity| identity.cluster_id.is_some())
}

/// Crashes the node that creates the cluster, once its async tasks have been polled `polls` times. In a cluster of
/// five, a second node fails too. Returns `Break` if the other nodes had already applied the first entry.
async fn lose_founder(
    cluster: &Cluster,
    polls: u64,
    returns_at_once: bool,
) -> Result<ControlFlow<()>, &'static str> {
    let (lost, others) = cluster.hosts.split_at(cluster.hosts.len() / 2);
    let founder = &lost[0];
    founder.hurry.store(true, Relaxed);
    cluster.start_unwatched();
    while !lost.iter().all(|host| host.is_running()) {
        tokio::task::yield_now().await;
    }
    let process = founder.process().expect("a running node");
    process.die_after_polls(polls);
    for host in lost {
        host.held_down.store(!returns_at_once, Relaxed);
    }
    let mut flow = ControlFlow::Continue(());
    while founder.process().is_some_and(|now| Arc::ptr_eq(&now, &process)) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    if others
        .iter()
        .all(|host| host.replica().is_some_and(|replica| replica.applied_index() > 0))
    {
        flow = ControlFlow::Break(());
    }
    if !returns_at_once {
        for host in &lost[1..] {
            host.end_process(ProcessEnd::Kill);
        }
        let has_leader = until(|| others.iter().any(|host| host.leads()), ELECTION_TIMEOUT).await;
        if !has_leader
            && others
                .iter()
                .chain([founder])
                .any(|host| has_stored_cluster(host))
        {
            return Err(NO_LEADER);
        }
        for host in lost {
            host.allow_restart();
        }
    }
    if !until(|| cluster.all_nodes_joined(), JOIN_TIMEOUT).await {
        return Err("the nodes are not one cluster after the founder's return");
    }
    Ok(flow)
}

/// Repeatedly starts a new cluster and crashes the node that creates it. Each run crashes later, by `stride` polls of
/// the node's async tasks. Returns the first failure. `WIBER_EVERY_MOMENT=1` sets `stride` to 1.
fn first_failure(size: u16, stride: usize, returns_at_once: bool, broken: Option<Mutant>) -> Option<String> {
    catch_panics();
    let stride = std::env::var_os("WIBER_EVERY_MOMENT").map_or(stride, |_| 1);
    for polls in (1..5_000).step_by(stride) {
        let plan = Plan {
            seed: size.into(),
            broken: None,
            is_kept: false,
        };
        let mut flow = ControlFlow::Continue(());
        let outcome = run_in(plan, async |world| {
            mutant::set_active_mutant(broken);
            let cluster =
                Cluster::formed_together(world.clone(), size, Retention::default(), WindowLimits::DEFAULT);
            match lose_founder(&cluster, polls, returns_at_once).await {
                Ok(next) => flow = next,
                Err(failure) => world.fail(failure.to_owned()),
            }
        });
        if outcome.failure.is_some() || flow.is_break() {
            println!("{size} nodes, {broken:?}: ended after {polls} polls");
            return outcome.failure;
        }
    }
    Some("the cluster does not form".to_owned())
}

#[test]
fn a_majority_elects_a_leader_whenever_the_founder_is_lost() {
    assert_eq!(first_failure(3, 3, false, None), None);
    assert_eq!(first_failure(5, 13, false, None), None);
}

#[test]
fn a_founder_that_restarts_at_once_founds_no_second_cluster() {
    assert_eq!(first_failure(3, 3, true, None), None);
}

#[test]
fn a_cluster_that_depends_on_its_founder_is_detected() {
    for broken in [Mutant::ClusterNotAnnounced, Mutant::FirstEntryOnlyFromFounder] {
        assert_eq!(
            first_failure(3, 5, false, Some(broken)).as_deref(),
            Some(NO_LEADER)
        );
    }
}

#[test]
fn a_wiped_majority_elects_no_leader_with_or_without_the_founder() {
    let outcome = with_healthy_cluster(1, 3, async |cluster| {
        publish(cluster, 0).await.expect("it is acknowledged");
        let (founder, wiped) = cluster.hosts.split_first().expect("three nodes");
        founder.held_down.store(true, Relaxed);
        founder.end_process(ProcessEnd::Kill);
        for host in wiped {
            host.end_process(ProcessEnd::Wipe);
        }
        let has_leader = || wiped.iter().any(|host| host.leads());
        assert!(!until(has_leader, JOIN_TIMEOUT).await);
        founder.allow_restart();
        assert!(!until(has_leader, JOIN_TIMEOUT).await);
        assert!(!wiped.iter().any(|host| has_stored_cluster(host)));
    });
    assert_eq!(outcome.failure, None);
}
