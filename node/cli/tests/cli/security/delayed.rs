//! Tests who may cancel a delayed job.

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

use super::Cluster;

#[tokio::test]
async fn only_the_delayed_job_of_another_user_needs_manage() {
    let cluster = Cluster::start_secure(1, "");
    let enqueue = |id| format!("ENQUEUE orders.eu 1 --id {id} --delay 3600000\nx");
    let cancel_at_once = enqueue("own") + "\nCANCEL orders.eu own --id change";
    for (user, commands, expected) in [
        ("admin", "QUEUE orders.eu", "OK"),
        ("admin", &enqueue("a"), "OK"),
        ("shop", &enqueue("s"), "OK"),
        ("admin", "PUBLISH orders.eu 1 --id plain --delay 3600000\nx", "OK"),
        ("shop", "CANCEL orders.eu a", "ERR forbidden"),
        ("shop", "CANCEL orders.eu unknown", "ERR not_delayed"),
        ("shop", "CANCEL orders.eu plain", "OK cancelled"),
        ("shop", &cancel_at_once, "OK enqueued,OK cancelled"),
        ("shop", "CANCEL orders.eu own --id change", "OK cancelled"),
        ("shop", "CANCEL orders.eu a --id change", "ERR id_conflict"),
        ("admin", "CANCEL orders.eu s --own", "ERR forbidden"),
        ("admin", "CANCEL orders.eu a --own", "OK cancelled"),
        ("admin", "CANCEL orders.eu s", "OK cancelled"),
        ("admin", &enqueue("b --unique theirs"), "OK"),
        ("shop", &enqueue("c --unique mine"), "OK"),
        (
            "shop",
            "SEARCH orders.eu --unique theirs --cancel",
            "ERR forbidden",
        ),
        ("shop", "JOB orders.eu b --cancel --kill", "ERR forbidden"),
        (
            "shop",
            "SEARCH orders.eu --unique mine --cancel",
            r#"OK steered {"count":1"#,
        ),
    ] {
        let connector = cluster.anonymous_connector().login(cluster.credentials(user));
        let mut stream = connector
            .open_and_log_in("127.0.0.1", cluster.port(0))
            .await
            .unwrap();
        stream
            .write_all(format!("{commands}\n").as_bytes())
            .await
            .unwrap();
        let mut lines = BufReader::new(stream).lines();
        for start in expected.split(',') {
            let answer = lines.next_line().await.unwrap().unwrap();
            assert!(answer.starts_with(start), "{user}: {commands}: {answer}");
        }
    }
}
