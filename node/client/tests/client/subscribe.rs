//! Subscriptions, with scripted nodes.

use std::time::Duration;

use wiber_client::{ClientOptions, Subscribe, SubscribeStart, Subscription, SubscriptionEvent};

use crate::support::{FakeNode, client, dead_node, options, record, within_timeout};

async fn expect_connected(subscription: &mut Subscription, node: &str, next_offset: u64) {
    let node = node.to_owned();
    assert_eq!(
        within_timeout(subscription.next()).await,
        SubscriptionEvent::Connected { node, next_offset }
    );
}

async fn expect_record(subscription: &mut Subscription, offset: u64) {
    let event = within_timeout(subscription.next()).await;
    let SubscriptionEvent::Record(record) = event else {
        panic!("{event:?} instead of record {offset}")
    };
    assert_eq!((record.offset, record.text), (offset, format!("text {offset}")));
}

async fn expect_disconnected(subscription: &mut Subscription, words: &str) {
    let event = within_timeout(subscription.next()).await;
    let SubscriptionEvent::Disconnected { reason } = event else {
        panic!("{event:?} instead of a lost connection")
    };
    assert!(reason.contains(words), "`{words}` is not in `{reason}`");
}

#[tokio::test]
async fn after_a_lost_connection_another_node_continues_at_the_next_offset() {
    let (first, second) = (FakeNode::start("n1").await, FakeNode::start("n2").await);
    let client = client(&[&first.spec, &second.spec], options());
    let mut subscription = client.subscribe("t", None).expect("a topic");
    let script = async {
        let mut conn = first.accept().await;
        conn.expect("SUBSCRIBE t").await;
        conn.send(&format!(
            "OK subscribed t 5\n{}\n{}",
            record("t", 5),
            record("t", 6)
        ))
        .await;
        drop(conn);
        let mut conn = second.accept().await;
        conn.expect("SUBSCRIBE t --from 7").await;
        conn.send(&format!("OK subscribed t 7\n{}", record("t", 7))).await;
        conn
    };
    let events = async {
        expect_connected(&mut subscription, "n1", 5).await;
        expect_record(&mut subscription, 5).await;
        expect_record(&mut subscription, 6).await;
        expect_disconnected(&mut subscription, "n1: the node closed the connection").await;
        expect_connected(&mut subscription, "n2", 7).await;
        expect_record(&mut subscription, 7).await;
    };
    let (mut conn, ()) = tokio::join!(script, events);
    drop(subscription);
    conn.expect_end().await;
}

#[tokio::test]
async fn an_older_record_or_a_repeat_is_never_delivered() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let mut subscription = client.subscribe("t", Some(0)).expect("a topic");
    let script = async {
        for (expected, sent) in [
            ("SUBSCRIBE t --from 1", vec![record("t", 1), record("t", 0)]),
            ("SUBSCRIBE t --from 2", vec![record("t", 2), record("t", 2)]),
            ("SUBSCRIBE t --from 3", vec![record("u", 3)]),
            ("SUBSCRIBE t --from 3", vec!["RECORD {}".to_owned()]),
            ("SUBSCRIBE t --from 3", vec![record("t", 3)]),
        ] {
            let mut conn = node.accept().await;
            conn.expect(expected).await;
            let next = expected.rsplit(' ').next().expect("an offset");
            conn.send(&format!("OK subscribed t {next}\n{}", sent.join("\n")))
                .await;
        }
    };
    let events = async {
        expect_connected(&mut subscription, "n1", 1).await;
        expect_record(&mut subscription, 1).await;
        expect_disconnected(
            &mut subscription,
            "offset 0 of `t` (Lamport 0) instead of offset 2",
        )
        .await;
        expect_connected(&mut subscription, "n1", 2).await;
        expect_record(&mut subscription, 2).await;
        expect_disconnected(
            &mut subscription,
            "offset 2 of `t` (Lamport 2) instead of offset 3",
        )
        .await;
        expect_connected(&mut subscription, "n1", 3).await;
        expect_disconnected(&mut subscription, "offset 3 of `u`").await;
        expect_connected(&mut subscription, "n1", 3).await;
        expect_disconnected(&mut subscription, "JSON").await;
        expect_connected(&mut subscription, "n1", 3).await;
        expect_record(&mut subscription, 3).await;
    };
    tokio::join!(script, events);
}

