//! Checks how a cluster without other faults behaves when one node's disk hangs:
//!
//! - The other nodes keep storing messages, with one of them as the leader.
//! - The cluster's health verdict reports the hanging disk and treats that node as unavailable, even if the verdict is
//!   based only on the leader's status.
//! - The affected node is not ready, and refuses publishes instead of keeping them waiting.
//! - When the disk works again, the node recovers without a restart.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::{sleep, timeout};
use wiber_protocol::status::{MemberList, NodeStatus, Outlook, Quorum, Trouble};

use crate::{
    clients::{Clients, Wire},
    cluster::Cluster,
    count::Count,
    dice::Dice,
    say,
    steady::{self, check_progress},
    wait::PROGRESS_TIMEOUT,
};

/// The time allowed for the cluster to detect the hanging disk and, if it is the leader's, to elect a new leader.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(14);
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Makes the disk of the leader or of a follower hang, checks the cluster, and lets the disk work again.
pub(crate) async fn run(cluster: &Cluster, clients: &Clients, dice: &Dice) {
    let world = &cluster.world;
    let Some((leader, _)) = steady::wait_for_stable_leader(cluster).await else {
        return world.fail("a healthy cluster lacks a voter or a leader".to_owned());
    };
    let hung = (leader + dice.pick(&[0, 0, 1])) % cluster.hosts.len();
    let host = &cluster.hosts[hung];
    say!(world, "RUN", "the disk of {} hangs", host.name);
    host.disk_hangs.store(true, Relaxed);
    let mut last = String::new();
    let reported = async {
        while let Err(untruth) = check_verdict(cluster, hung) {
            last = untruth;
            sleep(Duration::from_millis(250)).await;
        }
    };
    if timeout(DETECTION_TIMEOUT, reported).await.is_err() {
        return world.fail(format!("the disk of {} hangs, but {last}", host.name));
    }
    if let Err(wrong) = check_service(cluster, clients, hung).await {
        return world.fail(format!("the disk of {} hangs, and {wrong}", host.name));
    }
    host.disk_hangs.store(false, Relaxed);
    if timeout(PROGRESS_TIMEOUT, check_progress(cluster, clients, None))
        .await
        .is_err()
    {
        return world.fail(format!("{} did not come back with its disk", host.name));
    }
    world.count(Count::SurvivesHungDisk);
}

fn check_verdict(cluster: &Cluster, hung: usize) -> Result<(), String> {
    let statuses: Option<Vec<NodeStatus>> = cluster.hosts.iter().map(|host| host.status()).collect();
    let statuses = statuses.ok_or("a node does not run")?;
    let own = &statuses[hung];
    if !own.storage.is_hung {
        return Err("its status does not say so".to_owned());
    }
    let all: Vec<&NodeStatus> = statuses.iter().collect();
    let leads = |status: &&NodeStatus| status.id != own.id && status.leader.as_ref() == Some(&status.id);
    let leader = statuses.iter().find(leads).ok_or("no other node leads")?;
    for known in [&all[..], &[leader]] {
        let verdict = Quorum::of(&MemberList(leader.members.clone()), known, &[]).verdict();
        let voter = verdict.voters.iter().find(|voter| voter.id == own.id);
        let found = (
            verdict.outlook,
            verdict.may_fail,
            voter.and_then(|voter| voter.trouble),
        );
        if found != (Outlook::Stores, all.len() / 2 - 1, Some(Trouble::DiskHangs)) {
            return Err(format!("the verdict of {} statuses is {verdict:?}", known.len()));
        }
    }
    Ok(())
}

async fn check_service(cluster: &Cluster, clients: &Clients, hung: usize) -> Result<(), String> {
    let served = timeout(PROGRESS_TIMEOUT, check_progress(cluster, clients, Some(hung))).await;
    served.map_err(|_| "the other nodes store no messages")?;
    let session = cluster.hosts[hung].session().ok_or("the node has ended")?;
    let not_ready = session.why_not_ready().await;
    let mut wire = Wire::connect(cluster, hung).ok_or("the node takes no connection")?;
    wire.send("PUB refused x").await;
    for answer in [not_ready, wire.read_line(REFUSAL_TIMEOUT).await] {
        if !answer
            .as_ref()
            .is_some_and(|text| text.contains("the disk hangs"))
        {
            return Err(format!("the node answers {answer:?}"));
        }
    }
    Ok(())
}
