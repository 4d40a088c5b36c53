//! Tests that a client does not use nodes of another cluster, and that its readers detect a replaced cluster and a
//! recreated topic.

use wiber_client::{
    AckError, Client, GroupOptions, MemberEvent, Publish, Read, ReadError, ReadFrom, Restart, Subscribe,
    Subscription, SubscriptionEvent,
};

use crate::support::{FakeNode, NodeConnection, client, options, record, within_timeout};

async fn node_in_cluster(id: &str, cluster: &str) -> FakeNode {
    let node = FakeNode::start(id).await;
    node.greet_with(&format!("OK nodes {cluster}"));
    node
}

/// Accepts a connection and answers its `ORIGIN`. The answer says that the topic was created at log index `created`,
/// and that the node's clock is `now` seconds after the timestamp of the test records.
async fn accept_reader(node: &FakeNode, created: u64, now: u64) -> NodeConnection {
    let mut conn = node.accept().await;
    conn.expect("ORIGIN t").await;
    conn.send(&format!("OK origin {created} 99 {}", 1_729_459_200 + now))
        .await;
    conn
}

/// Returns the next event that is not about the connection.
async fn next_data_event(subscription: &mut Subscription) -> SubscriptionEvent {
    loop {
        match within_timeout(subscription.next()).await {
            SubscriptionEvent::Connected { .. } | SubscriptionEvent::Disconnected { .. } => {}
            event => return event,
        }
    }
}

/// Returns a subscription that has received offset 5 and then lost its connection. The topic was created at log index
/// 7.
async fn subscribe_and_disconnect(node: &FakeNode) -> Subscription {
    let client = client(&[&node.spec], options());
    let mut subscription = client.subscribe_to(&Subscribe::new("t")).expect("a topic");
    let mut conn = accept_reader(node, 7, 1).await;
    conn.expect("SUBSCRIBE t").await;
    conn.expect("ORIGIN t").await;
    conn.send(&format!("OK subscribed t 5\n{}", record("t", 5))).await;
    assert!(matches!(
        next_data_event(&mut subscription).await,
        SubscriptionEvent::Record(_)
    ));
    subscription
}

#[tokio::test]
async fn a_node_of_another_cluster_gets_no_message_and_a_silent_node_delays_nothing() {
    let (stranger, n2, n3, n4) = tokio::join!(
        node_in_cluster("n1", "b"),
        node_in_cluster("n2", "a"),
        node_in_cluster("n3", "a"),
        node_in_cluster("n4", "a")
    );
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0))
        .await
        .expect("a port");
    let mut silent = n4.spec.clone();
    silent.port = listener.local_addr().expect("bound").port();
    let mut options = options();
    options.connect_timeout *= 100;
    let client = client(&[&stranger.spec, &n2.spec, &n3.spec, &n4.spec, &silent], options);
    let publish = Publish::new("t", "").id("m");
    let (published, _conn) = tokio::join!(client.send(&publish), async {
        let mut conn = n2.accept().await;
        conn.expect("PUBLISH t 0 --id m").await;
        conn.send("OK published m 1 1").await;
        conn
    });
    published.expect("stored");
    assert!(stranger.is_unused().await);
}

#[tokio::test]
async fn a_tie_is_refused_with_both_clusters() {
    let (n1, n2) = tokio::join!(node_in_cluster("n1", "a"), node_in_cluster("n2", "b"));
    let addresses = format!("127.0.0.1:{},127.0.0.1:{}", n1.spec.port, n2.spec.port);
    let error = Client::connect_with(addresses, options())
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("in cluster a") && error.contains("in cluster b"),
        "{error}"
    );
}

#[tokio::test]
async fn only_a_majority_moves_a_running_client_to_another_cluster() {
    let nodes = <[_; 3]>::from(tokio::join!(
        node_in_cluster("n1", "a"),
        node_in_cluster("n2", "a"),
        node_in_cluster("n3", "a")
    ));
    let client = client(&[&nodes[0].spec, &nodes[1].spec, &nodes[2].spec], options());
    let mut subscription = client.subscribe("t", Some(1)).expect("a topic");
    let conn = accept_reader(&nodes[0], 7, 1).await;
    nodes[0].greet_with("OK nodes b");
    nodes[1].greet_with("ERR unavailable starting");
    nodes[2].greet_with("ERR unavailable starting");
    drop(conn);
    while !format!("{:?}", within_timeout(subscription.next()).await)
        .contains("another cluster (b) than before (a)")
    {}
    assert!(nodes[0].is_unused().await);
    nodes[1].greet_with("OK nodes b");
    within_timeout(async {
        tokio::select! {
            _ = nodes[0].accept() => {}
            _ = nodes[1].accept() => {}
            () = async { loop { subscription.next().await; } } => {}
        }
    })
    .await;
}