#[tokio::test]
async fn deleted_records_are_reported_and_skipped() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let mut subscription = client.subscribe("t", Some(3)).expect("a topic");
    let script = async {
        for answer in [
            "OK subscribed t 2",
            "OK subscribed t 4",
            "OK subscribed t",
            "ENDED t offset_out_of_range 2 9",
        ] {
            let mut conn = node.accept().await;
            conn.expect("SUBSCRIBE t --from 3").await;
            conn.send(answer).await;
            conn.expect_end().await;
        }
        let mut conn = node.accept().await;
        conn.expect("SUBSCRIBE t --from 3").await;
        conn.send("ENDED t offset_out_of_range 100 120").await;
        conn.expect("SUBSCRIBE t --from 100").await;
        conn.send(&format!("OK subscribed t 100\n{}", record("t", 100)))
            .await;
        conn.send("LAG t 5000\nENDED t offset_out_of_range 200 220").await;
        conn.expect("SUBSCRIBE t --from 200").await;
        conn.send(&format!("OK subscribed t 200\n{}", record("t", 200)))
            .await;
    };
    let events = async {
        expect_disconnected(&mut subscription, "starts at offset 2 instead of offset 3").await;
        expect_disconnected(&mut subscription, "starts at offset 4 instead of offset 3").await;
        expect_disconnected(&mut subscription, "answered `OK subscribed t`").await;
        expect_disconnected(&mut subscription, "skipped from offset 3 back to").await;
        let skipped = |from, to| SubscriptionEvent::Skipped { from: Some(from), to };
        assert_eq!(within_timeout(subscription.next()).await, skipped(3, 100));
        expect_connected(&mut subscription, "n1", 100).await;
        expect_record(&mut subscription, 100).await;
        let lagging = SubscriptionEvent::Lagging { records: 5000 };
        assert_eq!(within_timeout(subscription.next()).await, lagging);
        assert_eq!(within_timeout(subscription.next()).await, skipped(101, 200));
        expect_connected(&mut subscription, "n1", 200).await;
        expect_record(&mut subscription, 200).await;
    };
    tokio::join!(script, events);
}

#[tokio::test]
async fn a_pattern_continues_after_the_last_lamport_time() {
    let (first, second) = (FakeNode::start("n1").await, FakeNode::start("n2").await);
    let client = client(&[&first.spec, &second.spec], options());
    let subscribe = Subscribe::new("a.*").start(SubscribeStart::Since(1_500_000));
    let mut subscription = client.subscribe_to(&subscribe).expect("a pattern");
    let script = async {
        let mut conn = first.accept().await;
        conn.expect("SUBSCRIBE a.* --since 1.500000").await;
        conn.send("OK subscribed a.* after 4").await;
        // Lamport times must increase. Here 8 follows 9, so the client closes the connection.
        conn.send(&[record("a.x", 7), record("a.y", 9), record("a.x", 8)].join("\n"))
            .await;
        conn.expect_end().await;
        let mut conn = second.accept().await;
        conn.expect("SUBSCRIBE a.* --after 9").await;
        conn.send(&format!("OK subscribed a.* after 9\n{}", record("b.x", 10)))
            .await;
        conn.expect_end().await;
        let mut conn = first.accept().await;
        conn.expect("SUBSCRIBE a.* --after 9").await;
        conn.send("ENDED a.* offset_out_of_range 20 30").await;
        conn.expect("SUBSCRIBE a.* --after 9 --kept").await;
        conn.send(&format!("OK subscribed a.* after 9\n{}", record("a.z", 21)))
            .await;
        conn.send("ENDED a.* offset_out_of_range 40 50").await;
        conn.expect("SUBSCRIBE a.* --after 21 --kept").await;
        conn.send(&format!("OK subscribed a.* after 21\n{}", record("a.kept", 25)))
            .await;
    };
    let after = |node: &str, logical_time| SubscriptionEvent::ConnectedAfter {
        node: node.to_owned(),
        logical_time,
    };
    let events = async {
        assert_eq!(within_timeout(subscription.next()).await, after("n1", 4));
        expect_record(&mut subscription, 7).await;
        expect_record(&mut subscription, 9).await;
        expect_disconnected(&mut subscription, "instead of a Lamport time above 9").await;
        assert_eq!(within_timeout(subscription.next()).await, after("n2", 9));
        expect_disconnected(&mut subscription, "`b.x` instead of `a.*`").await;
        let skipped = SubscriptionEvent::Skipped {
            from: Some(9),
            to: 20,
        };
        assert_eq!(within_timeout(subscription.next()).await, skipped);
        assert_eq!(within_timeout(subscription.next()).await, after("n1", 9));
        expect_record(&mut subscription, 21).await;
        let skipped = SubscriptionEvent::Skipped {
            from: Some(21),
            to: 40,
        };
        assert_eq!(within_timeout(subscription.next()).await, skipped);
        assert_eq!(within_timeout(subscription.next()).await, after("n1", 21));
        expect_record(&mut subscription, 25).await;
    };
    tokio::join!(script, events);
    let from_offset = Subscribe::new("a.*").start(SubscribeStart::From(1));
    assert!(client.subscribe_to(&from_offset).is_err());
}

