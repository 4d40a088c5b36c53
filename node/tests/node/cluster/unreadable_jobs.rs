//! Tests that a job with a damaged log entry loses no attempt, and does not hold up the other jobs.

use async_nats::jetstream::{self, consumer::pull};
use futures_util::TryStreamExt as _;
use serde_json::Value;

use super::damage::damage_message;
use crate::support::{TIMEOUT, cluster::Cluster, conn::Conn};

/// Starts a node with three jobs in `t`, and damages the second.
fn with_damaged_job() -> Cluster {
    let mut cluster = Cluster::with_nodes(1);
    cluster.open_nats_ports();
    cluster.start();
    for job in 1..=3 {
        cluster.await_answer(0, &format!("PUB t --id {job} job-{job}-of-three"), "OK ");
    }
    // Publish 36 MB, so that the jobs must be read from disk: the node keeps the last 32 MiB of its log in memory.
    let (mut conn, text) = (cluster.conn(0), "x".repeat(1_000_000));
    for _ in 0..36 {
        assert!(conn.ask(&format!("PUB large {text}")).starts_with("OK "));
    }
    cluster.await_answer(
        0,
        "GROUP t g --set --start --max-deliveries 1 --ack-timeout 600000",
        "OK ",
    );
    damage_message(&cluster, 0, "job-2-of-three");
    cluster
}

/// Returns the offset and the attempt of the next job.
fn next_job(conn: &mut Conn) -> (u64, u64) {
    let line = conn.skip_while(|line| line.starts_with("OK "));
    let job: Value = serde_json::from_str(line.strip_prefix("RECORD ").expect(&line)).expect("JSON");
    (
        job["offset"].as_u64().expect("an offset"),
        job["delivery"].as_u64().expect("an attempt"),
    )
}

/// Flips the damaged bit again.
fn repair(cluster: &Cluster) {
    cluster.await_log_line(0, "cannot read offset 2 of t");
    damage_message(cluster, 0, "kob-2-of-three");
}

#[test]
fn a_member_keeps_its_jobs_and_gets_the_damaged_one_after_the_repair() {
    let cluster = with_damaged_job();
    let mut conn = cluster.conn(0);
    conn.send("WORK t g --max-in-flight 3\n");
    assert_eq!([next_job(&mut conn), next_job(&mut conn)], [(1, 1), (3, 1)]);
    repair(&cluster);
    assert_eq!(next_job(&mut conn), (2, 1));
}

#[test]
fn single_pulls_pass_the_damaged_job() {
    let cluster = with_damaged_job();
    let mut conn = cluster.conn(0);
    let mut pull = || {
        conn.send("PULL t g --wait 60000\n");
        next_job(&mut conn)
    };
    assert_eq!([pull(), pull()], [(1, 1), (3, 1)]);
    repair(&cluster);
    assert_eq!(pull(), (2, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nats_consumer_passes_the_damaged_message() {
    let cluster = with_damaged_job();
    let client = async_nats::connect(cluster.nats_address(0).to_string()).await;
    let stream = jetstream::new(client.unwrap()).create_stream("t").await.unwrap();
    let config = pull::Config {
        durable_name: Some("worker".to_owned()),
        max_deliver: 1,
        ack_wait: 20 * TIMEOUT,
        ..Default::default()
    };
    let consumer = stream.create_consumer(config).await.unwrap();
    // Pulls one message. With a byte limit, the node must first read the stored messages to learn their sizes, and only
    // then marks them as delivered.
    let pull = async |max_bytes| {
        let batch = consumer
            .batch()
            .max_messages(1)
            .max_bytes(max_bytes)
            .expires(TIMEOUT);
        let message = batch.messages().await.unwrap().try_next().await.unwrap().unwrap();
        let info = message.info().unwrap();
        (info.stream_sequence, info.delivered)
    };
    assert_eq!([pull(0).await, pull(1_000).await], [(1, 1), (3, 1)]);
    repair(&cluster);
    assert_eq!(pull(0).await, (2, 1));
}
