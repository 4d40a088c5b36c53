//! Publishing single messages, with scripted nodes.

use std::time::Duration;

use wiber_client::{Client, ClientOptions, PublishError, Published};

use crate::support::{DEADLINE, FakeNode, client, dead_node, options, within_timeout};

/// Publishes `hi` to `t` with the id `m-1`, in the background.
async fn publish(client: &Client, deadline: Duration) -> Result<Published, PublishError> {
    within_timeout(client.publish("t", "hi", Some("m-1".to_owned()), deadline)).await
}

fn published(line: &str, offset: Option<u64>, logical_time: Option<u64>) -> Published {
    let duplicate = line.starts_with("OK duplicate");
    Published {
        id: "m-1".to_owned(),
        offset,
        logical_time,
        duplicate,
        line: line.to_owned(),
    }
}

#[tokio::test]
async fn the_result_has_offset_and_lamport_time_from_the_answer() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let script = async {
        let mut conn = node.accept().await;
        for answer in [
            "OK published m-1 7 40",
            "OK published m-1",
            "OK REDIRECTED m-1",
            "OK duplicate m-1",
        ] {
            conn.expect("PUB t --id m-1 hi").await;
            conn.send(answer).await;
        }
    };
    let calls = async {
        for (line, offset, logical_time) in [
            ("OK published m-1 7 40", Some(7), Some(40)),
            ("OK published m-1", None, None),
            ("OK REDIRECTED m-1", None, None),
            ("OK duplicate m-1", None, None),
        ] {
            assert_eq!(
                publish(&client, DEADLINE).await,
                Ok(published(line, offset, logical_time))
            );
        }
    };
    tokio::join!(script, calls);
}

#[tokio::test]
async fn ids_are_unique_and_publishes_are_pipelined_on_one_connection() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let script = async {
        let mut conn = node.accept().await;
        let mut ids = Vec::new();
        for _ in 0..3 {
            let line = conn.receive().await.expect("a publish");
            let (id, text) = line
                .strip_prefix("PUB t --id ")
                .and_then(|rest| rest.split_once(' '))
                .expect("the form");
            assert_eq!(text, "hi");
            ids.push(id.to_owned());
        }
        for (at, id) in ids.iter().enumerate() {
            conn.send(&format!("OK published {id} {at} 1")).await;
        }
        ids
    };
    let call = || within_timeout(client.publish("t", "hi", None, DEADLINE));
    let (ids, a, b, c) = tokio::join!(script, call(), call(), call());
    let mut told: Vec<String> = [a, b, c]
        .into_iter()
        .map(|result| result.expect("published").id)
        .collect();
    told.sort();
    told.dedup();
    assert_eq!(told.len(), 3, "every id is another");
    let mut ids = ids;
    ids.sort();
    assert_eq!(told, ids);
}

#[tokio::test]
async fn after_a_lost_answer_the_message_is_sent_to_another_node_with_the_same_id() {
    let (first, second) = (FakeNode::start("n1").await, FakeNode::start("n2").await);
    let client = client(&[&first.spec, &second.spec], options());
    let script = async {
        let mut conn = first.accept().await;
        conn.expect("PUB t --id m-1 hi").await;
        drop(conn);
        let mut conn = second.accept().await;
        conn.expect("PUB t --id m-1 hi").await;
        conn.send("OK duplicate m-1").await;
        conn.expect("PUB t --id m-1 hi").await;
        conn.send("OK published m-1 1 1").await;
    };
    let calls = async {
        assert!(publish(&client, DEADLINE).await.expect("published").duplicate);
        // The client now asks the second node first, because this node answered last time.
        assert!(publish(&client, DEADLINE).await.is_ok());
    };
    tokio::join!(script, calls);
}

