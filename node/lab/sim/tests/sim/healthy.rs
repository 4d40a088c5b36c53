//! Tests that run on a healthy simulated cluster. With real nodes, these tests would take too long, or could not count
//! disk reads.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use wiber_broker::{Replica, platform::runtime};
use wiber_memory_disk::DiskCounts;
use wiber_protocol::pattern::Pattern;
use wiber_sim::{
    clients::Wire,
    cluster::Cluster,
    host::{DamagePlace, Host, ProcessEnd},
    run::with_healthy_cluster,
};
use wiber_state::WindowLimits;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(7);

async fn ask(wire: &mut Wire, command: &str) -> String {
    wire.send(command).await.expect("a node that listens");
    wire.read_line(ANSWER_TIMEOUT).await.expect("an answer")
}

/// Regression test: a message was stored twice if a client sent it again after its id had expired.
#[test]
fn an_expired_numbered_id_is_refused_by_every_node() {
    let outcome = with_healthy_cluster(1, 3, async |cluster| {
        let wires = (0..3).map(|host| Wire::connect(cluster, host).expect("a node that listens"));
        let mut wires: Vec<Wire> = wires.collect();
        for number in 1..=3 {
            let answer = ask(&mut wires[0], &format!("PUB t --id e4db4a4bdd913d3d-{number} x")).await;
            assert!(answer.starts_with("OK "), "{answer}");
        }
        let kept = Duration::from_millis(WindowLimits::DEFAULT.age_ms);
        tokio::time::sleep(kept / 2).await;
        let answer = ask(&mut wires[0], "PUB t --id e4db4a4bdd913d3d-3 x").await;
        assert_eq!(answer, "OK duplicate e4db4a4bdd913d3d-3");
        tokio::time::sleep(kept).await;
        for wire in &mut wires {
            for number in 1..=3 {
                let id = format!("e4db4a4bdd913d3d-{number}");
                let expired = format!("ERR id_expired {id}");
                assert_eq!(ask(wire, &format!("PUB t --id {id} x")).await, expired);
                // An expired id is refused even if the text is different.
                assert_eq!(ask(wire, &format!("PUBLISH t 1 --id {id}\ny")).await, expired);
            }
        }
        // Both ids must be accepted. The first is newer than the expired ids. The second never expires, because it is
        // not in the client library's format `<producer>-<number>`.
        for id in ["e4db4a4bdd913d3d-4", "m-1"] {
            let answer = ask(&mut wires[0], &format!("PUB t --id {id} x")).await;
            assert!(answer.starts_with("OK "), "{answer}");
        }
    });
    assert_eq!(outcome.failure, None);
}

/// If the only copy of an uncommitted entry is damaged, the leader cannot replicate the entry, and nothing more can be
/// committed. So the leader must step down.
#[test]
fn a_leader_whose_only_copy_of_an_uncommitted_entry_is_damaged_makes_way() {
    // In some runs, the entry reaches a follower despite the damage, and the leader keeps its role. So require a new
    // leader in at least one run. In every run, the cluster must accept messages again.
    let runs = [0, 1, 2, 3].map(is_replaced_after_damage);
    assert!(runs.contains(&true));
}

fn is_replaced_after_damage(seed: u64) -> bool {
    let is_replaced = std::sync::atomic::AtomicBool::new(false);
    let outcome = with_healthy_cluster(seed, 3, async |cluster| {
        let mut wire = Wire::connect(cluster, 0).expect("a node that listens");
        publish(&mut wire, 3).await;
        let (leaders, followers): (Vec<_>, Vec<_>) = cluster.hosts.iter().partition(|host| host.leads());
        let leader = leaders[0];
        let mut wire = Wire::connect(cluster, leader.index).expect("a node that listens");
        // Kill the followers one at a time. Publish three records in between, so that the first follower misses some
        // committed entries.
        for (follower, records) in followers.iter().zip([3, 0]) {
            follower.held_down.store(true, Relaxed);
            follower.hurry.store(true, Relaxed);
            follower.end_process(ProcessEnd::Kill);
            tokio::time::sleep(Duration::from_millis(10)).await;
            publish(&mut wire, records).await;
        }
        // Publish an entry that is too large for the leader's in-memory cache. Once the append requests that contain it
        // have timed out, the only copy is on the leader's disk.
        let sent = wire.send(&format!("PUB t {}", "x".repeat(12_000))).await;
        sent.expect("a node that listens");
        tokio::time::sleep(Duration::from_millis(50)).await;
        leader.damage(DamagePlace::LastEntry);
        tokio::time::sleep(Duration::from_secs(3)).await;
        for follower in &followers {
            follower.allow_restart();
        }
        tokio::time::sleep(Duration::from_secs(20)).await;
        is_replaced.store(!leader.leads(), Relaxed);
        for host in 0..3 {
            publish(&mut Wire::connect(cluster, host).expect("a node that listens"), 1).await;
        }
    });
    assert_eq!(outcome.failure, None);
    is_replaced.into_inner()
}

/// Timeouts that a full disk causes must not use up a job's attempts. On a full disk, workers cannot acknowledge. They
/// then miss their deadlines, because each expiring record still advances the replicated clock.
#[test]
fn a_full_disk_does_not_use_up_the_attempts_of_a_job() {
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        let [mut wire, mut member] =
            [(); 2].map(|()| Wire::connect(cluster, 0).expect("a node that listens"));
        publish(&mut wire, 1).await;
        ask(&mut wire, "GROUP t g --set --start --ack-timeout 5000").await;
        for second in 1..40 {
            ask(&mut wire, &format!("PUBLISH brief 1 --ttl {second}000\nx")).await;
        }
        assert_eq!(
            ask(&mut member, "SUBSCRIBE t --group g").await,
            "OK subscribed t group g"
        );
        cluster.hosts[0].set_free_bytes(Some(0));
        while ask(&mut wire, &format!("PUB filler {}", "x".repeat(4_000)))
            .await
            .starts_with("OK ")
        {}
        tokio::time::sleep(Duration::from_secs(40)).await;
        cluster.hosts[0].set_free_bytes(None);
        tokio::time::sleep(Duration::from_secs(3)).await;
        let job = ask(&mut wire, "PULL t g").await;
        assert!(job.contains(r#""delivery":1"#), "{job}");
    });
    assert_eq!(outcome.failure, None);
}

