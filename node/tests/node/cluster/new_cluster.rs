//! Tests `--force-new-cluster`. After most nodes are permanently lost, a survivor must continue alone with all of its
//! data, and new nodes must be able to join it. If the old cluster still has a majority, the option must change
//! nothing.

use std::{fs, path::Path, process::Command, thread, time::Duration};

use serde_json::Value;
use wiber_broker::new_cluster;
use wiber_folder::{atomic_file::OsFiles, data_dir::DataDir, identity::Identity};
use wiber_protocol::{config::ClusterConfig, lock::StartedBy};

use crate::{
    cluster::{addresses, assert_complete},
    support::{
        TIMEOUT,
        cluster::Cluster,
        publisher::Publishers,
        rows::{id_in_answer, parse_rows},
        wait_for,
    },
};

const FORCE_OPTIONS: &[&str] = &["--force-new-cluster"];

fn console_output(cluster: &Cluster, at: usize) -> String {
    fs::read_to_string(cluster.node_folder(at).join("logs/console.log")).unwrap_or_default()
}

#[track_caller]
fn publish(cluster: &Cluster, ids: std::ops::Range<usize>) -> Vec<String> {
    let ids = ids.map(|n| format!("m-{n}"));
    ids.inspect(|id| cluster.publish_until_acknowledged("t", id))
        .collect()
}

#[track_caller]
fn cluster_id(cluster: &Cluster, at: usize) -> Value {
    cluster.status(at).expect("a status")["cluster_id"].clone()
}

/// Starts a node that must refuse to start. Returns the line on standard error.
#[track_caller]
fn expect_refused_start(cluster: &mut Cluster, at: usize, options: &[&str]) -> String {
    let path = cluster.path(&format!("n{}.stderr", at + 1));
    drop(fs::remove_file(&path));
    cluster.start_node_with(at, options);
    assert_eq!(cluster.wait_for_exit(at).code(), Some(2));
    fs::read_to_string(path).expect("standard error")
}

/// Copies the data folders of all nodes with `cp -a`. A running node can delete a file during the copy.
fn copy_folders(from: &Path, to: &Path) {
    let copied = Command::new("cp")
        .arg("-a")
        .arg(from)
        .arg(to)
        .output()
        .expect("the program `cp`");
    let errors = String::from_utf8_lossy(&copied.stderr);
    assert!(
        copied.status.success() || errors.contains("No such file"),
        "{errors}"
    );
}

#[test]
fn a_survivor_begins_a_new_cluster_with_all_of_its_data_and_new_nodes_join_it() {
    let mut cluster = Cluster::start(3);
    let mut acknowledged = publish(&cluster, 0..100);
    let survivor = cluster.wait_for_leader();
    let lost: Vec<usize> = (0..3).filter(|at| *at != survivor).collect();
    let old = cluster_id(&cluster, survivor);
    cluster.kill_all();
    for at in &lost {
        fs::remove_dir_all(cluster.node_folder(*at)).expect("a data folder");
    }

    cluster.start_node_with(survivor, FORCE_OPTIONS);
    acknowledged.extend(publish(&cluster, 100..150));
    let new = cluster_id(&cluster, survivor);
    assert_ne!(new, old);
    let said = console_output(&cluster, survivor);
    for words in [
        "which ends with log entry",
        "is the last one known to be committed",
        "removals of users are undone",
        "--rebuild",
    ] {
        assert!(said.contains(words), "the log does not contain `{words}`: {said}");
    }

    for at in &lost {
        cluster.start_node_with(*at, &["--rebuild"]);
    }
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
    let mut conn = cluster.conn(cluster.wait_for_leader());
    conn.check_answer("PUB t --id m-3 message", "OK duplicate m-3");

    // Restart all nodes, the survivor first. Pass `--force-new-cluster` to the survivor again, as if the option had
    // been left in its service file.
    cluster.kill_all();
    cluster.start_node_with(survivor, FORCE_OPTIONS);
    wait_for("the option is ignored", TIMEOUT, || {
        console_output(&cluster, survivor)
            .contains("ignored --force-new-cluster")
            .then_some(())
    });
    for at in &lost {
        cluster.start_node(*at);
    }
    acknowledged.extend(publish(&cluster, 150..160));
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
    assert_eq!(cluster_id(&cluster, survivor), new);

    // Start the survivor once without `--force-new-cluster`. After that, the option must work again when the majority
    // is next lost.
    cluster.kill(survivor);
    cluster.start_node(survivor);
    cluster.settled_history("t");
    cluster.kill_all();
    cluster.start_node_with(survivor, FORCE_OPTIONS);
    acknowledged.extend(publish(&cluster, 160..170));
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
    assert_ne!(cluster_id(&cluster, survivor), new);
}

