//! Publishing in order, with scripted nodes.

use std::time::Duration;

use wiber_client::{Message, PublishError};

use crate::support::{DEADLINE, FakeNode, client, dead_node, options, within_timeout};

fn messages(numbers: impl IntoIterator<Item = u32>) -> Vec<Message> {
    let message = |number| Message {
        id: format!("m-{number}"),
        text: format!("text {number}"),
        ..Message::default()
    };
    numbers.into_iter().map(message).collect()
}

fn pub_line(number: u32) -> String {
    format!("PUB t --id m-{number} text {number}")
}

#[tokio::test]
async fn messages_are_sent_in_batches_after_the_first_is_stored() {
    let node = FakeNode::start("n1").await;
    let mut publisher = client(&[&node.spec], options())
        .publish_in_order("t")
        .expect("a topic");
    let script = async {
        let mut conn = node.accept().await;
        conn.expect(&pub_line(1)).await;
        conn.send("OK published m-1 1 1").await;
        for number in 2..=4 {
            conn.expect(&pub_line(number)).await;
        }
        for number in 2..=4 {
            conn.send(&format!("OK published m-{number} {number} {number}"))
                .await;
        }
        // The first call waited until its first message was stored. The second call sends all its messages at once.
        conn.expect(&pub_line(5)).await;
        conn.expect(&pub_line(6)).await;
        conn.send("OK published m-5 5 5\nOK published m-6 6 6").await;
    };
    let call = async {
        for numbers in [1..=4, 5..=6] {
            let count = numbers.clone().count();
            let results = within_timeout(publisher.publish(&messages(numbers), DEADLINE)).await;
            assert_eq!(results.len(), count);
            assert!(results.iter().all(Result::is_ok), "{results:?}");
        }
    };
    tokio::join!(script, call);
}

#[tokio::test]
async fn lost_messages_are_sent_again_in_order_starting_with_a_single_one() {
    let (first, second) = (FakeNode::start("n1").await, FakeNode::start("n2").await);
    let client = client(&[&first.spec, &second.spec], options());
    let mut publisher = client.publish_in_order("t").expect("a topic");
    let script = async {
        let mut conn = first.accept().await;
        conn.expect(&pub_line(1)).await;
        conn.send("OK published m-1 1 1").await;
        for number in 2..=5 {
            conn.expect(&pub_line(number)).await;
        }
        conn.send("OK published m-2 2 2").await;
        drop(conn);
        let mut conn = second.accept().await;
        conn.expect(&pub_line(3)).await;
        conn.send("ERR not_leader").await;
        let mut talk_again = first.accept().await;
        talk_again.expect(&pub_line(3)).await;
        talk_again.send("OK duplicate m-3").await;
        talk_again.expect(&pub_line(4)).await;
        talk_again.expect(&pub_line(5)).await;
        talk_again.send("OK duplicate m-4\nOK published m-5 5 5").await;
        conn
    };
    let call = async {
        let results = within_timeout(publisher.publish(&messages(1..=5), DEADLINE)).await;
        let duplicates: Vec<bool> = results
            .into_iter()
            .map(|result| result.expect("published").duplicate)
            .collect();
        assert_eq!(duplicates, [false, false, true, true, false]);
    };
    let (mut refused, ()) = tokio::join!(script, call);
    drop((publisher, client));
    refused.expect_end().await;
}

#[tokio::test]
async fn a_rejected_message_does_not_stop_the_others() {
    let node = FakeNode::start("n1").await;
    let mut publisher = client(&[&node.spec], options())
        .publish_in_order("t")
        .expect("a topic");
    let mut messages = messages(1..=3);
    messages[1].text = "a\nPUB t b".to_owned();
    let script = async {
        let mut conn = node.accept().await;
        conn.expect(&pub_line(1)).await;
        conn.send("ERR id_conflict m-1").await;
        conn.expect(&pub_line(3)).await;
        conn.send("OK published m-3 1 1").await;
    };
    let call = async {
        let results = within_timeout(publisher.publish(&messages, DEADLINE)).await;
        let id = "m-1".to_owned();
        assert_eq!(results[0], Err(PublishError::IdConflict { id }));
        assert!(
            matches!(results[1], Err(PublishError::Rejected(_))),
            "{results:?}"
        );
        assert!(results[2].is_ok(), "{results:?}");
    };
    tokio::join!(script, call);
}

