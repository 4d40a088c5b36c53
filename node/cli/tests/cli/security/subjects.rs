//! Tests that a user with rights for only some subjects of a stream is limited to those subjects on every port.

use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    time::timeout,
};
use wiber_net::tls::Stream;

use super::{
    Cluster, TIMEOUT,
    nats::{request, request_with_inbox},
};

const LIMITED_ERROR_TEXT: &str = "only for the subjects s.a.>";
const CREATE_STREAM_BODY: &str =
    r#"{"name":"S","subjects":["s.>"],"allow_direct":true,"allow_rollup_hdrs":true}"#;

/// Starts a node with two restricted users. Within the stream `S`, `shop` has rights only for the subjects `s.a.>`.
/// `billing` has rights for the stream's topic `S`, but for none of its subjects.
fn start() -> Cluster {
    start_with(r#""S", "s.a.>", "other", "dead.>", "_INBOX.>""#)
}

/// Like `start`, but `shop` gets the patterns in `of_shop` as its publish, subscribe and manage rights.
fn start_with(of_shop: &str) -> Cluster {
    let mut cluster = Cluster::configure(1);
    cluster.open_nats_ports();
    cluster.enable_tls_and_users("");
    let all =
        |patterns: &str| format!("publish: [{patterns}], subscribe: [{patterns}], manage: [{patterns}]");
    cluster.edit_config(r#"publish: ["orders.*"]"#, &all(of_shop));
    cluster.edit_config(r#"subscribe: ["orders.*"]"#, &all(r#""S", "_INBOX.>""#));
    cluster.start_node(0);
    cluster.wait_until_ready();
    cluster
}

pub(super) struct Client(BufReader<Stream>);

impl Client {
    pub(super) async fn connect_as(cluster: &Cluster, user: &str) -> Self {
        let connector = cluster.anonymous_connector().login(cluster.credentials(user));
        let opened = connector.open_and_log_in("127.0.0.1", cluster.port(0)).await;
        Self(BufReader::new(opened.expect("a login")))
    }

    /// Returns the next line, which is empty at the end of the connection.
    pub(super) async fn line(&mut self) -> String {
        let mut line = String::new();
        let read = timeout(TIMEOUT, self.0.read_line(&mut line)).await;
        // Treat an error as the end, because a connection may close without a TLS `close_notify`.
        read.expect("a line in time").map_or(String::new(), |_| line)
    }

    pub(super) async fn ask(&mut self, lines: &str) -> String {
        let sent = self.0.write_all(format!("{lines}\n").as_bytes()).await;
        sent.and(self.0.flush().await).expect("an open connection");
        self.line().await
    }
}

#[tokio::test]
async fn the_client_port_holds_a_user_to_its_subjects() {
    let cluster = start();
    let mut early = Client::connect_as(&cluster, "shop").await;
    assert!(early.ask("SUBSCRIBE S").await.starts_with("OK"));
    request(&cluster, "admin", "$JS.API.STREAM.CREATE.S", CREATE_STREAM_BODY).await;
    let mut billing = Client::connect_as(&cluster, "billing").await;
    for command in [
        "PUBLISH S 1 --key s.b\nx",
        "PUB S x",
        "PUBLISH S 1 --id theirs --key s.b --delay 600000\nx",
        "SUBSCRIBE S",
    ] {
        let answer = billing.ask(command).await;
        assert!(answer.starts_with("OK"), "{command}: {answer}");
    }
    assert_eq!(
        early.line().await,
        "",
        "a subscription from before the stream ends"
    );

    let mut shop = Client::connect_as(&cluster, "shop").await;
    for command in [
        "PUB S x",
        "PUBLISH S 1\nx",
        "PUBLISH S 1 --key s.b\nx",
        "PUBLISH S 0 --key s.b --end-key\n",
        "PUBLISH S 1 --key s.b --delay 1\nx",
        "PUBLISH other 1 --header reply-to=S\nx",
        "CANCEL S theirs",
        "TOPIC S --purge --key s.b",
        "TOPIC S --purge",
        "TOPIC S --set --max-records 1",
        "TOPIC S --delete",
        "READ S",
        "READ S --key s.b",
        "READ S --table",
        "READ dead.S.g",
        "HISTORY S 1",
        "SUB S",
        "SUBSCRIBE S --table",
        "SUBSCRIBE S --key s.b",
        "SUBSCRIBE S --keys s.>",
        "SUBSCRIBE S --keys >",
        "SUBSCRIBE S --group g",
        "SUBSCRIBE dead.>",
        "ACK S g 1",
        "GROUP S g --delete",
    ] {
        let answer = shop.ask(command).await;
        assert!(answer.contains(LIMITED_ERROR_TEXT), "{command}: {answer}");
    }
    shop.ask("BATCH 2\nPUBLISH S 1 --key s.a.1\nx\nPUBLISH S 1 --key s.b\nx")
        .await;
    assert!(shop.line().await.starts_with("ERR") && shop.line().await.contains(LIMITED_ERROR_TEXT));
    let mut own = Client::connect_as(&cluster, "shop").await;
    assert!(own.ask("SUBSCRIBE S --keys s.a.*").await.starts_with("OK"));
    shop.ask("PUBLISH S 1 --id own --key s.a.1 --delay 600000\nx\nCANCEL S own")
        .await;
    assert_eq!(shop.line().await, "OK cancelled own\n");
    for command in [
        "PUBLISH S 1 --key s.a.1\nx",
        "TOPIC S --purge --key s.a.2",
        "PUB other x",
        "READ S --key s.a.1",
    ] {
        let answer = shop.ask(command).await;
        assert!(!answer.starts_with("ERR"), "{command}: {answer}");
    }
    assert!(own.line().await.contains(r#""key":"s.a.1""#));
}

#[tokio::test]
async fn the_nats_port_holds_a_user_to_its_subjects() {
    let cluster = start();
    let ask = async |user, subject: &str, body: &str| request(&cluster, user, subject, body).await;
    let consumer = |name: &str, filter: &str| {
        json!({"stream_name": "S", "config": {"durable_name": name, "filter_subject": filter}}).to_string()
    };
    let (theirs, own) = (
        "$JS.API.CONSUMER.CREATE.S.theirs",
        "$JS.API.CONSUMER.CREATE.S.own",
    );
    ask("admin", "$JS.API.STREAM.CREATE.S", CREATE_STREAM_BODY).await;
    ask("admin", "s.b", "").await;
    ask("admin", "s.a.1", "").await;
    assert!(
        ask("billing", theirs, &consumer("theirs", ""))
            .await
            .contains("ack_floor")
    );
    let expectation = "NATS/1.0\r\nNats-Expected-Last-Subject-Sequence: 0\r\n\
                       Nats-Expected-Last-Subject-Sequence-Subject: s.b\r\n\r\n";
    for (subject, body) in [
        ("s.a.1", "NATS/1.0\r\nNats-Rollup: all\r\n\r\n"),
        ("s.a.1", expectation),
        ("$JS.API.DIRECT.GET.S.s.b", ""),
        ("$JS.API.STREAM.MSG.GET.S", r#"{"seq":1}"#),
        ("$JS.API.STREAM.MSG.DELETE.S", r#"{"seq":1}"#),
        ("$JS.API.STREAM.INFO.S", r#"{"subjects_filter":">"}"#),
        ("$JS.API.STREAM.PURGE.S", ""),
        ("$JS.API.STREAM.UPDATE.S", r#"{"name":"S","subjects":["s.a.>"]}"#),
        ("$JS.API.STREAM.DELETE.S", ""),
        (own, &consumer("own", "")),
        (theirs, &consumer("theirs", "s.a.>")),
        ("$JS.API.CONSUMER.MSG.NEXT.S.theirs", ""),
        ("$JS.ACK.S.theirs.1.1.1.1.0", ""),
        ("$JS.API.CONSUMER.DELETE.S.theirs", ""),
    ] {
        let answer = ask("shop", subject, body).await;
        assert!(answer.contains(LIMITED_ERROR_TEXT), "{subject}: {answer}");
    }
    for (subject, body) in [
        ("$JS.API.DIRECT.GET.S.s.a.1", ""),
        (own, &consumer("own", "s.a.>")),
        ("$JS.API.CONSUMER.MSG.NEXT.S.own", ""),
        ("$JS.API.CONSUMER.DELETE.S.own", ""),
        ("$JS.API.STREAM.MSG.DELETE.S", r#"{"seq":2}"#),
        ("$JS.API.STREAM.PURGE.S", r#"{"filter":"s.a.>"}"#),
    ] {
        let answer = ask("shop", subject, body).await;
        assert!(
            !answer.contains("forbidden") && !answer.contains("error"),
            "{subject}: {answer}"
        );
    }
}

#[tokio::test]
async fn a_waiting_pull_ends_when_its_consumer_changes_to_forbidden_subjects() {
    let cluster = start();
    let admin = async |subject: &str, body: &str| request(&cluster, "admin", subject, body).await;
    let define = async |filter: &str| {
        let body = json!({"stream_name": "S", "config": {"durable_name": "c", "filter_subject": filter}});
        let answer = admin("$JS.API.CONSUMER.CREATE.S.c", &body.to_string()).await;
        assert!(answer.contains("ack_floor"), "{answer}");
    };
    admin("$JS.API.STREAM.CREATE.S", CREATE_STREAM_BODY).await;
    define("s.a.>").await;
    let pull = request_with_inbox(&cluster, "shop", "_INBOX.b", "$JS.API.CONSUMER.MSG.NEXT.S.c", "");
    let change = async {
        while !admin("$JS.API.CONSUMER.INFO.S.c", "")
            .await
            .contains(r#""num_waiting":1"#)
        {}
        define("s.>").await;
        admin("s.b", "secret").await;
    };
    let (answer, ()) = tokio::join!(pull, change);
    assert!(answer.contains(LIMITED_ERROR_TEXT), "{answer}");
}

#[tokio::test]
async fn a_limited_publisher_learns_nothing_about_the_messages_of_other_subjects() {
    let cluster = start_with(r#""S", "s.*", "_INBOX.>""#);
    request(&cluster, "admin", "$JS.API.STREAM.CREATE.S", CREATE_STREAM_BODY).await;
    let header = |line: &str| format!("NATS/1.0\r\n{line}\r\n\r\n");
    request(&cluster, "admin", "s.b.1", &header("Nats-Msg-Id: theirs")).await;
    let mut answers = Vec::new();
    for (subject, line) in [
        // The user's right `s.*` matches the text `s.>`. The request must still be refused, because as a pattern, `s.>`
        // also covers `s.b.1`, to which the user has no right.
        ("s.>", "Nats-Expected-Last-Subject-Sequence: 0"),
        ("s.a", "Nats-Expected-Last-Msg-Id: guess"),
    ] {
        answers.push(request(&cluster, "shop", subject, &header(line)).await);
    }
    assert!(
        answers
            .iter()
            .all(|answer| answer.contains("only for the subjects s.*")),
        "{answers:#?}"
    );
    let own = request(
        &cluster,
        "shop",
        "s.a",
        &header("Nats-Expected-Last-Subject-Sequence: 0"),
    )
    .await;
    assert!(own.contains(r#""seq":2"#), "{own}");
}

#[tokio::test]
async fn a_limited_user_does_not_see_which_other_subjects_a_consumer_wants() {
    let cluster = start();
    request(&cluster, "admin", "$JS.API.STREAM.CREATE.S", CREATE_STREAM_BODY).await;
    let config = r#"{"stream_name":"S","config":{"durable_name":"c","filter_subject":"s.b"}}"#;
    request(&cluster, "admin", "$JS.API.CONSUMER.CREATE.S.c", config).await;
    for (user, filter) in [("billing", "s.b"), ("shop", "…")] {
        let info = request(&cluster, user, "$JS.API.CONSUMER.INFO.S.c", "").await;
        assert!(
            info.contains(&format!(r#""filter_subject":"{filter}""#)),
            "{user}: {info}"
        );
    }
}
