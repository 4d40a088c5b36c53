//! Runs every cell of the tables under "Every request".

use std::net::UdpSocket;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use wiber_client::Connector;
use wiber_net::tls::{NodeTls, Stream};
use wiber_protocol::probe::{PROBE_BYTES, Probe, ProbeHead};

use super::{Cluster, RIGHTS_DOCUMENT, TIMEOUT, TRUST_LOOPBACK};

const HOST: &str = "127.0.0.1";
/// The cells that the manual gives in a sentence, for a table that lacks their columns.
const USUAL_CELLS: [(&str, &str); 5] = [
    ("plain", "no"),
    ("stranger", "no"),
    ("admin", "yes"),
    ("node", "yes"),
    ("local", "yes"),
];

fn cells(row: &str) -> Vec<&str> {
    row.trim_matches('|')
        .split('|')
        .map(|cell| cell.trim().trim_matches('`'))
        .collect()
}

/// Returns each row of the tables, after the head of its table.
pub(super) fn rows() -> Vec<(Vec<&'static str>, Vec<&'static str>)> {
    let tables = RIGHTS_DOCUMENT
        .split("\n\n")
        .filter(|block| block.starts_with("| port |"));
    let mut rows = Vec::new();
    for table in tables {
        let head = cells(table.lines().next().expect("a head"));
        rows.extend(table.lines().skip(2).map(|row| (head.clone(), cells(row))));
    }
    assert!(rows.len() > 100);
    rows
}

#[tokio::test]
async fn every_cell_of_the_table_is_true() {
    let (strict, trusting) = (
        Cluster::start_secure(1, ""),
        Cluster::start_secure(1, TRUST_LOOPBACK),
    );
    for (head, row) in rows() {
        let stated = head.iter().copied().zip(row.iter().copied()).skip(2);
        let usual = USUAL_CELLS.into_iter().filter(|(who, _)| !head.contains(who));
        for (who, cell) in stated.chain(usual) {
            let cluster = if who == "local" { &trusting } else { &strict };
            let may = tokio::time::timeout(TIMEOUT, is_allowed(cluster, who, row[0], row[1])).await;
            assert_eq!(
                may.map(|may| if may { "yes" } else { "no" }),
                Ok(cell),
                "{who}: {row:?}"
            );
        }
    }
}

pub(super) async fn is_allowed(cluster: &Cluster, who: &str, port: &str, request: &str) -> bool {
    let connector = match who {
        "plain" | "local" => Connector::default(),
        "stranger" => cluster.anonymous_connector(),
        "node" => {
            let [ca, cert, key] =
                ["ca.pem", "node-n1.pem", "node-n1.key"].map(|name| cluster.path("certs").join(name));
            NodeTls::load(&ca, &cert, &key, HOST)
                .expect("a certificate")
                .connector()
        }
        user => cluster.anonymous_connector().login(cluster.credentials(user)),
    };
    let base = cluster.port(0);
    match port {
        "client" => may_send_line(&connector, base, request).await,
        "admin" => may_request(&connector, base + 100, request).await,
        "time" => may_send_line(&connector, base + 200, request).await,
        "time, UDP" => may_probe(cluster, who),
        "node-to-node" => may_send_frames(&connector, base + 1000).await,
        _ => panic!("unknown port {port}"),
    }
}

async fn first_line(mut stream: Stream, request: &str) -> String {
    stream.write_all(request.as_bytes()).await.expect("a connection");
    stream.flush().await.expect("a connection");
    let mut lines = BufReader::new(stream).lines();
    loop {
        let line = lines.next_line().await.expect("a connection").expect("an answer");
        // Keep reading after `OK batch 1`. The rights are checked for each message of the batch, so a refusal would
        // come in a later line.
        if line != "OK batch 1" {
            return line;
        }
    }
}

