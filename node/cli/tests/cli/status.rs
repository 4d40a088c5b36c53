//! `wiber status` and `wiber topics` with real nodes.

use std::{
    io::{BufRead as _, BufReader},
    process::Stdio,
};

use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::{Cluster, Process, TIMEOUT, code_and_output, wait_for};

#[test]
fn a_new_cluster_shows_its_retention_when_the_wait_ends() {
    let cluster = Cluster::start_with(3, "retention: { max_age: 7d }\n");
    let table = cluster.stdout_of(&["status", "--wait"]);
    assert!(table.contains("retention: max_age 7d"), "{table}");
}

#[test]
fn a_healthy_cluster_exits_with_0_and_a_killed_node_with_1() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    let table = cluster.stdout_of(&["status"]);
    let lines: Vec<&str> = table.lines().collect();
    assert_eq!(lines.len(), 7, "{table}");
    assert!(
        lines[0].starts_with("node  address") && !table.contains('\x1b'),
        "{table}"
    );
    assert!(lines[1].contains(wiber_protocol::VERSION), "{table}");
    assert!(
        lines[4].contains("; new, founded from empty data folders; with `cluster_id: "),
        "{table}"
    );
    assert_eq!(lines[5], "retention: keeps everything");
    assert!(lines[leader + 1].contains("  leader  "), "{table}");
    assert_eq!(table.matches("  follower  ").count(), 2, "{table}");
    wait_for("all nodes reach each other", TIMEOUT, || {
        let table = cluster.stdout_of(&["status"]);
        table
            .contains("stores messages; any 1 node may fail")
            .then_some(())
    });

    let other = (leader + 1) % 3;
    cluster.kill(other);
    let (code, table, errors) = code_and_output(&cluster.wiber(&["status"]));
    assert_eq!(code, Some(1));
    assert!(table.contains("no answer: connection refused"), "{table}");
    assert!(table.contains("stores messages, but not without "), "{table}");
    assert_eq!(errors, format!("wiber: n{}: connection refused\n", other + 1));

    cluster.kill(leader);
    // The last node needs some time to detect that the leader has failed.
    let errors = wait_for("the remaining node reports no leader", TIMEOUT, || {
        let (code, _, errors) = code_and_output(&cluster.wiber(&["status", "--json"]));
        assert_eq!(code, Some(1));
        errors.contains("there is no leader").then_some(errors)
    });
    assert_eq!(errors.lines().count(), 1);
}

#[test]
fn a_running_node_that_is_no_member_is_a_problem() {
    let mut cluster = Cluster::start(3);
    let before = cluster.status(0).expect("n1 answers")["raft_id"].clone();
    cluster.kill(0);
    let mut mistaken = Process::spawn(&mut cluster.duplicate_node_command(0));
    wait_for("n1 has joined with another data folder", TIMEOUT, || {
        let status = cluster.status(1)?;
        let members = status["members"].as_array()?;
        let is_replaced = members.len() == 3 && members.iter().all(|member| member["raft_id"] != before);
        is_replaced.then_some(())
    });
    cluster.start_node(0);
    // Wait for the refusal. Until the leader has refused n1, the status says that n1 "is not a member yet".
    let table = wait_for("n1 is refused", TIMEOUT, || {
        let (code, table, errors) = code_and_output(&cluster.wiber(&["status"]));
        assert_eq!(code, Some(1));
        errors.starts_with("wiber: n1 is not a member: ").then_some(table)
    });
    assert!(table.contains("  not a member  "), "{table}");
    assert_eq!(table.matches("  127.0.0.1:").count(), 3, "{table}");

    mistaken.kill();
    mistaken.wait();
    wait_for("n1 is a member again", TIMEOUT, || {
        let (code, ..) = code_and_output(&cluster.wiber(&["status"]));
        (code == Some(0)).then_some(())
    });
}

#[test]
fn a_watch_prints_a_document_per_second_until_it_is_interrupted() {
    let cluster = Cluster::start(1);
    let mut running = Process::spawn(
        cluster
            .command(&["status", "--watch", "--json"])
            .stdout(Stdio::piped()),
    );
    let mut lines = BufReader::new(running.child.stdout.take().expect("piped")).lines();
    for _ in 0..2 {
        let line = lines.next().expect("it goes on").expect("UTF-8");
        let document: Value = serde_json::from_str(&line).expect("JSON");
        assert_eq!(document["leader"], "n1");
        assert_eq!(document["verdict"]["outlook"], "stores");
        assert_eq!(document["nodes"][0]["status"]["role"], "leader");
    }
    running.signal(Signal::INT);
    assert_eq!(running.wait().code(), Some(0));
}

#[test]
fn topics_are_listed_by_name_with_offsets_and_sizes() {
    let cluster = Cluster::start(1);
    assert_eq!(cluster.stdout_of(&["topics"]), "no topics\n");
    let numbered = |number: u32| format!("n.{number:03}");
    for number in 0..100 {
        cluster.stdout_of(&["pub", &numbered(number), "hello"]);
    }
    cluster.stdout_of(&["pub", "lobby", "hello"]);
    let table = cluster.stdout_of(&["topics", "lobby"]);
    let (head, row) = table.split_once('\n').expect("two lines");
    assert_eq!(
        head,
        "topic  high watermark  log start  bytes  records/s  bytes/s"
    );
    assert!(
        row.starts_with("lobby               1          1      5  "),
        "{table}"
    );
    let document: Value =
        serde_json::from_str(&cluster.stdout_of(&["topics", "n.*", "--json"])).expect("JSON");
    assert_eq!(document["topic_count"], 100);
    for number in 0..100 {
        let topic = &document["topics"][number as usize];
        assert_eq!(topic["topic"], numbered(number));
        assert_eq!(
            (&topic["bytes"], &topic["high_watermark"]),
            (&5.into(), &1.into())
        );
    }
}

#[test]
fn without_nodes_status_and_topics_fail_with_a_reason() {
    for words in [
        &["status", "--addr", "127.0.0.1:1"][..],
        &["topics", "--addr", "127.0.0.1:1"],
    ] {
        let output = std::process::Command::new(env!("CARGO_BIN_EXE_wiber"))
            .args(words)
            .output();
        let (code, _, errors) = code_and_output(&output.expect("the command runs"));
        assert_eq!(code, Some(1), "{words:?}");
        assert_eq!(errors.lines().count(), 1, "{errors}");
    }
}

#[test]
fn waiting_ends_when_a_restarted_voter_is_ready() {
    let mut cluster = Cluster::start(3);
    cluster.kill(2);
    let (code, _, errors) = code_and_output(&cluster.wiber(&["status", "--wait", "300ms"]));
    assert!(
        code == Some(1) && errors.contains("n3: connection refused"),
        "{errors}"
    );
    cluster.start_node(2);
    let table = cluster.stdout_of(&["status", "--wait"]);
    assert_eq!(table.matches("node  address").count(), 1, "{table}");
    assert!(!table.contains("learner"), "{table}");
}

#[test]
fn waiting_at_one_address_covers_all_voters() {
    let mut cluster = Cluster::start(3);
    let address = cluster.address(cluster.wait_for_leader()).to_string();
    let code = |time| {
        std::process::Command::new(env!("CARGO_BIN_EXE_wiber"))
            .env("WIBER_ADDR", &address)
            .args(["status", "--wait", time])
            .output()
            .unwrap()
            .status
            .code()
    };
    assert_eq!(code("1m"), Some(0));
    let follower = cluster.follower();
    cluster.kill(follower);
    assert_eq!(code("1ms"), Some(1));
}
