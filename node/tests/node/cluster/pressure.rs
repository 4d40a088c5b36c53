//! Tests what happens if clients send messages faster than the cluster can store them: the clients must wait, the
//! memory of the node must stay limited, and every message must be answered.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use socket2::{Domain, Socket, Type};

use crate::support::{TIMEOUT, cluster::Cluster, conn::Conn, wait_for};

const CONNECTIONS: usize = 20;
const MESSAGES: usize = 256;
const MESSAGE_BYTES: usize = 64 << 10;
/// The allowed growth of the leader's memory while messages wait: 256 MiB for the messages, and 64 MiB for connection
/// buffers and the log.
const MAX_GROWTH_BYTES: u64 = (256 << 20) + (64 << 20);

#[test]
fn publishes_without_a_majority_wait_in_bounded_memory_and_are_answered() {
    let cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    let followers: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    for at in &followers {
        cluster.signal(*at, Signal::STOP);
    }
    let before = cluster.resident_bytes(leader);
    let (stored, unknown) = (AtomicUsize::new(0), AtomicUsize::new(0));
    thread::scope(|scope| {
        for which in 0..CONNECTIONS {
            let (mut listener, mut speaker) = Conn::connect_to_port(cluster.port(leader)).split();
            scope.spawn(move || {
                let body = vec![b'x'; MESSAGE_BYTES];
                for at in 0..MESSAGES {
                    speaker.send(format!("PUBLISH t {MESSAGE_BYTES} --id c{which}-{at}\n"));
                    speaker.send(&body);
                }
            });
            let (stored, unknown) = (&stored, &unknown);
            scope.spawn(move || {
                for _ in 0..MESSAGES {
                    match listener.line().as_str() {
                        answer if answer.starts_with("OK published ") => stored.fetch_add(1, Relaxed),
                        "ERR timeout_waiting_commit" | "ERR not_leader" => unknown.fetch_add(1, Relaxed),
                        other => panic!("{other}"),
                    };
                }
            });
        }
        let stalled_until = Instant::now() + Duration::from_secs(3);
        let mut most = 0;
        let mut idle = cluster.conn(leader);
        while Instant::now() < stalled_until {
            most = most.max(cluster.resident_bytes(leader).saturating_sub(before));
            idle.check_answer("PING", "PONG");
        }
        assert!(
            most < MAX_GROWTH_BYTES,
            "the node uses {} MiB more for waiting messages",
            most >> 20
        );
        for at in &followers {
            cluster.signal(*at, Signal::CONT);
        }
    });
    let (stored, unknown) = (stored.into_inner(), unknown.into_inner());
    assert_eq!(stored + unknown, CONNECTIONS * MESSAGES);
    assert!(stored > 0, "no waiting message was stored");
    let end = wait_for("a strong read succeeds", TIMEOUT, || {
        let mut conn = cluster.conn(leader);
        conn.send("READ t --limit 1 --strong --bytes 1 --from 1\n");
        let mut line = conn.line();
        if line.starts_with("RECORD ") {
            line = conn.line();
        }
        let end = line
            .strip_prefix("OK read_end ")?
            .split(' ')
            .next()?
            .parse::<usize>();
        end.ok()
    });
    assert!(
        (stored..=stored + unknown).contains(&end),
        "{stored} acknowledged, {unknown} unknown, {end} stored"
    );
}

#[test]
fn an_idle_subscriber_needs_little_memory() {
    const SUBSCRIBERS: usize = 400;
    const MAX_MEMORY_BYTES: u64 = 50_000;
    let cluster = Cluster::start(1);
    let subscribe = |at: usize| {
        let mut conn = cluster.conn(0);
        let command = if at.is_multiple_of(2) {
            "SUBSCRIBE t"
        } else {
            "SUBSCRIBE t.>"
        };
        assert!(conn.ask(command).starts_with("OK subscribed "));
        conn
    };
    // The first 20 subscribers are not measured, because they allocate memory that later subscribers share.
    let mut conns: Vec<Conn> = (0..20).map(subscribe).collect();
    let before = cluster.resident_bytes(0);
    conns.extend((0..SUBSCRIBERS).map(subscribe));
    let each = |before: u64| cluster.resident_bytes(0).saturating_sub(before) / SUBSCRIBERS as u64;
    assert!(
        each(before) <= MAX_MEMORY_BYTES,
        "{} bytes for each subscriber",
        each(before)
    );
    cluster.conn(0).ask("PUB t.u to one half");
    cluster.conn(0).ask("PUB t to the other");
    for conn in &mut conns {
        assert!(conn.line().starts_with("RECORD "));
    }
    assert!(
        each(before) <= MAX_MEMORY_BYTES,
        "{} bytes for each subscriber after a record",
        each(before)
    );
}

fn metric(cluster: &Cluster, name: &str) -> u64 {
    let (_, metrics) = wait_for("the metrics", TIMEOUT, || cluster.get(0, "/metrics"));
    let value = metrics
        .lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.expect("a whole number")
}

#[test]
fn subscribers_that_do_not_read_share_one_budget_and_make_room_for_one_that_does() {
    const RECORDS: usize = 16;
    let cluster = Cluster::start(1);
    let mut conn = cluster.conn(0);
    for _ in 0..RECORDS {
        conn.send(format!("PUBLISH big {}\n{}\n", 1 << 20, "x".repeat(1 << 20)));
        assert!(conn.line().starts_with("OK published "));
    }
    let subscribe = |_| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        socket.set_recv_buffer_size(16 << 10).expect("a small buffer");
        socket
            .connect(&cluster.address(0).into())
            .expect("a node that listens");
        socket
            .send(b"SUBSCRIBE big --start\n")
            .expect("an open connection");
        socket
    };
    let stalled: Vec<_> = (0..250).map(subscribe).collect();
    wait_for("a subscriber is disconnected", TIMEOUT, || {
        assert!(metric(&cluster, "wiber_output_bytes ") <= 256 << 20);
        (metric(&cluster, "wiber_slow_clients_total ") > 0).then_some(())
    });
    conn.check_answer("SUBSCRIBE big --start", "OK subscribed big 1");
    (0..RECORDS).for_each(|_| assert!(conn.line().starts_with("RECORD ")));
    drop(stalled);
    wait_for("the memory is released", TIMEOUT, || {
        (metric(&cluster, "wiber_output_bytes ") == 0).then_some(())
    });
}
