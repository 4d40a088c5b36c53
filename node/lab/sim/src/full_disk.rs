//! Checks how a cluster without other faults behaves when disks are full:
//!
//! - A leader with a full disk hands leadership over, so publishing continues.
//! - If the disks of a majority are full, publishes still get an answer, and reads continue.
//! - No node stops because of a full disk.
//! - When the disks have free space again, the cluster recovers by itself.
//!
//! Some runs use copy-on-write disks. Reserved space does not help there, so a node with a full disk can write nothing.
//! These runs check only the last two points, and that a replaced leader stops claiming to lead.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use wiber_protocol::{config::Retention, status::Role};

use crate::{
    clients::Clients,
    cluster::Cluster,
    count::Count,
    dice::Dice,
    host::Host,
    say,
    steady::{self, check_progress},
    wait::{PROGRESS_TIMEOUT, until},
};

/// Timeout for filling the disks. The clients publish until the log of at least one node reports that its disk is full.
const FILL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for reads while disks are full, and for publishes while only the leader's disk is full. The leader tries to
/// hand leadership over every five seconds, so the timeout must be longer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(12);
/// How long copy-on-write disks stay full. This is longer than an election, so that the nodes must also save votes.
const FULL_DISK_DURATION: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(100);

/// The nodes whose disks are full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FullNodes {
    Leader,
    Majority,
    All,
}

/// Fills some disks of a healthy cluster, checks the cluster, and frees the disks again.
pub(crate) async fn run(cluster: &Cluster, clients: &Clients, dice: &Dice) {
    let world = &cluster.world;
    let Some((leader, _)) = steady::wait_for_stable_leader(cluster).await else {
        return world.fail("a healthy cluster lacks a voter or a leader".to_owned());
    };
    let whose = dice.pick(&[FullNodes::Leader, FullNodes::Majority, FullNodes::All]);
    let size = cluster.hosts.len();
    let full: Vec<usize> = match whose {
        FullNodes::Leader => vec![leader],
        // A random majority, with or without the leader.
        FullNodes::Majority => {
            let first = dice.index(size);
            (0..=size / 2).map(|step| (first + step) % size).collect()
        }
        FullNodes::All => (0..size).collect(),
    };
    let is_copy_on_write = dice.permille(500);
    say!(
        world,
        "RUN",
        "full disks: {whose:?}, {full:?}, copy-on-write: {is_copy_on_write}"
    );
    for host in &full {
        cluster.hosts[*host].disk().set_copy_on_write(is_copy_on_write);
        cluster.hosts[*host].set_free_bytes(Some(0));
    }
    // Wait only until one of these disks is full. The rest might never fill up, because commits stop once a majority of
    // the disks is full.
    let some_full = || {
        full.iter()
            .any(|host| cluster.hosts[*host].log_has_disk_space() == Some(false))
    };
    if timeout(FILL_TIMEOUT, until(some_full)).await.is_err() {
        let logs = full.iter().filter_map(|host| cluster.hosts[*host].replica());
        let reserved: Vec<_> = logs
            .map(|of| (of.log().spare_bytes(), of.log().reserve_bytes()))
            .collect();
        say!(
            world,
            "RUN",
            "the logs have and need these reserved bytes: {reserved:?}"
        );
        if reserved.iter().any(|(has, needs)| has < needs)
            && cluster.hosts[0].config.retention == Retention::default()
            && world.settings().nats.is_none()
            && world.settings().queues_after.is_none()
            && world.settings().tasks.is_none()
        {
            world.fail(format!("no log reports a full disk on nodes {full:?}"));
        }
        // No log has reported a full disk, so there is nothing to check. Either the logs are still writing into their
        // reserved space, or retention or a work queue has freed enough space.
        return free_disks(cluster, &full);
    }
    if is_copy_on_write {
        world.count(Count::FullCopyOnWriteDisk);
        tokio::time::sleep(FULL_DISK_DURATION).await;
        check_former_leader(cluster).await;
    } else {
        world.count(Count::FullDiskAlone);
        check_answers(cluster, clients, whose, &full).await;
    }
    free_disks(cluster, &full);
    say!(world, "RUN", "disks have free space again");
    if timeout(PROGRESS_TIMEOUT, check_progress(cluster, clients, None))
        .await
        .is_err()
    {
        return world.fail(format!(
            "a publish was not acknowledged within {} s after the disks had free space",
            PROGRESS_TIMEOUT.as_secs()
        ));
    }
    world.count(Count::RecoversFromFullDisks);
}

