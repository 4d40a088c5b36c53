//! Tests that the NATS port enforces the same TLS, users and rights as the other ports.

use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    time::timeout,
};

use super::{Cluster, TIMEOUT};

/// Connects and reads `INFO`.
async fn connect_and_read_info(cluster: &Cluster) -> (TcpStream, Value) {
    let mut stream = BufReader::new(
        TcpStream::connect(cluster.nats_address(0))
            .await
            .expect("an open port"),
    );
    let mut line = String::new();
    stream.read_line(&mut line).await.expect("a line");
    let info = serde_json::from_str(line.strip_prefix("INFO ").expect("INFO")).expect("JSON");
    (stream.into_inner(), info)
}

/// Opens a TLS connection to the NATS port. A NATS server sends `INFO` in plain text before the handshake, but the
/// library starts the handshake at once. So this function reads the `INFO` itself, and then relays the library's
/// connection to the node.
async fn connect_with_tls(cluster: &Cluster) -> impl AsyncRead + AsyncWrite + Unpin {
    let (mut node, _) = connect_and_read_info(cluster).await;
    let relay = TcpListener::bind(("127.0.0.1", 0)).await.expect("a free port");
    let port = relay.local_addr().expect("an address").port();
    tokio::spawn(async move {
        let (mut client, _) = relay.accept().await?;
        tokio::io::copy_bidirectional(&mut client, &mut node).await
    });
    cluster
        .anonymous_connector()
        .open("127.0.0.1", port)
        .await
        .expect("a handshake")
}

/// Sends `lines` and a `PING`. Returns all answers that arrive before the `PONG`, or before the node closes the
/// connection.
async fn answers(mut stream: impl AsyncRead + AsyncWrite + Unpin, lines: &str) -> Vec<String> {
    stream
        .write_all(format!("{lines}\nPING\n").as_bytes())
        .await
        .expect("an open connection");
    stream.flush().await.expect("an open connection");
    let (mut lines, mut answers) = (BufReader::new(stream).lines(), Vec::new());
    while let Some(line) = timeout(TIMEOUT, lines.next_line())
        .await
        .expect("an answer in time")
        .expect("a line")
        .filter(|line| line != "PONG")
    {
        answers.push(line);
    }
    answers
}

#[tokio::test]
async fn a_nats_client_needs_tls_a_password_and_rights() {
    let mut cluster = Cluster::configure(1);
    cluster.open_nats_ports();
    cluster.enable_tls_and_users("");
    cluster.start_node(0);
    cluster.wait_until_ready();
    let connect = |user: &str, owner: &str| {
        let password = cluster.text_of(&format!("certs/user-{owner}.password"));
        format!(
            "CONNECT {}",
            json!({"verbose": false, "user": user, "pass": password.trim()})
        )
    };

    let (plain, info) = connect_and_read_info(&cluster).await;
    assert_eq!([&info["tls_required"], &info["auth_required"]], [true, true]);
    let refused = ["-ERR 'Authorization Violation'"];
    assert_eq!(answers(plain, &connect("admin", "admin")).await, refused);
    let unfinished = format!("PUB orders.eu 1000000\n{}", "x".repeat(100_000));
    for first in ["SUB > 1", &unfinished, "CONNECT {}", &connect("admin", "shop")] {
        assert_eq!(
            answers(connect_with_tls(&cluster).await, first).await,
            refused,
            "{first:.80}"
        );
    }

    let violation = |what: &str| format!("-ERR 'Permissions Violation for {what}'");
    let shop = connect("shop", "shop") + "\nPUB orders.eu 0\n\nPUB wages 0\n\nPUB orders.eu _INBOX.other 0\n";
    assert_eq!(
        answers(connect_with_tls(&cluster).await, &shop).await,
        [
            violation("Publish to \"wages\""),
            violation("Publish with Reply of \"_INBOX.other\"")
        ]
    );
    // A second `CONNECT` does not change the user.
    let billing = format!(
        "{}\n{}\nSUB orders.* 1\nSUB orders.> 2",
        connect("billing", "billing"),
        connect("admin", "admin")
    );
    assert_eq!(
        answers(connect_with_tls(&cluster).await, &billing).await,
        [violation("Subscription to \"orders.>\"")]
    );
}

