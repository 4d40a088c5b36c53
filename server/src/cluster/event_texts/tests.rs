use wiber_api::view::ProcessState;
use wiber_protocol::{
    ids::RaftId,
    status::{Formation, MemberList, MemberStatus, NodeStatus, Role},
};

use super::*;

fn members() -> Vec<MemberStatus> {
    let member = |raft_id: u64| MemberStatus {
        id: format!("n{raft_id}"),
        raft_id: RaftId(raft_id),
        voter: true,
        ..MemberStatus::default()
    };
    (1..=3).map(member).collect()
}

fn node(id: &str, role: Role, process: ProcessState) -> NodeView {
    let members = members();
    let raft_id = members.iter().find(|member| member.id == id).unwrap().raft_id;
    let status = NodeStatus {
        id: id.into(),
        raft_id,
        members,
        role,
        term: 7,
        pid: 9,
        ..NodeStatus::default()
    };
    NodeView {
        id: id.into(),
        live: process.is_running(),
        process,
        status: Some(status),
        ..NodeView::default()
    }
}

#[test]
fn the_end_of_a_leader_is_reported_with_its_consequence() {
    let running = || ProcessState::Running {
        pid: 9,
        by_gateway: true,
    };
    let gone = || ProcessState::Exited {
        how: String::new(),
        at_ms: 0,
        expected: true,
    };
    let killed = GatewayAction::Ended {
        how: "killed (SIGKILL, through the gateway)".into(),
        expected: true,
    };
    let n1 = node("n1", Role::Leader, running());
    let n2 = node("n2", Role::Follower, running());
    let n3 = node("n3", Role::Follower, running());
    let told = EventContext {
        nodes: vec![&n1, &n2, &n3],
    }
    .describe(0, &killed, Some(7));
    assert_eq!(
        told.text,
        "n1 was killed (SIGKILL, through the gateway) while leading term 7. 2 of 3 alive: one more failure loses the majority."
    );
    assert_eq!((told.term, told.alarm), (7, false));

    let n3 = node("n3", Role::Follower, gone());
    let ended = GatewayAction::Ended {
        how: "exit status 137".into(),
        expected: false,
    };
    let told = EventContext {
        nodes: vec![&n1, &n2, &n3],
    }
    .describe(1, &ended, None);
    assert_eq!(
        told.text,
        "n2 exited unexpectedly: exit status 137. 1 of 3 alive: no majority."
    );
    assert!(told.alarm);
}

#[test]
fn a_running_node_that_is_no_member_is_not_counted_as_alive() {
    let running = || ProcessState::Running {
        pid: 9,
        by_gateway: true,
    };
    let [mut n1, n2, n3] = ["n1", "n2", "n3"].map(|id| node(id, Role::Follower, running()));
    let status = n1.status.as_mut().unwrap();
    status.raft_id = RaftId(77);
    status.out_of_service = Some("another process is n1".into());
    let nodes = vec![&n1, &n2, &n3];
    assert_eq!(
        EventContext { nodes }.describe_remaining_voters(2),
        ("1 of 3 alive: no majority.".to_owned(), true)
    );
    let text = non_participation_event(n1.status.as_ref().unwrap(), &MemberList(members())).unwrap();
    assert!(text.alarm && text.text.starts_with("n1 is not a member: "));
}

#[test]
fn a_change_of_the_voters_says_how_many_may_fail() {
    let context = EventContext { nodes: Vec::new() };
    let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let told = |before: &[&str], after: &[&str]| context.describe_voters(&set(before), &set(after)).text;
    let (three, four) = (["n1", "n2", "n3"], ["n1", "n2", "n3", "n4"]);
    assert_eq!(told(&three, &four), "n4 can vote now. 4 voters: 1 may fail.");
    assert_eq!(
        told(&four, &three),
        "n4 can no longer vote. 3 voters: 1 may fail."
    );
    assert_eq!(
        told(&three, &["n1", "n2", "n4"]),
        "n4 can vote now, in place of n3. 3 voters: 1 may fail."
    );
}

#[test]
fn waiting_and_joining_of_a_blank_node_are_each_reported_once() {
    let waits = |missing: &[&str]| {
        let missing = missing.iter().map(|id| (*id).to_owned()).collect();
        NodeStatus {
            id: "n1".into(),
            formation: Formation::Waiting { missing },
            uptime_ms: 5_000,
            ..NodeStatus::default()
        }
    };
    let told = |before: &NodeStatus, after: &NodeStatus| -> Vec<String> {
        events_from_status(Some(before), after, &[])
            .into_iter()
            .map(|sentence| sentence.text)
            .collect()
    };
    let two = waits(&["n2", "n3"]);
    assert_eq!(
        told(&waits(&[]), &two),
        ["n1 has no data yet and waits for n2 and n3 to form a cluster."]
    );
    assert!(told(&two, &waits(&["n3"])).is_empty());
    let member = NodeStatus {
        cluster_id: Some(wiber_protocol::ids::ClusterId(7)),
        id: "n1".into(),
        ..NodeStatus::default()
    };
    assert_eq!(told(&two, &member), ["n1 is a member of the cluster."]);
    let restarted = NodeStatus {
        formation: waits(&[]).formation,
        ..member.clone()
    };
    assert!(told(&restarted, &member).is_empty(), "it was a member before");
}

#[test]
fn a_warning_is_reported_once() {
    let before = NodeStatus {
        id: "n1".into(),
        ..NodeStatus::default()
    };
    let after = NodeStatus {
        warnings: vec!["n4 is in cluster.yaml only".into()],
        ..before.clone()
    };
    let told = events_from_status(Some(&before), &after, &[]);
    assert_eq!(told.len(), 1);
    assert_eq!(told[0].text, "n1 reports: n4 is in cluster.yaml only.");
    assert_eq!(events_from_status(Some(&after), &after, &[]), []);
    assert_eq!(
        events_from_status(Some(&before), &after, &[&after]),
        [],
        "another node reported it"
    );
}
