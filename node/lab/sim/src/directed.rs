//! Scripted faults with several steps in a fixed order. Random faults would hardly ever produce these sequences.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{sleep, timeout};
use wiber_broker::platform::runtime;

use crate::{
    clients::Clients,
    cluster::Cluster,
    count::Count,
    dice::Dice,
    host::{DamagePlace, Host, ProcessEnd},
    say,
};

const TICK: Duration = Duration::from_millis(1);
/// How often the simulated operator looks for nodes that are stuck and need manual help.
const OPERATOR_PAUSE: Duration = Duration::from_secs(2);

/// Returns whether `holds` becomes true within `ms`.
async fn becomes_true_within(ms: u64, mut holds: impl FnMut() -> bool) -> bool {
    let held = async {
        while !holds() {
            sleep(TICK).await;
        }
    };
    timeout(Duration::from_millis(ms), held).await.is_ok()
}

fn last_index(host: &Host) -> Option<u64> {
    Some(host.replica()?.log().last()?.1)
}

/// Returns the leader and the other hosts. The list of other hosts starts at a random one.
fn leader_and_others<'a>(cluster: &'a Cluster, dice: &Dice) -> Option<(&'a Host, Vec<&'a Host>)> {
    let (leaders, mut others): (Vec<&Host>, Vec<&Host>) = cluster
        .hosts
        .iter()
        .map(Arc::as_ref)
        .partition(|host| host.leads());
    let first = dice.index(others.len().max(1));
    others.rotate_left(first);
    Some((*leaders.first()?, others))
}

/// Tests that late answers cannot make a deposed leader serve a stale read.
///
/// Holds back the followers' answers to the leader's last appends until a new leader has acknowledged a message. Then
/// sends strong reads to the old leader, and releases the answers one by one.
pub(crate) async fn hold_answers(clients: &Clients, dice: &Dice) {
    let (cluster, network) = (&clients.cluster, &clients.cluster.network);
    let Some((old, others)) = leader_and_others(cluster, dice) else {
        return;
    };
    read_in_minority(cluster, old, &others).await;
    let before = last_index(old);
    for other in &others {
        network.block(other.index, old.index);
    }
    becomes_true_within(200, || others.iter().all(|other| last_index(other) > before)).await;
    // The checks after the fault phase need a stable leader.
    if old.hurry.load(Relaxed) {
        return network.unblock_all();
    }
    for other in &others {
        network.block(old.index, other.index);
    }
    // Wait less than two seconds for a new leader, because the old leader's append times out after that.
    let succeeded = async {
        becomes_true_within(1_500, || others.iter().any(|other| other.leads())).await;
        let new = others.iter().find(|other| other.leads())?;
        Some(clients.publish_once(new.index).await)
    };
    if matches!(
        timeout(Duration::from_millis(1_600), succeeded).await,
        Ok(Some(true))
    ) {
        cluster.world.count(Count::AnswersHeld);
        clients.start_strong_reads(old.index);
        tokio::spawn(check_read_index(cluster.clone(), old.index));
        for _ in 0..8 * others.len() {
            sleep(dice.duration_between(1, 6)).await;
            network.release_answer(others[dice.index(others.len())].index, old.index);
        }
    }
    network.unblock_all();
}

/// In a cluster of five voters, briefly cuts the leader and one follower off from the other nodes. Fails the simulation
/// if this minority confirms a read.
async fn read_in_minority(cluster: &Cluster, leader: &Host, others: &[&Host]) -> Option<()> {
    // Skip this fault if a second host believes that it leads. That host is not in `others`, so it would not be cut
    // off, and might still have a majority.
    (others.len() + 1 == cluster.hosts.len()).then_some(())?;
    let (follower, majority) = others.split_first()?;
    let (leading, replica, process) = (
        leader.replica()?,
        follower.replica()?,
        follower.process()? as Arc<dyn runtime::Process>,
    );
    let is_quiet = || last_index(leader) == Some(leading.applied_index());
    (leading.voters().len() == 5 && becomes_true_within(200, is_quiet).await).then_some(())?;
    let healings = cluster.network.heal_count();
    for host in majority {
        cluster.network.block(leader.index, host.index);
        cluster.network.block(follower.index, host.index);
    }
    let read = runtime::spawn_in(&process, async move { replica.read_index().await });
    if let Ok(Ok(Ok(_))) = timeout(Duration::from_millis(50), read).await
        && cluster.network.heal_count() == healings
    {
        cluster
            .world
            .fail(format!("{} confirmed a read without a majority", follower.name));
    }
    cluster.network.unblock_all();
    Some(())
}