#[tokio::test]
async fn held_back_records_survive_a_lost_connection() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let subscribe = Subscribe::new("a.*").order(Duration::from_millis(300));
    let mut subscription = client.subscribe_to(&subscribe).expect("a pattern");
    let at = |logical_time, secs: u64| {
        record("a.x", logical_time).replace("1729459200.123457", &format!("{secs}.000000"))
    };
    let script = async {
        let mut conn = node.accept().await;
        conn.expect("SUBSCRIBE a.*").await;
        conn.send(&format!("OK subscribed a.* after 1\n{}", at(2, 1000)))
            .await;
        // The client holds records back briefly to sort them. Record 3 is so much newer than record 2 that the client
        // stops holding record 2, and delivers it at once.
        conn.send(&at(3, 2000)).await;
        drop(conn);
        let mut conn = node.accept().await;
        conn.expect("SUBSCRIBE a.* --after 3").await;
        conn.send(&format!("OK subscribed a.* after 3\n{}", at(4, 1999)))
            .await;
        conn.send(&at(5, 1)).await;
        conn
    };
    let mut given = Vec::new();
    let events = async {
        while given.len() < 4 {
            if let SubscriptionEvent::Record(record) = within_timeout(subscription.next()).await {
                given.push((record.logical_time, record.late));
            }
        }
    };
    let (_talk, ()) = tokio::join!(script, events);
    assert_eq!(given[..1], [(2, false)]);
    let mut rest = given[1..].to_vec();
    rest.sort_unstable();
    assert_eq!(rest, [(3, false), (4, false), (5, true)]);
    let place = |logical_time| given.iter().position(|(found, _)| *found == logical_time);
    assert!(place(4) < place(3), "{given:?}");
}

#[tokio::test]
async fn a_subscription_changes_to_another_node_if_one_is_dead_or_rejects_it() {
    let (refusing, good) = (FakeNode::start("n2").await, FakeNode::start("n3").await);
    let client = client(&[&dead_node("n1").spec, &refusing.spec, &good.spec], options());
    let mut subscription = client.subscribe("t", None).expect("a topic");
    let script = async {
        let mut conn = refusing.accept().await;
        conn.expect("SUBSCRIBE t").await;
        conn.send("ERR unavailable still recovering").await;
        let mut conn = good.accept().await;
        conn.expect("SUBSCRIBE t").await;
        conn.send("OK subscribed t 1").await;
        conn
    };
    let events = async {
        expect_disconnected(&mut subscription, "n1: cannot connect").await;
        expect_disconnected(&mut subscription, "n2: still recovering").await;
        expect_connected(&mut subscription, "n3", 1).await;
    };
    tokio::join!(script, events);
}

