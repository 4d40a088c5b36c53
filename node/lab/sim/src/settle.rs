//! The final checks of a simulation, after the faults have ended and the clients have stopped publishing.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use wiber_broker::platform::runtime;

use crate::{
    clients::Clients,
    cluster::Cluster,
    count::Count,
    settings::Nats,
    wait::{PROGRESS_TIMEOUT, until},
};

/// Timeout for healthy nodes to reach the same log.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for cluster time to become correct on all nodes, after all wall clocks were corrected.
const CLOCK_SYNC_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs the final checks. `was_ahead` tells whether cluster time was ahead when the faults ended.
pub(crate) async fn run(cluster: &Cluster, clients: &Clients, was_ahead: bool) {
    let world = &cluster.world;
    let (has_topics, has_nats) = (
        world.settings().has_topic_clients,
        world.settings().nats.is_some(),
    );
    let has_queues = world.settings().queues_after.is_some();
    let has_tasks = world.settings().tasks.is_some();
    let has_steps = world.settings().steps.is_some();
    if world.settings().nats == Some(Nats::Shop) {
        let debt = || {
            cluster.run_oracle_checks();
            world.oracle().unfinished_shop_work()
        };
        if timeout(CONVERGENCE_TIMEOUT, until(|| debt().is_none()))
            .await
            .is_err()
        {
            return world.fail(debt().unwrap_or_default());
        }
    } else if has_nats && let Err(reason) = clients.wait_for_nats_drain().await {
        return world.fail(reason);
    }
    if has_queues {
        let debt = || {
            cluster.run_oracle_checks();
            world.oracle().open_job().or_else(|| world.oracle().leftover())
        };
        // Keep waiting while the number of open jobs decreases from one timeout to the next, because a rate or a limit
        // can slow the jobs down. Fail only if the number stops decreasing.
        let mut open = usize::MAX;
        while timeout(CONVERGENCE_TIMEOUT, until(|| debt().is_none()))
            .await
            .is_err()
        {
            if std::mem::replace(&mut open, world.oracle().open_job_count()) <= open {
                return world.fail(debt().unwrap_or_default());
            }
        }
        world.count(Count::QueuesDrained);
    }
    if has_tasks || has_steps {
        let debt = || {
            cluster.run_oracle_checks();
            if has_tasks {
                world.oracle().unfinished_task_work()
            } else {
                world.oracle().unfinished_step_work()
            }
        };
        if timeout(2 * CONVERGENCE_TIMEOUT, until(|| debt().is_none()))
            .await
            .is_err()
        {
            return world.fail(debt().unwrap_or_default());
        }
    }
    if has_tasks {
        clients.read_tasks().await;
    }
    if has_topics && let Err(reason) = settle_topics(cluster, clients).await {
        return world.fail(reason);
    }
    if let Err(reason) = wait_until_settled(cluster).await {
        return world.fail(reason);
    }
    world.count(Count::ClocksAgain);
    if was_ahead {
        world.count(Count::SetBack);
    }
    cluster.check_clocks(true);
    cluster.run_oracle_checks();
    world.count(Count::Converged);
    check_same_start_offsets(cluster);
    check_records_on_all_nodes(cluster).await;
    // Check the records that group members have received since the last check.
    cluster.run_oracle_checks();
    world.oracle().run_final_checks(world);
}

