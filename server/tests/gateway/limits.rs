//! Tests that a gateway with many open connections refuses further ones, and keeps the file descriptors that it needs
//! for its own work.

use std::net::TcpStream;

use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    home::Home,
    http::connect,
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
    let mut home = Home::without_gateway(2);
    home.start_gateway_with_open_files(OPEN_FILES);
    home.post("/api/nodes/n1/start", "");
    let mut sockets = open_all_sockets(&home);
    for socket in &mut sockets {
        socket.json_where(|frame| frame["event"] == "connected");
    }
    assert_eq!(home.post("/api/nodes/n2/start", "").json()["status"], "ok");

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
