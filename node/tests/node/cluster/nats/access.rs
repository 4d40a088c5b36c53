//! Tests access to a node: logins, WebSockets, the monitoring port, ports that are in use, and clients on the wrong
//! port.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
};

use tungstenite::{ClientRequestBuilder, Message};
use wiber_net::tls::Credentials;

use super::*;

/// Configures a single node. Returns it with its monitoring port and its WebSocket port.
fn configure_single_node(settings: &str) -> (Cluster, [SocketAddr; 2]) {
    let cluster = Cluster::with_nodes(1);
    cluster.open_nats_ports();
    let nats = cluster.nats_address(0);
    let ports @ [monitor, websocket] = [1, 2].map(|below| nats.port() - below);
    let config = std::fs::read_to_string(cluster.config()).expect("a configuration");
    let config = config.replace(
        "nats:",
        &format!("nats_monitor: {monitor}, nats_websocket: {websocket}, nats:"),
    );
    std::fs::write(cluster.config(), config + settings).expect("a configuration");
    (cluster, ports.map(|port| SocketAddr::new(nats.ip(), port)))
}

fn start_single_node(cluster: &mut Cluster) {
    cluster.start_node(0);
    cluster.wait_for_leader();
}

fn get(address: SocketAddr, path: &str, headers: &str) -> (u16, Value) {
    let (mut socket, mut answer) = (TcpStream::connect(address).expect("a port"), String::new());
    write!(socket, "GET {path} HTTP/1.0\r\n{headers}\r\n\r\n").expect("a request");
    socket.read_to_string(&mut answer).expect("an answer");
    let (_, body) = answer.split_once("\r\n\r\n").expect("a body");
    (
        answer[9..12].parse().expect("a status"),
        serde_json::from_str(body).unwrap_or_default(),
    )
}