async fn may_send_line(connector: &Connector, port: u16, command: &str) -> bool {
    let stream = connector.open_and_log_in(HOST, port).await.expect("a login");
    let command = command.replace("`, then `", "\n");
    let body = if ["PUBLISH", "ENQUEUE", "DONE", "STEP "]
        .iter()
        .any(|verb| command.contains(verb))
    {
        "hello\n"
    } else {
        ""
    };
    let answer = first_line(stream, &format!("{command}\n{body}")).await;
    match answer.split(' ').collect::<Vec<_>>()[..] {
        ["ERR", "unauthorized:" | "forbidden:", ..]
        | ["OK", "topics_end" | "groups_end", "0"]
        | ["OK", "queues", "[]"] => false,
        ["OK", "rooms", page] => !page.starts_with(r#"{"rooms":[]"#),
        ["OK", "schedules", page, ..] => !page.starts_with(r#"{"schedules":[]"#),
        ["ERR", kind, ..]
            if !matches!(
                kind,
                "not_delivered" | "no_group" | "not_delayed" | "receipt_expired"
            ) =>
        {
            panic!("{command}: {answer}")
        }
        _ => true,
    }
}

async fn may_request(connector: &Connector, port: u16, request: &str) -> bool {
    let stream = connector.open(HOST, port).await.expect("a connection");
    let credentials = connector.credentials_for(&stream).expect("TLS");
    let login = credentials.map_or(String::new(), |login| {
        format!("authorization: {}\r\n", login.to_header())
    });
    let answer = first_line(
        stream,
        &format!("{request} HTTP/1.1\r\nhost: {HOST}\r\n{login}\r\n"),
    )
    .await;
    match &answer[9..12] {
        "401" | "403" => false,
        // Status 415 also counts as allowed: the POST has reached its handler, which rejects it for lack of JSON.
        "200" | "415" => true,
        _ => panic!("{request}: {answer}"),
    }
}

/// Returns whether the node answers a time probe from `who`. An ignored probe gets no answer, so a second, correctly
/// signed probe follows. If the first answer belongs to the second probe, the node ignored the first probe.
fn may_probe(cluster: &Cluster, who: &str) -> bool {
    let key = cluster.text_of("certs/time.key");
    let own_key = match who {
        "plain" | "local" => None,
        "node" => Some(key.trim()),
        other => Some(other),
    };
    let socket = UdpSocket::bind((HOST, 0)).expect("a socket");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    for (nonce, key) in [(1, own_key), (2, Some(key.trim()))] {
        let mut probe = Probe::Request(ProbeHead {
            cluster: None,
            name: 1,
            nonce,
        })
        .encode()
        .to_vec();
        if let Some(key) = key {
            let key = blake3::derive_key("wiber time probes 1", key.as_bytes());
            probe.extend(blake3::keyed_hash(&key, &probe).as_bytes());
        }
        socket
            .send_to(&probe, (HOST, cluster.port(0) + 200))
            .expect("a socket");
    }
    let mut answer = [0; PROBE_BYTES];
    socket.recv(&mut answer).expect("an answer");
    matches!(
        Probe::decode(&answer),
        Ok(Probe::Answer(ProbeHead { nonce: 1, .. }, _))
    )
}

/// Returns whether the node accepts frames from this caller. To find out, sends an invalid frame. If the caller is
/// accepted, the node parses the frame and closes the connection at once. If the caller is refused, the node reads all
/// input and sends nothing.
async fn may_send_frames(connector: &Connector, port: u16) -> bool {
    let mut stream = connector.open(HOST, port).await.expect("a connection");
    let mut answer = Vec::new();
    let exchange = async {
        stream.write_all(&vec![0xff; 256 << 10]).await?;
        stream.shutdown().await?;
        stream.read_to_end(&mut answer).await
    };
    !matches!(exchange.await, Ok(0))
}

#[tokio::test]
async fn the_body_of_a_forbidden_publish_is_not_read_as_commands() {
    let cluster = Cluster::start_secure(1, TRUST_LOOPBACK);
    let connector = Connector::default().login(cluster.credentials("shop"));
    let mut stream = connector.open_and_log_in(HOST, cluster.port(0)).await.unwrap();
    stream.write_all(b"PUBLISH wages 4\nPING\nQUIT\n").await.unwrap();
    let mut answers = String::new();
    stream.read_to_string(&mut answers).await.unwrap();
    assert_eq!(
        answers,
        "ERR forbidden: the user shop lacks the right `publish` for wages in cluster.yaml\nOK bye\n"
    );
}

#[tokio::test]
async fn a_user_without_rights_for_a_queue_is_told_which_it_needs() {
    let cluster = Cluster::start_secure(1, TRUST_LOOPBACK);
    let connector = Connector::default().login(cluster.credentials("shop"));
    let mut stream = connector.open_and_log_in(HOST, cluster.port(0)).await.unwrap();
    stream.write_all(b"QUEUE wages\nQUIT\n").await.unwrap();
    let mut answers = String::new();
    stream.read_to_string(&mut answers).await.unwrap();
    assert!(
        answers.contains("`publish` or `subscribe` for wages"),
        "{answers}"
    );
}