#[tokio::test]
async fn a_silent_node_gets_a_ping_before_the_subscription_changes_to_another() {
    let node = FakeNode::start("n1").await;
    let options = ClientOptions {
        keepalive: Duration::from_millis(100),
        ..options()
    };
    let client = client(&[&node.spec], options);
    let mut subscription = client.subscribe("t", None).expect("a topic");
    let script = async {
        let mut conn = node.accept().await;
        conn.expect("SUBSCRIBE t").await;
        conn.send("OK subscribed t 1").await;
        for _ in 0..3 {
            conn.expect("PING").await;
            conn.send("PONG").await;
        }
        conn.expect("PING").await;
        conn.expect_end().await;
    };
    let events = async {
        expect_connected(&mut subscription, "n1", 1).await;
        expect_disconnected(&mut subscription, "no data for").await;
    };
    tokio::join!(script, events);
}

/// The node in this test is alive but sends no records, as if its disk were full or it had no leader.
#[tokio::test]
async fn a_subscription_leaves_a_node_that_lacks_the_newest_records() {
    const UP_TO_DATE_CHECK: &str = "READ t --last 0 --strong";
    let (behind, good) = (FakeNode::start("n1").await, FakeNode::start("n2").await);
    let options = ClientOptions {
        keepalive: Duration::from_millis(200),
        ..options()
    };
    let client = client(&[&behind.spec, &good.spec], options);
    let mut subscription = client.subscribe("t", Some(1)).expect("a topic");
    let script = async {
        let mut conn = behind.accept().await;
        conn.expect("SUBSCRIBE t --from 1").await;
        conn.send(&format!("OK subscribed t 1\n{}", record("t", 1))).await;
        let answer_pings = async {
            while let Some(line) = conn.receive().await {
                assert_eq!(line, "PING");
                conn.send("PONG").await;
            }
        };
        let answer_checks = async {
            let (mut first, mut second) = (behind.accept().await, None);
            // The subscription stays with the first node until the second node confirms that it is up to date.
            for answer in ["ERR unavailable no leader is known", "OK read_end 2 1 strong 3"] {
                first.expect(UP_TO_DATE_CHECK).await;
                first.send("ERR unavailable the disk is full").await;
                if second.is_none() {
                    second = Some(good.accept().await);
                }
                let second = second.as_mut().expect("a connection");
                second.expect(UP_TO_DATE_CHECK).await;
                second.send(answer).await;
            }
            (first, second)
        };
        let ((), _reads) = tokio::join!(answer_pings, answer_checks);
        let mut conn = good.accept().await;
        conn.expect("SUBSCRIBE t --from 2").await;
        conn.send(&format!("OK subscribed t 2\n{}", record("t", 2))).await;
    };
    let events = async {
        expect_connected(&mut subscription, "n1", 1).await;
        expect_record(&mut subscription, 1).await;
        expect_disconnected(&mut subscription, "n1: the disk is full").await;
        expect_connected(&mut subscription, "n2", 2).await;
        expect_record(&mut subscription, 2).await;
    };
    tokio::join!(script, events);
}

#[tokio::test]
async fn a_slow_consumer_receives_every_record() {
    const RECORD_COUNT: u64 = 20_000;
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let mut subscription = client.subscribe("t", Some(1)).expect("a topic");
    let script = async {
        let mut conn = node.accept().await;
        conn.expect("SUBSCRIBE t --from 1").await;
        conn.send("OK subscribed t 1").await;
        for offset in 1..=RECORD_COUNT {
            conn.send(&record("t", offset)).await;
        }
        conn
    };
    let events = async {
        expect_connected(&mut subscription, "n1", 1).await;
        for offset in 1..=RECORD_COUNT {
            if offset % 500 == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            expect_record(&mut subscription, offset).await;
        }
    };
    tokio::join!(script, events);
}

#[tokio::test]
async fn dropping_a_subscription_closes_its_connection() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let subscription = client.subscribe("t", None).expect("a topic");
    let mut conn = node.accept().await;
    conn.expect("SUBSCRIBE t").await;
    drop(subscription);
    conn.expect_end().await;
    assert!(client.subscribe("no topic", None).is_err());
}
