//! Tests a follower that falls behind, because its disk is full or because the other nodes cannot connect to it. The
//! follower can still reach the leader, so it can be assigned messages that it cannot deliver. The cluster has no other
//! faults. Checks that:
//!
//! - The follower disconnects its NATS clients, and accepts them again when it has caught up.
//! - The follower starts no subscription to new records. Otherwise it would later deliver the old records that it lacks
//!   as if they were new.
//! - Meanwhile every message reaches a client, even if its consumer allows only one attempt.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use wiber_broker::Leader;

use crate::{
    clients::{
        Clients, Wire,
        nats::{Conn, Consumer, STREAM},
    },
    cluster::Cluster,
    count::Count,
    dice::Dice,
    host::Host,
    say,
    settings::StuckCause,
    steady::unanimous_leader,
    wait::{PROGRESS_TIMEOUT, until},
};

const PAUSE: Duration = Duration::from_millis(50);
/// The time for the clients to connect to the follower, and for the effects of earlier faults to end.
const CALM_PERIOD: Duration = Duration::from_secs(1);
/// The time for the follower to refuse NATS clients, and then for each consumer to deliver the messages.
const REACTION_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn run(cluster: &Cluster, clients: &Clients, cause: StuckCause) {
    let (world, dice) = (
        &cluster.world,
        Dice::new(cluster.world.seed(), "stuck follower", 0),
    );
    let mut agreed = None;
    let is_ready = until(|| {
        agreed = unanimous_leader(cluster)
            .filter(|_| cluster.may_lose_a_node() && world.oracle().nats_end(STREAM) > 0);
        agreed.is_some()
    });
    let (Ok(()), Some((leader, term))) = (timeout(PROGRESS_TIMEOUT, is_ready).await, agreed) else {
        return world.fail("a healthy cluster has no leader, or stores no NATS messages".to_owned());
    };
    let size = cluster.hosts.len();
    let follower = (leader + 1 + dice.index(size - 1)) % size;
    let host = &cluster.hosts[follower];
    let program = |kind| {
        let mut program = clients.nats_program(kind);
        program.home = Some(follower);
        program
    };
    let workers = Consumer::STREAM_CONSUMERS.map(|consumer| tokio::spawn(program("nwork").work(consumer)));
    let watcher = tokio::spawn(program("nwatch").watch());
    let _stay_until_the_end: Vec<_> = workers
        .into_iter()
        .chain([watcher])
        .map(AbortOnDropHandle::new)
        .collect();
    sleep(CALM_PERIOD).await;

    let first = world.oracle().nats_end(STREAM) + 1;
    say!(world, "RUN", "{} cannot write: {cause:?}", host.name);
    let checked = match cause {
        StuckCause::FullDisk => {
            world.count(Count::FollowerFull);
            tokio::select! {
                biased;
                never = keep_full(host) => never,
                checked = check(cluster, host, first) => checked,
            }
        }
        StuckCause::CutOff => {
            world.count(Count::FollowerCutOff);
            // Cut the follower off three times, each time for longer than the acknowledgement timeout. The link usually
            // returns while messages are still assigned to the follower for delivery.
            for _ in 0..3 {
                cut_off(cluster, host).await;
                sleep(dice.duration_between(200, 600)).await;
                cluster.network.set_firewall(follower, false);
                sleep(CALM_PERIOD).await;
            }
            cut_off(cluster, host).await;
            check(cluster, host, first).await
        }
    };
    // Report a failure only if the leader has not changed. With at-most-once delivery, a leader change is allowed to
    // lose a message.
    let is_same_term = cluster.hosts[leader]
        .replica()
        .is_some_and(|replica| replica.followed_leader() == Leader::Own { term });
    if is_same_term && let Err(reason) = checked {
        return world.fail(format!("{} cannot write, and {reason}", host.name));
    }
    cluster.network.set_firewall(follower, false);
    host.set_free_bytes(None);
    say!(world, "RUN", "{} can write again", host.name);
    if timeout(PROGRESS_TIMEOUT, await_accepting(cluster, host, true))
        .await
        .is_err()
    {
        world.fail(format!("{} can write again, but refuses NATS clients", host.name));
    }
}

/// Keeps the host's disk full by using up any space that cleaning frees. Also removes the space that the log has
/// preallocated, which would otherwise last for the whole run.
async fn keep_full(host: &Host) -> ! {
    loop {
        let log = host.replica().map(|replica| replica.log().clone());
        let _loan = log.filter(wiber_storage::Log::has_disk_space).map(|log| {
            let ahead_bytes = log.spare_bytes().saturating_sub(log.reserve_bytes());
            log.lend_reserved_space(ahead_bytes, Box::new(drop))
        });
        host.set_free_bytes(Some(0));
        sleep(Duration::from_millis(5)).await;
        host.set_free_bytes(Some(0));
    }
}

/// Cuts the follower off at the worst moment: it has just applied a new message, and is about to ask the leader for
/// that message's delivery.
async fn cut_off(cluster: &Cluster, host: &Host) {
    let end = || Some(host.replica()?.state().topics.high_watermark(STREAM));
    let (before, began) = (end(), Instant::now());
    while end() == before && began.elapsed() < CALM_PERIOD {
        sleep(Duration::from_millis(1)).await;
    }
    cluster.network.set_firewall(host.index, true);
}

/// Checks that the follower refuses NATS clients and starts no subscription to new records. Also checks that every
/// message from the sequence `first` on reaches a client.
async fn check(cluster: &Cluster, host: &Host, first: u64) -> Result<(), String> {
    let oracle = cluster.world.oracle();
    let refusal = timeout(REACTION_TIMEOUT, await_accepting(cluster, host, false)).await;
    refusal.map_err(|_| "still accepts NATS clients")?;
    cluster.world.count(Count::NatsSentAway);
    for topic in [STREAM, "in.*"] {
        check_subscription(cluster, host, topic).await?;
    }
    let sequences = first..=oracle.nats_end(STREAM);
    for consumer in Consumer::STREAM_CONSUMERS {
        let lost = || oracle.nats_undelivered(consumer.name(), sequences.clone());
        let delivered = timeout(REACTION_TIMEOUT, until(|| lost().is_none())).await;
        delivered.map_err(|_| format!("{consumer:?} has sent message {:?} to no client", lost()))?;
    }
    Ok(())
}

async fn check_subscription(cluster: &Cluster, host: &Host, topic: &str) -> Result<(), String> {
    let committed = cluster.world.oracle().committed_entry_count();
    let ask = async {
        let mut wire = Wire::connect(cluster, host.index)?;
        wire.send(&format!("SUBSCRIBE {topic}")).await?;
        wire.read_line(REACTION_TIMEOUT).await
    };
    let answer = ask.await.ok_or("does not answer a subscription")?;
    let is_behind = host
        .replica()
        .is_some_and(|replica| replica.applied_index() + 1 < committed);
    if is_behind && !answer.starts_with("ERR unavailable") {
        return Err(format!(
            "answers a subscription to the new records of {topic} with: {answer}"
        ));
    }
    Ok(())
}

async fn await_accepting(cluster: &Cluster, host: &Host, accepts: bool) {
    while Conn::open(cluster, host.index, "probe").await.is_some() != accepts {
        sleep(PAUSE).await;
    }
}
