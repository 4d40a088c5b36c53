//! Tests that a gateway with many open connections refuses further ones, and keeps the file descriptors that it needs
//! for its own work.

use std::net::TcpStream;

use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    home::Home,
    http::{ask, connect},
    socket::{Socket, upgrade},
};

/// The limit of open files for the gateway.
const OPEN_FILES: usize = 256;

/// Opens WebSockets until the gateway refuses one.
fn open_all_sockets(home: &Home) -> Vec<Socket> {
    let mut sockets = Vec::new();
    while sockets.len() < OPEN_FILES {
        match upgrade(home.port, "/live/records/talk", &[]) {
            (101, socket) => sockets.push(socket),
            (status, _) => {
                assert_eq!(status, 503);
                return sockets;
            }
        }
    }
    panic!("{} WebSockets are open", sockets.len());
}

#[test]
fn connections_beyond_the_limit_get_503_and_leave_the_gateway_working() {
    let mut home = Home::without_gateway(1);
    home.use_real_nodes();
    home.start_gateway_with_open_files(OPEN_FILES);
    home.start_cluster();
    let mut sockets = open_all_sockets(&home);
    for socket in &mut sockets {
        socket.json_where(|frame| frame["event"] == "connected");
    }
    assert_eq!(home.post("/api/nodes/n1/restart", "").json()["status"], "ok");

    // The gateway accepts as many HTTP connections as WebSockets.
    let mut idle: Vec<TcpStream> = sockets.iter().map(|_| connect(home.port)).collect();
    // One of them was refused if the previous request still held its slot.
    let mut answer = home.get("/api/cluster");
    if answer.status == 200 {
        answer = wait_for("a refusal", TIMEOUT, || {
            idle.push(connect(home.port));
            Some(home.get("/api/cluster")).filter(|answer| answer.status != 200)
        });
    }
    let refusal = answer.refusal(503);
    assert!(refusal.starts_with("Too many connections: "), "{refusal}");
    drop(idle);

    wait_for("a connection is accepted again", TIMEOUT, || {
        (home.post("/dm/talk", r#"{"message":"hi"}"#).status == 200).then_some(())
    });
    for socket in &mut sockets {
        assert_eq!(
            socket.json_where(|frame| frame["event"] == "record")["payload"]["offset"],
            1
        );
    }
}

#[test]
fn a_head_beyond_its_limits_is_refused_in_json() {
    let home = Home::new(1);
    let with = |count, bytes| {
        ask(
            home.port,
            "GET",
            "/api/cluster",
            &vec![("x", &*"x".repeat(bytes)); count],
            "",
        )
    };
    assert_eq!([with(1, 32_600).status, with(98, 1).status], [200; 2]);
    for answer in [
        with(1, 32_768),
        with(99, 1),
        home.get(&format!("/api/{}", "x".repeat(200_000))),
    ] {
        assert!(answer.refusal(431).contains("32 KiB"));
    }
}
