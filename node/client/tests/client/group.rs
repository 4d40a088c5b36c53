//! Members of consumer groups, with scripted nodes.

use std::time::Duration;

use wiber_client::{AckError, GroupOptions, Member, MemberEvent, SubscribeStart};

use crate::support::{FakeNode, client, options, record, within_timeout};

fn delivery_line(offset: u64, delivery: u32) -> String {
    let group = format!(r#""group":"g","delivery":{delivery},"text""#);
    record("t", offset).replace("\"text\"", &group)
}

async fn expect_joined(member: &mut Member, node: &str) {
    let node = node.to_owned();
    assert_eq!(
        within_timeout(member.next()).await,
        Some(MemberEvent::Joined { node })
    );
}

async fn expect_disconnected(member: &mut Member, words: &str) {
    match within_timeout(member.next()).await {
        Some(MemberEvent::Disconnected { reason }) => assert!(reason.contains(words), "{reason}"),
        event => panic!("{event:?}"),
    }
}

/// Regression: a nack waited forever if the member had reached its limit and then lost its connection.
#[tokio::test]
async fn a_nack_does_not_wait_after_a_member_reached_its_limit() {
    const MORE_THAN_NACK_QUEUE: u64 = 200;
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let mut member = client
        .join("t", "g", GroupOptions::new().limit(1))
        .expect("a group");
    let mut conn = node.accept().await;
    conn.expect("SUBSCRIBE t --group g --limit 1").await;
    conn.send("OK subscribed t group g").await;
    conn.send(&delivery_line(1, 1)).await;
    within_timeout(member.next_record()).await.expect("a record");
    drop(conn);
    expect_disconnected(&mut member, "n1: ").await;
    let handle = member.handle();
    for offset in 1..=MORE_THAN_NACK_QUEUE {
        within_timeout(handle.nack_offset(offset)).await;
        // The bug appeared only if the member tried to reconnect between the nacks, so send them slowly.
        tokio::time::sleep(options().backoff_max / 20).await;
    }
}

#[tokio::test]
async fn a_nack_can_be_awaited_until_its_answer_or_the_end_of_its_connection() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let mut member = client.join("t", "g", GroupOptions::new()).expect("a group");
    let mut conn = node.accept().await;
    conn.expect("SUBSCRIBE t --group g").await;
    conn.send("OK subscribed t group g").await;
    expect_joined(&mut member, "n1").await;
    let [first, second] = [1, 2].map(|offset| {
        let handle = member.handle();
        tokio::spawn(async move { handle.nack_offset_and_wait(offset).await })
    });
    conn.expect("NACK t g 1").await;
    conn.expect("NACK t g 2").await;
    conn.send("OK nacked t g 1").await;
    within_timeout(first).await.expect("no panic");
    assert!(!second.is_finished());
    drop(conn);
    within_timeout(second).await.expect("no panic");
}

#[tokio::test]
async fn a_member_that_drains_still_gets_the_records_on_their_way() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let mut member = client.join("t", "g", GroupOptions::new()).expect("a group");
    let mut conn = node.accept().await;
    conn.expect("SUBSCRIBE t --group g").await;
    conn.send("OK subscribed t group g").await;
    expect_joined(&mut member, "n1").await;
    member.handle().drain();
    conn.expect("DRAIN t g").await;
    conn.send("OK draining true").await;
    conn.send(&delivery_line(1, 1)).await;
    assert_eq!(
        within_timeout(member.next_record())
            .await
            .expect("a record")
            .offset,
        1
    );
}