#[test]
fn a_new_cluster_is_refused_while_a_majority_can_go_on() {
    let mut cluster = Cluster::start(3);
    let acknowledged = publish(&cluster, 0..10);
    let old = cluster_id(&cluster, 0);
    cluster.kill(1);
    cluster.kill(2);
    let said = expect_refused_start(&mut cluster, 1, FORCE_OPTIONS);
    assert!(
        said.contains("n2 and the running members (n1) are a majority"),
        "{said}"
    );
    let identity = fs::read_to_string(cluster.node_folder(1).join("identity.json")).expect("an identity");
    assert!(!identity.contains("continued_log"), "{identity}");

    cluster.start_node(1);
    cluster.start_node(2);
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
    assert_eq!(cluster_id(&cluster, 1), old);

    cluster.kill(2);
    fs::remove_dir_all(cluster.node_folder(2)).expect("a data folder");
    let said = expect_refused_start(&mut cluster, 2, FORCE_OPTIONS);
    assert!(said.contains("n3 has no data"), "{said}");
}

#[test]
fn a_crash_leaves_the_old_or_the_new_cluster() {
    let mut cluster = Cluster::start(3);
    let acknowledged = publish(&cluster, 0..10);
    let survivor = cluster.wait_for_leader();
    cluster.kill_all();
    // Interrupt the survivor after increasing delays. Some runs end before they have changed anything, and others end
    // after the new cluster has elected its leader.
    for delay_ms in (0..200).step_by(10) {
        cluster.start_node_with(survivor, FORCE_OPTIONS);
        thread::sleep(Duration::from_millis(delay_ms));
        cluster.kill(survivor);
    }
    cluster.start_node_with(survivor, FORCE_OPTIONS);
    cluster.wait_for_leader();
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
}

#[test]
fn a_crash_right_after_the_change_of_the_identity_needs_no_further_option() {
    let mut cluster = Cluster::start(3);
    let acknowledged = publish(&cluster, 0..10);
    let survivor = cluster.wait_for_leader();
    cluster.kill_all();
    let config = fs::read(cluster.config()).expect("a configuration");
    let config = ClusterConfig::parse_bytes(&config, "cluster.yaml").expect("a configuration");
    let own = &config.nodes[survivor];
    let folder = DataDir::open(&cluster.data_root(), &own.id, StartedBy::Hand, 0, 0).expect("a data folder");
    let mut rng = rand::rng();
    let identity = Identity::load_or_create(&folder.identity_path(), &own.id, &mut rng, &OsFiles);
    let forced = new_cluster::force_new_cluster(
        identity.expect("an identity"),
        own,
        &config,
        &folder,
        None,
        false,
        &mut rng,
    );
    let forced = forced
        .expect("no member answers")
        .cluster_id
        .expect("a new cluster");
    drop(folder);

    cluster.start_node(survivor);
    cluster.wait_for_leader();
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
    assert_eq!(cluster_id(&cluster, survivor), forced.to_string().as_str());
}

#[test]
fn a_copied_cluster_lives_on_beside_the_original() {
    let mut original = Cluster::start(3);
    let acknowledged = publish(&original, 0..20);
    original.settled_history("t");
    original.kill_all();
    let mut copied = Cluster::with_nodes(3);
    copy_folders(&original.data_root(), &copied.data_root());
    for at in 0..3 {
        original.start_node(at);
    }
    original.wait_for_leader();

    copied.start_node_with(0, FORCE_OPTIONS);
    copied.wait_for_leader();
    for at in 1..3 {
        copied.start_node_with(at, &["--rebuild"]);
    }
    assert_complete(&parse_rows(&copied.settled_history("t")), &acknowledged);
    assert_ne!(cluster_id(&copied, 0), cluster_id(&original, 0));
    let mut conn = copied.conn(copied.wait_for_leader());
    let answer = conn.ask("PUB t --id only-here x");
    assert!(id_in_answer(&answer, "published").is_some(), "{answer}");
    assert_eq!(original.settled_history("t").len(), 20);
}

#[test]
fn a_copy_of_a_running_node_starts_with_everything_or_not_at_all() {
    let original = Cluster::start(1);
    let publishers = Publishers::start(4, addresses(&original, 1), "t");
    let mut started = 0;
    for _ in 0..8 {
        let before = publishers.acknowledged();
        wait_for("more messages", TIMEOUT, || {
            (publishers.acknowledged() > before + 200).then_some(())
        });
        let acknowledged = original.conn(0).history("t", 1_000_000);
        let mut copied = Cluster::with_nodes(1);
        copy_folders(&original.data_root(), &copied.data_root());
        copied.start_node(0);
        let leads = wait_for("the copy starts or is refused", TIMEOUT, || {
            if copied.has_exited(0) {
                return Some(false);
            }
            copied.leader().map(|_| true)
        });
        if leads {
            started += 1;
            let found = copied.settled_history("t");
            assert!(
                found.starts_with(&acknowledged),
                "{} of {}",
                found.len(),
                acknowledged.len()
            );
        }
    }
    assert!(started > 0, "no copy has started");
    publishers.stop();
}
