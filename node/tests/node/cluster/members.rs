//! Tests changes of the members with `POST /members`.

use std::{fs, thread};

use serde_json::Value;
use wiber_net::admin;
use wiber_protocol::members::HEADER_SEEN_INDEX;
use wiber_testkit::change_members;

use crate::support::{TIMEOUT, cluster::Cluster, node_id, wait_for};

pub(crate) fn add_request(id: &str) -> String {
    format!(r#"{{"action":"add","id":"{id}"}}"#)
}

pub(crate) fn remove_request(at: usize) -> String {
    format!(r#"{{"action":"remove","id":"{}"}}"#, node_id(at))
}

pub(crate) fn replace_request(old: &str, new: &str) -> String {
    format!(r#"{{"action":"replace","id":"{old}","with":"{new}"}}"#)
}

/// Changes the members, and returns the names of the voters after the change.
#[track_caller]
pub(crate) fn change_voters(cluster: &Cluster, through: usize, json: &str) -> Vec<String> {
    let (code, body) = change_members(cluster.address(through), json).expect("an answer");
    assert_eq!(code, 200, "{json}: {body}");
    voters(&serde_json::from_str(&body).expect("JSON"))
}

fn voters(document: &Value) -> Vec<String> {
    let members = document["members"].as_array().expect("members");
    let voters = members.iter().filter(|member| member["voter"] == true);
    voters
        .map(|member| member["id"].as_str().expect("a name").to_owned())
        .collect()
}

/// Requests a change that must be refused. Returns the status code and the reason.
#[track_caller]
fn expect_refused_change(cluster: &Cluster, through: usize, json: &str) -> (u16, String) {
    let (code, body) = change_members(cluster.address(through), json).expect("an answer");
    let body: Value = serde_json::from_str(&body).expect("JSON");
    (code, body["detail"].as_str().expect("a reason").to_owned())
}

/// Waits until a node says that it is out of service, and returns its reason.
#[track_caller]
pub(crate) fn await_out_of_service(cluster: &Cluster, at: usize) -> String {
    wait_for("the node is out of service", TIMEOUT, || {
        Some(cluster.status(at)?["out_of_service"].as_str()?.to_owned())
    })
}

#[track_caller]
pub(crate) fn wait_for_vote(cluster: &Cluster, at: usize) {
    wait_for("the node votes and serves", TIMEOUT, || {
        let status = cluster.status(at)?;
        let takes_part = status["role"] == "follower" || status["role"] == "leader";
        (takes_part && status["out_of_service"].is_null() && cluster.conn(at).can_read_strongly("t"))
            .then_some(())
    });
}

#[test]
fn a_late_copy_of_a_change_is_refused_after_the_members_have_changed() {
    let cluster = Cluster::start(3);
    cluster.publish_until_acknowledged("t", "1");
    let (leader, removed) = (cluster.wait_for_leader(), cluster.follower());
    let other = 3 - leader - removed;
    let (_, members) = cluster.get(leader, "/members").expect("an answer");
    let members: Value = serde_json::from_str(&members).expect("JSON");
    let seen = members["membership_index"].as_u64().expect("an index");
    let send = |through, json| {
        let mut request = admin::post("/members", json);
        request.headers_mut().insert(HEADER_SEEN_INDEX, seen.into());
        cluster.ask_admin(through, request).map(|(code, _)| code)
    };
    assert_eq!(change_voters(&cluster, other, &remove_request(removed)).len(), 2);
    for through in [leader, other] {
        assert_eq!(send(through, remove_request(other)), Some(412));
    }
}

#[test]
fn a_removed_node_serves_nobody_and_does_not_come_back_by_itself() {
    let mut cluster = Cluster::start(3);
    cluster.conn(0).ask("PUB t a");
    let removed = cluster.follower();
    let name = node_id(removed);
    let other = (0..3).find(|at| *at != removed).expect("three nodes");
    let mut subscriber = cluster.conn(removed);
    subscriber.ask("SUB t");
    assert_eq!(change_voters(&cluster, other, &remove_request(removed)).len(), 2);
    for run in ["still running", "restarted"] {
        let reason = await_out_of_service(&cluster, removed);
        assert!(
            reason.contains(&format!("wiber members add {name}")),
            "{run}: {reason}"
        );
        let (code, _) = cluster.get(removed, "/readyz").expect("an answer");
        assert_eq!(code, 503, "{run}");
        for command in ["PUB t b", "HISTORY t 9", "READ t --local"] {
            let answer = cluster.conn(removed).ask(command);
            assert!(
                answer.starts_with("ERR unavailable "),
                "{run}, {command}: {answer}"
            );
        }
        cluster.kill(removed);
        cluster.start_node(removed);
    }
    subscriber.expect_end();
    let term = |at: usize| cluster.status(at).expect("a status")["term"].clone();
    let before = term(other);
    await_out_of_service(&cluster, removed);
    assert_eq!(term(other), before, "the removed node caused an election");
    assert_eq!(
        expect_refused_change(&cluster, removed, &add_request(&name)).0,
        503
    );
    assert_eq!(change_voters(&cluster, other, &add_request(&name)).len(), 3);
    wait_for_vote(&cluster, removed);
}

#[test]
fn a_new_node_joins_although_it_first_asks_a_removed_one() {
    let mut cluster = Cluster::start(3);
    change_voters(&cluster, 1, &remove_request(0));
    await_out_of_service(&cluster, 0);
    cluster.configure_nodes(4);
    cluster.start_node(3);
    assert_eq!(change_voters(&cluster, 1, &add_request("n4")), ["n2", "n3", "n4"]);
}

#[test]
fn a_removed_node_knows_it_although_its_configuration_lacks_all_members() {
    let mut cluster = Cluster::start(2);
    cluster.configure_nodes(4);
    for at in [2, 3] {
        cluster.start_node(at);
        change_voters(&cluster, 0, &add_request(&node_id(at)));
    }
    for at in [0, 1] {
        let left = change_voters(&cluster, 2, &remove_request(at));
        assert!(!left.contains(&node_id(at)), "{left:?}");
        await_out_of_service(&cluster, at);
        cluster.kill(at);
    }
}

#[test]
fn a_dead_node_is_replaced_in_one_step() {
    let mut cluster = Cluster::start(3);
    cluster.conn(0).ask("PUB t a");
    let dead = cluster.follower();
    cluster.kill(dead);
    cluster.configure_nodes(4);
    cluster.start_node(3);
    // Nobody has asked the cluster to add n4 yet. So the cluster refuses n4, and n4's warning names the command that
    // adds it.
    wait_for("the new node is refused", TIMEOUT, || {
        let warnings = cluster.status(3)?["warnings"].to_string();
        warnings.contains("wiber members add n4").then_some(())
    });
    let other = (0..3).find(|at| *at != dead).expect("three nodes");
    let left = change_voters(&cluster, other, &replace_request(&node_id(dead), "n4"));
    assert!(left.len() == 3 && !left.contains(&node_id(dead)), "{left:?}");
    wait_for_vote(&cluster, 3);
    // Repeating the request must succeed, although the dead node is no longer a member.
    assert_eq!(
        change_voters(&cluster, other, &replace_request(&node_id(dead), "n4")).len(),
        3
    );
    assert_eq!(cluster.settled_history("t").len(), 1);
    cluster.start_node(dead);
    await_out_of_service(&cluster, dead);
}

#[test]
fn an_addition_continues_when_the_leader_is_lost() {
    let mut cluster = Cluster::start(3);
    cluster.configure_nodes(4);
    let node = cluster.address(cluster.follower());
    let request = thread::spawn(move || change_members(node, &add_request("n4")));
    let leader = cluster.wait_for_leader();
    wait_for("the leader waits for the new node", TIMEOUT, || {
        let (_, body) = cluster.get(leader, "/members?local")?;
        body.contains(r#""change":"adding n4""#).then_some(())
    });
    let (code, reason) = expect_refused_change(&cluster, leader, &add_request("n5"));
    assert!(
        code == 409 && reason.starts_with("the cluster is adding n4"),
        "{reason}"
    );
    cluster.kill(leader);
    cluster.start_node(3);
    let (code, body) = request.join().expect("a request").expect("an answer");
    assert_eq!(code, 200, "{body}");
    assert_eq!(voters(&serde_json::from_str(&body).expect("JSON")).len(), 4);
}

/// A request to add a mistyped node name waits up to ten minutes, and blocks every other change meanwhile. Removing
/// that name must cancel the wait.
#[test]
fn the_wait_for_a_node_that_does_not_exist_is_cancelled_by_its_removal() {
    let cluster = Cluster::start(3);
    let node = cluster.address(cluster.follower());
    let request = thread::spawn(move || change_members(node, &add_request("n9")));
    let leader = cluster.wait_for_leader();
    wait_for("the leader waits for the new node", TIMEOUT, || {
        let (_, body) = cluster.get(leader, "/members?local")?;
        body.contains(r#""change":"adding n9""#).then_some(())
    });
    let (_, reason) = expect_refused_change(&cluster, leader, &remove_request(0));
    assert!(reason.contains("`wiber members remove n9`"), "{reason}");
    assert_eq!(change_voters(&cluster, leader, &remove_request(8)).len(), 3);
    let (code, body) = request.join().expect("a request").expect("an answer");
    assert!(code == 409 && body.contains("no longer adding n9"), "{body}");
}

#[test]
fn an_unsafe_or_impossible_change_is_refused_with_the_way_out() {
    let mut cluster = Cluster::start(3);
    let (code, reason) = expect_refused_change(&cluster, 0, r#"{"action":"remove","id":"n9"}"#);
    assert_eq!(
        (code, &*reason),
        (404, "n9 is not a member; the members are n1, n2, n3")
    );
    assert_eq!(
        expect_refused_change(&cluster, 0, r#"{"action":"drop","id":"n3"}"#).0,
        400
    );
    assert_eq!(
        expect_refused_change(&cluster, 0, &replace_request("n3", "n2")).0,
        409
    );
    let (_, reason) = expect_refused_change(&cluster, 0, &add_request("N1"));
    assert_eq!(
        reason,
        "N1 is unknown; did you mean n1, which already is a member?"
    );
    let dead = cluster.follower();
    cluster.kill(dead);
    let leader = cluster.wait_for_leader();
    let other = (0..3)
        .find(|at| ![dead, leader].contains(at))
        .expect("three nodes");
    for at in [leader, other] {
        let (code, reason) = expect_refused_change(&cluster, other, &remove_request(at));
        let way_out = format!("{} does not answer: start it, or remove it first", node_id(dead));
        assert!(code == 409 && reason.ends_with(&way_out), "{code} {reason}");
    }
    assert_eq!(change_voters(&cluster, other, &remove_request(dead)).len(), 2);
    assert_eq!(
        change_voters(&cluster, other, &remove_request(leader)),
        [node_id(other)]
    );
    let (code, reason) = expect_refused_change(&cluster, other, &remove_request(other));
    assert!(
        code == 409 && reason.contains("is the only voter"),
        "{code} {reason}"
    );
}

/// A node is started once with a different, empty data folder, and so joins as a new member. When it is restarted with
/// its old folder, it must become a member again.
#[test]
fn an_old_data_folder_takes_its_place_again() {
    let mut cluster = Cluster::start(3);
    cluster.conn(0).ask("PUB t a");
    let at = cluster.follower();
    let raft_id = |cluster: &Cluster| cluster.status(at).expect("a status")["raft_id"].clone();
    let old_id = raft_id(&cluster);
    let (folder, aside) = (cluster.node_folder(at), cluster.path("aside"));
    cluster.kill(at);
    fs::rename(&folder, &aside).expect("a data folder");
    cluster.start_node(at);
    wait_for_vote(&cluster, at);
    assert_ne!(raft_id(&cluster), old_id);
    cluster.kill(at);
    fs::rename(&folder, cluster.path("mistake")).expect("a data folder");
    fs::rename(&aside, &folder).expect("a data folder");
    cluster.start_node(at);
    wait_for_vote(&cluster, at);
    assert_eq!(raft_id(&cluster), old_id);
    wait_for("only the old identity is a member", TIMEOUT, || {
        let document: Value = serde_json::from_str(&cluster.get(at, "/members")?.1).ok()?;
        let members = document["members"].as_array()?;
        let own = members
            .iter()
            .filter(|member| member["id"] == node_id(at).as_str());
        (members.len() == 3 && own.into_iter().all(|member| member["raft_id"] == old_id)).then_some(())
    });
}