pub(super) fn start_for_streams() -> Cluster {
    let mut cluster = Cluster::configure(1);
    cluster.open_nats_ports();
    cluster.enable_tls_and_users("");
    cluster.edit_config(
        r#"publish: ["orders.*"]"#,
        r#"publish: ["orders.*", "R"], subscribe: ["_INBOX.>", "R"]"#,
    );
    cluster.edit_config("name: ops,", r#"name: ops, subscribe: ["_INBOX.>"],"#);
    cluster.start_node(0);
    cluster.wait_until_ready();
    cluster
}

/// Sends a request as `user`, and returns the first line of the answer.
pub(super) async fn request(cluster: &Cluster, user: &str, subject: &str, body: &str) -> String {
    request_with_inbox(cluster, user, "_INBOX.a", subject, body).await
}

pub(super) async fn request_with_inbox(
    cluster: &Cluster,
    user: &str,
    inbox: &str,
    subject: &str,
    body: &str,
) -> String {
    let password = cluster.text_of(&format!("certs/user-{user}.password"));
    let connect = json!({"verbose": false, "headers": true, "user": user, "pass": password.trim()});
    // Treat a body that begins with `NATS/1.0` as a header block.
    let header_bytes = if body.starts_with("NATS/1.0") {
        body.len()
    } else {
        0
    };
    let request = format!(
        "CONNECT {connect}\nSUB {inbox} 1\nHPUB {subject} {inbox} {header_bytes} {}\n{body}\n",
        body.len()
    );
    let mut stream = BufReader::new(connect_with_tls(cluster).await);
    stream
        .write_all(request.as_bytes())
        .await
        .expect("an open connection");
    stream.flush().await.expect("an open connection");
    let mut lines = stream.lines();
    let answer = async { lines.next_line().await.and(lines.next_line().await) };
    timeout(TIMEOUT, answer)
        .await
        .expect("an answer in time")
        .expect("a line")
        .expect("no end")
}

#[tokio::test]
async fn a_stream_needs_the_rights_for_its_topic_and_for_its_subjects() {
    let cluster = start_for_streams();
    let ask = async |user, subject, body: &str| request(&cluster, user, subject, body).await;
    let (create, config) = (
        "$JS.API.STREAM.CREATE.ORDERS",
        r#"{"name":"ORDERS","subjects":["orders.*"],"allow_direct":true}"#,
    );
    assert!(ask("admin", create, config).await.contains("did_create"));
    assert!(ask("admin", "orders.eu", "").await.contains(r#""seq":1"#));
    let consumer = r#"{"stream_name":"ORDERS","config":{}}"#;
    for (user, subject, body, missing) in [
        ("shop", create, config, "`manage` for ORDERS"),
        ("ops", create, config, "`subscribe` for orders.*"),
        ("shop", "orders.eu", "", "`publish` for ORDERS"),
        ("shop", "$JS.API.STREAM.PURGE.ORDERS", "", "`manage` for ORDERS"),
        (
            "ops",
            "$JS.API.STREAM.MSG.GET.ORDERS",
            r#"{"seq":1}"#,
            "`subscribe` for ORDERS",
        ),
        (
            "ops",
            "$JS.API.DIRECT.GET.ORDERS.orders.eu",
            "",
            "`subscribe` for ORDERS",
        ),
        (
            "ops",
            "$JS.API.CONSUMER.CREATE.ORDERS",
            consumer,
            "`subscribe` for ORDERS",
        ),
        (
            "shop",
            "$JS.API.CONSUMER.MSG.NEXT.ORDERS.c",
            "",
            "`subscribe` for ORDERS",
        ),
        ("shop", "$JS.ACK.ORDERS.c.1.1.1.1.0", "", "`subscribe` for ORDERS"),
    ] {
        let answer = ask(user, subject, body).await;
        assert!(
            answer.contains("403") && answer.contains(missing),
            "{subject}: {answer}"
        );
    }
    assert!(
        ask("shop", "$JS.API.STREAM.NAMES", "")
            .await
            .contains(r#""streams":[]"#)
    );
}

#[tokio::test]
async fn deleting_or_skipping_the_messages_of_others_needs_the_right_manage() {
    let cluster = start_for_streams();
    let ask = async |user, subject, body: &str| request(&cluster, user, subject, body).await;
    let durable = |filter| {
        json!({"stream_name": "R", "config": {"durable_name": "d", "filter_subject": filter}}).to_string()
    };
    let config = r#"{"name":"R","allow_rollup_hdrs":true}"#;
    assert!(
        ask("admin", "$JS.API.STREAM.CREATE.R", config)
            .await
            .contains("did_create")
    );
    for (kind, expected) in [("sub", r#""seq":1"#), ("all", "`manage` for R")] {
        let answer = ask("shop", "R", &format!("NATS/1.0\r\nNats-Rollup: {kind}\r\n\r\n")).await;
        assert!(answer.contains(expected), "{answer}");
    }
    for (filter, expected) in [("", "ack_floor"), ("R", "`manage` for R")] {
        let answer = ask("shop", "$JS.API.CONSUMER.DURABLE.CREATE.R.d", &durable(filter)).await;
        assert!(answer.contains(expected), "{answer}");
    }
}
