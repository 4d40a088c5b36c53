//! Tests that a node behind a slow link catches up without receiving many more bytes than it is missing.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use wiber_protocol::config::Retention;
use wiber_sim::{
    clients::Wire,
    cluster::Cluster,
    count::Count,
    host::{Host, ProcessEnd},
    run::{Plan, catch_panics, run_in},
};
use wiber_state::{
    WindowLimits,
    mutant::{self, Mutant},
};

use crate::distance::until;

const SLOW_NODE: usize = 2;
const BYTES_PER_MBIT: u64 = 125_000;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);
const TOO_MANY_BYTES_FAILURE: &str = "the node has not caught up with 1.3 times the bytes that it lacked";

/// Runs `what` with three nodes, and returns its failure.
fn simulate(
    retention: Retention,
    broken: Option<Mutant>,
    what: impl AsyncFnOnce(&Cluster),
) -> Option<String> {
    catch_panics();
    let plan = Plan {
        seed: 1,
        broken: None,
        is_kept: false,
    };
    let outcome = run_in(plan, async |world| {
        mutant::set_active_mutant(broken);
        let cluster = Cluster::formed_together(world.clone(), 3, retention, WindowLimits::DEFAULT);
        cluster.heal();
        cluster.start_unwatched();
        assert!(until(|| cluster.has_formed(), CATCH_UP_TIMEOUT).await);
        what(&cluster).await;
    });
    outcome.failure
}

async fn publish(cluster: &Cluster, count: u64, bytes: u64) {
    let mut wire = Wire::connect(cluster, 0).expect("a node that listens");
    let line = format!("PUB t {}", "x".repeat(bytes.try_into().expect("a small size")));
    for _ in 0..count {
        wire.send(&line).await.expect("a node that listens");
        let answer = wire.read_line(CATCH_UP_TIMEOUT).await.expect("an answer");
        assert!(answer.starts_with("OK "), "{answer}");
    }
}

async fn stop(host: &Host, end: ProcessEnd) {
    host.held_down.store(true, Relaxed);
    host.end_process(end);
    assert!(until(|| !host.is_running(), CATCH_UP_TIMEOUT).await);
}

fn message_count(host: &Host) -> Option<u64> {
    Some(host.replica()?.state().topics.high_watermark("t"))
}

/// Tests how a node catches up over a slow link. The node stores `count` messages of `bytes` each, is stopped, and
/// misses `count` more. `end` says how it is stopped. The leader is killed too, so that the next leader does not know
/// where the node's log ends.
fn catch_up(
    bytes_per_s: u64,
    (count, bytes): (u64, u64),
    end: ProcessEnd,
    broken: Option<Mutant>,
) -> Option<String> {
    simulate(Retention::default(), broken, async |cluster| {
        let (slow, network) = (&cluster.hosts[SLOW_NODE], &cluster.network);
        publish(cluster, count, bytes).await;
        assert!(until(|| message_count(slow) == Some(count), CATCH_UP_TIMEOUT).await);
        stop(slow, end).await;
        publish(cluster, count, bytes).await;
        stop(&cluster.hosts[0], ProcessEnd::Kill).await;
        cluster.hosts[0].allow_restart();
        assert!(until(|| cluster.hosts.iter().any(|host| host.leads()), CATCH_UP_TIMEOUT).await);

        let lacked = count * bytes * if end == ProcessEnd::Wipe { 2 } else { 1 };
        let (before, allowed) = (network.bytes_sent_to(SLOW_NODE), lacked * 13 / 10);
        network.slow_down(SLOW_NODE, bytes_per_s);
        slow.allow_restart();
        let sent = || network.bytes_sent_to(SLOW_NODE) - before;
        let is_done = || message_count(slow) == Some(2 * count) && cluster.all_nodes_joined();
        until(
            || is_done() || sent() > allowed,
            CATCH_UP_TIMEOUT + Duration::from_secs(allowed / bytes_per_s),
        )
        .await;
        println!(
            "{bytes_per_s} B/s, {end:?}, {broken:?}: {} bytes for {lacked}",
            sent()
        );
        if !is_done() || sent() > allowed {
            cluster.world.fail(TOO_MANY_BYTES_FAILURE.to_owned());
        }
    })
}

#[test]
fn followers_and_learners_receive_each_entry_once() {
    for end in [ProcessEnd::Kill, ProcessEnd::Wipe] {
        assert_eq!(catch_up(10 * BYTES_PER_MBIT, (100, 50_000), end, None), None);
        assert_eq!(catch_up(BYTES_PER_MBIT / 5, (1, 1_000_000), end, None), None);
    }
}

#[test]
fn entries_that_are_sent_in_vain_are_detected() {
    for broken in [Mutant::ArrivalNotReported, Mutant::ProbesCarryEntries] {
        let failure = catch_up(BYTES_PER_MBIT, (2, 1_000_000), ProcessEnd::Kill, Some(broken));
        assert_eq!(failure.as_deref(), Some(TOO_MANY_BYTES_FAILURE), "{broken:?}");
    }
}

#[test]
fn a_link_that_dies_within_a_large_frame_is_given_up_in_time() {
    let failure = simulate(Retention::default(), None, async |cluster| {
        let is_given_up = || {
            let peers = cluster.hosts[0].status().expect("a status").peers;
            peers.iter().any(|peer| !peer.connected)
        };
        cluster.network.slow_down(SLOW_NODE, BYTES_PER_MBIT / 2);
        publish(cluster, 1, 1_000_000).await;
        assert!(!until(is_given_up, Duration::from_secs(8)).await);
        cluster.network.block(0, SLOW_NODE);
        assert!(until(is_given_up, Duration::from_millis(3_700)).await);
    });
    assert_eq!(failure, None);
}

#[test]
fn a_slow_follower_gets_a_snapshot_and_does_not_fill_the_leaders_disk() {
    const KEPT_ENTRIES_FAILURE: &str = "the leader keeps deleted entries";
    let retention = Retention {
        max_bytes: Some(1),
        ..Retention::default()
    };
    for broken in [None, Some(Mutant::SlowFollowerHoldsPurge)] {
        let failure = simulate(retention, broken, async |cluster| {
            cluster.network.slow_down(SLOW_NODE, BYTES_PER_MBIT);
            publish(cluster, 50, 200_000).await;
            let leader = cluster.hosts[0].replica().expect("a running node");
            // The entries that are on their way must arrive first. All entries would take 80 s.
            if !until(|| leader.log().stats().bytes < 1_000_000, 2 * CATCH_UP_TIMEOUT).await {
                return cluster.world.fail(KEPT_ENTRIES_FAILURE.to_owned());
            }
            assert!(
                until(
                    || message_count(&cluster.hosts[SLOW_NODE]) == Some(50),
                    3 * CATCH_UP_TIMEOUT
                )
                .await
            );
            assert!(cluster.world.counters().get(Count::Snapshot) > 0);
        });
        assert_eq!(failure.as_deref(), broken.map(|_| KEPT_ENTRIES_FAILURE));
    }
}