#[tokio::test]
async fn after_a_timeout_another_node_is_tried() {
    let (first, second) = (FakeNode::start("n1").await, FakeNode::start("n2").await);
    let options = ClientOptions {
        attempt_timeout: Duration::from_millis(100),
        ..options()
    };
    let client = client(&[&first.spec, &second.spec], options);
    let script = async {
        let mut silent = first.accept().await;
        silent.expect("PUB t --id m-1 hi").await;
        let mut conn = second.accept().await;
        conn.expect("PUB t --id m-1 hi").await;
        conn.send("OK published m-1 1 1").await;
        // The client closes the connection to a node that does not answer for twice the `attempt_timeout`.
        silent.expect_end().await;
    };
    let ((), result) = tokio::join!(script, publish(&client, DEADLINE));
    assert_eq!(result, Ok(published("OK published m-1 1 1", Some(1), Some(1))));
}

#[tokio::test]
async fn a_redirect_is_followed() {
    let nodes = [
        FakeNode::start("n1").await,
        FakeNode::start("n2").await,
        FakeNode::start("n3").await,
    ];
    let client = client(&[&nodes[0].spec, &nodes[1].spec, &nodes[2].spec], options());
    let script = async {
        let mut conn = nodes[0].accept().await;
        conn.expect("PUB t --id m-1 hi").await;
        conn.send(&format!("REDIRECT 127.0.0.1 {}", nodes[2].spec.port))
            .await;
        let mut conn = nodes[2].accept().await;
        conn.expect("PUB t --id m-1 hi").await;
        conn.send("OK published m-1 1 1").await;
    };
    let ((), result) = tokio::join!(script, publish(&client, DEADLINE));
    assert!(result.is_ok());
}

#[tokio::test]
async fn a_publish_waits_for_the_end_of_an_election() {
    let (node, dead) = (FakeNode::start("n1").await, dead_node("n2"));
    let client = client(&[&dead.spec, &node.spec], options());
    let script = async {
        let mut conn = node.accept().await;
        for answer in [
            "ERR not_leader",
            "REDIRECT 127.0.0.1 1",
            "ERR unavailable no room",
            "OK published m-1 1 1",
        ] {
            conn.expect("PUB t --id m-1 hi").await;
            conn.send(answer).await;
        }
    };
    let ((), result) = tokio::join!(script, publish(&client, DEADLINE));
    assert!(result.is_ok());
}

#[tokio::test]
async fn at_the_deadline_a_message_that_may_be_stored_is_unknown() {
    let (node, dead) = (FakeNode::start("n1").await, dead_node("n2"));
    let client = client(&[&node.spec, &dead.spec], options());
    let script = async {
        let mut conn = node.accept().await;
        let mut count = 0;
        while let Some(line) = conn.receive().await {
            assert_eq!(line, "PUB t --id m-1 hi");
            conn.send("ERR timeout_waiting_commit").await;
            count += 1;
        }
        count
    };
    let call = async {
        let result = publish(&client, Duration::from_millis(150)).await;
        drop(client);
        result
    };
    let (count, result) = tokio::join!(script, call);
    assert_eq!(
        result,
        Err(PublishError::Unknown(
            "n1: not committed in time; n2: cannot be reached".to_owned()
        ))
    );
    assert!(count > 1, "there were retries");
}

/// The error must start with the live node's answer, even if a dead node was asked last.
#[tokio::test]
async fn without_a_leader_the_error_starts_with_the_live_nodes_answer() {
    let (node, a, b) = (FakeNode::start("n1").await, dead_node("n2"), dead_node("n3"));
    let client = client(&[&node.spec, &a.spec, &b.spec], options());
    let script = async {
        let mut conn = node.accept().await;
        while conn.receive().await.is_some() {
            conn.send("ERR not_leader").await;
        }
    };
    let call = async {
        let result = publish(&client, Duration::from_millis(150)).await;
        drop(client);
        result
    };
    let ((), result) = tokio::join!(script, call);
    let reason = "n1: no leader is known; n2, n3: cannot be reached".to_owned();
    assert_eq!(result, Err(PublishError::Unavailable(reason)));
}

#[tokio::test]
async fn at_the_deadline_a_message_that_was_never_sent_is_unavailable() {
    let (a, b) = (dead_node("n1"), dead_node("n2"));
    let result = publish(
        &client(&[&a.spec, &b.spec], options()),
        Duration::from_millis(100),
    )
    .await;
    let Err(PublishError::Unavailable(reason)) = result else {
        panic!("{result:?}")
    };
    let said = |port: u16| format!("cannot connect to 127.0.0.1:{port}: ");
    assert!(
        reason.contains(&said(a.spec.port)) && reason.contains(&said(b.spec.port)),
        "{reason}"
    );
}

