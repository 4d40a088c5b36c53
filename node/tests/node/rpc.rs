//! Tests how a real node handles requests from another node that misbehaves.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use wiber_protocol::{
    ids::{GroupId, RaftId},
    membership::Member,
    rpc::{Body, Frame, Header, JoinReply, JoinRequest, Request, Response},
};

use crate::support::{TIMEOUT, cluster::Cluster, node_id, wait_for};

/// Sends one request and returns the response. The sender belongs to no cluster yet.
#[track_caller]
fn call(port: u16, from: RaftId, request: Request) -> Response {
    let header = Header {
        group: GroupId(0),
        cluster: None,
        from,
        target: None,
        rpc_id: 1,
        lamport: 0,
        traced: false,
        has_no_readers: false,
    };
    let body = Body::Request(request);
    let frame = Frame { header, body }.encode();
    let mut stream = TcpStream::connect(("127.0.0.1", port + 1000)).expect("a node that listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let length = u32::try_from(frame.len()).expect("a small frame");
    stream
        .write_all(&length.to_be_bytes())
        .expect("a node that listens");
    stream.write_all(&frame).expect("a node that listens");
    let mut length = [0; 4];
    stream.read_exact(&mut length).expect("an answer");
    let mut answer = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut answer).expect("an answer");
    match Frame::decode(answer.into()).expect("a frame").body {
        Body::Response(response) => response,
        Body::Request(request) => panic!("expected a response, received the request {request:?}"),
    }
}

/// A node can join the cluster and disappear before it becomes a voter, for example because its data directory was
/// deleted. The cluster must not make it a voter, and must still accept a new node with the same name.
#[test]
fn a_learner_that_disappeared_gets_no_vote_and_does_not_block_the_next_one() {
    let mut cluster = Cluster::with_nodes(3);
    // Start in log format 1, because the disappearing node reports no version and so counts as a node of the first
    // release.
    for at in 0..3 {
        cluster.start_node_with(at, &["--first-log-format", "1"]);
    }
    cluster.wait_for_leader();
    let leader = cluster.wait_for_leader();
    let wiped = cluster.follower();
    cluster.kill(wiped);
    std::fs::remove_dir_all(cluster.node_folder(wiped)).expect("a data folder");
    let vanished = RaftId(0x1234_5678_9abc);
    let join = JoinRequest {
        raft_id: vanished,
        member: Member {
            name: node_id(wiped),
            host: "127.0.0.1".to_owned(),
            port: cluster.port(wiped),
        },
    };
    let answer = call(cluster.port(leader), vanished, Request::Join(join));
    assert!(
        matches!(answer, Response::Join(JoinReply::Accepted(_))),
        "{answer:?}"
    );
    let peers = || {
        let status = cluster.status(leader)?;
        Some(status["peers"].as_array()?.clone())
    };
    let vanished = serde_json::to_value(vanished).expect("JSON");
    wait_for("the new identity is a learner", TIMEOUT, || {
        peers()?
            .iter()
            .any(|peer| peer["raft_id"] == vanished && peer["voter"] == false)
            .then_some(())
    });

    cluster.start_node(wiped);
    wait_for(
        "the next identity with that name is a voter, and the old ones are removed",
        TIMEOUT,
        || {
            let status = cluster.status(leader)?;
            let peers = status["peers"].as_array()?;
            let gone = peers.iter().find(|peer| peer["raft_id"] == vanished);
            assert!(
                gone.is_none_or(|gone| gone["voter"] == false),
                "the node that disappeared is a voter: {gone:?}"
            );
            (peers.len() == 2 && peers.iter().all(|peer| peer["voter"] == true)).then_some(())
        },
    );
    cluster.wait_for_leader();
    let answer = cluster.conn(wiped).ask("PUB t --id m-1 hello");
    assert!(answer.starts_with("OK "), "{answer}");
}
