//! Tests which rights a user needs to create child jobs in other queues, and to send signals to jobs.

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

use super::Cluster;

#[tokio::test]
async fn a_child_needs_the_rights_of_its_queue_and_a_signal_those_of_its_job() {
    let mut cluster = Cluster::configure(1);
    cluster.enable_tls_and_users("");
    cluster.edit_config(
        r#"manage: ["orders.*"]"#,
        r#"subscribe: ["orders.*"], publish: [parts]"#,
    );
    cluster.start_node(0);
    cluster.wait_until_ready();
    let mut connections = std::collections::BTreeMap::new();
    for user in ["admin", "support", "billing", "shop", "metrics"] {
        let connector = cluster.anonymous_connector().login(cluster.credentials(user));
        connections.insert(
            user,
            BufReader::new(
                connector
                    .open_and_log_in("127.0.0.1", cluster.port(0))
                    .await
                    .unwrap(),
            ),
        );
    }
    let mut receipt = String::new();
    for (user, command, expected) in [
        ("admin", "QUEUE orders.eu", "OK"),
        ("admin", "QUEUE parts", "OK"),
        ("admin", "QUEUE wages", "OK"),
        ("admin", "ENQUEUE orders.eu 1 --id a\nx", "OK"),
        ("support", "WORKER w --steps", "OK"),
        ("support", "PULL orders.eu workers --wait 20000", "OK pulled 1"),
        ("support", "WORKERS", r#""id":"a""#),
        ("support", "FIGURES", r#""queue":"orders.eu""#),
        ("shop", "WORKERS", r#""workers":[]"#),
        ("shop", "FIGURES", r#""queues":[]"#),
        ("metrics", "WORKERS", r#""jobs":[]"#),
        (
            "support",
            "STEP orders.eu 0 $R --join j --with 2\n\nENQUEUE parts 1\ny\nENQUEUE wages 1\nx",
            "ERR forbidden",
        ),
        (
            "support",
            "STEP orders.eu 0 $R --name s --with 1\n\nPUBLISH wages 1\nx",
            "ERR forbidden",
        ),
        ("support", "STEPS orders.eu $R", r#""steps":[]"#),
        (
            "support",
            "STEP orders.eu 0 $R --join j --with 1\n\nENQUEUE parts 1\nx",
            "sleeping",
        ),
        ("admin", "PULL parts workers --wait 20000", "OK pulled 1"),
        ("admin", "DONE parts 3 $R\nzoe", "OK"),
        (
            "support",
            "CHILDREN orders.eu --id a --join j",
            r#""result":"zoe""#,
        ),
        (
            "billing",
            "CHILDREN orders.eu --id a --join j",
            r#""result":null,"result_missing""#,
        ),
        ("shop", "SIGNAL orders.eu --id a --name n", "ERR forbidden"),
        ("shop", "ENQUEUE orders.eu 1 --id own\nx", "OK"),
        ("shop", "SIGNAL orders.eu --id own --name n", "OK signalled true"),
        ("admin", "SIGNAL orders.eu --id own --name m", "OK signalled true"),
    ] {
        let (connection, mut answer) = (connections.get_mut(user).unwrap(), String::new());
        let line = command.replace("$R", &format!("--receipt {receipt}")) + "\n";
        connection.write_all(line.as_bytes()).await.unwrap();
        connection.flush().await.unwrap();
        connection.read_line(&mut answer).await.unwrap();
        if let Ok(job) = wiber_client::RecordDetails::parse(answer.trim_end()) {
            receipt = job.receipt.unwrap();
            connection.read_line(&mut answer).await.unwrap();
        }
        assert!(answer.contains(expected), "{user}: {command}: {answer}");
    }
}