#[tokio::test]
async fn a_topic_that_began_again_during_a_disconnect_is_delivered_from_its_start() {
    let node = node_in_cluster("n1", "a").await;
    let mut subscription = subscribe_and_disconnect(&node).await;
    let mut conn = accept_reader(&node, 50, 2).await;
    conn.expect("SUBSCRIBE t --start").await;
    conn.send("OK subscribed t 1").await;
    assert_eq!(
        next_data_event(&mut subscription).await,
        SubscriptionEvent::Skipped { from: None, to: 1 }
    );
    assert_eq!(subscription.restart(), Some(&Restart::Topic));
}

#[tokio::test]
async fn a_topic_that_begins_again_just_before_the_subscription_is_noticed() {
    let node = node_in_cluster("n1", "a").await;
    let _subscription = subscribe_and_disconnect(&node).await;
    let mut conn = accept_reader(&node, 7, 2).await;
    conn.expect("SUBSCRIBE t --from 6").await;
    conn.send("OK subscribed t 6\nOK origin 50 99 1").await;
    accept_reader(&node, 50, 2)
        .await
        .expect("SUBSCRIBE t --start")
        .await;
}

#[tokio::test]
async fn a_new_cluster_also_delivers_the_records_of_its_backup_that_were_not_received() {
    let node = node_in_cluster("n1", "a").await;
    let mut subscription = subscribe_and_disconnect(&node).await;
    node.greet_with("OK nodes b");
    let mut conn = accept_reader(&node, 7, 2).await;
    conn.expect("SUBSCRIBE t --since 1729459201.000001").await;
    conn.send("OK subscribed t 20").await;
    assert_eq!(
        next_data_event(&mut subscription).await,
        SubscriptionEvent::Skipped { from: None, to: 6 }
    );
    assert!(matches!(subscription.restart(), Some(Restart::Cluster { .. })));
    accept_reader(&node, 7, 2)
        .await
        .expect("SUBSCRIBE t --from 6")
        .await;
}

#[tokio::test]
async fn a_record_of_the_old_cluster_does_not_acknowledge_its_offset_in_the_new_one() {
    let node = node_in_cluster("n1", "a").await;
    let client = client(&[&node.spec], options());
    let mut member = client.join("t", "g", GroupOptions::new()).expect("a group");
    let delivery = |id: &str| {
        let line = record("t", 1).replace("m-1", id);
        let line = line.replace(r#""text":"#, r#""group":"g","delivery":1,"text":"#);
        format!("OK subscribed t group g\n{line}")
    };
    let mut conn = accept_reader(&node, 7, 1).await;
    conn.expect("SUBSCRIBE t --group g").await;
    conn.send(&delivery("old")).await;
    let old = within_timeout(member.next_record()).await.expect("a record");
    node.greet_with("OK nodes b");
    // The acknowledgement is refused, because the client detects the new cluster while sending it.
    let refused = Err(AckError::NotDelivered { offset: 1 });
    assert_eq!(within_timeout(member.ack(&old)).await, refused);
    let mut conn = accept_reader(&node, 7, 2).await;
    conn.expect("SUBSCRIBE t --since 1729459201.000001 --group g")
        .await;
    conn.send(&delivery("new")).await;
    while member.restart().is_none() {
        assert!(matches!(
            within_timeout(member.next()).await,
            Some(MemberEvent::Disconnected { .. })
        ));
    }
    let new = within_timeout(member.next_record()).await.expect("a record");
    assert_eq!(within_timeout(member.ack(&old)).await, refused);
    assert!(node.is_unused().await);
    let (acked, _conn) = tokio::join!(member.ack(&new), async {
        let mut conn = node.accept().await;
        conn.expect("ACK t g 1").await;
        conn.send("OK acked t g 1").await;
        conn
    });
    assert_eq!(acked, Ok(()));
}

#[tokio::test]
async fn a_read_does_not_join_the_pages_of_two_topics() {
    let node = node_in_cluster("n1", "a").await;
    let client = client(&[&node.spec], options());
    let mut records = client.read_all(Read::new("t", ReadFrom::Offset(1)));
    let (read, _conns) = tokio::join!(records.next(), async {
        let mut conn = node.accept().await;
        for _ in 0..2 {
            conn.receive().await;
            conn.send(&format!("{}\nOK read_end 9 1 strong 2", record("t", 1)))
                .await;
        }
        (conn, accept_reader(&node, 50, 1).await)
    });
    assert!(
        matches!(&read, Err(ReadError::Rejected(text)) if text.contains("began at 1 again")),
        "{read:?}"
    );
}
