//! A node behind a slow link must catch up with little more than the bytes that it lacks.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use wiber_protocol::config::Retention;
use wiber_sim::{
    clients::Wire,
    cluster::Cluster,
    count::Count,
    host::{End, Host},
    run::{Plan, catch_panics, run_in},
};
use wiber_state::{
    WindowLimits,
    mutant::{self, Mutant},
};

use crate::distance::until;

const SLOW: usize = 2;
const MBIT: u64 = 125_000;
const SOON: Duration = Duration::from_secs(20);
const TOO_MUCH: &str = "the node has not caught up with 1.3 times the bytes that it lacked";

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
        mutant::break_promise(broken);
        let cluster = Cluster::calm(world.clone(), 3, retention, WindowLimits::DEFAULT);
        cluster.heal();
        cluster.start_unwatched();
        assert!(until(|| cluster.has_formed(), SOON).await);
        what(&cluster).await;
    });
    outcome.failure
}

async fn publish(cluster: &Cluster, count: u64, bytes: u64) {
    let mut wire = Wire::connect(cluster, 0).expect("a node that listens");
    let line = format!("PUB t {}", "x".repeat(bytes.try_into().expect("a small size")));
    for _ in 0..count {
        wire.send(&line).await.expect("a node that listens");
        let answer = wire.line(SOON).await.expect("an answer");
        assert!(answer.starts_with("OK "), "{answer}");
    }
}

async fn stop(host: &Host, end: End) {
    host.held_down.store(true, Relaxed);
    host.order(end);
    assert!(until(|| !host.is_running(), SOON).await);
}

fn messages(host: &Host) -> Option<u64> {
    Some(host.replica()?.state().topics.high_watermark("t"))
}

/// Runs a catch-up scenario. A node stores `count` messages of `bytes` each, stops as `end` says, and misses as many
/// messages again. It then returns to a leader that does not know where the node's log ends.
fn catch_up(
    bytes_per_s: u64,
    (count, bytes): (u64, u64),
    end: End,
    broken: Option<Mutant>,
) -> Option<String> {
    simulate(Retention::default(), broken, async |cluster| {
        let (slow, network) = (&cluster.hosts[SLOW], &cluster.network);
        publish(cluster, count, bytes).await;
        assert!(until(|| messages(slow) == Some(count), SOON).await);
        stop(slow, end).await;
        publish(cluster, count, bytes).await;
        stop(&cluster.hosts[0], End::Kill).await;
        cluster.hosts[0].release();
        assert!(until(|| cluster.hosts.iter().any(|host| host.leads()), SOON).await);

        let lacked = count * bytes * if end == End::Wipe { 2 } else { 1 };
        let (before, allowed) = (network.bytes_sent_to(SLOW), lacked * 13 / 10);
        network.slow_down(SLOW, bytes_per_s);
        slow.release();
        let sent = || network.bytes_sent_to(SLOW) - before;
        let is_done = || messages(slow) == Some(2 * count) && cluster.is_whole();
        until(
            || is_done() || sent() > allowed,
            SOON + Duration::from_secs(allowed / bytes_per_s),
        )
        .await;
        println!(
            "{bytes_per_s} B/s, {end:?}, {broken:?}: {} bytes for {lacked}",
            sent()
        );
        if !is_done() || sent() > allowed {
            cluster.world.fail(TOO_MUCH.to_owned());
        }
    })
}

#[test]
fn followers_and_learners_receive_each_entry_once() {
    for end in [End::Kill, End::Wipe] {
        assert_eq!(catch_up(10 * MBIT, (100, 50_000), end, None), None);
        assert_eq!(catch_up(MBIT / 5, (1, 1_000_000), end, None), None);
    }
}

#[test]
fn entries_that_are_sent_in_vain_are_detected() {
    for broken in [Mutant::ArrivalNotReported, Mutant::ProbesCarryEntries] {
        let failure = catch_up(MBIT, (2, 1_000_000), End::Kill, Some(broken));
        assert_eq!(failure.as_deref(), Some(TOO_MUCH), "{broken:?}");
    }
}

#[test]
fn a_link_that_dies_within_a_large_frame_is_given_up_in_time() {
    let failure = simulate(Retention::default(), None, async |cluster| {
        let is_given_up = || {
            let peers = cluster.hosts[0].status().expect("a status").peers;
            peers.iter().any(|peer| !peer.connected)
        };
        cluster.network.slow_down(SLOW, MBIT / 2);
        publish(cluster, 1, 1_000_000).await;
        assert!(!until(is_given_up, Duration::from_secs(8)).await);
        cluster.network.block(0, SLOW);
        assert!(until(is_given_up, Duration::from_millis(3_700)).await);
    });
    assert_eq!(failure, None);
}

#[test]
fn a_slow_follower_gets_a_snapshot_and_does_not_fill_the_leaders_disk() {
    const KEPT: &str = "the leader keeps deleted entries";
    let retention = Retention {
        max_bytes: Some(1),
        ..Retention::default()
    };
    for broken in [None, Some(Mutant::SlowFollowerHoldsPurge)] {
        let failure = simulate(retention, broken, async |cluster| {
            cluster.network.slow_down(SLOW, MBIT);
            publish(cluster, 50, 200_000).await;
            let leader = cluster.hosts[0].replica().expect("a running node");
            if !until(|| leader.log().stats().bytes < 1_000_000, SOON).await {
                return cluster.world.fail(KEPT.to_owned());
            }
            assert!(until(|| messages(&cluster.hosts[SLOW]) == Some(50), 3 * SOON).await);
            assert!(cluster.world.counters().get(Count::Snapshot) > 0);
        });
        assert_eq!(failure.as_deref(), broken.map(|_| KEPT));
    }
}
