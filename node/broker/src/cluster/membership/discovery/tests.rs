use super::*;

fn member(name: &str) -> Member {
    Member {
        name: name.into(),
        host: "127.0.0.1".into(),
        port: 9100 + u16::from(name.as_bytes()[1] - b'0'),
    }
}

fn three_members() -> Vec<Member> {
    ["n1", "n2", "n3"].map(member).to_vec()
}

fn blank_reply(name: &str, id: u64) -> (Member, Option<ProbeReply>) {
    let reply = ProbeReply {
        name: name.into(),
        raft_id: RaftId(id),
        formed: None,
        configured: three_members(),
    };
    (member(name), Some(reply))
}

fn formed_reply(name: &str, id: u64, cluster: u128, founders: &[u64]) -> (Member, Option<ProbeReply>) {
    let (member, reply) = blank_reply(name, id);
    let founding = Membership {
        voter_sets: vec![founders.iter().map(|id| RaftId(*id)).collect()],
        members: founders.iter().map(|id| (RaftId(*id), member.clone())).collect(),
    };
    let cluster = FormedCluster {
        cluster_id: ClusterId(cluster),
        founding,
        awaited: Vec::new(),
    };
    (
        member,
        reply.map(|reply| ProbeReply {
            formed: Some(cluster),
            ..reply
        }),
    )
}

fn no_reply(name: &str) -> (Member, Option<ProbeReply>) {
    (member(name), None)
}

fn next_action(
    own: &str,
    id: u64,
    without: &[&str],
    answers: &[(Member, Option<ProbeReply>)],
) -> DiscoveryAction {
    let without: Vec<String> = without.iter().map(|name| (*name).to_owned()).collect();
    decide(&member(own), RaftId(id), &three_members(), &without, answers)
}

#[test]
fn no_cluster_is_created_while_a_node_is_missing() {
    let missing = next_action("n1", 1, &[], &[blank_reply("n2", 2), no_reply("n3")]);
    assert_eq!(
        missing,
        DiscoveryAction::Wait {
            missing: vec!["n3".into()]
        }
    );
}

#[test]
fn the_smallest_name_creates_the_cluster_with_all_nodes_and_the_others_wait_for_it() {
    let DiscoveryAction::Bootstrap { founding, awaited } =
        next_action("n1", 30, &[], &[blank_reply("n2", 2), blank_reply("n3", 3)])
    else {
        panic!("n1 did not create the cluster");
    };
    assert_eq!(founding.voter_sets, [[RaftId(2), RaftId(3), RaftId(30)].into()]);
    assert!(awaited.is_empty());
    let waits = next_action("n2", 2, &[], &[blank_reply("n1", 30), blank_reply("n3", 3)]);
    assert_eq!(waits, DiscoveryAction::WaitForFounder { name: "n1".into() });
}

#[test]
fn a_node_left_out_with_form_without_is_awaited_and_not_a_founding_member() {
    let DiscoveryAction::Bootstrap { founding, awaited } =
        next_action("n1", 1, &["n3"], &[blank_reply("n2", 2), no_reply("n3")])
    else {
        panic!("n1 did not create the cluster");
    };
    assert_eq!(founding.members.len(), 2);
    assert_eq!(awaited, [member("n3")]);
}

#[test]
fn a_founding_member_adopts_the_cluster_and_any_other_node_joins_it() {
    let answers = [formed_reply("n2", 2, 7, &[1, 2, 3]), no_reply("n3")];
    assert!(
        matches!(next_action("n1", 1, &[], &answers), DiscoveryAction::Adopt(cluster) if cluster.cluster_id == ClusterId(7))
    );
    // A node whose data folder was deleted keeps its name but gets a new Raft id, here 99. It has to join.
    assert_eq!(
        next_action("n1", 99, &[], &answers),
        DiscoveryAction::Join {
            through: member("n2")
        }
    );
}

#[test]
fn contradicting_answers_stop_the_discovery() {
    let two = [formed_reply("n2", 2, 7, &[2]), formed_reply("n3", 3, 8, &[3])];
    assert!(matches!(
        next_action("n1", 1, &[], &two),
        DiscoveryAction::Conflict { .. }
    ));
    let (at, reply) = blank_reply("n2", 2);
    let wrong_name = reply.clone().map(|reply| ProbeReply {
        name: "n9".into(),
        ..reply
    });
    assert!(matches!(
        next_action("n1", 1, &[], &[(at.clone(), wrong_name), blank_reply("n3", 3)]),
        DiscoveryAction::Conflict { .. }
    ));
    let other_list = reply.map(|reply| ProbeReply {
        configured: Vec::new(),
        ..reply
    });
    assert!(matches!(
        next_action("n1", 1, &[], &[(at, other_list), blank_reply("n3", 3)]),
        DiscoveryAction::Conflict { .. }
    ));
}

#[test]
fn a_single_node_creates_a_cluster_alone() {
    let alone = decide(&member("n1"), RaftId(5), &[member("n1")], &[], &[]);
    assert!(matches!(alone, DiscoveryAction::Bootstrap { founding, .. } if founding.members.len() == 1));
}
