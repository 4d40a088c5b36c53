//! Publishing binary messages with headers and expected offsets, with scripted nodes.

mod topics;

use wiber_client::{Publish, PublishError};

use crate::support::{DEADLINE, FakeNode, client, options, within_timeout};

fn message() -> Publish {
    Publish::new("t", "hi").id("m-1").deadline(DEADLINE)
}

#[tokio::test]
async fn a_body_follows_its_line_and_each_rejection_is_an_error_of_its_own() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let id = || "m-1".to_owned();
    let conflict = PublishError::IdConflict { id: id() };
    let expired = PublishError::IdExpired { id: id() };
    let answers = [
        ("ERR offset_mismatch 9", PublishError::OffsetMismatch { end: 9 }),
        ("ERR too_large 1", PublishError::TooLarge { max_bytes: 1 }),
        ("ERR too_many_topics 2", PublishError::TooManyTopics { max: 2 }),
        ("ERR id_conflict m-1", conflict),
        ("ERR id_expired m-1", expired),
    ];
    let script = async {
        let mut conn = node.accept().await;
        let lines = answers.iter().map(|(line, _)| *line);
        for answer in lines.chain(["OK duplicate m-1 7"]) {
            conn.expect("PUBLISH t 2 --id m-1 --header a=%25 --expect 7")
                .await;
            conn.expect("hi").await;
            conn.send(answer).await;
        }
    };
    let calls = async {
        let message = message().header("a", "%").expect(7);
        for (_, error) in &answers {
            assert_eq!(within_timeout(client.send(&message)).await.as_ref(), Err(error));
        }
        let stored = within_timeout(client.send(&message)).await.expect("published");
        assert_eq!((stored.offset, stored.duplicate), (Some(7), true));
    };
    tokio::join!(script, calls);
}

/// If an attempt got no answer, an offset mismatch on the retry is not final: the first attempt could still arrive and
/// succeed. So the client keeps retrying until the topic is past the expected offset.
#[tokio::test]
async fn an_offset_mismatch_after_an_attempt_without_an_answer_is_final_only_beyond_the_expected_offset() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let script = async {
        let mut conn = node.accept().await;
        for answers in [
            &["ERR timeout_waiting_commit", "ERR offset_mismatch 9"][..],
            &[
                "ERR timeout_waiting_commit",
                "ERR offset_mismatch 6",
                "OK duplicate m-1 8",
            ],
        ] {
            for answer in answers {
                conn.expect("PUBLISH t 2 --id m-1 --expect 7").await;
                conn.expect("hi").await;
                conn.send(answer).await;
            }
        }
    };
    let calls = async {
        let message = message().expect(7);
        let mismatch = PublishError::OffsetMismatch { end: 9 };
        assert_eq!(within_timeout(client.send(&message)).await, Err(mismatch));
        assert_eq!(
            within_timeout(client.send(&message))
                .await
                .expect("published")
                .offset,
            Some(8)
        );
    };
    tokio::join!(script, calls);
}

/// A client that reaches a node through a forwarded port learns the members' addresses from that node. A learned
/// address like `127.0.0.1:…` points to the client's own machine, where a node of another cluster might listen.
#[tokio::test]
async fn a_learned_address_of_another_cluster_is_not_used() {
    let (given, stranger) = (FakeNode::start("n1").await, FakeNode::start("n2").await);
    let address = format!("127.0.0.1:{}", given.spec.port);
    let members = |cluster| format!("OK nodes {cluster} n2=127.0.0.1:{}", stranger.spec.port);
    given.greet_with(&members("far"));
    stranger.greet_with(&members("near"));
    let (client, ()) = tokio::join!(wiber_client::Client::connect_with(address, options()), async {
        let mut conn = given.accept().await;
        conn.expect("NODES").await;
        conn.send(&members("far")).await;
    });
    drop((given, stranger));
    let error = client.unwrap().topics(None).await.unwrap_err().to_string();
    assert!(!error.contains("n2"), "{error}");
}

#[tokio::test]
async fn a_client_connects_to_a_starting_node_but_not_to_an_http_port() {
    for (answer, is_node) in [
        ("ERR unavailable starting", true),
        ("HTTP/1.1 400 Bad Request", false),
    ] {
        let node = FakeNode::start("n1").await;
        let address = format!("127.0.0.1:{}", node.spec.port);
        node.greet_with(answer);
        let client = wiber_client::Client::connect_with(address, options()).await;
        assert_eq!(client.is_ok(), is_node, "{answer}");
    }
}
