//! Tests a gateway that has as many waiting clients as it allows, under a low limit of open files.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use serde_json::json;
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    home::TestGateway,
    http::{connect, read_answer, read_until, send, send_request},
    monitoring::gateway_metric,
    socket::{Socket, upgrade},
    topics::{batch, call},
};

/// A limit of open files at which the gateway allows 104 waiting clients. Eight of them get their own connection to a
/// node.
const OPEN_FILES: usize = 256;
const CLIENTS_PER_KIND: usize = 26;

fn start_with_file_limit(nodes: usize) -> TestGateway {
    let mut home = TestGateway::without_gateway(nodes);
    home.use_real_nodes();
    home.start_gateway_with_open_files(OPEN_FILES);
    home.start_cluster();
    wait_for("the group", TIMEOUT, || {
        let answer = send_request(home.port, "PUT", "/api/groups/jobs/g", &[], "{}");
        (answer.status == 200).then_some(())
    });
    home
}

fn stream(home: &TestGateway, topic: &str) -> TcpStream {
    let mut stream = send(home.port, &format!("GET /api/events/{topic}"), "");
    read_until(&mut stream, "event: connected");
    stream
}

fn socket(home: &TestGateway, path: &str) -> Socket {
    let mut socket = Socket::open(home.port, &format!("/live/records/{path}"));
    socket.json_where(|frame| frame["event"] == "connected");
    socket
}

fn pulls(home: &TestGateway, count: usize) -> Vec<TcpStream> {
    let pull = |_| send(home.port, "POST /api/groups/jobs/g/pull", r#"{"wait_ms":120000}"#);
    let pulls = (0..count).map(pull).collect();
    await_pulls(home, count);
    pulls
}

fn await_pulls(home: &TestGateway, count: usize) {
    wait_for("the number of waiting pulls", TIMEOUT, || {
        (gateway_metric(home, r#"waiting_clients{kind="pull"}"#) == count).then_some(())
    });
}

#[test]
fn waiting_and_idle_clients_keep_out_no_request_and_are_all_served() {
    let home = start_with_file_limit(1);
    let mut streams: Vec<_> = (0..CLIENTS_PER_KIND)
        .map(|at| stream(&home, &format!("own.{at}")))
        .collect();
    let mut sockets: Vec<_> = (0..CLIENTS_PER_KIND).map(|_| socket(&home, "all")).collect();
    let mut members: Vec<_> = (0..CLIENTS_PER_KIND)
        .map(|at| socket(&home, &format!("all?group=g{at}")))
        .collect();
    let mut pulls = pulls(&home, CLIENTS_PER_KIND);

    assert_eq!(upgrade(home.port, "/live/records/all", &[]).0, 503);
    assert!(
        home.get("/api/events/all")
            .error_detail(503)
            .contains("104 are open")
    );
    call(&home, "POST /api/groups/jobs/g/pull", r#"{"wait_ms":1000}"#, 503);
    assert_eq!(gateway_metric(&home, "waiting_refused_total"), 3);

    let _silent: Vec<_> = (0..60).map(|_| connect(home.port)).collect();
    assert_eq!(home.get("/api/healthz").status, 200);
    let large = "x".repeat(100_000);
    call(&home, "POST all/records", &large, 200);
    let topics = (0..CLIENTS_PER_KIND).flat_map(|at| [format!("own.{at}"), "jobs".to_owned()]);
    batch(
        &home,
        topics.map(|topic| json!({"topic": topic, "text": format!("for {topic}.")})),
        200,
    );
    for (at, stream) in streams.iter_mut().enumerate() {
        read_until(stream, &format!("for own.{at}."));
    }
    for socket in sockets.iter_mut().chain(&mut members) {
        assert!(socket.json()["payload"]["text"] == large);
    }
    for member in &mut members {
        member.send(r#"{"ack":1}"#);
        assert_eq!(member.json()["event"], "acked");
    }
    for pull in &mut pulls {
        let job = read_answer(pull, "a pull").json()["records"][0].take();
        assert_eq!(job["delivery"], 1);
        let receipt = json!({"receipt": job["receipt"]});
        call(&home, "POST /api/groups/jobs/g/ack", &receipt.to_string(), 200);
    }
    wait_for("the budget is free again", TIMEOUT, || {
        (gateway_metric(&home, "output_bytes") == 0).then_some(())
    });
}

#[test]
fn clients_on_a_shared_connection_outlive_their_node_and_a_gone_pull_costs_no_attempt() {
    let home = start_with_file_limit(3);
    let mut sockets: Vec<_> = (0..CLIENTS_PER_KIND).map(|_| socket(&home, "all")).collect();
    drop(pulls(&home, CLIENTS_PER_KIND));
    await_pulls(&home, 0);
    let mut pull = pulls(&home, 1).remove(0);
    for node in ["n1", "n2", "n3"] {
        assert_eq!(
            home.post(&format!("/api/nodes/{node}/restart"), "").json()["status"],
            "ok"
        );
    }
    for topic in ["all", "jobs"] {
        wait_for("a publish", TIMEOUT, || {
            (home
                .post(&format!("/api/topics/{topic}/records?id=m"), "hi")
                .status
                == 200)
                .then_some(())
        });
    }
    for socket in &mut sockets {
        assert_eq!(
            socket.json_where(|frame| frame["event"] == "record")["payload"]["offset"],
            1
        );
    }
    // Pull again after a 503. A pull gets that status if the cluster has no majority for five seconds.
    let mut answer = read_answer(&mut pull, "a pull");
    if answer.status == 503 {
        answer = home.post("/api/groups/jobs/g/pull", r#"{"wait_ms":20000}"#);
    }
    assert_eq!(answer.json()["records"][0]["delivery"], 1);
}

#[test]
fn a_connection_is_refused_only_if_all_others_are_in_a_request() {
    let mut home = TestGateway::without_gateway(1);
    home.start_gateway_with_open_files(OPEN_FILES);
    let mut uploads = Vec::new();
    let mut refused = wait_for("a refusal", TIMEOUT, || {
        uploads.extend((0..20).map(|_| {
            let mut upload = connect(home.port);
            // Ignore a write error. It only means that the gateway refused this connection.
            let _ =
                upload.write_all(b"POST /api/batch HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\r\n");
            upload
        }));
        let mut probe = send(home.port, "GET /api/healthz", "");
        let mut status = [0; 12];
        let is_refused = probe.read_exact(&mut status).is_ok() && status.ends_with(b"503");
        is_refused.then_some(probe)
    });
    read_until(&mut refused, "Too many connections: 120 are open");
    drop(uploads);
    wait_for("a connection is accepted again", TIMEOUT, || {
        (home.get("/api/healthz").status == 200).then_some(())
    });
}
