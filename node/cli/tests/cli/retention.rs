//! The client library and `wiber history` with records that retention has deleted.

use std::time::Duration;

use tokio::time::sleep;
use wiber_client::{
    Client, Consistency, GroupOptions, MemberEvent, Publish, Read, ReadFrom, Subscribe, SubscribeStart,
    Subscription, SubscriptionEvent,
};

use crate::cluster::{Cluster, TIMEOUT, wait_for};
use crate::library::{client, read_all, with_timeout};

/// Publishes 80 messages of almost 1 MiB each. This is more than the minimum that a node keeps, so retention deletes
/// some of them.
async fn publish_large(client: &Client, topic: &str) {
    let large = vec![0xff; (1 << 20) - 1_000];
    for _ in 0..80 {
        let message = Publish::new(topic, large.clone()).deadline(TIMEOUT);
        client.send(&message).await.expect("published");
    }
}

/// Waits for the next event that is not about the connection.
async fn next_of(subscription: &mut Subscription) -> SubscriptionEvent {
    loop {
        match with_timeout(subscription.next()).await {
            SubscriptionEvent::Connected { .. }
            | SubscriptionEvent::ConnectedAfter { .. }
            | SubscriptionEvent::Lagging { .. } => {}
            // A busy machine can stall the node. The subscription then reconnects, and must go on without a gap.
            SubscriptionEvent::Disconnected { reason } if reason.contains("no data for") => {}
            event => return event,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_records_are_reported_and_all_others_delivered() {
    let cluster = Cluster::start_with(1, "retention: { max_bytes: 1MiB }\n");
    let client = client(&cluster);
    let from_start = GroupOptions::new().start(SubscribeStart::Beginning);
    let mut member = client.join("a.large", "g", from_start).expect("a group");
    assert!(matches!(
        with_timeout(member.next()).await,
        Some(MemberEvent::Joined { .. })
    ));
    drop(member);
    // Wait until the member has left. A record delivered to it would not count as skipped.
    with_timeout(async {
        while client.groups(None).await.expect("the groups")[0].members != Some(0) {
            sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    publish_large(&client, "a.large").await;
    let start = with_timeout(async {
        loop {
            let page = client
                .read("a.large", ReadFrom::Last, 1, Consistency::Strong)
                .await;
            match page.expect("a page").log_start_offset {
                0 | 1 => sleep(Duration::from_millis(50)).await,
                start => break start,
            }
        }
    })
    .await;
    let kept = read_all(&client, Read::new("a.large", ReadFrom::Offset(1))).await;
    assert_eq!(kept.first().map(|record| record.offset), Some(start));
    assert_eq!(kept.last().map(|record| record.offset), Some(80));

    let mut topic = client.subscribe("a.large", Some(1)).expect("a topic");
    let skipped = SubscriptionEvent::Skipped {
        from: Some(1),
        to: start,
    };
    assert_eq!(next_of(&mut topic).await, skipped);
    let pattern = Subscribe::new("a.*").start(SubscribeStart::After(0));
    let mut pattern = client.subscribe_to(&pattern).expect("a pattern");
    let SubscriptionEvent::Skipped { from: Some(0), to } = next_of(&mut pattern).await else {
        panic!("not all is kept")
    };
    assert!(to < kept[0].logical_time, "everything that is kept comes");
    for record in &kept {
        let given = SubscriptionEvent::Record(Box::new(record.clone()));
        for subscription in [&mut topic, &mut pattern] {
            let event = next_of(subscription).await;
            assert!(
                event == given,
                "instead of offset {}: {:.300}",
                record.offset,
                format!("{event:?}")
            );
        }
    }

    let mut member = client.join("a.large", "g", from_start).expect("a group");
    assert!(matches!(
        with_timeout(member.next()).await,
        Some(MemberEvent::Joined { .. })
    ));
    let last = start - 1;
    assert_eq!(
        with_timeout(member.next()).await,
        Some(MemberEvent::Skipped { first: 1, last })
    );
    let record = with_timeout(member.next_record()).await.expect("a record");
    assert_eq!(record.offset, start);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_of_a_fully_deleted_topic_is_empty_and_reports_the_next_offset() {
    let cluster = Cluster::start_with(1, "retention: { max_bytes: 1MiB }\n");
    for text in ["a", "b"] {
        let said = cluster.stdout_of(&["pub", "old", text]);
        assert!(said.starts_with("published "), "{said}");
    }
    publish_large(&client(&cluster), "large").await;
    wait_for("all records are deleted", TIMEOUT, || {
        let (_, out, _) = cluster.run(&["history", "old"]);
        out.is_empty().then_some(())
    });
    for words in [
        &[][..],
        &["--json"],
        &["--local"],
        &["--offset", "1"],
        &["--since", "1h"],
    ] {
        let (code, out, errors) = cluster.run(&[&["history", "old"], words].concat());
        assert_eq!((code, out.as_str()), (Some(0), ""), "{words:?}");
        assert_eq!(
            errors, "wiber: retention already deleted offsets 1 to 2; the next record of old gets offset 3\n",
            "{words:?}"
        );
    }
    cluster.stdout_of(&["pub", "old", "c"]);
    let (code, out, errors) = cluster.run(&["history", "old", "-f", "%o %s\\n"]);
    assert_eq!((code, out.as_str(), errors.as_str()), (Some(0), "3 c\n", ""));
    for (words, dropped) in [
        (&["-n", "1000"][..], "retention already deleted offsets 1 to 2"),
        (&["-n", "2"], "retention already deleted offsets 2 to 2"),
        (&["-n", "1"], ""),
        (&["--offset", "3"], ""),
        (
            &["--since", "1h"],
            "retention already deleted offsets 1 to 2; some of those records may be as recent as requested",
        ),
    ] {
        let (code, out, errors) = cluster.run(&[&["history", "old", "-f", "%o %s\\n"], words].concat());
        assert_eq!((code, out.as_str()), (Some(0), "3 c\n"), "{words:?}");
        let expected = if dropped.is_empty() {
            String::new()
        } else {
            format!("wiber: {dropped}\n")
        };
        assert_eq!(errors, expected, "{words:?}");
    }
    let nothing = cluster.run(&["history", "none"]);
    assert_eq!(nothing, (Some(0), String::new(), String::new()));
}
