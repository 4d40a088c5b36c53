//! Tests the NATS port over several nodes.

mod access;
mod advance;
mod pipelines;
mod spread;
mod streams;
mod tools;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{TIMEOUT, cluster::Cluster, conn::Conn, wait_for};

/// A NATS client whose messages have no line breaks.
pub(super) struct Client {
    conn: Conn,
    info: Value,
}

impl Client {
    pub(super) fn connect_to(cluster: &Cluster, at: usize) -> Self {
        let mut conn = wait_for("an open port", TIMEOUT, || {
            Conn::connect(cluster.nats_address(at)).ok()
        });
        let info = serde_json::from_str(conn.line().strip_prefix("INFO ").expect("INFO")).expect("JSON");
        let mut client = Self { conn, info };
        client.send_and_flush(r#"CONNECT {"verbose":false,"headers":true,"no_responders":true}"#);
        client
    }

    /// Sends `lines`, and returns all lines that arrive until the node has handled them.
    fn send_and_flush(&mut self, lines: &str) -> Vec<String> {
        self.conn.send(format!("{lines}\nPING\n").replace('\n', "\r\n"));
        let lines = std::iter::repeat_with(|| self.line());
        lines.take_while(|line| line != "PONG").collect()
    }

    fn line(&mut self) -> String {
        self.conn
            .line()
            .strip_suffix('\r')
            .expect("a carriage return")
            .to_owned()
    }

    /// Returns the control line and the body of the next message.
    fn message(&mut self) -> [String; 2] {
        [self.line(), self.line()]
    }

    /// Sends a request, and returns its answer. `headers` has one header per line. The caller must ensure that no other
    /// message arrives meanwhile.
    fn request(&mut self, subject: &str, headers: &str, body: &str) -> Value {
        let (block, inbox) = (
            format!("NATS/1.0\r\n{}\r\n", headers.replace('\n', "\r\n")),
            rand::random::<u64>(),
        );
        let (head, bytes) = (block.len(), block.len() + body.len());
        self.conn.send(format!("SUB _INBOX.{inbox} 97\r\nUNSUB 97 1\r\nHPUB {subject} _INBOX.{inbox} {head} {bytes}\r\n{block}{body}\r\n"));
        let [line, answer] = self.message();
        serde_json::from_str(&answer).unwrap_or_else(|_| panic!("{line} {answer}"))
    }

    pub(super) fn call_jetstream_api(&mut self, name: &str, body: &Value) -> Value {
        let answer = self.request(&format!("$JS.API.{name}"), "", &body.to_string());
        assert!(answer["error"].is_null(), "{name}: {answer}");
        answer
    }

    pub(super) fn add_stream(&mut self, name: &str, mut config: Value) {
        config["name"] = json!(name);
        self.call_jetstream_api(&format!("STREAM.CREATE.{name}"), &config);
    }

    pub(super) fn add_consumer(&mut self, stream: &str, name: &str, mut config: Value) {
        config["durable_name"] = json!(name);
        self.call_jetstream_api(
            &format!("CONSUMER.CREATE.{stream}.{name}"),
            &json!({ "stream_name": stream, "config": config }),
        );
    }

    /// Waits until `stream` has the `expected` state: `[number of messages, last sequence]`.
    fn await_state(&mut self, stream: &str, expected: [u64; 2]) {
        wait_for(
            &format!("{stream} has the messages and the end {expected:?}"),
            TIMEOUT,
            || {
                let state = &self.request(&format!("$JS.API.STREAM.INFO.{stream}"), "", "")["state"];
                ([&state["messages"], &state["last_seq"]] == expected).then_some(())
            },
        );
    }

    /// Sends an empty request to `subject`, and returns whether this client's node knows a subscriber for it. Note that
    /// the subscriber receives this request.
    fn has_responder(&mut self, subject: &str) -> bool {
        let answer = self.send_and_flush(&format!("SUB probe 99\nPUB {subject} probe 0\n\nUNSUB 99"));
        assert!(answer.is_empty() || answer[1] == "NATS/1.0 503", "{answer:?}");
        answer.is_empty()
    }

    /// Waits until this client's messages reach all subscriptions that `other` has made so far.
    fn await_subscriptions_of(&mut self, other: &mut Self) {
        let subject = format!("known.{}", rand::random::<u64>());
        other.send_and_flush(&format!("SUB {subject} 98\nUNSUB 98 1"));
        // Wait until a message really arrives. It is not enough that this node knows the subscription. Nodes use one
        // connection per direction, so the connection that carries messages to the subscriber's node may not be up yet.
        wait_for("a message for the subscription", TIMEOUT, || {
            self.send_and_flush(&format!("PUB {subject} 0\n"));
            other.send_and_flush("PONG").pop()
        });
    }
}

/// Starts three nodes. Their timeouts are long, so that a busy machine closes no connection between them.
fn start_cluster() -> Cluster {
    let mut cluster = Cluster::with_long_timeouts();
    cluster.open_nats_ports();
    (0..3).for_each(|at| cluster.start_node_with(at, &["--allow-faults"]));
    cluster.wait_for_leader();
    cluster
}

fn metric(cluster: &Cluster, at: usize, name: &str) -> u64 {
    let (_, page) = cluster.get(at, "/metrics").expect("metrics");
    let mut values = page
        .lines()
        .filter_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    values.next().expect("the metric")
}

#[test]
fn messages_requests_and_queue_groups_cross_the_nodes() {
    let cluster = start_cluster();
    let [mut first, mut second, mut third] = [0, 1, 2].map(|at| Client::connect_to(&cluster, at));
    assert_eq!(
        first.info["connect_urls"],
        json!([1, 2].map(|at| cluster.nats_address(at)))
    );

    second.send_and_flush("SUB orders.> 1\nSUB jobs workers 2");
    third.send_and_flush("SUB jobs workers 2");
    first.await_subscriptions_of(&mut second);
    first.await_subscriptions_of(&mut third);
    second.await_subscriptions_of(&mut first);

    // Subscribe to the reply subject and send the request without a pause. The responder's node must learn of the
    // subscription before it receives the request, or the reply would be lost.
    first.send_and_flush("SUB _INBOX.a 1\nPUB orders.eu _INBOX.a 4\nping");
    assert_eq!(second.message(), ["MSG orders.eu 1 _INBOX.a 4", "ping"]);
    second.send_and_flush("PUB _INBOX.a 4\npong");
    assert_eq!(first.message(), ["MSG _INBOX.a 1 4", "pong"]);

    for worker in [&mut second, &mut third] {
        worker.send_and_flush("SUB end 3");
        first.await_subscriptions_of(worker);
    }
    let jobs: Vec<String> = (100..300).map(|job| format!("PUB jobs 3\n{job}")).collect();
    first.send_and_flush(&format!("{}\nPUB end 0\n", jobs.join("\n")));
    let shares = [second, third].map(|mut worker| {
        let bodies = std::iter::repeat_with(|| worker.message()[1].parse::<u32>().ok());
        bodies.map_while(|job| job).collect::<Vec<_>>()
    });
    assert!(
        shares.iter().all(|share| !share.is_empty() && share.is_sorted()),
        "{shares:?}"
    );
    let mut all = shares.concat();
    all.sort_unstable();
    assert_eq!(all, (100..300).collect::<Vec<_>>());
    assert!(!first.has_responder("nobody"));
}

#[test]
fn subscriptions_end_with_their_node_and_reach_a_restarted_node() {
    let mut cluster = start_cluster();
    let [mut staying, mut leaving] = [0, 1].map(|at| Client::connect_to(&cluster, at));
    staying.send_and_flush("SUB stays 1");
    leaving.send_and_flush("SUB leaves 1");
    staying.await_subscriptions_of(&mut leaving);
    assert!(staying.has_responder("leaves"));

    cluster.kill(1);
    wait_for("no responder", TIMEOUT, || {
        (!staying.has_responder("leaves")).then_some(())
    });
    cluster.start_node(1);
    let mut returned = Client::connect_to(&cluster, 1);
    returned.await_subscriptions_of(&mut staying);
    assert!(returned.has_responder("stays"));
    assert_eq!(staying.message(), ["MSG stays 1 probe 0", ""]);
}

#[test]
fn a_slow_subscriber_is_disconnected_and_a_cut_link_drops_counted_messages() {
    let cluster = start_cluster();
    let [mut publisher, mut slow, mut distant] = [0, 0, 1].map(|at| Client::connect_to(&cluster, at));
    slow.send_and_flush("SUB large 1");
    distant.send_and_flush("SUB large 1");
    publisher.await_subscriptions_of(&mut distant);

    // Cut only the direction from n1 to n2. n1 still hears from n2, so it does not close its connection.
    let cut = json!({"kind": "cut", "node": "n1", "to": "n2", "amount": 1});
    assert_eq!(cluster.post(0, "/faults/set", &cut.to_string()).unwrap().0, 200);
    let message = format!("PUB large 1000000\r\n{}\r\n", "x".repeat(1_000_000));
    (0..400).for_each(|_| publisher.conn.send(&message));
    assert!(publisher.send_and_flush("PONG").is_empty());
    assert_eq!(metric(&cluster, 0, "wiber_nats_slow_consumers_total"), 1);
    assert!(metric(&cluster, 0, "wiber_nats_dropped_total") > 0);
    #[cfg(target_os = "linux")]
    assert!(cluster.resident_bytes(0) < 250 << 20);

    cluster.post(0, "/faults/heal", "{}").unwrap();
    let mut later = Client::connect_to(&cluster, 1);
    publisher.await_subscriptions_of(&mut later);
}

#[test]
fn a_violation_of_the_protocol_gets_its_error_and_ends_the_connection() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.open_nats_ports();
    cluster.start_node(0);
    for (line, error) in [
        ("SUBSCRIBE orders".to_owned(), "Unknown Protocol Operation"),
        ("PUB orders 1048577".to_owned(), "Maximum Payload Violation"),
        ("x".repeat(5_000), "maximum control line exceeded"),
    ] {
        let mut client = Client::connect_to(&cluster, 0);
        client.conn.check_answer(&line, &format!("-ERR '{error}'\r"));
        client.conn.expect_end();
    }
    assert_eq!(
        Client::connect_to(&cluster, 0).send_and_flush("SUB a..b 1"),
        ["-ERR 'Invalid Subject'"]
    );
}

