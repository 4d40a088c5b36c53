//! Tests how a real node handles requests from another node that misbehaves.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use wiber_protocol::{
    ids::{GroupId, RaftId},
    membership::Member,
    rpc::{Body, FRAMES, Frame, Header, Hello, JoinReply, JoinRequest, MaxFormat, Request, Response},
    upkeep::NEWEST_LOG_FORMAT,
};

use crate::support::{TIMEOUT, cluster::Cluster, node_id, wait_for};

/// A connection of a node that belongs to no cluster yet.
struct Peer {
    stream: TcpStream,
    id: RaftId,
}

impl Peer {
    fn connect(port: u16, id: RaftId) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", port + 1000)).expect("a node that listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        Self { stream, id }
    }

    #[track_caller]
    fn say_hello(&mut self, member: &Member, format: u32) {
        let hello = Hello {
            frames: FRAMES,
            max_format: MaxFormat {
                format,
                is_pinned: false,
            },
            run: 1,
            raft_id: self.id,
            cluster: None,
            member: member.clone(),
            network: None,
        };
        let answer = self.call(Request::Hello(hello));
        assert!(matches!(answer, Some(Response::Hello(_))), "{answer:?}");
    }

    /// Returns `None` if the node closes the connection.
    #[track_caller]
    fn call(&mut self, request: Request) -> Option<Response> {
        let header = Header {
            group: GroupId(0),
            cluster: None,
            from: self.id,
            target: None,
            rpc_id: 1,
            lamport: 0,
            traced: false,
            has_no_readers: false,
        };
        let body = Body::Request(request);
        let frame = Frame { header, body }.encode();
        let length = u32::try_from(frame.len()).expect("a small frame");
        self.stream
            .write_all(&[&length.to_be_bytes(), &frame[..]].concat())
            .expect("a node that listens");
        let mut length = [0; 4];
        self.stream.read_exact(&mut length).ok()?;
        let mut answer = vec![0; u32::from_be_bytes(length) as usize];
        self.stream.read_exact(&mut answer).expect("an answer");
        match Frame::decode(answer.into()).expect("a frame").body {
            Body::Response(response) => Some(response),
            Body::Request(request) => panic!("expected a response, received the request {request:?}"),
        }
    }
}

#[test]
fn a_node_of_an_older_release_is_refused_with_its_format_but_not_made_to_exit() {
    let cluster = Cluster::start(1);
    let raft_id = RaftId(7);
    let member = Member {
        name: node_id(1),
        host: "127.0.0.1".to_owned(),
        port: cluster.port(0) + 1,
    };
    let join = || {
        Request::Join(JoinRequest {
            raft_id,
            member: member.clone(),
        })
    };
    assert_eq!(Peer::connect(cluster.port(0), raft_id).call(join()), None);
    let mut peer = Peer::connect(cluster.port(0), raft_id);
    peer.say_hello(&member, 7);
    let reason = "n2 accepts only log formats up to 7, and the upgraded nodes need format 8: upgrade n2";
    assert_eq!(peer.call(join()), Some(Response::Refused(reason.to_owned())));
}

/// A node can join the cluster and disappear before it becomes a voter, for example because its data directory was
/// deleted. The cluster must not make it a voter, and must still accept a new node with the same name.
#[test]
fn a_learner_that_disappeared_gets_no_vote_and_does_not_block_the_next_one() {
    let mut cluster = Cluster::start(3);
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
    let mut peer = Peer::connect(cluster.port(leader), vanished);
    peer.say_hello(&join.member, NEWEST_LOG_FORMAT);
    let answer = peer.call(Request::Join(join));
    drop(peer);
    assert!(
        matches!(answer, Some(Response::Join(JoinReply::Accepted(_)))),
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
