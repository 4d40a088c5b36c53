//! Tests what a job costs in log entries, reads and allocations. The number of entries matters, because most of a
//! node's time is spent per entry, regardless of its content.

use std::{cell::Cell, time::Duration};

use futures_util::future::select_all;
use wiber_sim::{clients::Wire, cluster::Cluster, run::with_healthy_cluster};

const TIMEOUT: Duration = Duration::from_secs(7);
const WORKERS: usize = 64;

fn connect_to_leader(cluster: &Cluster) -> Wire {
    let leader = cluster
        .hosts
        .iter()
        .position(|host| host.leads())
        .expect("a leader");
    Wire::connect(cluster, leader).expect("a node that listens")
}

fn log_entry_count(cluster: &Cluster) -> u64 {
    let replicas = cluster.hosts.iter().filter_map(|host| host.replica());
    replicas
        .map(|replica| replica.state().next_index())
        .max()
        .expect("a node")
}

async fn fill(cluster: &Cluster, jobs: u64) {
    let mut wire = connect_to_leader(cluster);
    wire.send("QUEUE q --keep-done 0").await;
    assert!(
        wire.read_line(TIMEOUT)
            .await
            .is_some_and(|line| line.starts_with("OK queue"))
    );
    for _ in 0..jobs / 500 {
        wire.send(&["PUB q job"; 500].join("\n")).await;
        for _ in 0..500 {
            assert!(
                wire.read_line(TIMEOUT)
                    .await
                    .is_some_and(|line| line.starts_with("OK published"))
            );
        }
    }
}

/// Acts as a worker: sends the command `first`, and acknowledges each job that arrives. Appends the text `then` to each
/// `ACK` line. Sends `at_once` acknowledgements at a time, and stops when `left` is 0.
async fn work(mut wire: Wire, [first, then]: [&str; 2], at_once: usize, left: &Cell<u64>) {
    let mut answers = Vec::new();
    wire.send(first).await;
    while left.get() > 0 {
        let line = wire.read_line(2 * TIMEOUT).await.expect("a line");
        if let Some((_, rest)) = line.split_once(r#""receipt":""#) {
            let (receipt, _) = rest.split_once('"').expect("a receipt");
            answers.push(format!("ACK q workers --receipt {receipt}{then}"));
        } else {
            assert!(line.starts_with("OK "), "{line}");
            left.set(left.get() - u64::from(line.starts_with("OK acked")));
        }
        if answers.len() == at_once {
            wire.send(&std::mem::take(&mut answers).join("\n")).await;
        }
    }
}

#[test]
fn workers_with_one_job_each_share_their_log_entries() {
    const JOBS: u64 = 3_000;
    let pull = "\nPULL q workers --wait 7000";
    for commands in [["WORK q workers --max-in-flight 1", ""], [pull.trim(), pull]] {
        let outcome = with_healthy_cluster(1, 3, async |cluster| {
            fill(cluster, JOBS).await;
            let (before, left) = (log_entry_count(cluster), Cell::new(JOBS));
            select_all((0..WORKERS).map(|_| Box::pin(work(connect_to_leader(cluster), commands, 1, &left))))
                .await;
            let used = log_entry_count(cluster) - before;
            assert!(
                used * 20 <= JOBS,
                "{used} entries for {JOBS} jobs with {commands:?}"
            );
        });
        assert_eq!(outcome.failure, None);
    }
}

#[test]
fn a_pull_shares_the_log_entry_of_the_acknowledgement_before_it() {
    const JOBS: u64 = 500;
    let outcome = with_healthy_cluster(1, 3, async |cluster| {
        fill(cluster, JOBS).await;
        let (before, pull) = (log_entry_count(cluster), "\nPULL q workers");
        work(
            connect_to_leader(cluster),
            [pull.trim(), pull],
            1,
            &Cell::new(JOBS),
        )
        .await;
        let used = log_entry_count(cluster) - before;
        assert!(used < JOBS + JOBS / 4, "{used} entries for {JOBS} jobs");
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn workers_with_one_job_each_read_a_cleaned_backlog_once() {
    const JOBS: u64 = 3_000;
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        fill(cluster, JOBS).await;
        let host = &cluster.hosts[0];
        let replica = host.replica().expect("a running node");
        replica.erase().await.expect("a leader");
        while replica.state().upkeep.unfinished_erase_index().is_some() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert!(replica.state().chunk_of("q", JOBS).is_some());
        // Log cleaning has just copied the jobs. Publish other entries to push those copies out of the log's in-memory
        // cache.
        let mut wire = connect_to_leader(cluster);
        for _ in 0..100 {
            wire.send(&format!("PUB other {}", "x".repeat(10_000))).await;
            wire.read_line(TIMEOUT).await.expect("an answer");
        }
        let (before, left) = (host.disk().counts().reads, Cell::new(JOBS));
        let joining = ["WORK q workers --max-in-flight 1", ""];
        select_all((0..WORKERS).map(|_| Box::pin(work(connect_to_leader(cluster), joining, 1, &left)))).await;
        let reads = host.disk().counts().reads - before;
        assert!((1..JOBS / 5).contains(&reads), "{reads} reads for {JOBS} jobs");
    });
    assert_eq!(outcome.failure, None);
}

/// Counts the allocations of all three nodes together. The count also includes three allocations by this test, and the
/// allocations of the simulated network.
#[test]
fn an_acknowledged_job_takes_few_allocations() {
    const JOBS: u64 = 5_000;
    let [idle, working] = [0, JOBS].map(|acknowledged| {
        let counted = allocation_counter::measure(|| {
            let outcome = with_healthy_cluster(1, 3, async |cluster| {
                fill(cluster, JOBS).await;
                let (joining, left) = (
                    ["WORK q workers --max-in-flight 1000", ""],
                    Cell::new(acknowledged),
                );
                work(connect_to_leader(cluster), joining, 500, &left).await;
            });
            assert_eq!(outcome.failure, None);
        });
        counted.count_total
    });
    let each = (working - idle) / JOBS;
    assert!(each <= 66, "{each} allocations for each job");
}
