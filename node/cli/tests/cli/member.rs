//! Tests that a member of a consumer group misses no record when its leader is frozen and another node takes over.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{sleep, timeout};
use wiber_client::{Client, ClientOptions, GroupOptions, Member, MemberEvent, RecordDetails, SubscribeStart};
use wiber_protocol::config::ClusterConfig;

use crate::{
    cluster::{Cluster, TIMEOUT, wait_for},
    library::with_timeout,
};

fn client(cluster: &Cluster) -> Client {
    let config = std::fs::read(cluster.config()).expect("a configuration");
    let config = ClusterConfig::parse_bytes(&config, "cluster.yaml").expect("a configuration");
    let options = ClientOptions {
        // Use a long keepalive, so that the member stays connected to the frozen node although that node sends nothing.
        keepalive: TIMEOUT,
        ..ClientOptions::default()
    };
    Client::new(&config, options)
}

async fn publish(client: &Client, numbers: std::ops::RangeInclusive<u64>) {
    for number in numbers {
        let published = client.publish("t", &number.to_string(), None, TIMEOUT).await;
        published.expect("it is stored");
    }
}

async fn event(member: &mut Member) -> MemberEvent {
    let event = timeout(TIMEOUT, member.next()).await;
    event.expect("it happens in time").expect("the group is there")
}

async fn record(member: &mut Member) -> RecordDetails {
    match event(member).await {
        MemberEvent::Record(record) => *record,
        event => panic!("{event:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_continues_at_the_next_leader_without_missing_a_record() {
    let cluster = Cluster::start(3);
    let client = client(&cluster);
    let old = cluster.wait_for_leader();
    let others: Vec<usize> = (0..3).filter(|at| *at != old).collect();
    let options = GroupOptions::new()
        .start(SubscribeStart::Beginning)
        .ack_timeout(Duration::from_mins(1));
    let mut member = client.join("t", "g", options).expect("a group");
    let node = format!("n{}", old + 1);
    assert_eq!(event(&mut member).await, MemberEvent::Joined { node });
    publish(&client, 1..=3).await;
    for offset in 1..=3 {
        let record = record(&mut member).await;
        assert_eq!((record.offset, record.delivery), (offset, Some(1)));
        if offset == 2 {
            member.ack(&record).await.expect("it is acknowledged");
        }
    }
    cluster.signal(old, Signal::STOP);
    wait_for("another node leads", TIMEOUT, || cluster.leader_among(&others));
    publish(&client, 4..=4).await;
    // Wait until the new leader has dropped the member. If the frozen node resumed within a few election timeouts, the
    // members connected to it would stay in the group.
    with_timeout(async {
        while !client
            .groups(Some("t"))
            .await
            .is_ok_and(|groups| groups[0].members == Some(0))
        {
            sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    cluster.signal(old, Signal::CONT);
    // The new leader might have delivered record 4 to the member before it removed the member.
    let mut next = event(&mut member).await;
    if matches!(&next, MemberEvent::Record(record) if record.offset == 4) {
        next = event(&mut member).await;
    }
    match next {
        MemberEvent::Disconnected { reason } => {
            assert!(reason.ends_with("answered `ENDED t not_leader`"), "{reason}");
        }
        event => panic!("{event:?}"),
    }
    // The member tries one node after the other. A node that does not know the new leader yet disconnects the member.
    while let MemberEvent::Disconnected { .. } = event(&mut member).await {}
    for (offset, attempts) in [(1, 2..=2), (3, 2..=2), (4, 1..=2)] {
        let record = record(&mut member).await;
        assert!(
            record.offset == offset && attempts.contains(&record.delivery.expect("an attempt")),
            "{record:?}"
        );
        member.ack(&record).await.expect("it is acknowledged");
    }
    publish(&client, 5..=5).await;
    assert_eq!(record(&mut member).await.offset, 5);
}