#[test]
fn clients_log_in_with_a_chosen_password_or_a_token() {
    let [ann, bot] =
        [("ann", "pä ss"), ("bot", "t0k")].map(|(user, secret)| Credentials::new(user, secret).unwrap());
    // This hash was computed with Python's `hashlib.pbkdf2_hmac`. It uses only 1,000 rounds, because the usual number
    // takes too long in a debug build.
    let slow = "pbkdf2-sha256:1000:07070707070707070707070707070707:0a2e2ca405aa702af0f1ca9106acd01f111884a88658088e1a91ec2f9a0804b7";
    let quick = bot.password_hash();
    let (mut cluster, [monitor, _]) = configure_single_node(&format!(
        "insecure: true\ntrust_loopback: true\nusers:\n  - {{ name: ann, password_hash: '{slow}', publish: [a] }}\n  - {{ name: bot, password_hash: '{quick}', token: true, monitor: true }}\n"
    ));
    start_single_node(&mut cluster);
    let refused = "-ERR 'Authorization Violation'";
    for (login, expected) in [
        (r#""user":"ann","pass":"wrong""#, refused),
        (r#""user":"ann","pass":"pä ss""#, "PONG"),
        (r#""user":"ann","pass":"other""#, refused),
        (r#""user":"bot","pass":"pä ss""#, refused),
        (r#""auth_token":"pä ss""#, refused),
        (
            r#""auth_token":"t0k""#,
            r#"-ERR 'Permissions Violation for Publish to "a"'"#,
        ),
        (r#""user":null"#, refused),
    ] {
        let mut conn = Conn::connect(cluster.nats_address(0)).unwrap();
        assert!(conn.line().contains(r#""auth_required":true"#));
        assert_eq!(
            conn.ask(&format!("CONNECT {{\"verbose\":false,{login}}}\nPUB a 0\n\nPING"))
                .trim(),
            expected,
            "{login}"
        );
    }
    let status = |user: Credentials| {
        get(
            monitor,
            "/connz",
            &format!("Host: localhost\r\nAuthorization: {}", user.to_header()),
        )
        .0
    };
    assert_eq!([ann, bot].map(status), [403, 200]);
}

#[test]
fn a_websocket_takes_allowed_origins_and_frames_of_any_size() {
    let (mut cluster, [_, address]) = configure_single_node(
        "nats: { origins: ['https://shop.example.org/'], domain: hub }\naliases: [own.example.org]\n",
    );
    start_single_node(&mut cluster);
    let open = |origin: &str| {
        let request = ClientRequestBuilder::new(format!("ws://{address}/nats").parse().unwrap())
            .with_header("Origin", origin);
        let socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        tungstenite::client(request, socket)
            .ok()
            .map(|(socket, _)| socket)
    };
    for origin in [
        "https://shop.example.org.evil.example",
        "http://shop.example.org",
        "null",
        "http://localhost:5173",
    ] {
        assert!(open(origin).is_none(), "{origin}");
    }
    let mut socket = open("https://shop.example.org").unwrap();
    assert!(socket.read().unwrap().into_data().starts_with(b"INFO "));
    socket.send(Message::Ping("hi".into())).unwrap();
    assert_eq!(socket.read().unwrap(), Message::Pong("hi".into()));
    let large = format!("PUB nobody 1000000\r\n{}\r\n", "x".repeat(1_000_000)).repeat(3);
    socket
        .send(Message::text("CONNECT {\"verbose\":false}\r\nSUB in"))
        .unwrap();
    socket
        .send(Message::binary(format!(
            "box 1\r\n{large}PUB $JS.hub.API.INFO inbox 0\r\n\r\n"
        )))
        .unwrap();
    assert!(
        socket
            .read()
            .unwrap()
            .to_text()
            .unwrap()
            .contains(r#""domain":"hub""#)
    );
    socket.close(None).unwrap();
    assert!(socket.read().unwrap().is_close());

    // Invalid WebSocket frames: a continuation without a start, a new message within another, a fragmented ping, and a
    // frame without a mask.
    for frames in [
        &b"\x80\x80mask"[..],
        b"\x02\x80mask\x82\x80mask",
        b"\x09\x80mask",
        b"\x82\x00",
    ] {
        let mut socket = open("https://shop.example.org").unwrap();
        socket.read().unwrap();
        socket.get_mut().write_all(frames).unwrap();
        let Message::Close(Some(close)) = socket.read().unwrap() else {
            panic!("{frames:?} was accepted");
        };
        assert_eq!(u16::from(close.code), 1_002);
    }
    for (name, status) in [("own.example.org", "101"), ("other.example.org", "403")] {
        let mut conn = Conn::connect(address).unwrap();
        conn.send(format!(
            "GET / HTTP/1.1\r\nHost: {name}:1\r\nOrigin: http://{name}:1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
        ));
        assert_eq!(&conn.line()[9..12], status);
    }
}

#[test]
fn the_monitoring_port_shows_clients_and_the_lag_of_consumers() {
    let (mut cluster, [monitor, _]) = configure_single_node("");
    start_single_node(&mut cluster);
    let mut client = Client::connect_to(&cluster, 0);
    client.add_stream("S", json!({}));
    client.add_consumer("S", "c", json!({}));
    client.request("S", "", "x");
    let document = |path| get(monitor, path, "Host: nats.shop.svc.cluster.local:8222").1;
    assert_eq!(
        document("/healthz?js-server-only=true"),
        json!({ "status": "ok" })
    );
    assert_eq!(document("//varz")["in_msgs"], 3);
    assert_eq!(document("/connz?sort=subs")["connections"][0]["out_msgs"], 3);
    let stream =
        &document("/jsz?acc=%24G&consumers=true&config=true")["account_details"][0]["stream_detail"][0];
    assert_eq!(
        [
            &stream["state"]["last_seq"],
            &stream["consumer_detail"][0]["num_pending"]
        ],
        [1, 1]
    );
    assert_eq!(get(monitor, "/varz", "Host: evil.example").0, 403);
    let refusal = cluster.conn(0).ask("CONNECT {}");
    assert!(
        refusal.starts_with("-ERR") && refusal.contains(&format!("nats://{}", cluster.nats_address(0))),
        "{refusal}"
    );
}

#[test]
fn a_taken_nats_port_stops_a_node_unless_it_is_optional() {
    let (mut cluster, [monitor, websocket]) = configure_single_node("");
    let _other = [cluster.nats_address(0), websocket].map(|port| TcpListener::bind(port).unwrap());
    assert!(
        !wiber_testkit::node_command(
            env!("CARGO_BIN_EXE_wiber-node").as_ref(),
            "n1",
            &cluster.config(),
            &cluster.data_root()
        )
        .output()
        .unwrap()
        .status
        .success()
    );
    cluster.append_config("nats: { optional: true }\n");
    cluster.start_node_with(0, &["--nats-listen", ""]);
    cluster.wait_for_leader();
    cluster.await_log_line(0, "runs without its NATS port");
    assert_eq!(get(monitor, "/healthz", "host: localhost").0, 503);
    assert!(cluster.status(0).unwrap()["nats"].is_null());
}
