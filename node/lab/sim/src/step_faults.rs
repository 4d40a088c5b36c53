//! Creates two situations that random faults rarely produce while jobs with steps are in progress. In one, a node has
//! loaded the jobs' steps from a snapshot. In the other, the disks of all nodes are full.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use crate::{
    cleaning,
    clients::Clients,
    cluster::Cluster,
    count::Count,
    feature::Feature,
    host::ProcessEnd,
    say,
    settings::SMALL_RESERVE_BYTES,
    steady::check_progress,
    wait::{PROGRESS_TIMEOUT, until},
};

/// `FILL_TIMEOUT` limits the wait for the disks to fill up. They then stay full for `FULL_DISK_DURATION`.
const FILL_TIMEOUT: Duration = Duration::from_secs(30);
const FULL_DISK_DURATION: Duration = Duration::from_secs(3);
/// When the disks stay full for this long, the nodes delete even the child results that parent jobs still need.
const LONG_FULL_DISK_DURATION: Duration = Duration::from_secs(35);
/// A timeout for the tests of feature pairs. It limits the wait for both features to take effect, and then the wait for
/// the test jobs to end.
const PAIRS_TIMEOUT: Duration = Duration::from_secs(40);
const CROWDING_PAUSE: Duration = Duration::from_millis(30);

fn fills_disks(cluster: &Cluster) -> bool {
    let settings = cluster.world.settings();
    if settings.pairs.is_empty() {
        settings.steps.is_some() && cluster.world.seed() % 3 == 1
    } else {
        settings.pairs.as_flattened().contains(&Feature::FullDisk)
    }
}

/// Shrinks the disk reserve, because the few jobs of a simulation could not use up a reserve of the usual size. Call
/// this before the nodes start.
pub(crate) fn shrink_reserve(cluster: &Cluster) {
    if fills_disks(cluster) {
        for host in cluster.hosts.iter() {
            host.reserve_bytes.store(SMALL_RESERVE_BYTES, Relaxed);
        }
    }
}

/// Runs the faults of this module. All other faults must have ended.
pub(crate) async fn run(cluster: &Cluster, clients: &Clients) {
    await_pairs(cluster, &[Count::PairMet, Count::PairAwaitsFullDisk]).await;
    if fills_disks(cluster) {
        fill_disks(cluster, clients).await;
    } else if cluster.world.seed().is_multiple_of(3) {
        replace_leader(cluster).await;
    }
    if timeout(PROGRESS_TIMEOUT, check_progress(cluster, clients, None))
        .await
        .is_err()
    {
        cluster
            .world
            .fail("the cluster does not recover from full disks or a lost leader".to_owned());
    }
    await_pairs(cluster, &[Count::PairEnded]).await;
}

/// Waits until each feature pair has incremented one of the counters in `counts`.
async fn await_pairs(cluster: &Cluster, counts: &[Count]) {
    let (world, pairs) = (&cluster.world, &cluster.world.settings().pairs);
    let reached = || {
        counts
            .iter()
            .map(|count| world.counters().get(*count))
            .sum::<u64>()
    };
    if timeout(PAIRS_TIMEOUT, until(|| reached() >= pairs.len() as u64))
        .await
        .is_err()
    {
        let debt = world.oracle().unfinished_step_work().unwrap_or_default();
        world.fail(format!(
            "only {} of {pairs:?} reach {counts:?}, and {debt}",
            reached()
        ));
    }
}

async fn fill_disks(cluster: &Cluster, clients: &Clients) {
    cluster.world.oracle().note_filling_disks();
    // Simulate another program that takes all the space that cleaning frees.
    let crowd = || {
        for host in cluster.hosts.iter() {
            host.set_free_bytes(Some(0));
        }
        cluster.is_full()
    };
    // Publish extra messages. The jobs alone might not write enough to use up the space that the log has already
    // allocated.
    let filling = async {
        while !crowd() {
            clients.publish_once(0).await;
            sleep(CROWDING_PAUSE / 3).await;
        }
    };
    let are_full = timeout(FILL_TIMEOUT, filling).await.is_ok();
    say!(cluster.world, "RUN", "the disks are full: {are_full}");
    let world = &cluster.world;
    let is_long = world
        .settings()
        .pairs
        .contains(&[Feature::Join, Feature::FullDisk]);
    let end = Instant::now()
        + if is_long {
            LONG_FULL_DISK_DURATION
        } else {
            FULL_DISK_DURATION
        };
    while Instant::now() < end {
        crowd();
        sleep(CROWDING_PAUSE).await;
    }
    cluster.heal();
}

/// Erases the old log entries and then wipes the leader's disk, so that this node must rejoin from a snapshot.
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
    leader.end_process(ProcessEnd::Wipe);
    sleep(Duration::from_millis(100)).await;
    if timeout(PROGRESS_TIMEOUT, until(|| cluster.all_nodes_joined()))
        .await
        .is_err()
    {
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
