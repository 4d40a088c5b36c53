//! Tests that clients cannot use up the file descriptors that a leader needs to continue its log.

use std::net::TcpStream;

use crate::support::{TIMEOUT, cluster::Cluster, conn::Conn, wait_for};

/// The size of a large message.
const MESSAGE_BYTES: usize = (1 << 20) - 1_000;
/// The number of large messages that fill more than one log segment of 64 MiB.
const MESSAGES: usize = 70;

/// Publishes large messages until one is not acknowledged. Returns the number of acknowledged ones.
fn publish_a_segment(conn: &mut Conn) -> usize {
    let text = "x".repeat(MESSAGE_BYTES);
    (0..MESSAGES)
        .take_while(|_| {
            conn.ask(&format!("PUB large {text}"))
                .starts_with("OK published ")
        })
        .count()
}

fn term(cluster: &Cluster, node: usize) -> u64 {
    let status = wait_for("the node answers", TIMEOUT, || cluster.status(node));
    status["term"].as_u64().expect("a term")
}

#[test]
fn a_leader_refuses_clients_beyond_its_limit_and_continues_its_log() {
    let mut cluster = Cluster::with_long_timeouts();
    cluster.limit_open_files(256);
    for at in 0..3 {
        cluster.start_node(at);
    }
    let leader = cluster.wait_for_leader();
    let before = term(&cluster, leader);
    let mut publisher = cluster.conn(leader);
    publisher.check_answer("PING", "PONG");

    let mut idle: Vec<Conn> = (0..120).map(|_| cluster.conn(leader)).collect();
    let mut refused = idle.pop().expect("many clients");
    let answer = refused.line();
    assert!(
        answer.starts_with("ERR unavailable too many connections: "),
        "{answer}"
    );
    refused.expect_end();
    let other_ports = [100, 200].map(|offset| cluster.port(leader) + offset);
    let others: Vec<TcpStream> = (0..40)
        .flat_map(|_| other_ports)
        .map(|port| TcpStream::connect(("127.0.0.1", port)).expect("a port that listens"))
        .collect();

    assert_eq!(publish_a_segment(&mut publisher), MESSAGES);
    idle[0].check_answer("PING", "PONG");
    drop(others);
    assert_eq!(term(&cluster, leader), before, "the leader is still the same");
    drop(idle);
    wait_for("a new client is accepted again", TIMEOUT, || {
        (cluster.conn(leader).try_ask("PING").ok()? == "PONG").then_some(())
    });
}

/// Only Linux can change the limit of a running process.
#[cfg(target_os = "linux")]
#[test]
fn a_leader_that_cannot_open_its_next_segment_waits_and_loses_nothing() {
    use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

    // The leader must keep sending heartbeats while it waits for a file descriptor. Use the short timeouts, so that a
    // silent leader would be replaced before this test ends.
    let cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    let before = term(&cluster, leader);
    let mut publisher = cluster.conn(leader);
    publisher.check_answer("PING", "PONG");
    let limit = |current| {
        let pid = Pid::from_child(&cluster.process(leader).child);
        let maximum = getrlimit(Resource::Nofile).maximum;
        prlimit(Some(pid), Resource::Nofile, Rlimit { current, maximum }).expect("a running node");
    };

    limit(Some(0));
    let stored = publish_a_segment(&mut publisher);
    limit(getrlimit(Resource::Nofile).current);
    wait_for("the leader takes messages again", TIMEOUT, || {
        publisher
            .ask("PUB large last")
            .starts_with("OK published ")
            .then_some(())
    });
    assert_eq!(term(&cluster, leader), before, "the leader is still the same");
    assert!(cluster.settled_history("large").len() > stored);
}

#[test]
fn the_open_files_of_the_index_lower_the_limit_of_clients() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.limit_open_files(256);
    cluster.start_node(0);
    cluster.wait_for_leader();
    assert_eq!(publish_a_segment(&mut cluster.conn(0)), MESSAGES);
    wait_for("a limit below the 80 clients of an empty node", TIMEOUT, || {
        let mut clients: Vec<Conn> = (0..80).map(|_| cluster.conn(0)).collect();
        let answer = clients.pop()?.try_ask("PING").ok()?;
        let (_, limit) = answer.split_once("too many connections: ")?;
        (!limit.contains("80")).then_some(())
    });
}