#[tokio::test]
async fn a_member_follows_redirects_and_joins_the_next_leader() {
    let nodes = [
        FakeNode::start("n1").await,
        FakeNode::start("n2").await,
        FakeNode::start("n3").await,
    ];
    let client = client(&[&nodes[0].spec, &nodes[1].spec, &nodes[2].spec], options());
    let group = GroupOptions::new()
        .start(SubscribeStart::Beginning)
        .ack_timeout(Duration::from_secs(1))
        .max_deliveries(3)
        .max_in_flight(2);
    let join = "SUBSCRIBE t --start --group g --ack-timeout 1000 --max-deliveries 3 --max-in-flight 2";
    let mut member = client.join("t", "g", group).expect("a group");
    let script = async {
        let mut conn = nodes[0].accept().await;
        conn.expect(join).await;
        conn.send(&format!("REDIRECT 127.0.0.1 {}", nodes[2].spec.port))
            .await;
        let mut conn = nodes[2].accept().await;
        conn.expect(join).await;
        conn.send("OK subscribed t group g").await;
        conn.send(&delivery_line(1, 1)).await;
        conn.send("SKIPPED t g 2 5\nENDED t not_leader").await;
        conn.expect_end().await;
        let mut conn = nodes[0].accept().await;
        conn.expect(join).await;
        conn.send("OK subscribed t group g").await;
        conn.send(&delivery_line(1, 2)).await;
        conn.expect("NACK t g 1").await;
        conn.send("OK nacked t g 1").await;
        conn.send(&delivery_line(1, 3)).await;
        conn.expect("NACK t g 1").await;
        conn.send("ERR not_delivered 1\nENDED t no_group").await;
    };
    let events = async {
        expect_joined(&mut member, "n3").await;
        let first = within_timeout(member.next_record()).await.expect("a record");
        assert_eq!((first.offset, first.delivery), (1, Some(1)));
        assert_eq!(
            within_timeout(member.next()).await,
            Some(MemberEvent::Skipped { first: 2, last: 5 })
        );
        expect_disconnected(&mut member, "n3: answered `ENDED t not_leader`").await;
        expect_joined(&mut member, "n1").await;
        for delivery in [2, 3] {
            let record = within_timeout(member.next_record()).await.expect("a record");
            assert_eq!(record.delivery, Some(delivery));
            member.nack(&record).await;
        }
        let reason = "n1: the group was deleted".to_owned();
        assert_eq!(
            within_timeout(member.next()).await,
            Some(MemberEvent::Ended { reason })
        );
        assert_eq!(within_timeout(member.next()).await, None);
    };
    tokio::join!(script, events);
}

#[tokio::test]
async fn a_member_that_sets_once_joins_again_without_settings() {
    let node = FakeNode::start("n1").await;
    let group = GroupOptions::new().max_deliveries(3).set_once();
    let _member = client(&[&node.spec], options())
        .join("t", "g", group)
        .expect("a group");
    for (join, answer) in [
        ("SUBSCRIBE t --group g --max-deliveries 3", "ERR not_leader"),
        (
            "SUBSCRIBE t --group g --max-deliveries 3",
            "OK subscribed t group g\nENDED t not_leader",
        ),
        ("SUBSCRIBE t --group g", "ENDED t no_group"),
    ] {
        let mut conn = node.accept().await;
        conn.expect(join).await;
        conn.send(answer).await;
        conn.expect_end().await;
    }
}

#[tokio::test]
async fn a_new_group_starts_at_the_oldest_record_if_its_start_was_deleted() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let group = GroupOptions::new().start(SubscribeStart::From(3));
    let mut member = client.join("t", "g", group).expect("a group");
    let script = async {
        let mut conn = node.accept().await;
        conn.expect("SUBSCRIBE t --from 3 --group g").await;
        conn.send("ERR offset_out_of_range 8 20").await;
        conn.expect("SUBSCRIBE t --from 8 --group g").await;
        // Retention has deleted record 8 in the meantime.
        conn.send("ERR offset_out_of_range 9 20").await;
        conn.expect("SUBSCRIBE t --from 9 --group g").await;
        conn.send("OK subscribed t group g").await;
        conn.send(&delivery_line(9, 1)).await;
        conn
    };
    let events = async {
        for (first, last) in [(3, 7), (8, 8)] {
            let skipped = MemberEvent::Skipped { first, last };
            assert_eq!(within_timeout(member.next()).await, Some(skipped));
        }
        expect_joined(&mut member, "n1").await;
        assert_eq!(
            within_timeout(member.next_record())
                .await
                .map(|record| record.offset),
            Some(9)
        );
    };
    tokio::join!(script, events);
}

#[tokio::test]
async fn a_record_can_be_nacked_while_no_events_are_received() {
    let node = FakeNode::start("n1").await;
    let client = client(&[&node.spec], options());
    let group = GroupOptions::new().max_in_flight(1);
    let mut member = client.join("t", "g", group).expect("a group");
    let script = async {
        let mut conn = node.accept().await;
        conn.expect("SUBSCRIBE t --group g --max-in-flight 1").await;
        conn.send("OK subscribed t group g").await;
        for delivery in 1..=200 {
            conn.send(&delivery_line(1, delivery)).await;
        }
        for _ in 0..200 {
            conn.expect("NACK t g 1").await;
        }
    };
    let events = async {
        let record = within_timeout(member.next_record()).await.expect("a record");
        for _ in 0..200 {
            within_timeout(member.nack(&record)).await;
        }
    };
    tokio::join!(script, events);
}