/// Checks that a node's read index covers every entry that was committed before the request. All strong reads depend on
/// the read index. So this check also covers backups and `/readyz`, which no simulated client uses.
pub(crate) async fn check_read_index(cluster: Cluster, host: usize) {
    let (host, world) = (&cluster.hosts[host], &cluster.world);
    let (Some(replica), Some(process)) = (host.replica(), host.process()) else {
        return;
    };
    cluster.run_oracle_checks();
    let (committed, process) = (
        world.oracle().committed_entry_count(),
        process as Arc<dyn runtime::Process>,
    );
    let read = runtime::spawn_in(&process, async move { replica.read_index().await });
    let Ok(Ok(at)) = read.await else { return };
    world.count(Count::ReadIndex);
    if at.index + 1 < committed {
        let (name, index) = (&host.name, at.index);
        world.fail(format!(
            "{name} confirmed the read index {index} after {committed} entries were committed"
        ));
    }
}

/// Damages a committed entry on a follower that does not know yet that it is committed. Only a bare majority has the
/// entry. The nodes with an intact copy are then kept down for a while.
pub(crate) async fn damage_last_entry(cluster: &Cluster, dice: &Dice) {
    let Some((leader, others)) = leader_and_others(cluster, dice).filter(|_| cluster.may_lose_a_node())
    else {
        return;
    };
    let (followers, behind) = others.split_at(cluster.hosts.len() / 2);
    let Some((damaged, intact)) = followers.split_first() else {
        return;
    };
    for host in behind {
        cluster.network.block(leader.index, host.index);
    }
    let is_newly_committed = || {
        let (Some(leading), Some(following)) = (leader.replica(), damaged.replica()) else {
            return false;
        };
        last_index(damaged) == Some(leading.applied_index())
            && following.committed().map(|at| at.index) < last_index(damaged)
            && behind.iter().all(|host| last_index(host) < last_index(damaged))
    };
    // Do nothing if the fault phase has ended during the wait (`hurry` is set), because nothing would restart the
    // nodes.
    if becomes_true_within(400, is_newly_committed).await
        && cluster.may_lose_a_node()
        && !leader.hurry.load(Relaxed)
    {
        cluster.world.count(Count::LastEntryDamaged);
        damaged.damage(DamagePlace::LastEntry);
        damaged.end_process(ProcessEnd::Kill);
        let down = || intact.iter().chain([&leader]);
        for host in down() {
            host.held_down.store(true, Relaxed);
            host.end_process(ProcessEnd::PowerLoss);
        }
        becomes_true_within(3_000, || {
            damaged.leads() || behind.iter().any(|host| host.leads())
        })
        .await;
        // Do not restart the nodes if the fault phase has ended (`hurry` is set). The final checks sometimes keep a
        // node down on purpose.
        down()
            .filter(|host| !host.hurry.load(Relaxed))
            .for_each(|host| host.allow_restart());
    }
    cluster.network.unblock_all();
}

/// Simulates an operator who unblocks a stuck node with `--give-up-entry`. The node's last log entry is damaged, and
/// the member that could tell whether it was committed is lost for good.
///
/// Dropping the entry is safe here: a power failure interrupted its write, so it was never acknowledged.
pub(crate) async fn give_up_torn_entries(cluster: Cluster) {
    let doubt = |host: &Arc<Host>| host.replica()?.tail_in_doubt();
    loop {
        let before: Vec<_> = cluster.hosts.iter().map(doubt).collect();
        sleep(OPERATOR_PAUSE).await;
        let is_stuck = !cluster.all_nodes_joined() && !cluster.hosts.iter().any(|host| host.leads());
        if !is_stuck || cluster.hosts.iter().any(|host| host.is_damaged()) {
            continue;
        }
        for (host, before) in cluster.hosts.iter().zip(before) {
            if let Some(index) = doubt(host).filter(|index| Some(*index) == before) {
                say!(cluster.world, "RUN", "{} gives up entry {index}", host.name);
                host.give_up_entry(index);
            }
        }
    }
}

/// Restarts a node with an updated `cluster.yaml` if it has no log and cannot find the cluster. The other nodes might
/// have moved to ports that the old file does not list.
pub(crate) async fn update_blank_nodes(cluster: Cluster) {
    let is_blank = |host: &&Arc<Host>| {
        let has_log = || {
            host.disk()
                .contents()
                .keys()
                .any(|path| path.starts_with(format!("/{}/log", host.name)))
        };
        host.is_running() && host.replica().is_none() && !has_log()
    };
    loop {
        sleep(2 * OPERATOR_PAUSE).await;
        for host in cluster.hosts.iter().filter(is_blank) {
            say!(cluster.world, "RUN", "{} gets a new cluster.yaml", host.name);
            host.end_process(ProcessEnd::Kill);
        }
    }
}