/// Publishes records one after the other, so that each gets its own log entry.
async fn publish(wire: &mut Wire, records: u64) {
    for _ in 0..records {
        let answer = ask(wire, "PUB t x").await;
        assert!(answer.starts_with("OK "), "{answer}");
    }
}

/// Runs `what` as a task of the node's simulated process. Only such a task can read the node's disk.
async fn run_in_node_process<T: Send + 'static>(
    host: &Host,
    what: impl Future<Output = T> + Send + 'static,
) -> T {
    let process = host.process().expect("a running node");
    let process: Arc<dyn runtime::Process> = process;
    runtime::spawn_in(&process, what).await.expect("it does not end")
}

/// Searches for records by time, in one topic and in the whole log. Returns the disk reads of the most expensive search
/// of each kind.
async fn most_reads(cluster: &Cluster) -> [DiskCounts; 2] {
    const SEARCH_POSITIONS: u64 = 7;
    let host = &cluster.hosts[0];
    let disk = host.disk();
    let replica = host.replica().expect("a running node");
    let mut most = [DiskCounts::default(); 2];
    let end = replica.state().topics.high_watermark("t");
    for place in 0..SEARCH_POSITIONS {
        let offset = 1 + place * (end - 1) / (SEARCH_POSITIONS - 1);
        let time = run_in_node_process(host, time_of(replica.clone(), offset)).await;
        let before = disk.counts();
        let of_topic = replica.clone();
        let found =
            run_in_node_process(host, async move { of_topic.first_offset_since("t", time).await }).await;
        assert_eq!(found.expect("it reads"), offset);
        let between = disk.counts();
        let of_log = replica.clone();
        let pattern = Pattern::new(">").expect("a pattern");
        let found = run_in_node_process(host, async move { of_log.place_since(&pattern, time).await }).await;
        let after = disk.counts();
        let found = found.expect("it reads");
        let found = (found.next_index, found.lamport);
        if offset > 1 {
            assert_eq!(
                found,
                run_in_node_process(host, place_of(replica.clone(), offset - 1)).await
            );
        } else {
            assert_eq!(found, (0, 0));
        }
        for (most, (before, after)) in most.iter_mut().zip([(before, between), (between, after)]) {
            most.reads = most.reads.max(after.reads - before.reads);
            most.read_bytes = most.read_bytes.max(after.read_bytes - before.read_bytes);
        }
    }
    most
}

async fn time_of(replica: std::sync::Arc<Replica>, offset: u64) -> i64 {
    let page = replica.fetch("t", offset, 1, 1).await.expect("it reads");
    page[0].record.corrected_us
}

/// Returns the log index and the Lamport time of a record. A reader at this position continues with the next record.
async fn place_of(replica: std::sync::Arc<Replica>, offset: u64) -> (u64, u64) {
    let page = replica.fetch("t", offset, 1, 1).await.expect("it reads");
    (page[0].log_id.index, page[0].lamport)
}

#[test]
fn finding_a_time_takes_few_reads_in_a_log_of_any_length() {
    const SHORT_LOG_RECORDS: u64 = 128;
    /// The length of the long log, as a multiple of the short log's length.
    const LONG_LOG_FACTOR: u64 = 32;
    /// Maximum number of disk reads in one step of the search.
    const MAX_READS_PER_STEP: u64 = 4;
    const READ_BYTES: u64 = 32 << 10;
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        let mut wire = Wire::connect(cluster, 0).expect("a node that listens");
        publish(&mut wire, SHORT_LOG_RECORDS).await;
        let few = most_reads(cluster).await;
        publish(&mut wire, SHORT_LOG_RECORDS * (LONG_LOG_FACTOR - 1)).await;
        // Otherwise the reads for the locators of the new records would count, too.
        tokio::time::sleep(Duration::from_secs(20)).await;
        let many = most_reads(cluster).await;
        // A search may need two more steps each time the log doubles.
        let steps = 2 * u64::from(LONG_LOG_FACTOR.ilog2());
        for (few, many) in few.iter().zip(&many) {
            assert!(
                many.reads <= few.reads + steps * MAX_READS_PER_STEP,
                "{few:?} {many:?}"
            );
            assert!(
                many.read_bytes <= few.read_bytes + steps * READ_BYTES,
                "{few:?} {many:?}"
            );
        }
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn a_cancelled_erasure_stays_cancelled_and_copies_nothing_more() {
    let outcome = with_healthy_cluster(1, 1, async |cluster| {
        let mut wire = Wire::connect(cluster, 0).expect("a node that listens");
        publish(&mut wire, 1).await;
        let replica = cluster.hosts[0].replica().expect("a running node");
        assert_eq!(replica.cancel_erasure().await.ok(), Some(false));
        replica.erase().await.expect("a leader");
        assert_eq!(replica.cancel_erasure().await.ok(), Some(true));
        tokio::time::sleep(Duration::from_secs(5)).await;
        let upkeep = replica.state().upkeep.clone();
        assert_eq!(
            (upkeep.unfinished_erase_index(), upkeep.cut, upkeep.copied_bytes),
            (None, None, 0)
        );
    });
    assert_eq!(outcome.failure, None);
}
