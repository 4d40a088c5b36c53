//! Tests when a follower learns of a commit while writes are frequent. That may be late only if no client waits for it.

use std::{cell::Cell, time::Duration};

use tokio::time::sleep;
use wiber_sim::{clients::Wire, cluster::Cluster};

use crate::{
    deadlines::{send, with_each_cluster},
    distance::publish,
};

/// Enough for a flush and a few round trips, and less than a notice may wait.
const PROMPT: Duration = Duration::from_millis(25);
const WRITES: usize = 30;

/// Publishes for about a second, so that an earlier request no longer counts as a reader.
async fn write_frequently(cluster: &Cluster, leader: usize) {
    for _ in 0..WRITES {
        sleep(Duration::from_millis(30)).await;
        publish(cluster, leader).await.expect("it is acknowledged");
    }
}

async fn expect_promptly(wire: &mut Wire, start: &str) {
    let line = wire.read_line(PROMPT).await.expect("a prompt line");
    assert!(line.starts_with(start), "{line}");
}

fn next_index(cluster: &Cluster, host: usize) -> u64 {
    let replica = cluster.hosts[host % 3].replica().expect("a running node");
    replica.state().next_index()
}

#[test]
fn a_follower_without_readers_applies_a_commit_a_little_later() {
    // A heartbeat also carries the commit index, so some clusters apply it early.
    let late_count = Cell::new(0);
    with_each_cluster(async |cluster, leader, _| {
        write_frequently(cluster, leader).await;
        let end = next_index(cluster, leader);
        sleep(PROMPT).await;
        late_count.update(|count| count + u32::from(next_index(cluster, leader + 1) < end));
        sleep(2 * PROMPT).await;
        assert!(next_index(cluster, leader + 1) >= end);
    });
    assert!(late_count.get() >= 3, "{late_count:?}");
}

#[test]
fn a_follower_with_a_silent_nats_client_applies_a_commit_promptly() {
    let tried_count = Cell::new(0);
    with_each_cluster(async |cluster, leader, _| {
        // The seed decides whether the nodes have a NATS port.
        let Some(_client) = cluster.network.connect_nats((leader + 1) % 3) else {
            return;
        };
        tried_count.update(|count| count + 1);
        for _ in 0..5 {
            write_frequently(cluster, leader).await;
            let end = next_index(cluster, leader);
            sleep(PROMPT).await;
            assert!(next_index(cluster, leader + 1) >= end);
        }
    });
    assert!(tried_count.get() > 0);
}

#[test]
fn a_subscriber_on_a_follower_gets_each_record_promptly() {
    with_each_cluster(async |cluster, leader, _| {
        let mut wire = send(cluster, (leader + 1) % 3, "SUB t").await;
        expect_promptly(&mut wire, "OK subscribed").await;
        write_frequently(cluster, leader).await;
        for _ in 0..WRITES {
            expect_promptly(&mut wire, "MSG ").await;
        }
    });
}

#[test]
fn a_strong_read_on_a_follower_releases_the_waiting_notice() {
    with_each_cluster(async |cluster, leader, _| {
        write_frequently(cluster, leader).await;
        let mut wire = send(cluster, (leader + 1) % 3, "READ t --last 1").await;
        expect_promptly(&mut wire, "RECORD ").await;
    });
}
