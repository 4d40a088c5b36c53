//! The client library against real nodes while their leader is killed: publishing, reading, subscribing, requests.

mod connect;
mod keys;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::sleep;
use wiber_client::{
    Client, Consistency, GroupOptions, Publish, PublishError, Read, ReadFrom, RecordDetails, Subscribe,
    SubscribeStart, SubscriptionEvent,
};

use crate::cluster::{Cluster, TIMEOUT};
use crate::library::{Throttle, body, client, publish_all, read_all, with_timeout};

#[tokio::test(flavor = "multi_thread")]
async fn binary_messages_are_stored_once_during_failovers() {
    const MESSAGES_EACH: usize = 400;
    let mut cluster = Cluster::start(3);
    let throttle = Throttle::new();
    let tasks: Vec<_> = (0..4)
        .map(|task| {
            let (client, throttle) = (client(&cluster), throttle.clone());
            tokio::spawn(async move {
                for number in task * MESSAGES_EACH..(task + 1) * MESSAGES_EACH {
                    throttle.step().await;
                    publish_all(&client, "t", number..number + 1).await;
                }
            })
        })
        .collect();
    throttle.kill_leaders(&mut cluster, 2, 4 * MESSAGES_EACH);
    for task in tasks {
        with_timeout(task).await.expect("no panic");
    }
    let client = client(&cluster);
    let records = read_all(&client, Read::new("t", ReadFrom::Offset(1)).max_bytes(20_000)).await;
    assert_eq!(records.len(), 4 * MESSAGES_EACH);
    let mut numbers = BTreeSet::new();
    for (record, offset) in records.iter().zip(1..) {
        assert_eq!(record.offset, offset);
        let number: usize = record.headers["number"].parse().expect("a number");
        assert_eq!(record.id, format!("m-{number}"));
        assert_eq!(record.body().expect("base64"), body(number));
        assert!(numbers.insert(number), "{number} is stored twice");
    }
    let middle = &records[2 * MESSAGES_EACH];
    let since = read_all(&client, Read::new("t", ReadFrom::Since(middle.corrected_us))).await;
    let before = records.len() - since.len();
    assert!(since[0].corrected_us >= middle.corrected_us);
    assert!(before == 0 || records[before - 1].corrected_us < middle.corrected_us);
    let last = read_all(&client, Read::new("t", ReadFrom::Last).limit(7)).await;
    assert_eq!(last, records[records.len() - 7..]);
}

