//! Requests and replies, with scripted nodes.

use std::{sync::Mutex, time::Duration};

use tokio::sync::Notify;
use wiber_client::{GroupOptions, RecordDetails, ReplyError, RequestError, ServeError};

use crate::support::{
    DEADLINE, FakeNode, NodeConnection, client, dead_node, options, record, within_timeout,
};

fn record_with_headers(topic: &str, offset: u64, headers: &[(&str, &str)]) -> String {
    let headers: Vec<String> = headers
        .iter()
        .map(|(key, value)| format!(r#""{key}":"{value}""#))
        .collect();
    record(topic, offset).replace(
        "\"text\"",
        &format!(r#""headers":{{{}}},"text""#, headers.join(",")),
    )
}

/// Receives a request. Returns its inbox and its id.
async fn receive_request(conn: &mut NodeConnection) -> (String, String) {
    let line = conn.receive().await.expect("a request");
    let words: Vec<&str> = line.split(' ').collect();
    let (inbox, id) = (words[6], words[8]);
    let inbox = inbox.strip_prefix("reply-to=").expect(&line);
    let id = id.strip_prefix("correlation-id=").expect(&line);
    assert_eq!(&words[..5], ["PUBLISH", "t", "2", "--id", id]);
    conn.expect("hi").await;
    (inbox.to_owned(), id.to_owned())
}

#[tokio::test]
async fn a_reply_is_recognised_by_its_correlation_id() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let script = async {
        let mut inbox = node.accept().await;
        let line = inbox.receive().await.expect("the inbox");
        let topic = line.strip_prefix("SUBSCRIBE ").expect(&line).to_owned();
        assert!(topic.len() == 9 && topic.starts_with("_inbox."), "{topic}");
        let asked_too_soon = tokio::time::timeout(Duration::from_millis(50), node.accept());
        assert!(
            asked_too_soon.await.is_err(),
            "the request was sent before the inbox was ready"
        );
        inbox.send(&format!("OK subscribed {topic} 5")).await;
        let mut conn = node.accept().await;
        let (reply_to, id) = receive_request(&mut conn).await;
        assert_eq!(reply_to, topic);
        inbox.send(&record(&topic, 5)).await;
        let other = record_with_headers(&topic, 6, &[("correlation-id", "another's")]);
        inbox.send(&other).await;
        // The reply may arrive before the request is acknowledged.
        inbox
            .send(&record_with_headers(&topic, 7, &[("correlation-id", &id)]))
            .await;
        let (_, id) = receive_request(&mut conn).await;
        // Close the connection where the client waits for the reply.
        drop(inbox);
        let mut inbox = node.accept().await;
        inbox.expect(&format!("SUBSCRIBE {topic} --from 8")).await;
        inbox.send(&format!("OK subscribed {topic} 8")).await;
        let reply = record_with_headers(&topic, 8, &[("correlation-id", &id)]);
        inbox.send(&reply).await;
        receive_request(&mut conn).await;
        conn
    };
    let calls = async {
        for offset in [7, 8] {
            let reply = within_timeout(client.request("t", "hi", DEADLINE))
                .await
                .expect("a reply");
            assert_eq!(reply.offset, offset);
        }
        let late = client.request("t", "hi", Duration::from_millis(200));
        assert_eq!(within_timeout(late).await, Err(RequestError::NoReply));
    };
    tokio::join!(script, calls);
}

/// Regression: after the cluster was replaced by an empty one, the client received no more replies.
#[tokio::test]
async fn replies_arrive_after_the_cluster_was_replaced_by_an_empty_one() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let script = async {
        let mut inbox = node.accept().await;
        let line = inbox.receive().await.expect("the inbox");
        let topic = line.strip_prefix("SUBSCRIBE ").expect(&line).to_owned();
        inbox.send(&format!("OK subscribed {topic} 8")).await;
        let mut conn = node.accept().await;
        let (_, id) = receive_request(&mut conn).await;
        drop(inbox);
        let mut inbox = node.accept().await;
        inbox.expect(&format!("SUBSCRIBE {topic} --from 8")).await;
        inbox.send(&format!("OK subscribed {topic} 8")).await;
        let mut reads = node.accept().await;
        reads.expect(&format!("READ {topic} --last 1 --strong")).await;
        // The new cluster has no leader yet, so the client asks again.
        reads.send("ERR not_leader").await;
        reads.expect(&format!("READ {topic} --last 1 --strong")).await;
        reads.send(&record(&topic, 1)).await;
        reads.send("OK read_end 1 1 strong 2").await;
        inbox.expect_end().await;
        let mut inbox = node.accept().await;
        inbox.expect(&format!("SUBSCRIBE {topic} --start")).await;
        inbox
            .send(&format!("OK subscribed {topic} 1\n{}", record(&topic, 1)))
            .await;
        let reply = record_with_headers(&topic, 2, &[("correlation-id", &id)]);
        inbox.send(&reply).await;
        (inbox, conn)
    };
    let call = async {
        let reply = within_timeout(client.request("t", "hi", DEADLINE))
            .await
            .expect("a reply");
        assert_eq!(reply.offset, 2);
    };
    tokio::join!(script, call);
}

#[tokio::test]
async fn without_an_inbox_the_request_is_not_published() {
    let dead = dead_node("n1");
    let client = client(&[&dead.spec], options());
    let asked = client.request("t", "hi", Duration::from_millis(200));
    let Err(RequestError::NoInbox(reason)) = within_timeout(asked).await else {
        panic!("there is no node")
    };
    assert!(reason.contains("cannot connect"), "{reason}");
    let no_request = client.reply(&RecordDetails::default(), "hi").await;
    assert_eq!(no_request, Err(ReplyError::NoRequest));
}

#[tokio::test]
async fn dropping_the_client_closes_its_inbox() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let script = async {
        let mut inbox = node.accept().await;
        let line = inbox.receive().await.expect("the inbox");
        let topic = line.strip_prefix("SUBSCRIBE ").expect(&line);
        inbox.send(&format!("OK subscribed {topic} 5")).await;
        let mut conn = node.accept().await;
        receive_request(&mut conn).await;
        inbox.expect_end().await;
    };
    let call = async {
        let asked = client.request("t", "hi", Duration::from_millis(200));
        assert_eq!(within_timeout(asked).await, Err(RequestError::NoReply));
        drop(client);
    };
    tokio::join!(script, call);
}

