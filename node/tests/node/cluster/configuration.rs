//! Tests nodes whose `cluster.yaml` files differ, and nodes that find an empty data folder where they expect a known
//! cluster.

use std::fs;

use serde_json::{Value, json};

use crate::support::{TIMEOUT, cluster::Cluster, wait_for};

const CURRENT_CONFIG: &str = "retention: { max_age: 30d }\nlimits: { max_topics: 50 }\n";
const STALE_CONFIG: &str = "retention: { max_age: 2s }\nlimits: { max_topics: 5, max_message: 4B }\n";

/// Waits until the node `at` reports the `expected` settings: `[retention in ms, maximum number of topics, maximum
/// message size]`.
#[track_caller]
fn await_settings(cluster: &Cluster, at: usize, expected: [u64; 3]) {
    wait_for(&format!("{expected:?} is in force"), TIMEOUT, || {
        let status = cluster.status(at)?;
        let configuration = &status["configuration"];
        let found = json!([
            configuration["max_age_ms"],
            status["limits"]["topics"]["max"],
            configuration["max_message_bytes"]
        ]);
        (found == json!(expected)).then_some(())
    });
}

#[track_caller]
fn await_warning(cluster: &Cluster, at: usize, text: &str) -> Value {
    wait_for(text, TIMEOUT, || {
        cluster
            .status(at)
            .filter(|status| status["warnings"].to_string().contains(text))
    })
}

#[test]
fn a_stale_file_is_named_and_decides_nothing_until_the_others_agree() {
    const CURRENT_SETTINGS: [u64; 3] = [30 * 86_400_000, 50, 1 << 20];
    let mut cluster = Cluster::with_long_timeouts();
    // n1 founds the cluster, and so is its first leader.
    for (at, text) in [STALE_CONFIG, CURRENT_CONFIG, CURRENT_CONFIG]
        .into_iter()
        .enumerate()
    {
        cluster.configure_node(at, text);
    }
    cluster.start();
    cluster.publish_until_acknowledged("t", "first");
    (0..3).for_each(|at| await_settings(&cluster, at, CURRENT_SETTINGS));
    cluster.await_answer(0, "PUB t more than four bytes", "OK ");
    await_warning(
        &cluster,
        0,
        "differs in limits.max_message, limits.max_topics, retention.max_age;",
    );
    cluster.await_log_line(
        1,
        "cluster.yaml differs in retention.max_age: 30d on n2, n3; 2s on n1",
    );
    for (at, count) in [(0, 3), (1, 0)] {
        let (_, metrics) = cluster.get(at, "/metrics").expect("the metrics");
        assert!(
            metrics.contains(&format!("\nwiber_config_differences {count}\n")),
            "{metrics}"
        );
    }

    // Restart n1 without the other nodes. It must read the cluster's settings from its log.
    cluster.stop(0);
    cluster.kill_all();
    cluster.start_node(0);
    await_settings(&cluster, 0, CURRENT_SETTINGS);

    cluster.start_node(1);
    cluster.configure_node(1, STALE_CONFIG);
    (0..2).for_each(|at| await_settings(&cluster, at, [2_000, 5, 4]));
}

#[test]
fn the_only_file_of_a_forced_cluster_keeps_less_only_when_it_names_that_cluster() {
    let mut cluster = Cluster::start(1);
    cluster.publish_until_acknowledged("t", "first");
    cluster.stop(0);
    let stale = "retention: { max_age: 1s }\n";
    cluster.configure_node(0, stale);
    cluster.start_node_with(0, &["--force-new-cluster"]);
    let status = await_warning(&cluster, 0, "For a single node, confirm it");
    assert_eq!(status["configuration"]["max_age_ms"], Value::Null);
    assert_eq!(status["configuration"]["is_new"], false);
    assert_eq!(cluster.settled_history("t").len(), 1);

    cluster.stop(0);
    cluster.configure_node(0, &format!("{stale}cluster_id: {}\n", status["cluster_id"]));
    cluster.start_node(0);
    cluster.await_log_line(0, "retention.max_age 1s");
}

#[test]
fn with_cluster_id_empty_folders_found_no_cluster() {
    let mut cluster = Cluster::start(2);
    cluster.await_log_line(0, "founded the new, empty cluster");
    cluster.publish_until_acknowledged("t", "first");
    let id = cluster.status(0).expect("a status")["cluster_id"].clone();
    cluster.kill_all();
    let aside = cluster.path("unmounted");
    fs::rename(cluster.data_root(), &aside).expect("a data root");

    // Set `cluster_id` only in the configuration of n2. So n1 cannot tell that its data is missing, and founds a new
    // cluster.
    cluster.configure_node(1, &format!("cluster_id: {id}\n"));
    (0..2).for_each(|at| cluster.start_node(at));
    cluster.await_log_line(0, "founded the new, empty cluster");
    let status = await_warning(&cluster, 1, "this node's data folder is empty");
    assert_eq!(status["cluster_id"], Value::Null);
    cluster.kill_all();

    cluster.configure_node(0, &format!("cluster_id: {id}\n"));
    cluster.start_node(0);
    assert_eq!(
        cluster.wait_for_exit(0).code(),
        Some(2),
        "the folder has another cluster"
    );

    fs::remove_dir_all(cluster.data_root()).expect("a data root");
    (0..2).for_each(|at| cluster.start_node(at));
    let status = await_warning(&cluster, 0, "this node's data folder is empty");
    assert_eq!(status["cluster_id"], Value::Null);
    cluster.kill_all();

    fs::remove_dir_all(cluster.data_root()).expect("a data root");
    fs::rename(aside, cluster.data_root()).expect("a data root");
    cluster.start();
    assert_eq!(cluster.settled_history("t").len(), 1);
    assert_eq!(
        cluster.status(0).expect("a status")["configuration"]["is_new"],
        true
    );
}