#[tokio::test]
async fn an_acknowledgement_is_retried_at_other_nodes_until_it_succeeds() {
    let nodes = [FakeNode::start("n1").await, FakeNode::start("n2").await];
    let client = client(&[&nodes[0].spec, &nodes[1].spec], options());
    let script = async {
        let mut first = nodes[0].accept().await;
        first.expect("ACK t g 3 --through 5").await;
        first.send("ERR timeout_waiting_commit").await;
        let mut second = nodes[1].accept().await;
        second.expect("ACK t g 3 --through 5").await;
        second.send("OK acked t g 5").await;
        for answer in ["ERR not_delivered 9", "ERR no_group t g"] {
            second.expect("ACK t g 9").await;
            second.send(answer).await;
        }
        second.expect("GROUP t g --seek 7").await;
        second.send("OK group_moved t g 7").await;
        second.expect("GROUP t g --delete").await;
        second.send("OK group_deleted t g").await;
    };
    let ack = |first, last| within_timeout(client.ack("t", "g", first..=last, crate::support::DEADLINE));
    let calls = async {
        assert_eq!(ack(3, 5).await, Ok(()));
        assert_eq!(ack(9, 9).await, Err(AckError::NotDelivered { offset: 9 }));
        assert_eq!(ack(9, 9).await, Err(AckError::NoSuchGroup));
        let moved = client.seek_group("t", "g", 7, crate::support::DEADLINE);
        assert_eq!(within_timeout(moved).await, Ok(()));
        let deleted = client.delete_group("t", "g", crate::support::DEADLINE);
        assert_eq!(within_timeout(deleted).await, Ok(()));
    };
    tokio::join!(script, calls);
}

/// The client must not repeat a seek. A repeat would undo every acknowledgement made since the first seek.
#[tokio::test]
async fn a_seek_or_deletion_is_not_repeated_if_it_may_have_taken_effect() {
    let nodes = [FakeNode::start("n1").await, FakeNode::start("n2").await];
    let client = client(&[&nodes[0].spec, &nodes[1].spec], options());
    let script = async {
        let mut first = nodes[0].accept().await;
        first.expect("GROUP t g --seek 7").await;
        // `not_leader` means that the command had no effect, so the client tries another node.
        first.send("ERR not_leader").await;
        let mut second = nodes[1].accept().await;
        second.expect("GROUP t g --seek 7").await;
        second.send("ERR timeout_waiting_commit").await;
        first.expect("GROUP t g --delete").await;
        first.send("ERR timeout_waiting_commit").await;
        first.expect("ACK t g 3").await;
        first.send("OK acked t g 3").await;
        second
    };
    let calls = async {
        let moved = within_timeout(client.seek_group("t", "g", 7, crate::support::DEADLINE)).await;
        let reason = "n2: not committed in time; n1: no leader is known".to_owned();
        assert_eq!(moved, Err(AckError::Unknown(reason)));
        let deleted = within_timeout(client.delete_group("t", "g", crate::support::DEADLINE)).await;
        let reason = "n1: not committed in time".to_owned();
        assert_eq!(deleted, Err(AckError::Unknown(reason)));
        assert_eq!(
            within_timeout(client.ack("t", "g", 3..=3, crate::support::DEADLINE)).await,
            Ok(())
        );
    };
    tokio::join!(script, calls);
}

/// Regression: a member ended when one node denied its login while the other node was down.
#[tokio::test]
async fn the_denial_of_one_node_does_not_end_a_member() {
    let (node, dead) = (FakeNode::start("n1").await, crate::support::dead_node("n2"));
    let client = client(&[&node.spec, &dead.spec], options());
    let mut member = client.join("t", "g", GroupOptions::new()).expect("a group");
    let joined = "OK subscribed t group g";
    let again = format!("{joined}\n{}", delivery_line(1, 1));
    for answer in [joined, "ERR unauthorized: wrong user or password", &again] {
        let mut conn = node.accept().await;
        conn.expect("SUBSCRIBE t --group g").await;
        conn.send(answer).await;
    }
    assert_eq!(
        within_timeout(member.next_record())
            .await
            .expect("a record")
            .offset,
        1
    );
}