#[tokio::test]
async fn a_request_is_acknowledged_when_its_reply_is_stored() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let script = async {
        let mut member = node.accept().await;
        member.expect("SUBSCRIBE t --group g").await;
        member.send("OK subscribed t group g").await;
        let headers = [("reply-to", "_inbox.07"), ("correlation-id", "c-1")];
        let request = record_with_headers("t", 1, &headers);
        let delivered = |line: String| line.replace("\"text\":", r#""group":"g","delivery":1,"text":"#);
        member.send(&delivered(request)).await;
        let mut conn = node.accept().await;
        let line = conn.receive().await.expect("a reply");
        let (start, end) = line.split_once(" --id ").expect(&line);
        assert_eq!(start, "PUBLISH _inbox.07 6");
        let (id, end) = end.split_once(' ').expect(&line);
        assert_eq!(end, "--header correlation-id=c-1");
        conn.expect("TEXT 1").await;
        conn.send(&format!("OK published {id} 1 1")).await;
        conn.expect("ACK t g 1").await;
        conn.send("OK acked t g 1").await;
        member.send(&delivered(record("t", 2))).await;
        conn.expect("ACK t g 2").await;
        conn.send("OK acked t g 2").await;
        member.send(&delivered(record("t", 3))).await;
        member.expect("NACK t g 3").await;
        member.send("OK nacked t g 3\nENDED t no_group").await;
    };
    let answer = async |request: RecordDetails| {
        let is_wanted = request.offset != 3;
        is_wanted.then(|| request.text.to_uppercase())
    };
    let ((), ended) = tokio::join!(script, client.serve("t", "g", GroupOptions::new(), answer));
    let reason = "n1: the group was deleted".to_owned();
    assert_eq!(ended, Err(ServeError::Ended(reason)));
}

/// Regression: one slow answer delayed all other requests.
#[tokio::test]
async fn answers_are_computed_concurrently_up_to_max_in_flight() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let may_end = [const { Notify::const_new() }; 3];
    let begun = Mutex::new(Vec::new());
    let begun_offsets = || begun.lock().expect("no panic").clone();
    let at = |offset: u64| usize::try_from(offset - 1).expect("it is small");
    let script = async {
        let mut member = node.accept().await;
        member.expect("SUBSCRIBE t --group g --max-in-flight 2").await;
        member.send("OK subscribed t group g").await;
        // The node sends three records although `--max-in-flight` is 2. This can happen after a reconnect.
        for offset in 1..=3 {
            let line = record("t", offset).replace("\"text\":", r#""group":"g","delivery":1,"text":"#);
            member.send(&line).await;
        }
        may_end[at(2)].notify_one();
        let mut conn = node.accept().await;
        conn.expect("ACK t g 2").await;
        assert_eq!(begun_offsets(), [1, 2]);
        conn.send("OK acked t g 2").await;
        for offset in [3, 1] {
            may_end[at(offset)].notify_one();
            conn.expect(&format!("ACK t g {offset}")).await;
            conn.send(&format!("OK acked t g {offset}")).await;
        }
        member.send("ENDED t no_group").await;
    };
    let answer = async |request: RecordDetails| {
        begun.lock().expect("no panic").push(request.offset);
        may_end[at(request.offset)].notified().await;
        Some("done")
    };
    let options = GroupOptions::new().max_in_flight(2);
    let ((), ended) = tokio::join!(script, client.serve("t", "g", options, answer));
    assert!(matches!(ended, Err(ServeError::Ended(_))), "{ended:?}");
}

/// Regression: `serve` stopped when a request's `reply-to` header named a topic that refused the reply.
#[tokio::test]
async fn a_reply_that_its_topic_refuses_does_not_end_the_service() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let script = async {
        let mut member = node.accept().await;
        member.expect("SUBSCRIBE t --group g").await;
        member.send("OK subscribed t group g").await;
        let request = record_with_headers("t", 1, &[("reply-to", "closed"), ("correlation-id", "c-1")])
            .replace("\"text\":", r#""group":"g","delivery":1,"text":"#);
        member.send(&request).await;
        let mut conn = node.accept().await;
        for (refusal, next) in [
            ("ERR forbidden: no right to publish", request.as_str()),
            ("ERR topic_full closed", "ENDED t no_group"),
        ] {
            conn.receive().await.expect("a reply");
            conn.expect("done").await;
            conn.send(refusal).await;
            member.expect("NACK t g 1").await;
            member.send(next).await;
        }
    };
    let served = client.serve("t", "g", GroupOptions::new(), async |_| Some("done"));
    let ((), ended) = tokio::join!(script, served);
    assert!(matches!(ended, Err(ServeError::Ended(_))), "{ended:?}");
}
