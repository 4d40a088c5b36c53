//! Tests that consumers are listed among the consumer groups.

use std::time::Duration;

use async_nats::jetstream::{AckKind, consumer::pull};
use serde_json::{Value, json};

use super::{connect, create_consumer, create_orders, fetch, publish, sequences_and_attempts, start_cluster};
use crate::support::{TIMEOUT, cluster::Cluster, wait_for};

/// Waits until every node lists the consumer with the `expected` figures: `[next offset, lag, outstanding, redelivered,
/// given up]`.
fn await_figures(cluster: &Cluster, expected: [u64; 5]) {
    for at in cluster.running() {
        wait_for(&format!("the figures {expected:?}"), TIMEOUT, || {
            let line = cluster.conn(at).ask("GROUPS");
            let group: Value = serde_json::from_str(line.strip_prefix("GROUP ")?).expect("JSON");
            assert_eq!(group["group"], "worker (NATS)");
            let keys = ["next_offset", "lag", "outstanding", "redelivered", "dead_letters"];
            (keys.map(|key| group[key].as_u64()) == expected.map(Some)).then_some(())
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lag_of_a_consumer_counts_only_its_subjects() {
    let mut cluster = start_cluster("wan");
    let context = connect(&cluster, 0).await;
    let stream = create_orders(&context).await;
    let config = pull::Config {
        filter_subject: "orders.eu".to_owned(),
        max_deliver: 2,
        ack_wait: Duration::from_mins(10),
        ..Default::default()
    };
    let consumer = create_consumer(&context, config).await;
    for subject in [
        "orders.us",
        "orders.eu",
        "orders.us",
        "orders.eu",
        "orders.eu",
        "orders.us",
    ] {
        publish(&context, subject, "tea").await;
    }
    await_figures(&cluster, [2, 3, 0, 0, 0]);

    let messages = fetch(&consumer).await;
    messages[0].double_ack().await.unwrap();
    await_figures(&cluster, [4, 2, 2, 0, 0]);
    let (_, report) = cluster.get(1, "/groups?topic=ORDERS").unwrap();
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(report["nats_subjects"], json!(["orders.>"]));
    assert_eq!(report["groups"][0]["nats"]["filters"], json!(["orders.eu"]));
    assert_eq!(
        report["groups"][0]["pending"][0]["offsets"],
        json!({"first": 4, "last": 5})
    );

    messages[1].ack_with(AckKind::Nak(None)).await.unwrap();
    messages[2].double_ack().await.unwrap();
    let again = fetch(&consumer).await;
    assert_eq!(sequences_and_attempts(&again), [(4, 2)]);
    again[0].ack_with(AckKind::Nak(None)).await.unwrap();
    // The server does not confirm the `Nak` above. So follow it with an acknowledgement that the server does confirm.
    // Once that confirmation arrives, the `Nak` has been applied too.
    messages[2].double_ack().await.unwrap();
    assert!(fetch(&consumer).await.is_empty());
    await_figures(&cluster, [7, 0, 0, 1, 1]);

    cluster.stop(2);
    cluster.start_node(2);
    cluster.wait_for_leader();
    await_figures(&cluster, [7, 0, 0, 1, 1]);
    let (_, metrics) = cluster.get(2, "/metrics").unwrap();
    assert!(metrics.contains(r#"wiber_group_dead_letters_total{topic="ORDERS",group="worker (NATS)"} 1"#));
    stream.delete_consumer("worker").await.unwrap();
    wait_for("an empty list", TIMEOUT, || {
        (!cluster.conn(1).ask("GROUPS").starts_with("GROUP ")).then_some(())
    });
}
