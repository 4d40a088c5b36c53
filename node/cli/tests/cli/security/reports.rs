//! Tests that the admin port's reports show parts of a message only to users who have the right to read that message.

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use super::{Cluster, TIMEOUT, subjects::Client};

const SECRET: &str = "s3cret";
const GROUP_REPORT_PATH: &str = "/groups?topic=orders.eu&group=bills";
const LIFE_REPORT_PATH: &str = "/life?topic=orders.eu&offset=1";

/// Sends a GET as `user`, and returns the response. Stops reading at the end of the response, or once it contains
/// `until`.
async fn get(cluster: &Cluster, user: &str, path: &str, until: &str) -> String {
    let login = cluster.credentials(user).to_header();
    let opened = cluster
        .anonymous_connector()
        .open("127.0.0.1", cluster.port(0) + 100)
        .await;
    let mut stream = opened.expect("a connection");
    let head = format!("host: localhost\r\nauthorization: {login}\r\nconnection: close\r\n");
    let sent = stream
        .write_all(format!("GET {path} HTTP/1.1\r\n{head}\r\n").as_bytes())
        .await;
    sent.and(stream.flush().await).expect("an open connection");
    let mut answer = Vec::new();
    // Stop at an error, too, because a connection may close without a TLS `close_notify`.
    while let Ok(1..) = timeout(TIMEOUT, stream.read_buf(&mut answer))
        .await
        .expect("an answer in time")
    {
        if String::from_utf8_lossy(&answer).contains(until) {
            break;
        }
    }
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test]
async fn a_monitor_sees_no_key_header_body_or_error() {
    let cluster = Cluster::start_secure(1, "");
    let mut admin = Client::connect_as(&cluster, "admin").await;
    let publish = format!("PUBLISH orders.eu 6 --id m-{{}} --key {SECRET} --header h={SECRET}\n{SECRET}");
    for command in [
        &format!("GROUP orders.eu bills --set --order key --on-exhausted hold --keys {SECRET} --lanes 1"),
        &format!("LANE orders.eu bills --lane {SECRET} --weight 2"),
        &format!("QUEUE orders.new --keys {SECRET}"),
        &publish.replace("{}", "1"),
        &publish.replace("{}", "2"),
    ] {
        let answer = admin.ask(command).await;
        assert!(answer.starts_with("OK"), "{command}: {answer}");
    }
    let job = admin.ask("PULL orders.eu bills").await;
    let job: serde_json::Value = serde_json::from_str(&job["RECORD ".len()..]).expect("a job");
    assert!(admin.line().await.starts_with("OK pulled"));
    let receipt = job["receipt"].as_str().expect("a receipt");
    let rejected = admin
        .ask(&format!(
            "REJECT orders.eu bills --receipt {receipt} --error {SECRET}"
        ))
        .await;
    assert!(rejected.starts_with("OK"), "{rejected}");
    assert!(admin.ask("PULL orders.eu bills").await.starts_with("OK pulled 0"));

    for path in [GROUP_REPORT_PATH, LIFE_REPORT_PATH] {
        let answer = get(&cluster, "admin", path, SECRET).await;
        assert!(answer.contains(SECRET), "{path}: {answer}");
    }
    let documents = [
        "/status",
        "/log",
        "/topics",
        "/group-list",
        "/queue-list",
        "/progress",
        "/clients",
        "/metrics?topics=all",
        "/events",
    ];
    for user in ["metrics", "ops"] {
        for path in documents
            .into_iter()
            .chain([GROUP_REPORT_PATH, "/groups?topic=orders.eu"])
        {
            let answer = get(&cluster, user, path, "answered orders.eu").await;
            assert!(
                answer.starts_with("HTTP/1.1 200") && !answer.contains(SECRET),
                "{user}, {path}: {answer}"
            );
        }
        let queues = Client::connect_as(&cluster, user).await.ask("QUEUES").await;
        assert!(queues.contains(r#""keys":"…""#), "{queues}");
        let parked = get(&cluster, user, GROUP_REPORT_PATH, SECRET).await;
        assert!(parked.contains(r#""parked":[{"key":"","waiting":1"#), "{parked}");
        assert!(
            get(&cluster, user, LIFE_REPORT_PATH, SECRET)
                .await
                .starts_with("HTTP/1.1 403")
        );
    }
    for (user, command) in [
        ("shop", "QUEUE orders.new"),
        ("ops", "QUEUE orders.new --order key"),
        ("ops", "GROUP orders.eu bills --set --order key"),
    ] {
        let answer = Client::connect_as(&cluster, user).await.ask(command).await;
        assert!(answer.contains(r#""keys":"…""#), "{command}: {answer}");
    }
    assert!(admin.ask("QUEUES").await.contains(SECRET));
}
