//! `wiber members` with real nodes.

use std::{
    io::{BufRead as _, BufReader},
    process::Stdio,
};

use serde_json::Value;

use crate::cluster::{Cluster, TIMEOUT, wait_for};

#[test]
fn a_node_is_added_after_the_command_has_said_how_to_start_it() {
    let mut cluster = Cluster::start(1);
    let table = cluster.stdout_of(&["members"]);
    assert!(table.ends_with("1 voter: none may fail\n"), "{table}");

    cluster.configure_nodes(2);
    let mut command = cluster.command(&["members", "add", "n2"]);
    let mut adding = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the command runs");
    let mut notes = BufReader::new(adding.stderr.take().expect("piped")).lines();
    let note = notes.next().expect("a line").expect("UTF-8");
    let expected = "wiber: waiting for n2; start it with: wiber-node --id n2 --config ";
    assert!(
        note.starts_with(expected) && note.ends_with("cluster.yaml"),
        "{note}"
    );
    cluster.start_node(1);
    let output = adding.wait_with_output().expect("it ends");
    let table = String::from_utf8(output.stdout).expect("UTF-8");
    assert!(output.status.success(), "{table}");
    assert!(table.starts_with("n2 is a member\n"), "{table}");
    assert!(
        table.ends_with("2 voters: none may fail, no more than with 1\n"),
        "{table}"
    );
}

#[test]
fn a_removal_is_shown_as_json_and_a_refusal_exits_with_1() {
    let cluster = Cluster::start(3);
    let leader = wiber_testkit::node_id(cluster.wait_for_leader());
    let document = cluster.stdout_of(&["members", "remove", &leader, "--json"]);
    let document: Value = serde_json::from_str(&document).expect("JSON");
    let members = document["members"].as_array().expect("members");
    assert!(
        members.len() == 2 && members.iter().all(|member| member["id"] != *leader),
        "{document}"
    );
    let (code, out, errors) = cluster.run(&["members", "remove", &leader]);
    assert_eq!((code, &*out), (Some(1), ""));
    assert!(
        errors.starts_with(&format!("wiber: {leader} is not a member; ")),
        "{errors}"
    );
    assert_eq!(cluster.run(&["members", "remove", "n 1"]).0, Some(2));
}

/// Without a majority, the command must name the nodes that do not answer, instead of waiting silently for minutes.
#[test]
fn without_a_majority_the_command_says_which_nodes_do_not_answer() {
    let mut cluster = Cluster::start(3);
    let left = cluster.wait_for_leader();
    let others: Vec<usize> = (0..3).filter(|at| *at != left).collect();
    for at in &others {
        cluster.kill(*at);
    }
    // Wait until the leader notices that the other nodes are down. If the command ran earlier, the leader would begin
    // the removal, and then wait only for the remaining voter.
    wait_for("a lost majority", TIMEOUT, || {
        (cluster.run(&["members"]).0 == Some(1)).then_some(())
    });
    let [back, lost] = [others[0], others[1]];
    let lost = wiber_testkit::node_id(lost);
    let mut command = cluster.command(&["members", "remove", &lost]);
    let mut removing = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the command runs");
    let mut notes = BufReader::new(removing.stderr.take().expect("piped")).lines();
    let note = notes.next().expect("a line").expect("UTF-8");
    let expected = format!(
        "wiber: waiting: there is no majority: {} and {lost} do not answer; start them",
        wiber_testkit::node_id(back)
    );
    assert_eq!(note, expected);
    assert_eq!(cluster.run(&["members"]).0, Some(1));
    cluster.start_node(back);
    let output = removing.wait_with_output().expect("it ends");
    let text = String::from_utf8(output.stdout).expect("UTF-8");
    assert!(
        text.starts_with(&format!("{lost} is no longer a member\n")),
        "{text}"
    );
}
