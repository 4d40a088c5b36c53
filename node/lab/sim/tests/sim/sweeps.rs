//! Tests a purge that spans many log entries, and cuts the power of nodes in the middle of it. The general simulation
//! cannot cover this, because its topics are too small.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use wiber_sim::{
    clients::Wire,
    cluster::Cluster,
    dice::Dice,
    host::{Host, ProcessEnd},
    run::with_healthy_cluster,
};
use wiber_state::mutant::{self, Mutant};

const KEYS: u64 = 40_000;
const FIRST_KEPT: u64 = 36_001;
const TIMEOUT: Duration = Duration::from_secs(7);

fn first_offset(host: &Host) -> Option<u64> {
    Some(host.replica()?.state().topics.log_start_offset("t"))
}

/// Repeats a command at one node after the other until the answer begins with `expected`, and returns the answer.
async fn retry_command(cluster: &Cluster, command: &str, expected: &str) -> String {
    for host in (0..3).cycle().take(300) {
        if let Some(mut wire) = Wire::connect(cluster, host)
            && wire.send(command).await.is_some()
            && let Some(answer) = wire
                .read_line(TIMEOUT)
                .await
                .filter(|line| line.starts_with(expected))
        {
            return answer;
        }
        sleep(Duration::from_millis(100)).await;
    }
    panic!("no node answers {command}");
}

async fn fill(cluster: &Cluster) {
    let mut wire = Wire::connect(cluster, 0).expect("a node that listens");
    for first in (0..KEYS).step_by(1_000) {
        let commands = (first..first + 1_000).map(|key| format!("PUBLISH t 1 --key {key}\nx"));
        wire.send(&commands.collect::<Vec<_>>().join("\n")).await;
        for _ in 0..1_000 {
            let answer = wire.read_line(TIMEOUT).await.expect("an answer");
            assert!(answer.starts_with("OK published"), "{answer}");
        }
    }
}

/// Publishes messages during the purge. Each fills an index segment, so that checkpoints are written in the middle of
/// the purge.
async fn publish_meanwhile(cluster: &Cluster) {
    loop {
        retry_command(cluster, &format!("PUB other {}", "x".repeat(13_000)), "").await;
    }
}

/// Cuts the power of a node when it has done a part of the purge.
async fn cut_power_during_purge(host: &Host, at_offset: u64) {
    while first_offset(host) < Some(at_offset) {
        sleep(Duration::from_micros(200)).await;
    }
    host.end_process(ProcessEnd::PowerLoss);
}

/// Runs the purge with power cuts. Returns the topic's first offset on each node at the end of the run.
fn purge_with_failures(seed: u64, broken: Option<Mutant>) -> Vec<Option<u64>> {
    let mut firsts = Vec::new();
    let outcome = with_healthy_cluster(seed, 3, async |cluster| {
        mutant::set_active_mutant(broken);
        fill(cluster).await;
        let dice = Dice::new(seed, "purge", 0);
        let victims = cluster.hosts.iter().skip(dice.index(3));
        let failures = victims.map(|host| cut_power_during_purge(host, dice.between(10_000, 30_000)));
        let command = format!("TOPIC t --purge --before {FIRST_KEPT} --id purge");
        let purged = async {
            let answer = retry_command(cluster, &command, "OK ").await;
            assert_eq!(answer, format!("OK topic_purged t {}", FIRST_KEPT - 1));
            let mut firsts = cluster.hosts.iter().map(|host| first_offset(host));
            assert!(
                broken.is_some() || firsts.any(|first| first == Some(FIRST_KEPT)),
                "answered early"
            );
        };
        let all = async { tokio::join!(purged, futures_util::future::join_all(failures)) };
        tokio::select! {
            biased;
            _ = tokio::time::timeout(10 * TIMEOUT, all) => {}
            () = publish_meanwhile(cluster) => {}
        }
        let deadline = Instant::now() + 3 * TIMEOUT;
        while firsts != [Some(FIRST_KEPT); 3] && Instant::now() < deadline {
            sleep(Duration::from_millis(100)).await;
            firsts = cluster.hosts.iter().map(|host| first_offset(host)).collect();
        }
    });
    assert_eq!(outcome.failure, None, "seed {seed}");
    firsts
}

#[test]
fn a_purge_ends_on_every_node_although_they_lose_power_in_the_middle() {
    for seed in 0..4 {
        assert_eq!(
            purge_with_failures(seed, None),
            [Some(FIRST_KEPT); 3],
            "seed {seed}"
        );
    }
}

#[test]
fn a_checkpoint_without_the_sweeps_is_detected() {
    let broken = Some(Mutant::SweepsNotInCheckpoint);
    let mut firsts = (0..10)
        .flat_map(|seed| purge_with_failures(seed, broken))
        .flatten();
    assert!(
        firsts.any(|first| first < FIRST_KEPT),
        "no node keeps a purged record"
    );
}
