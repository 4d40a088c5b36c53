//! Tests how the gateway counts, shows and changes the members of the cluster.

use std::{fs, process::Stdio};

use serde_json::{Value, json};
use wiber_protocol::{config::NodeSpec, status::MemberStatus};
use wiber_testkit::{Process, TIMEOUT, node_command, wait_for};

use crate::{
    fake_node::member,
    home::TestGateway,
    http::{Answer, send_request},
};

fn wait_for_standing(home: &TestGateway, id: &str, standing: &str) -> Value {
    wait_for(&format!("{id} is shown as {standing}"), TIMEOUT, || {
        Some(home.node(id)).filter(|node| node["live"] == true && node["standing"] == standing)
    })
}

#[test]
fn a_second_process_of_a_node_takes_its_place_until_it_ends() {
    let mut home = TestGateway::without_gateway(3);
    home.use_real_nodes();
    home.start_gateway();
    home.start_cluster();
    // Wait until all nodes follow the leader. The other nodes need the log's first entry before they can elect a leader
    // without the founder (the node that created the cluster).
    wait_for("all nodes follow the leader", TIMEOUT, || {
        home.cluster.leader_among(&[0, 1, 2])
    });
    for id in ["n1", "n2", "n3"] {
        wait_for_standing(&home, id, "voter");
    }
    home.post("/api/nodes/n1/stop", "");
    let mut twin = Process::spawn(&mut home.cluster.duplicate_node_command(0));
    wait_for("n1 has joined with its new data directory", TIMEOUT, || {
        let status = home.cluster.status(1)?;
        let members = status["members"].as_array()?;
        // Wait until the new n1 is a voter. If the original n1 restarts while the new n1 is still a learner, the
        // learner never catches up.
        let is_moved = |member: &Value| {
            member["id"] == "n1" && member["port"] != home.nodes[0].1 && member["voter"] == true
        };
        members.iter().any(is_moved).then_some(())
    });
    home.post("/api/nodes/n1/start", "");
    wait_for_standing(&home, "n1", "not_member");
    let shown = [
        "2 of 3 alive",
        "n1, not a member",
        "No further node may fail",
        "another process is the member n1",
    ];
    wait_for("the page shows why n1 is no member", TIMEOUT, || {
        let page = home.get("/");
        shown.iter().all(|text| page.text().contains(text)).then_some(())
    });
    wait_for("the alarm", TIMEOUT, || {
        let view = home.get("/api/cluster").json();
        let is_alarm = |event: &Value| {
            let text = event["text"].as_str().unwrap();
            event["alarm"] == true && text.starts_with("n1 is not a member: another process")
        };
        let events = view["happenings"].as_array().unwrap();
        events.iter().any(is_alarm).then_some(())
    });

    twin.kill();
    twin.wait();
    wait_for_standing(&home, "n1", "voter");
}

/// Sets the member list that the fake nodes n1 and n2 report.
fn set_members(home: &TestGateway, members: &[MemberStatus]) {
    for id in ["n1", "n2"] {
        let text = serde_json::to_string(members).unwrap();
        fs::write(home.node_folder(id).join("members"), text).unwrap();
    }
}

#[test]
fn a_member_outside_of_the_gateways_configuration_appears_and_disappears() {
    let mut home = TestGateway::without_gateway(3);
    let (own, all) = (home.path("cluster.yaml"), home.path("all.yaml"));
    let lines = fs::read_to_string(&own).unwrap();
    fs::write(&all, &lines).unwrap();
    fs::write(&own, lines.lines().take(3).collect::<Vec<_>>().join("\n")).unwrap();
    home.start_gateway();
    home.post("/cluster/start", "");
    assert_eq!(home.node("n3"), Value::Null);

    let members: Vec<MemberStatus> = home
        .nodes
        .iter()
        .map(|(id, port)| {
            member(&NodeSpec {
                id: id.clone(),
                host: "127.0.0.1".into(),
                port: *port,
            })
        })
        .collect();
    set_members(&home, &members);
    wait_for("n3 on the page", TIMEOUT, || {
        (home.node("n3")["port"] == members[2].port).then_some(())
    });
    let start = home.post("/cluster/start", "").json();
    assert_eq!(
        (&start["status"], &start["errors"][0]["node"]),
        (&json!("partial"), &json!("n3"))
    );
    let why = home.post("/api/nodes/n3/start", "").error_detail(503);
    assert!(
        why.contains("n3 is not in the cluster.yaml of this gateway"),
        "{why}"
    );

    let mut command = node_command(&home.path("node.sh"), "n3", &all, &home.cluster.data_root());
    command.args(["--started-by", "hand"]);
    let mut n3 = Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()));
    wait_for_standing(&home, "n3", "voter");
    let why = home.post("/api/nodes/n3/restart", "").error_detail(400);
    assert!(why.contains("start it by hand"), "{why}");

    set_members(&home, &members[..2]);
    fs::write(home.node_folder("n3").join("members"), "[]").unwrap();
    wait_for_standing(&home, "n3", "not_member");
    n3.kill();
    n3.wait();
    wait_for("n3 disappears", TIMEOUT, || {
        home.node("n3").is_null().then_some(())
    });
}

#[test]
fn a_removed_node_is_started_only_by_its_own_command() {
    let home = TestGateway::new(2);
    home.post("/cluster/start", "");
    let all = wait_for_standing(&home, "n2", "voter");
    let members: Vec<MemberStatus> = serde_json::from_value(all["status"]["members"].clone()).unwrap();
    set_members(&home, &members[..1]);
    wait_for_standing(&home, "n2", "not_member");
    home.post("/api/nodes/n2/stop", "");
    let start = home.post("/cluster/start", "").json();
    assert_eq!(
        (&start["status"], &start["already_running"], &start["started"]),
        (&json!("ok"), &json!(["n1"]), &json!([]))
    );
    assert_eq!(home.post("/api/nodes/n2/start", "").json()["action"], "started");
}

fn call(home: &TestGateway, function: &str, body: &Value) -> Answer {
    let headers = [("content-type", "application/json")];
    send_request(
        home.port,
        "POST",
        &format!("/api/fn/{function}"),
        &headers,
        body.to_string(),
    )
}

fn error_detail(answer: &Answer, status: u16) -> String {
    assert_eq!(answer.status, status, "{}", answer.text());
    answer.json()["detail"].as_str().unwrap().to_owned()
}

#[test]
fn the_page_changes_the_members_through_a_node() {
    let home = TestGateway::new(2);
    let stopped = call(&home, "remove_member", &json!({"id": "n2"}));
    assert_eq!(
        error_detail(&stopped, 503),
        "No member of the cluster is running."
    );

    home.post("/cluster/start", "");
    wait_for_standing(&home, "n1", "voter");
    let asked = || fs::read_to_string(home.node_folder("n1").join("asked")).unwrap();
    let added = call(&home, "add_member", &json!({"id": "n4", "replaces": "n2"}));
    assert_eq!(
        (added.status, &added.json()["membership_index"]),
        (200, &7.into())
    );
    assert_eq!(asked(), r#"{"action":"replace","id":"n2","with":"n4"}"#);
    call(&home, "add_member", &json!({"id": "n4", "replaces": ""}));
    assert_eq!(asked(), r#"{"action":"add","id":"n4"}"#);
    let refused = call(&home, "remove_member", &json!({"id": "n1"}));
    assert_eq!(error_detail(&refused, 409), "n1 must stay");
}