/// Waits until the consumer groups are done with all records, all nodes have the same log, and all nodes have
/// the right cluster time. Returns an error if one of these takes too long.
async fn wait_until_settled(cluster: &Cluster) -> Result<(), String> {
    let world = &cluster.world;
    if timeout(
        CONVERGENCE_TIMEOUT,
        until(|| !cluster.hosts.iter().any(|host| host.is_damaged())),
    )
    .await
    .is_err()
    {
        return Err(format!(
            "a flipped bit is not repaired {} s after the faults ended",
            CONVERGENCE_TIMEOUT.as_secs()
        ));
    }
    let unrepaired = || cluster.hosts.iter().find_map(|host| host.unrepaired_file());
    if timeout(CONVERGENCE_TIMEOUT, until(|| unrepaired().is_none()))
        .await
        .is_err()
    {
        let (path, seconds) = (unrepaired().unwrap_or_default(), CONVERGENCE_TIMEOUT.as_secs());
        return Err(format!(
            "the file {} is not repaired {seconds} s after the faults ended",
            path.display()
        ));
    }
    let groups_are_done = || {
        cluster.run_oracle_checks();
        world.oracle().groups_are_done()
    };
    if timeout(PROGRESS_TIMEOUT, until(groups_are_done)).await.is_err() {
        return Err(format!(
            "{} s after the faults ended: {}",
            PROGRESS_TIMEOUT.as_secs(),
            world.oracle().describe_group_positions()
        ));
    }
    world.count(Count::GroupsDone);
    if timeout(CLOCK_SYNC_TIMEOUT, until(|| cluster.has_right_time()))
        .await
        .is_err()
    {
        return Err(format!(
            "a node does not have the right cluster time {} s after the faults ended",
            CLOCK_SYNC_TIMEOUT.as_secs()
        ));
    }
    // Compare the logs last, because the leader may append further entries at any time.
    if timeout(CONVERGENCE_TIMEOUT, until(|| has_converged(cluster)))
        .await
        .is_err()
    {
        return Err(format!(
            "the nodes' logs differ {} s after the faults ended",
            CONVERGENCE_TIMEOUT.as_secs()
        ));
    }
    Ok(())
}

/// Waits for the timers and for cleaning, and then reads the remaining records from every node.
async fn settle_topics(cluster: &Cluster, clients: &Clients) -> Result<(), String> {
    let (world, oracle) = (&cluster.world, cluster.world.oracle());
    cluster.run_oracle_checks();
    timeout(
        CONVERGENCE_TIMEOUT,
        until(|| oracle.topics_with_timers().is_empty()),
    )
    .await
    .map_err(|_| {
        format!(
            "records of {:?} do not expire or are not delivered",
            oracle.topics_with_timers()
        )
    })?;
    world.count(Count::TimersDone);
    for host in cluster.hosts.iter() {
        let excess = || host.replica().map(|replica| oracle.excess_bytes(&replica));
        timeout(CONVERGENCE_TIMEOUT, until(|| excess() == Some(0)))
            .await
            .map_err(|_| format!("cleaning leaves too many bytes on {}: {:?}", host.name, excess()))?;
        timeout(PROGRESS_TIMEOUT, clients.read_topics_with_gaps(host.index))
            .await
            .map_err(|_| format!("{} does not answer reads after the faults ended", host.name))?;
    }
    world.count(Count::SpaceReturned);
    Ok(())
}

fn has_converged(cluster: &Cluster) -> bool {
    cluster.run_oracle_checks();
    let committed = cluster.world.oracle().committed_entry_count();
    cluster.all_nodes_joined()
        && cluster.hosts.iter().all(|host| {
            host.replica().is_some_and(|replica| {
                replica.applied_index() + 1 == committed && !replica.state().has_entry_steps_left()
            })
        })
}

/// Checks that every topic starts at the same offset on every node, because all nodes must delete the same old records.
fn check_same_start_offsets(cluster: &Cluster) {
    for topic in &cluster.world.oracle().topics() {
        let starts: Vec<u64> = cluster
            .hosts
            .iter()
            .filter_map(|host| Some(host.replica()?.state().topics.log_start_offset(topic)))
            .collect();
        cluster.world.count(Count::SameStart);
        if starts.windows(2).any(|pair| pair[0] != pair[1]) {
            cluster.world.fail(format!(
                "topic {topic} starts at different offsets on the nodes: {starts:?}"
            ));
        }
    }
}

/// Reads every record from every node, and compares it with the oracle's log. The reads run inside the node's simulated
/// process, because anywhere else they would start real threads.
async fn check_records_on_all_nodes(cluster: &Cluster) {
    for host in cluster.hosts.iter() {
        let (Some(replica), Some(process)) = (host.replica(), host.process()) else {
            continue;
        };
        let (world, name) = (cluster.world.clone(), host.name.clone());
        let process: Arc<dyn runtime::Process> = process;
        let read = runtime::spawn_in(&process, async move {
            for topic in &world.oracle().topics() {
                crate::world::oracle::read_all(&world, &name, &replica, topic).await;
            }
        });
        if read.await.is_err() {
            cluster.world.fail(format!("{} ended during a read", host.name));
        }
    }
}