/// `id_expired` usually means that the message was not stored. But an earlier attempt that got no answer might have
/// stored it. In that case the result is unknown.
#[tokio::test]
async fn an_expired_id_is_final_and_its_result_is_unknown_only_after_an_attempt_without_an_answer() {
    let node = FakeNode::start("n1").await;
    let mut publisher = client(&[&node.spec], options())
        .publish_in_order("t")
        .expect("a topic");
    let script = async {
        let mut conn = node.accept().await;
        conn.expect(&pub_line(1)).await;
        conn.send("ERR id_expired m-1").await;
        conn.expect(&pub_line(2)).await;
        conn.send("ERR timeout_waiting_commit").await;
        conn.expect(&pub_line(2)).await;
        conn.send("ERR id_expired m-2").await;
        // The messages after a message with an expired id are still published.
        conn.expect(&pub_line(3)).await;
        conn.send("OK published m-3 1 1").await;
    };
    let messages = messages(1..=3);
    let ((), results) = tokio::join!(script, within_timeout(publisher.publish(&messages, DEADLINE)));
    let id = "m-1".to_owned();
    assert_eq!(results[0], Err(PublishError::IdExpired { id }));
    let reason = "n1: not committed in time".to_owned();
    assert_eq!(results[1], Err(PublishError::Unknown(reason)));
    assert_eq!(results[2].as_ref().map(|stored| stored.offset), Ok(Some(1)));
}

#[tokio::test]
async fn at_the_timeout_sent_messages_are_unknown_and_the_others_unavailable() {
    let (node, dead) = (FakeNode::start("n1").await, dead_node("n2"));
    let client = client(&[&node.spec, &dead.spec], options());
    let mut publisher = client.publish_in_order("t").expect("a topic");
    let script = async {
        let mut conn = node.accept().await;
        while let Some(heard) = conn.receive().await {
            assert_eq!(heard, pub_line(1), "nothing goes out past what is unknown");
            conn.send("ERR timeout_waiting_commit").await;
        }
    };
    let call = async {
        let results = within_timeout(publisher.publish(&messages(1..=2), Duration::from_millis(150))).await;
        let reason = || "n1: not committed in time; n2: cannot be reached".to_owned();
        assert_eq!(results[0], Err(PublishError::Unknown(reason())));
        assert_eq!(results[1], Err(PublishError::Unavailable(reason())));
        drop((publisher, client));
    };
    tokio::join!(script, call);
}

#[tokio::test]
async fn an_unknown_result_keeps_its_reason_if_other_messages_of_the_batch_succeed() {
    let (first, second) = (FakeNode::start("n1").await, FakeNode::start("n2").await);
    let client = client(&[&first.spec, &second.spec], options());
    let mut publisher = client.publish_in_order("t").expect("a topic");
    let script = async {
        let mut conn = first.accept().await;
        conn.expect(&pub_line(1)).await;
        conn.send("OK published m-1 1 1").await;
        conn.expect(&pub_line(2)).await;
        conn.expect(&pub_line(3)).await;
        drop((conn, first));
        let mut conn = second.accept().await;
        conn.expect(&pub_line(2)).await;
        conn.send("OK duplicate m-2 2").await;
        while let Some(heard) = conn.receive().await {
            assert_eq!(heard, pub_line(3));
            conn.send("ERR not_leader").await;
        }
    };
    let call = async {
        let results = within_timeout(publisher.publish(&messages(1..=3), Duration::from_millis(150))).await;
        assert!(results[..2].iter().all(Result::is_ok), "{results:?}");
        let Err(PublishError::Unknown(reason)) = &results[2] else {
            panic!("{results:?}")
        };
        assert!(
            reason.starts_with("n1: the node closed the connection, then cannot connect to ")
                && reason.ends_with("; n2: no leader is known"),
            "{reason}"
        );
        drop((publisher, client));
    };
    tokio::join!(script, call);
}

#[tokio::test]
async fn messages_with_and_without_headers_can_be_mixed() {
    let node = FakeNode::start("n1").await;
    let mut publisher = client(&[&node.spec], options())
        .publish_in_order("t")
        .expect("a topic");
    let with_header = Message {
        headers: vec![("kind".to_owned(), "a b".to_owned())],
        ..messages([2]).remove(0)
    };
    let all = [messages([1]), vec![with_header], messages([3])].concat();
    let script = async {
        let mut conn = node.accept().await;
        conn.expect(&pub_line(1)).await;
        conn.send("OK published m-1 1 1").await;
        conn.expect("PUBLISH t 6 --id m-2 --header kind=a%20b").await;
        conn.expect("text 2").await;
        conn.expect(&pub_line(3)).await;
        conn.send("OK published m-2 2 2\nOK published m-3 3 3").await;
    };
    let ((), results) = tokio::join!(script, within_timeout(publisher.publish(&all, DEADLINE)));
    let offsets: Vec<_> = results
        .into_iter()
        .map(|result| result.expect("published").offset)
        .collect();
    assert_eq!(offsets, [Some(1), Some(2), Some(3)]);
}