#[tokio::test]
async fn an_invalid_message_is_not_retried() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let script = async {
        let mut conn = node.accept().await;
        for answer in ["ERR id_conflict m-1", "ERR usage: no such thing"] {
            conn.expect("PUB t --id m-1 hi").await;
            conn.send(answer).await;
        }
    };
    let calls = async {
        let id = "m-1".to_owned();
        assert_eq!(
            publish(&client, DEADLINE).await,
            Err(PublishError::IdConflict { id })
        );
        let text = "ERR usage: no such thing".to_owned();
        assert_eq!(
            publish(&client, DEADLINE).await,
            Err(PublishError::Rejected(text))
        );
    };
    tokio::join!(script, calls);
}

#[tokio::test]
async fn a_text_that_does_not_fit_a_line_is_not_sent() {
    let client = client(&[&dead_node("n1").spec], options());
    for (topic, text, id) in [
        ("t", "a\nPUB t b", None),
        ("t x", "a", None),
        ("t", "a", Some("m 1")),
        ("t", "  ", None),
        ("", "a", None),
    ] {
        let result = client.publish(topic, text, id.map(str::to_owned), DEADLINE).await;
        assert!(
            matches!(result, Err(PublishError::Rejected(_))),
            "{topic:?} {text:?} {id:?}: {result:?}"
        );
    }
}

#[tokio::test]
async fn an_unexpected_answer_is_not_taken_for_a_result() {
    let (first, second) = (FakeNode::start("n1").await, FakeNode::start("n2").await);
    let client = client(&[&first.spec, &second.spec], options());
    let script = async {
        let mut conn = first.accept().await;
        conn.expect("PUB t --id m-1 hi").await;
        conn.send("OK published another 1 1").await;
        let mut conn = second.accept().await;
        conn.expect("PUB t --id m-1 hi").await;
        conn.send("OK duplicate m-1").await;
    };
    let ((), result) = tokio::join!(script, publish(&client, DEADLINE));
    assert!(result.is_ok());
}

#[tokio::test]
async fn the_client_reconnects_to_a_restarted_node() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let script = async {
        for _ in 0..3 {
            let mut conn = node.accept().await;
            conn.expect("PUB t --id m-1 hi").await;
            conn.send("OK published m-1 1 1").await;
        }
    };
    let calls = async {
        for _ in 0..3 {
            assert!(publish(&client, DEADLINE).await.is_ok());
        }
    };
    tokio::join!(script, calls);
}

#[tokio::test]
async fn dropping_the_client_closes_its_connections() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let script = async {
        let mut conn = node.accept().await;
        conn.expect("PUB t --id m-1 hi").await;
        conn.send("OK published m-1 1 1").await;
        conn.expect_end().await;
    };
    let call = async {
        assert!(publish(&client, DEADLINE).await.is_ok());
        drop(client);
    };
    tokio::join!(script, call);
}

/// `id_expired` means only that this attempt did not store the message. An earlier, unanswered attempt might have
/// stored it, so the result is unknown.
#[tokio::test]
async fn an_expired_id_after_an_attempt_without_an_answer_is_unknown() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let script = async {
        let mut conn = node.accept().await;
        for answer in [
            "ERR id_expired m-1",
            "ERR timeout_waiting_commit",
            "ERR id_expired m-1",
        ] {
            conn.expect("PUB t --id m-1 hi").await;
            conn.send(answer).await;
        }
    };
    let calls = async {
        let id = "m-1".to_owned();
        assert_eq!(
            publish(&client, DEADLINE).await,
            Err(PublishError::IdExpired { id })
        );
        let reason = "ERR id_expired m-1".to_owned();
        assert_eq!(
            publish(&client, DEADLINE).await,
            Err(PublishError::Unknown(reason))
        );
    };
    tokio::join!(script, calls);
}
