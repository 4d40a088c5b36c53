//! Tests how soon a cluster on a local network reacts to a failure. The limits are in simulated time, so a busy machine
//! cannot break them.

use std::{sync::atomic::Ordering, time::Duration};

use tokio::time::{sleep, timeout};
use wiber_sim::{
    clients::Wire,
    cluster::Cluster,
    host::{Host, ProcessEnd},
    run::with_healthy_cluster,
};

use crate::distance::{leader, publish, until};

const SEEDS: u64 = 8;

/// Calls `test` with settled clusters of three nodes, their leader and its term.
pub(crate) fn with_each_cluster(test: impl AsyncFn(&Cluster, usize, u64) + Copy) {
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let outcome = with_healthy_cluster(seed, 3, async |cluster| {
            assert!(until(|| leader(cluster).is_some(), Duration::from_secs(3)).await);
            sleep(Duration::from_secs(3)).await;
            let (host, term) = leader(cluster).expect("a leader");
            test(cluster, host, term).await;
        });
        assert_eq!(outcome.failure, None);
    }
}

fn end_without_restart(host: &Host, end: ProcessEnd) {
    host.held_down.store(true, Ordering::Relaxed);
    host.end_process(end);
}

pub(crate) async fn send(cluster: &Cluster, host: usize, command: &str) -> Wire {
    let mut wire = Wire::connect(cluster, host).expect("a node that listens");
    wire.send(command).await.expect("a node that listens");
    wire
}

#[test]
fn a_killed_or_stopped_leader_is_replaced_within_a_second() {
    for end in [ProcessEnd::Kill, ProcessEnd::Orderly] {
        with_each_cluster(async |cluster, old, term| {
            end_without_restart(&cluster.hosts[old], end);
            let is_replaced = || leader(cluster).is_some_and(|(_, now)| now > term);
            let failover = async {
                while !is_replaced() || publish(cluster, (old + 1) % 3).await.is_err() {
                    sleep(Duration::from_millis(10)).await;
                }
            };
            assert!(timeout(Duration::from_secs(1), failover).await.is_ok(), "{end:?}");
        });
    }
}

#[test]
fn a_stopped_leader_has_a_successor_before_it_ends() {
    with_each_cluster(async |cluster, old, term| {
        end_without_restart(&cluster.hosts[old], ProcessEnd::Orderly);
        while cluster.hosts[old].is_running() {
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(leader(cluster).map(|(_, now)| now), Some(term + 1));
    });
}

/// A node that was itself paused waits longer before it suspects the leader. This extra wait must not delay the
/// replacement of a leader that really fails.
#[test]
fn a_paused_leader_is_replaced_within_a_second() {
    with_each_cluster(async |cluster, old, term| {
        let process = cluster.hosts[old].process().expect("a running node");
        process.pause();
        let is_replaced = || leader(cluster).is_some_and(|(_, now)| now > term);
        assert!(until(is_replaced, Duration::from_secs(1)).await);
        process.resume();
    });
}

/// A follower has forwarded messages to a leader that now hangs. These unanswered messages must not delay the new
/// messages that the follower forwards to the next leader.
#[test]
fn a_hung_leader_does_not_delay_messages_to_the_next_leader() {
    with_each_cluster(async |cluster, old, term| {
        let process = cluster.hosts[old].process().expect("a running node");
        process.pause();
        let others = [(old + 1) % 3, (old + 2) % 3];
        let mut stuck = Vec::new();
        for host in others.repeat(24) {
            stuck.push(send(cluster, host, "PUB t stuck").await);
            // The pause makes the follower forward each message alone and not in a batch.
            sleep(Duration::from_millis(2)).await;
        }
        let is_replaced = || leader(cluster).is_some_and(|(_, now)| now > term);
        assert!(until(is_replaced, Duration::from_secs(5)).await);
        // Let the follower hear of the new leader.
        sleep(Duration::from_millis(50)).await;
        for host in others {
            let took = publish(cluster, host).await.expect("it is acknowledged");
            assert!(took < Duration::from_millis(500), "{took:?}");
        }
        process.resume();
        for wire in &mut stuck {
            assert!(wire.read_line(Duration::from_secs(30)).await.is_some());
        }
    });
}

/// A new subscription must be answered quickly, even if no majority can confirm which record is the newest.
#[test]
fn a_subscription_without_a_majority_is_answered_within_a_second() {
    let kill: fn(&Host) = |host| end_without_restart(host, ProcessEnd::Kill);
    let pause: fn(&Host) = |host| host.process().expect("a running node").pause();
    for (fail, is_follower) in [(kill, false), (pause, false), (pause, true)] {
        with_each_cluster(async |cluster, leader, _| {
            let left = (leader + usize::from(is_follower)) % 3;
            for other in [left + 1, left + 2] {
                fail(&cluster.hosts[other % 3]);
            }
            sleep(Duration::from_millis(10)).await;
            for command in ["SUB t", "SUBSCRIBE t"] {
                let mut wire = send(cluster, left, command).await;
                let answer = wire.read_line(Duration::from_secs(1)).await.expect("an answer");
                assert!(answer.starts_with("OK subscribed t"), "{answer}");
            }
            for process in cluster.hosts.iter().filter_map(|host| host.process()) {
                process.resume();
            }
        });
    }
}

#[test]
fn all_nodes_report_a_clock_that_is_five_seconds_wrong_within_three_seconds() {
    with_each_cluster(async |cluster, _, _| {
        assert!(until(|| cluster.is_synchronised(), Duration::from_secs(20)).await);
        cluster.hosts[2].clock.jump(5_000_000);
        let reports = |host: &Host| {
            let wrong = host.status().expect("a running node").clock.falsetickers;
            wrong.iter().any(|one| one.id == "n3" && one.off_ms > 4_500.0)
        };
        let all_report = || cluster.hosts.iter().all(|host| reports(host));
        assert!(until(all_report, Duration::from_secs(3)).await);
    });
}
