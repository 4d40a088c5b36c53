//! Consumer groups of the client library, with real nodes.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::time::{sleep, timeout};
use wiber_client::{GroupDetails, GroupOptions, Member, MemberEvent, Read, ReadFrom, SubscribeStart};

use crate::cluster::{Cluster, TIMEOUT};
use crate::library::{Throttle, body, client, publish_all, read_all, with_timeout};

/// Runs a member until `done` is true, and adds the offsets of its records to `seen`. Returns how often the connection
/// was lost.
async fn work(mut member: Member, seen: Arc<Mutex<BTreeSet<u64>>>, done: Arc<AtomicBool>) -> u32 {
    let mut losses = 0;
    while !done.load(Ordering::Relaxed) {
        let Ok(event) = timeout(Duration::from_millis(50), member.next()).await else {
            continue;
        };
        match event.expect("the group stays") {
            MemberEvent::Record(record) => {
                seen.lock().expect("no panic").insert(record.offset);
                member.ack(&record).await.expect("acknowledged");
            }
            MemberEvent::Ended { reason } => panic!("{reason}"),
            MemberEvent::Disconnected { .. } => losses += 1,
            _ => {}
        }
    }
    losses
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_processes_every_record_during_a_failover() {
    const RECORDS: usize = 600;
    let mut cluster = Cluster::start(3);
    let (seen, done) = (Arc::default(), Arc::new(AtomicBool::new(false)));
    let options = GroupOptions::new()
        .start(SubscribeStart::Beginning)
        .max_in_flight(16);
    let workers: Vec<_> = (0..3)
        .map(|_| {
            let member = client(&cluster).join("t", "g", options).expect("a group");
            tokio::spawn(work(member, Arc::clone(&seen), Arc::clone(&done)))
        })
        .collect();
    let looker = client(&cluster);
    let until = async |is_so: &dyn Fn(&GroupDetails) -> bool| loop {
        match &looker.groups(Some("t")).await.expect("a list")[..] {
            [group] if is_so(group) => break,
            _ => sleep(Duration::from_millis(2)).await,
        }
    };
    with_timeout(until(&|group| group.members == Some(3))).await;
    let (publisher, throttle) = (client(&cluster), Throttle::new());
    let worker_throttle = throttle.clone();
    let publishing = tokio::spawn(async move {
        for number in 0..RECORDS {
            worker_throttle.step().await;
            publish_all(&publisher, "t", number..number + 1).await;
        }
    });
    throttle.kill_leaders(&mut cluster, 1, RECORDS);
    with_timeout(publishing).await.expect("no panic");
    let client = client(&cluster);
    let group = with_timeout(async {
        loop {
            match &client.groups(Some("t")).await.expect("a list")[..] {
                [group] if group.lag == 0 && group.next_offset == RECORDS as u64 + 1 => {
                    break group.clone();
                }
                _ => sleep(Duration::from_millis(50)).await,
            }
        }
    })
    .await;
    assert_eq!((group.outstanding, group.dead_letters), (0, 0));
    assert_eq!(group.members, Some(3));
    done.store(true, Ordering::Relaxed);
    for worker in workers {
        let losses = with_timeout(worker).await.expect("no panic");
        assert!(losses > 0, "every member lost the leader");
    }
    let seen = seen.lock().expect("no panic").clone();
    assert_eq!(seen, (1..=RECORDS as u64).collect());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_nacked_too_often_becomes_a_dead_letter_and_groups_can_be_moved_and_deleted() {
    let cluster = Cluster::start(1);
    let client = client(&cluster);
    publish_all(&client, "t", 0..3).await;
    let options = GroupOptions::new()
        .start(SubscribeStart::Beginning)
        .max_in_flight(1)
        .max_deliveries(2);
    let mut member = client.join("t", "g", options).expect("a group");
    for delivery in [1, 2] {
        let record = with_timeout(member.next_record()).await.expect("a record");
        assert_eq!((record.offset, record.delivery), (1, Some(delivery)));
        member.nack(&record).await;
    }
    let mut next = async || with_timeout(member.next_record()).await;
    let second = next().await.expect("a record");
    assert_eq!((second.offset, second.delivery), (2, Some(1)));
    // Poll for the dead letter, because the group delivers the next record before the leader has finished writing the
    // dead letter.
    let dead = with_timeout(async {
        loop {
            let dead = read_all(&client, Read::new("dead.t.g", ReadFrom::Last)).await;
            if !dead.is_empty() {
                break dead;
            }
            sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    assert_eq!(dead.len(), 1);
    assert_eq!(dead[0].body().expect("base64"), body(0));
    let header = |key: &str| dead[0].headers.get(key).map(String::as_str);
    assert_eq!((header("dead-offset"), header("number")), (Some("1"), Some("0")));
    client.seek_group("t", "g", 1, TIMEOUT).await.expect("moved");
    let again = next().await.expect("a record");
    assert_eq!((again.offset, again.delivery), (1, Some(1)));
    client.delete_group("t", "g", TIMEOUT).await.expect("deleted");
    with_timeout(async { while next().await.is_some() {} }).await;
    let left = client.groups(None).await.expect("a list");
    assert_eq!(left, []);
    let topics = client.topics(Some("dead.>")).await.expect("a list");
    assert_eq!(topics.len(), 1);
}
