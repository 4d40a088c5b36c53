//! Tests how nodes form a cluster, and how a node joins the cluster again after its data directory was deleted.

use crate::{
    cluster::{addresses, assert_complete},
    support::{
        TIMEOUT,
        cluster::Cluster,
        node_id,
        publisher::Publishers,
        rows::{id_in_answer, parse_rows},
        wait_for,
    },
};

#[test]
fn a_wiped_node_joins_under_a_new_identity_and_catches_up() {
    let mut cluster = Cluster::start(3);
    let publishers = Publishers::start(3, addresses(&cluster, 3), "t");
    wait_for("messages", TIMEOUT, || {
        (publishers.acknowledged() >= 200).then_some(())
    });
    let wiped = cluster.follower();
    let identity = |at: usize| {
        let status = cluster.status(at).expect("a status");
        (status["raft_id"].clone(), status["cluster_id"].clone())
    };
    let (old_raft_id, cluster_id) = identity(wiped);
    cluster.kill(wiped);
    std::fs::remove_dir_all(cluster.node_folder(wiped)).expect("a data folder");
    cluster.start_node(wiped);
    let status = wait_for("the wiped node is a voting member again", TIMEOUT, || {
        let status = cluster.status(wiped)?;
        (status["role"] == "follower" && status["formation"]["state"] == "formed").then_some(status)
    });
    assert_ne!(status["raft_id"], old_raft_id);
    assert_eq!(status["cluster_id"], cluster_id);
    let acknowledged = publishers.stop();
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);

    // The node that joined again must be a voter. To check this, the test kills another node. The two remaining nodes
    // must still form a majority.
    wait_for("the old identity is removed from the membership", TIMEOUT, || {
        let leader = cluster.leader()?;
        let status = cluster.status(leader)?;
        let peers = status["peers"].as_array()?.clone();
        let new_ids = peers
            .iter()
            .filter(|peer| peer["id"] == node_id(wiped).as_str() || leader == wiped);
        (peers.len() == 2 && new_ids.into_iter().all(|peer| peer["raft_id"] != old_raft_id)).then_some(())
    });
    let other = (0..3).find(|at| *at != wiped).expect("three nodes");
    cluster.kill(other);
    cluster.wait_for_leader();
    let answer = cluster.conn(wiped).ask("PUB t --id last message");
    assert!(
        answer == "OK REDIRECTED last" || id_in_answer(&answer, "published").is_some(),
        "{answer}"
    );
}

/// A node without its log has forgotten its votes, so it could vote twice in one term. Therefore it must not start.
#[test]
fn a_node_whose_log_was_deleted_refuses_to_start() {
    let mut cluster = Cluster::start(3);
    let damaged = cluster.follower();
    let log = cluster.node_folder(damaged).join("log");
    cluster.kill(damaged);
    for entry in std::fs::read_dir(&log).expect("a log folder") {
        std::fs::remove_file(entry.expect("an entry").path()).expect("a file");
    }
    for what in ["emptied", "removed"] {
        cluster.start_node(damaged);
        let status = cluster.wait_for_exit(damaged);
        assert_eq!(status.code(), Some(2), "log {what}: {status:?}");
        let console = cluster.node_folder(damaged).join("logs").join("console.log");
        let console = std::fs::read_to_string(console).expect("a console");
        let last = console.lines().last().expect("a line");
        assert!(last.contains("its votes are lost"), "log {what}: {last}");
        if what == "emptied" {
            assert_eq!(std::fs::read_dir(&log).expect("a log folder").count(), 0);
            std::fs::remove_dir(&log).expect("an empty folder");
        }
    }
    assert!(!log.exists(), "the node must not create a new log");
    std::fs::remove_dir_all(cluster.node_folder(damaged)).expect("a data folder");
    cluster.start_node(damaged);
    cluster.wait_for_leader();
}

#[test]
fn two_wiped_nodes_do_not_form_a_second_cluster() {
    let mut cluster = Cluster::start(3);
    let answer = cluster.conn(0).ask("PUB t --id m-1 hello");
    assert!(answer.starts_with("OK "), "{answer}");
    cluster.settled_history("t");
    let before = cluster.status(2).expect("a status");
    cluster.kill_all();
    for at in 0..2 {
        std::fs::remove_dir_all(cluster.node_folder(at)).expect("a data folder");
    }
    // The two nodes without data start first. They must wait for the third node and not form a new cluster.
    for at in 0..3 {
        cluster.start_node(at);
    }
    for at in 0..2 {
        wait_for("the wiped node joins the old cluster", TIMEOUT, || {
            cluster
                .status(at)
                .filter(|status| status["formation"]["state"] == "joining")
        });
    }
    wait_for("the third node has its old log", TIMEOUT, || {
        let status = cluster.status(2)?;
        assert_eq!(status["cluster_id"], before["cluster_id"]);
        (status["last_log_index"].as_u64() >= before["last_log_index"].as_u64()).then_some(())
    });
    for at in 0..3 {
        let answer = cluster.conn(at).ask("PUB t --id m-2 hello");
        assert!(
            !answer.starts_with("OK "),
            "n{} accepted a message without a majority: {answer}",
            at + 1
        );
    }
}

#[test]
fn a_cluster_forms_when_all_nodes_answer_or_the_missing_one_is_excluded() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.start_node(0);
    cluster.start_node(1);
    for at in 0..2 {
        wait_for("the node reports that it waits for n3", TIMEOUT, || {
            let status = cluster.status(at)?;
            let formation = &status["formation"];
            (formation["state"] == "waiting" && formation["missing"] == serde_json::json!(["n3"]))
                .then_some(())
        });
    }
    cluster.conn(0).check_answer("PUB t a", "ERR not_leader");
    // The node has not joined a cluster yet, so it cannot tell which records the topic has. It must return an error
    // instead of reporting an empty topic.
    for command in ["HISTORY t 9", "READ t --local", "SUB t"] {
        let answer = cluster.conn(0).ask(command);
        assert!(answer.starts_with("ERR unavailable "), "{command}: {answer}");
    }
    cluster.kill(0);
    cluster.kill(1);
    for at in 0..2 {
        cluster.start_node_with(at, &["--form-without", "n3"]);
    }
    cluster.wait_for_leader();
    let answer = cluster.conn(0).ask("PUB t a");
    assert!(answer.starts_with("OK "), "{answer}");
    cluster.start_node(2);
    wait_for("n3 has joined", TIMEOUT, || {
        cluster
            .status(2)
            .filter(|status| status["role"] == "follower" || status["role"] == "leader")
    });
    assert_eq!(cluster.settled_history("t").len(), 1);
}

#[test]
fn nodes_with_different_waiting_times_warn() {
    let mut cluster = Cluster::start(3);
    cluster.kill(2);
    cluster.append_config("network: wan\n");
    cluster.start_node(2);
    for (at, other) in [
        (0, "n3 with `network: wan`"),
        (2, "n1 and n2 with `network: lan`"),
    ] {
        wait_for("a warning", TIMEOUT, || {
            let warnings = cluster.status(at)?["warnings"].to_string();
            warnings.contains(other).then_some(())
        });
    }
}
