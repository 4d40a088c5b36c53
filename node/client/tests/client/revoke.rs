//! Tests that the client revokes the old connection before it retries a change. Otherwise the first attempt could still
//! arrive over that connection.

use std::time::Duration;

use wiber_client::{ClientOptions, GroupOptions, WorkError};
use wiber_protocol::revocation::REVOKED_REASON;

use crate::support::{FakeNode, NodeConnection, client, options};

const PAUSE_COMMAND: &str = "PAUSE t g";

async fn two_nodes() -> [FakeNode; 2] {
    let nodes = [FakeNode::start("n1").await, FakeNode::start("n2").await];
    nodes.iter().for_each(FakeNode::show_revocations);
    nodes
}

/// Accepts a connection, expects that it first revokes the connection called `name`, and confirms the revocation.
async fn accept_revocation(node: &FakeNode, name: &str) -> NodeConnection {
    let mut conn = node.accept().await;
    conn.expect(&format!("REVOKE {name}")).await;
    conn.send("OK revoked true").await;
    conn
}

#[tokio::test]
async fn a_change_is_repeated_only_after_its_first_connection_is_revoked() {
    for failure in ["silence", "ERR timeout_waiting_commit", "end"] {
        let [first, second] = two_nodes().await;
        let options = ClientOptions {
            attempt_timeout: Duration::from_secs(3),
            ..options()
        };
        let group = client(&[&first.spec, &second.spec], options).group("t", "g");
        let nodes = async {
            let mut lost = first.accept().await;
            lost.expect(PAUSE_COMMAND).await;
            let name = lost.name.clone();
            match failure {
                "silence" => {}
                "end" => drop(lost),
                line => lost.send(line).await,
            }
            let mut conn = accept_revocation(&second, &name).await;
            conn.expect(PAUSE_COMMAND).await;
            conn.send("OK paused true").await;
        };
        assert_eq!(tokio::join!(group.pause(), nodes).0, Ok(()), "{failure}");
    }
}

#[tokio::test]
async fn a_change_is_not_repeated_while_the_revocation_fails() {
    let [node, _] = two_nodes().await;
    let group = client(&[&node.spec], options()).group("t", "g");
    let group = group.deadline(Duration::from_secs(3));
    let refusing = async {
        let mut conn = node.accept().await;
        conn.expect(PAUSE_COMMAND).await;
        conn.send("ERR timeout_waiting_commit").await;
        loop {
            conn.expect(&format!("REVOKE {}", conn.name)).await;
            conn.send("ERR not_leader").await;
        }
    };
    tokio::select! {
        result = group.pause() => assert!(matches!(result, Err(WorkError::Unknown(_))), "{result:?}"),
        () = refusing => {}
    }
}

#[tokio::test]
async fn a_revoked_connection_is_replaced_and_its_call_goes_on() {
    let [node, _] = two_nodes().await;
    let group = client(&[&node.spec], options()).group("t", "g");
    let answering = async {
        let mut revoked = node.accept().await;
        revoked.expect(PAUSE_COMMAND).await;
        revoked.send(&format!("ERR unavailable {REVOKED_REASON}")).await;
        revoked.expect_end().await;
        let mut conn = node.accept().await;
        assert_ne!(conn.name, revoked.name);
        conn.expect(PAUSE_COMMAND).await;
        conn.send("OK paused true").await;
    };
    assert_eq!(tokio::join!(group.pause(), answering).0, Ok(()));
}

#[tokio::test]
async fn a_lost_pull_and_a_lost_join_are_revoked() {
    let [first, second] = two_nodes().await;
    let lose = async |verb: &str| {
        let mut lost = first.accept().await;
        assert!(lost.receive().await.is_some_and(|line| line.starts_with(verb)));
        lost.name
    };
    let group = client(&[&first.spec, &second.spec], options()).group("t", "g");
    let nodes = async {
        let _link = accept_revocation(&second, &lose("PULL t g").await).await;
        let mut conn = second.accept().await;
        conn.receive().await;
        conn.send("OK pulled 0").await;
    };
    assert_eq!(
        tokio::join!(group.pull(1, Duration::ZERO), nodes).0,
        Ok(Vec::new())
    );

    let client = client(&[&first.spec, &second.spec], options());
    let _member = client.join("t", "g", GroupOptions::default());
    accept_revocation(&second, &lose("SUBSCRIBE t --group g").await).await;
}
