//! Brings about two states that random faults rarely reach while parents sleep and handlers run: a node that knows their steps
//! only from a snapshot, and disks that are full on all nodes.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::{sleep, timeout};

use crate::{
    cleaning,
    clients::Clients,
    cluster::Cluster,
    count::Count,
    host::End,
    say,
    settings::SMALL_RESERVE_BYTES,
    steady::progress,
    wait::{PROGRESS, until},
};

/// The longest wait for full disks, and how long they then stay full.
const FILLING: Duration = Duration::from_secs(8);
const FULL: Duration = Duration::from_secs(3);

fn fills_disks(cluster: &Cluster) -> bool {
    cluster.world.settings().steps.is_some() && cluster.world.seed() % 3 == 1
}

/// Call it before the nodes start. The few jobs of a simulation could not use up the usual reserve.
pub(crate) fn prepare(cluster: &Cluster) {
    if fills_disks(cluster) {
        for host in cluster.hosts.iter() {
            host.reserve_bytes.store(SMALL_RESERVE_BYTES, Relaxed);
        }
    }
}

/// Call it with a healed cluster.
pub(crate) async fn run(cluster: &Cluster, clients: &Clients) {
    if fills_disks(cluster) {
        fill_disks(cluster).await;
    } else if cluster.world.seed().is_multiple_of(3) {
        replace_leader(cluster).await;
    }
    if timeout(PROGRESS, progress(cluster, clients, None)).await.is_err() {
        cluster
            .world
            .fail("the cluster does not recover from full disks or a lost leader".to_owned());
    }
}

async fn fill_disks(cluster: &Cluster) {
    // Another program takes all the space that cleaning frees.
    let crowd = || {
        for host in cluster.hosts.iter() {
            host.set_free_bytes(Some(0));
        }
        cluster
            .hosts
            .iter()
            .all(|host| host.log_has_disk_space() == Some(false))
    };
    let are_full = timeout(FILLING, until(crowd)).await.is_ok();
    say!(cluster.world, "RUN", "all disks are full: {are_full}");
    for _ in 0..100 {
        crowd();
        sleep(FULL / 100).await;
    }
    cluster.heal();
}

/// Cuts the log, and gives the leader an empty disk.
async fn replace_leader(cluster: &Cluster) {
    let snapshots = || cluster.world.counters().get(Count::Snapshot);
    if cluster.may_lose_a_node() {
        cleaning::check_erasure(cluster).await;
    }
    let leader = cluster.hosts.iter().find(|host| host.leads());
    let Some(leader) = leader.filter(|_| cluster.may_lose_a_node()) else {
        return;
    };
    let before = snapshots();
    leader.order(End::Wipe);
    sleep(Duration::from_millis(100)).await;
    if timeout(PROGRESS, until(|| cluster.is_whole())).await.is_err() {
        cluster
            .world
            .fail(format!("{} does not rejoin with an empty disk", leader.name));
    } else if snapshots() > before
        && leader
            .replica()
            .is_some_and(|of| of.state().step_usage() != [0; 3])
    {
        cluster.world.count(Count::StepsFromSnapshot);
    }
}