#[test]
fn a_stopping_node_tells_its_clients_first() {
    let mut cluster = start_cluster();
    let [mut stopped, mut drained] = [0, 1].map(|at| Client::connect_to(&cluster, at));
    cluster.stop(0);
    assert!(stopped.line().contains(r#""ldm":true"#));
    stopped.conn.expect_end();

    cluster.signal(1, Signal::USR2);
    assert!(drained.line().contains(r#""ldm":true"#));
    assert_eq!(
        drained.send_and_flush("SUB a 1\nPUB a 2\nhi"),
        ["MSG a 1 2", "hi"]
    );
    assert!(Conn::connect(cluster.nats_address(1)).is_err());
    cluster.signal(1, Signal::TERM);
    assert!(cluster.wait_for_exit(1).success());
}

#[test]
fn a_purge_spares_the_message_that_its_client_sends_next() {
    let cluster = start_cluster();
    let mut client = Client::connect_to(&cluster, cluster.follower());
    let ask = |verb: &str, body: &str| format!("PUB $JS.API.STREAM.{verb}.S r {}\r\n{body}\r\n", body.len());
    client.send_and_flush("SUB r 1");
    client.conn.send(ask("CREATE", r#"{"name":"S"}"#));
    assert!(client.message()[1].contains("did_create"));
    client.conn.send(format!(
        "PUB S 3\r\nold\r\n{}PUB S r 3\r\nnew\r\n",
        ask("PURGE", "")
    ));
    assert!(client.message()[1].contains(r#""purged":1"#));
    assert!(client.message()[1].contains(r#""seq":2"#));
}
