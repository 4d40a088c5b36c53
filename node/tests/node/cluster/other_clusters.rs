//! Tests a `cluster.yaml` whose addresses belong to nodes of different clusters. At most one of these clusters is
//! allowed to serve clients.

use crate::support::{TIMEOUT, cluster::Cluster, rows::id_in_answer, wait_for};

#[test]
fn a_node_with_the_data_of_another_cluster_serves_nobody() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.list_nodes([0]);
    cluster.start_node(0);
    cluster.wait_for_leader();
    let answer = cluster.conn(0).ask("PUB t --id foreign hello");
    assert!(id_in_answer(&answer, "published").is_some(), "{answer}");
    cluster.stop(0);
    cluster.list_nodes(0..3);
    // Use long timeouts, because a starting node waits only a limited time to learn which cluster the other nodes are
    // in.
    cluster.append_config("network: wan\n");
    for at in [1, 2] {
        cluster.start_node_with(at, &["--form-without", "n1"]);
    }
    let leader = cluster.wait_for_leader();

    cluster.start_node(0);
    let reason = wait_for("n1 is out of service", TIMEOUT, || {
        let status = cluster.status(0)?;
        let answer = cluster.conn(0).ask("PUB t hello");
        assert!(answer.starts_with("ERR "), "{answer}");
        status["out_of_service"].as_str().map(str::to_owned)
    });
    assert!(reason.contains("n2 and n3 are in cluster"), "{reason}");
    let mut conn = cluster.conn(0);
    for command in ["PUB t hello", "READ t --strong", "HISTORY t 9"] {
        let answer = conn.ask(command);
        assert!(answer.starts_with("ERR "), "{command}: {answer}");
    }
    let answer = cluster.conn(leader).ask("PUB t --id ours hello");
    assert!(id_in_answer(&answer, "published").is_some(), "{answer}");

    // Once the nodes of the other cluster are gone, n1 sees no conflict and must serve clients again.
    cluster.kill(1);
    cluster.kill(2);
    wait_for("n1 serves clients", TIMEOUT, || {
        let status = cluster.status(0)?;
        status["out_of_service"].is_null().then_some(())
    });
    let answer = cluster.conn(0).ask("PUB t --id later hello");
    assert!(id_in_answer(&answer, "published").is_some(), "{answer}");
}

#[test]
fn a_copied_node_never_reaches_a_member_that_its_file_does_not_name() {
    let mut original = Cluster::start(3);
    let leader = original.wait_for_leader();
    original.conn(leader).ask("PUB t --id m-1 hello");
    original.settled_history("t");
    original.kill(0);
    for _ in 0..3 {
        let mut copy = Cluster::with_nodes(1);
        std::fs::create_dir(copy.data_root()).expect("a data root");
        let copied = std::process::Command::new("cp")
            .arg("-a")
            .args([original.node_folder(0), copy.node_folder(0)])
            .status();
        assert!(copied.expect("the program `cp`").success());
        copy.start_node(0);
        wait_for("the copy reports no majority", TIMEOUT, || {
            copy.get(0, "/readyz").filter(|(code, _)| *code == 503)
        });
        let answer = copy.conn(0).ask("PUB t --id m-2 hello");
        assert!(answer.starts_with("ERR "), "{answer}");
    }
    original.start_node(0);
    assert_eq!(original.settled_history("t").len(), 1);
}

/// A new node starts at the address of a member of an old cluster, so the old cluster connects to it. The new node must
/// not join that cluster.
#[test]
fn a_new_node_at_the_address_of_a_member_waits_for_the_nodes_of_its_own_configuration() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let (leader, replaced) = (cluster.wait_for_leader(), cluster.follower());
    let console = cluster.node_folder(leader).join("logs/console.log");
    let connections = || {
        let text = std::fs::read_to_string(&console).expect("the leader's log");
        text.matches(&format!("connected to n{} ", replaced + 1)).count()
    };
    let before = connections();
    cluster.kill(replaced);
    std::fs::remove_dir_all(cluster.node_folder(replaced)).expect("a data folder");
    for other in (0..3).filter(|other| *other != replaced) {
        cluster.move_node(other);
    }
    cluster.start_node(replaced);
    wait_for("the leader calls the new node", TIMEOUT, || {
        (connections() > before).then_some(())
    });
    let uptime_ms = |status: &serde_json::Value| status["uptime_ms"].as_u64();
    let called_ms = wait_for("a status", TIMEOUT, || uptime_ms(&cluster.status(replaced)?));
    let status = wait_for("many rounds of discovery", TIMEOUT, || {
        cluster
            .status(replaced)
            .filter(|status| uptime_ms(status) > Some(called_ms + 1_500))
    });
    assert_eq!(status["formation"]["state"], "waiting", "{status}");
}