/// Several writers increment the same counter. A writer's publish fails if another writer has already stored that
/// number. The writer then retries with the next number.
#[tokio::test(flavor = "multi_thread")]
async fn of_several_publishes_with_the_same_expected_offset_one_succeeds_even_during_a_failover() {
    const INCREMENTS_EACH: u64 = 40;
    let mut cluster = Cluster::start(3);
    let throttle = Throttle::new();
    let raise = async |client: Client, throttle: Throttle| {
        let mut end = 0;
        for _ in 0..INCREMENTS_EACH {
            throttle.step().await;
            loop {
                let count = Publish::new("t", (end + 1).to_string())
                    .expect(end)
                    .deadline(TIMEOUT);
                match client.send(&count).await {
                    Ok(published) => {
                        assert_eq!(published.offset, Some(end + 1));
                        end += 1;
                        break;
                    }
                    Err(PublishError::OffsetMismatch { end: found }) => end = found,
                    Err(error) => panic!("{error}"),
                }
            }
        }
    };
    let tasks: Vec<_> = (0..3)
        .map(|_| tokio::spawn(raise(client(&cluster), throttle.clone())))
        .collect();
    throttle.kill_leaders(&mut cluster, 1, usize::try_from(3 * INCREMENTS_EACH).unwrap());
    for task in tasks {
        with_timeout(task).await.expect("no panic");
    }
    let records = read_all(&client(&cluster), Read::new("t", ReadFrom::Offset(1))).await;
    assert_eq!(records.len() as u64, 3 * INCREMENTS_EACH);
    for record in records {
        assert_eq!(record.text, record.offset.to_string());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn subscriptions_have_no_gaps_or_repeats_during_failovers() {
    const RECORDS: usize = 900;
    let mut cluster = Cluster::start(3);
    let throttle = Throttle::new();
    let subscriber = client(&cluster);
    let one = Subscribe::new("a.0").start(SubscribeStart::Beginning);
    let many = Subscribe::new("a.*").start(SubscribeStart::After(0));
    let by_origin = many.clone().order(Duration::from_millis(200));
    let listen = async |subscribe: Subscribe, count: usize| {
        let mut subscription = subscriber.subscribe_to(&subscribe).expect("a pattern");
        let mut records = Vec::new();
        let mut losses = 0;
        while records.len() < count {
            match subscription.next().await {
                SubscriptionEvent::Record(record) => records.push(*record),
                SubscriptionEvent::Skipped { .. } => panic!("nothing is dropped"),
                SubscriptionEvent::Disconnected { .. } => losses += 1,
                _ => {}
            }
        }
        (records, losses)
    };
    let (publisher, worker_throttle) = (client(&cluster), throttle.clone());
    let publishing = [tokio::spawn(async move {
        for number in 0..RECORDS {
            worker_throttle.step().await;
            let message = Publish::new(format!("a.{}", number % 3), number.to_string()).deadline(TIMEOUT);
            publisher.send(&message).await.expect("published");
            // This topic does not match the pattern.
            if number % 10 == 0 {
                publisher
                    .send(&Publish::new("b", "other"))
                    .await
                    .expect("published");
            }
        }
    })];
    let chaos = async { tokio::task::block_in_place(|| throttle.kill_leaders(&mut cluster, 2, RECORDS)) };
    let listening = async {
        tokio::join!(
            listen(one, RECORDS / 3),
            listen(many, RECORDS),
            listen(by_origin, RECORDS)
        )
    };
    // Use a longer timeout, because a thousand commits in a row take most of a minute on a busy disk.
    let (((one, _), (many, losses), (by_origin, _)), ()) =
        tokio::time::timeout(TIMEOUT * 4, async { tokio::join!(listening, chaos) })
            .await
            .expect("all records arrive");
    for task in publishing {
        with_timeout(task).await.expect("no panic");
    }
    assert!(losses > 0, "the subscriber's node was killed");
    for (record, offset) in one.iter().zip(1..) {
        assert_eq!((record.topic.as_str(), record.offset), ("a.0", offset));
    }
    let mut next: BTreeMap<&str, u64> = BTreeMap::new();
    for pair in many.windows(2) {
        assert!(pair[0].logical_time < pair[1].logical_time);
    }
    for record in &many {
        let next = next.entry(&record.topic).or_insert(1);
        assert_eq!(record.offset, *next, "{}", record.topic);
        *next += 1;
    }
    assert_eq!(next.len(), 3);
    let place = |record: &RecordDetails| (record.corrected_us, record.logical_time, record.node.clone());
    let in_order: Vec<_> = by_origin
        .iter()
        .filter(|record| !record.late)
        .map(place)
        .collect();
    assert!(in_order.is_sorted());
    let times = |records: &[RecordDetails]| -> BTreeSet<u64> {
        records.iter().map(|record| record.logical_time).collect()
    };
    assert_eq!(times(&by_origin), times(&many), "each once");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_answered_during_a_failover() {
    const REQUESTS: usize = 150;
    let mut cluster = Cluster::start(3);
    let throttle = Throttle::new();
    let servers: Vec<_> = (0..2)
        .map(|_| {
            let client = client(&cluster);
            tokio::spawn(async move {
                let answer = async |request: RecordDetails| Some(request.text.to_uppercase());
                client.serve("shout", "s", GroupOptions::new(), answer).await
            })
        })
        .collect();
    let asker = client(&cluster);
    // Wait until both servers have joined, because the group gets only requests that are published after it was
    // created.
    let is_joined = async |client: &Client| {
        let groups = client.groups(Some("shout")).await.expect("a list");
        groups.first().is_some_and(|group| group.members == Some(2))
    };
    with_timeout(async {
        while !is_joined(&asker).await {
            sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    let worker_throttle = throttle.clone();
    let asking = tokio::spawn(async move {
        for number in 0..REQUESTS {
            worker_throttle.step().await;
            let reply = asker.request("shout", format!("hi {number}"), TIMEOUT).await;
            assert_eq!(reply.expect("a reply").text, format!("HI {number}"));
        }
        asker
    });
    throttle.kill_leaders(&mut cluster, 1, REQUESTS);
    let asker = with_timeout(asking).await.expect("no panic");
    for server in servers {
        assert!(!server.is_finished());
        server.abort();
    }
    let inboxes = asker.topics(Some("_inbox.*")).await.expect("a list");
    assert_eq!(inboxes.len(), 1);
    let page = asker
        .read("shout", ReadFrom::Last, 1_000, Consistency::Strong)
        .await;
    assert_eq!(
        page.expect("a page").records.len(),
        REQUESTS,
        "each is asked once"
    );
}