/// Checks that an old leader stops claiming to lead once it has a successor, even if its disk is too full to store the
/// new term.
pub async fn check_former_leader(cluster: &Cluster) {
    let is_settled = || {
        let claims = |host: &Arc<Host>| {
            let status = host
                .status()
                .filter(|status| host.leads() || status.role == Role::Leader)?;
            Some((status, host.log_has_disk_space() == Some(false)))
        };
        let mut leaders: Vec<_> = cluster.hosts.iter().filter_map(claims).collect();
        leaders.sort_by_key(|(status, _)| status.term);
        let [_, .., (newest, _)] = &leaders[..] else {
            return true;
        };
        // A successor whose disk is full commits nothing, so the old leader cannot learn that it is replaced. Accept that
        // only if each of the leaders has a full disk, and says that no majority answers it.
        let mut terms = newest.terms.iter();
        !terms.any(|run| run.term == newest.term && run.first_index <= newest.commit_index)
            && leaders.iter().all(|(status, is_full)| {
                *is_full
                    && (status.warnings.iter()).any(|text| text.contains("no majority answers the leader"))
            })
    };
    if timeout(ANSWER_TIMEOUT, until(is_settled)).await.is_err() {
        cluster
            .world
            .fail("a node with a full disk still claims to lead beside its successor".to_owned());
    }
}

/// Checks that every node answers publishes and reads while some disks are full. `full` lists the nodes with a full
/// disk.
async fn check_answers(cluster: &Cluster, clients: &Clients, whose: FullNodes, full: &[usize]) {
    let world = &cluster.world;
    for host in 0..cluster.hosts.len() {
        say!(
            world,
            "RUN",
            "publish and read through n{} with full disks",
            host + 1
        );
        if whose == FullNodes::Leader {
            if timeout(ANSWER_TIMEOUT, clients.publish_through(host))
                .await
                .is_err()
            {
                return world.fail(format!(
                    "n{} did not acknowledge a publish in time, although another node could lead",
                    host + 1
                ));
            }
        } else if !clients.publish_once(host).await {
            return world.fail(format!("n{} did not answer a publish with full disks", host + 1));
        }
        // A node with a full disk cannot store the records that it lacks. So require an answer to a strong read only if
        // the node already has all committed records.
        let has_all = || {
            let node = &cluster.hosts[host];
            let applied = node.replica().map_or(0, |replica| replica.applied_index() + 1);
            !full.contains(&host) || applied >= world.oracle().committed_entry_count()
        };
        if timeout(ANSWER_TIMEOUT, clients.read_through(host, has_all))
            .await
            .is_err()
        {
            return world.fail(format!("n{} did not answer a read with full disks", host + 1));
        }
        let explains = async {
            while !reads_or_names_full_disk(cluster, host).await {
                tokio::time::sleep(PAUSE).await;
            }
        };
        if timeout(ANSWER_TIMEOUT, explains).await.is_err() {
            return world.fail(format!(
                "n{} neither answers a strong read nor says that its disk is full",
                host + 1
            ));
        }
    }
}

/// Tries a strong read at the node. Returns true if the read succeeds, or if its error says that the disk is full.
async fn reads_or_names_full_disk(cluster: &Cluster, host: usize) -> bool {
    let Some(replica) = cluster.hosts[host].replica() else {
        return false;
    };
    let read = replica.await_read_index().await;
    read.map_or_else(|error| error.to_string().contains("the disk is full"), |()| true)
}

fn free_disks(cluster: &Cluster, full: &[usize]) {
    for host in full {
        cluster.hosts[*host].set_free_bytes(None);
        cluster.hosts[*host].disk().set_copy_on_write(false);
    }
}
