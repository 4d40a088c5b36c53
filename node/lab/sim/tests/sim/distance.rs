//! Clusters over several cities, with slow disks, with half-cut links, and on machines that stop for a moment. The nodes
//! must keep one leader, or elect one soon.

use std::{sync::atomic::Ordering, time::Duration};

use tokio::time::{Instant, sleep, timeout};
use wiber_broker::{Leader, Replica, report::slowness::timing_warnings};
use wiber_protocol::config::NetworkKind::{Lan, Wan};
use wiber_sim::{
    clients::Wire,
    cluster::Cluster,
    host::{Host, ProcessEnd},
    run::{with_distant_cluster, with_healthy_cluster},
};

const SEEDS: u64 = 8;

pub(crate) async fn until(mut holds: impl FnMut() -> bool, longest: Duration) -> bool {
    let wait = async {
        while !holds() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(longest, wait).await.is_ok()
}

/// Returns the leader of the highest term and that term.
pub(crate) fn leader(cluster: &Cluster) -> Option<(usize, u64)> {
    let leading = |replica: &Replica| match replica.followed_leader() {
        Leader::Own { term } => Some(term),
        _ => None,
    };
    let replicas = cluster.hosts.iter().map(|host| host.replica()).enumerate();
    let terms = replicas.filter_map(|(at, replica)| Some((at, leading(replica.as_deref()?)?)));
    terms.max_by_key(|(_, term)| *term)
}

/// Publishes a record through the node `host`, and returns how long the answer took.
pub(crate) async fn publish(cluster: &Cluster, host: usize) -> Result<Duration, String> {
    let mut wire = Wire::connect(cluster, host).expect("a node that listens");
    let start = Instant::now();
    wire.send("PUB t x").await.expect("a node that listens");
    match wire.read_line(Duration::from_secs(7)).await {
        Some(answer) if answer.starts_with("OK ") => Ok(start.elapsed()),
        answer => Err(format!("{answer:?}")),
    }
}

#[test]
fn three_cities_with_slow_disks_keep_one_leader() {
    for seed in 0..SEEDS {
        let outcome = with_distant_cluster(seed, Wan, 3, (150, 240), async |cluster| {
            assert!(until(|| leader(cluster).is_some(), Duration::from_secs(20)).await);
            sleep(Duration::from_secs(5)).await;
            let first = leader(cluster);
            for round in 0..30 {
                let took = publish(cluster, round % 3).await.expect("it is acknowledged");
                assert!(took < Duration::from_millis(2_500), "{took:?}");
                sleep(Duration::from_millis(500)).await;
            }
            assert_eq!(leader(cluster), first, "seed {seed}: there was another election");
            let is_synchronised = || cluster.is_synchronised();
            assert!(
                until(is_synchronised, Duration::from_secs(20)).await,
                "seed {seed}: clocks"
            );
        });
        assert_eq!(outcome.failure, None, "seed {seed}");
    }
}

/// In a cluster of five, three nodes reach each other, and the old leader reaches only one of the three. The old
/// leader's heartbeats to that node must not prevent the three from electing a new leader.
#[test]
fn a_leader_that_reaches_a_minority_makes_way_for_another() {
    for seed in 0..SEEDS {
        let outcome = with_healthy_cluster(seed, 5, async |cluster| {
            assert!(until(|| leader(cluster).is_some(), Duration::from_secs(5)).await);
            let (old, term) = leader(cluster).expect("a leader");
            let others: Vec<usize> = (0..5).filter(|host| *host != old).collect();
            let [bridge, a, b, alone] = others[..] else {
                panic!("five nodes")
            };
            for (one, other) in [
                (old, a),
                (old, b),
                (old, alone),
                (alone, a),
                (alone, b),
                (alone, bridge),
            ] {
                cluster.network.block(one, other);
                cluster.network.block(other, one);
            }
            let is_replaced = || leader(cluster).is_some_and(|(_, now)| now > term);
            assert!(until(is_replaced, Duration::from_secs(4)).await, "seed {seed}");
            // Retry the publish, because the node may not know the new leader yet.
            let acknowledged = async {
                while publish(cluster, bridge).await.is_err() {
                    sleep(Duration::from_millis(10)).await;
                }
            };
            assert!(
                timeout(Duration::from_secs(1), acknowledged).await.is_ok(),
                "seed {seed}"
            );
        });
        assert_eq!(outcome.failure, None, "seed {seed}");
    }
}

/// All nodes run on one machine, which gets no processor time for a while. No node may be suspected because of that
/// pause.
#[test]
fn a_machine_that_stops_for_a_moment_keeps_its_leader() {
    for seed in 0..SEEDS {
        let outcome = with_healthy_cluster(seed, 3, async |cluster| {
            assert!(until(|| leader(cluster).is_some(), Duration::from_secs(5)).await);
            sleep(Duration::from_secs(2)).await;
            let first = leader(cluster);
            for stopped_ms in [400, 1_000, 5_000] {
                let processes: Vec<_> = cluster.hosts.iter().filter_map(|host| host.process()).collect();
                for process in &processes {
                    process.pause();
                }
                sleep(Duration::from_millis(stopped_ms)).await;
                for process in &processes {
                    process.resume();
                }
                sleep(Duration::from_secs(2)).await;
                assert_eq!(
                    leader(cluster),
                    first,
                    "seed {seed}: {stopped_ms} ms cost an election"
                );
            }
            publish(cluster, 0).await.expect("it is acknowledged");
        });
        assert_eq!(outcome.failure, None, "seed {seed}");
    }
}

/// Returns the longest time from the leader's failure until a publish through another node is acknowledged.
fn slowest_failover(round_trip_ms: u64, fail: impl Fn(&Host)) -> Duration {
    let mut slowest = Duration::ZERO;
    for seed in 0..SEEDS {
        let outcome = with_distant_cluster(seed, Wan, 3, (round_trip_ms / 2, 5), async |cluster| {
            assert!(until(|| leader(cluster).is_some(), Duration::from_secs(20)).await);
            sleep(Duration::from_secs(10)).await;
            let (old, _) = leader(cluster).expect("a leader");
            fail(&cluster.hosts[old]);
            let failed = Instant::now();
            let acknowledged = async |host| {
                while publish(cluster, host).await.is_err() {
                    sleep(Duration::from_millis(10)).await;
                }
            };
            tokio::join!(acknowledged((old + 1) % 3), acknowledged((old + 2) % 3));
            slowest = slowest.max(failed.elapsed());
        });
        assert_eq!(outcome.failure, None, "seed {seed}");
    }
    slowest
}

/// Checks the failover times that `docs/operate/operations.md` states in the section "Several cities".
#[test]
fn a_failed_leader_in_another_city_is_replaced_in_time() {
    for round_trip_ms in [150, 300] {
        let killed = slowest_failover(round_trip_ms, |leader| {
            leader.held_down.store(true, Ordering::Relaxed);
            leader.end_process(ProcessEnd::Kill);
        });
        assert!(killed < Duration::from_secs(2), "{round_trip_ms} ms: {killed:?}");
        let paused = slowest_failover(round_trip_ms, |leader| {
            leader.process().expect("a running node").pause();
        });
        assert!(
            paused < Duration::from_millis(5_500),
            "{round_trip_ms} ms: {paused:?}"
        );
    }
}

#[test]
fn nodes_that_are_too_far_apart_for_a_lan_say_so() {
    let outcome = with_distant_cluster(1, Lan, 3, (45, 1), async |cluster| {
        assert!(until(|| leader(cluster).is_some(), Duration::from_secs(20)).await);
        sleep(Duration::from_secs(5)).await;
        let (leading, _) = leader(cluster).expect("a leader");
        let replica = cluster.hosts[leading].replica().expect("a running node");
        let found = timing_warnings(&replica, &replica.log().stats());
        assert!(!found.is_empty());
        for slow in found {
            assert!(slow.warning.contains("set `network: wan`"), "{}", slow.warning);
        }
    });
    assert_eq!(outcome.failure, None);
}

/// Makes a follower unresponsive for a moment, as if it were copying a long log. It must not be reported as too slow.
#[test]
fn a_node_that_is_busy_for_a_moment_is_not_reported_as_too_slow() {
    let outcome = with_healthy_cluster(1, 3, async |cluster| {
        assert!(until(|| leader(cluster).is_some(), Duration::from_secs(5)).await);
        sleep(Duration::from_secs(3)).await;
        let (leading, _) = leader(cluster).expect("a leader");
        let replica = cluster.hosts[leading].replica().expect("a running node");
        let busy = cluster.hosts[(leading + 1) % 3]
            .process()
            .expect("a running node");
        busy.pause();
        sleep(Duration::from_secs(1)).await;
        busy.resume();
        let has_late_answers = || replica.round_trips_ms().iter().any(|rtt_ms| *rtt_ms > 75.0);
        assert!(until(has_late_answers, Duration::from_secs(1)).await);
        for _ in 0..100 {
            assert!(timing_warnings(&replica, &replica.log().stats()).is_empty());
            sleep(Duration::from_millis(20)).await;
        }
    });
    assert_eq!(outcome.failure, None);
}
