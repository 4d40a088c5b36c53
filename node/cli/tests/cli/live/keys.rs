//! Keys, tables and batches in the library.

use std::collections::BTreeMap;

use wiber_client::{
    Client, Detailed, Publish, Read, ReadFrom, Refusal, Setting, Subscribe, TopicAction, TopicChange,
    TopicSettings,
};

use crate::{
    cluster::{Cluster, TIMEOUT},
    library::{client, kill_leader, read_all, with_timeout},
};

/// Creates the table `t`, and publishes a record for each letter with the letter as its key.
async fn fill(client: &Client, keys: &str) {
    let settings = [Setting::KeepPerKey(Some(1))].into_iter().collect();
    client.create_topic("t", settings).await.expect("a topic");
    let messages: Vec<_> = keys.chars().map(|key| Publish::new("t", "").key(key)).collect();
    client.send_batch(&messages, TIMEOUT).await.expect("stored");
}

#[tokio::test]
async fn the_newest_records_are_counted_across_gaps_and_pages() {
    let cluster = Cluster::start(1);
    let client = client(&cluster);
    fill(&client, "abxxxxxxcdxxxxxxxxxexx").await;
    assert_eq!(client.purge_topic("t", None, Some("x")).await, Ok(1));
    let stored = [1, 2, 9, 10, 20];
    for count in 0..=6_usize {
        for page_bytes in [1, 700, 1 << 20] {
            let read = Read::new("t", ReadFrom::Last)
                .limit(count as u64)
                .max_bytes(page_bytes);
            let offsets: Vec<u64> = read_all(&client, read)
                .await
                .iter()
                .map(|record| record.offset)
                .collect();
            assert_eq!(
                offsets,
                stored[stored.len().saturating_sub(count)..],
                "{page_bytes} bytes"
            );
        }
    }
}

#[tokio::test]
async fn a_table_that_changes_between_its_pages_loses_no_key() {
    let cluster = Cluster::start(1);
    let client = client(&cluster);
    fill(&client, "abcd").await;
    let end = |key| Publish::new("t", "").key(key).end_key();
    client.send(&end("d")).await.unwrap();
    let mut table = client.read_all(Read::table("t").max_bytes(1));
    assert_eq!(table.next().await.unwrap().unwrap().offset, 1);
    fill(&client, "b").await;
    let stale = client.send(&end("a").expect_key(0)).await.unwrap_err();
    assert_eq!(stale.refusal(), Some(Refusal::KeyMismatch { offset: 1 }));
    client.send(&end("a")).await.unwrap();
    for expected in [Some(3), Some(6), Some(7), None] {
        assert_eq!(table.next().await.unwrap().map(|record| record.offset), expected);
    }
    assert_eq!(client.value("t", "a").await, Ok(None));
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_and_a_copy_of_the_table_survive_the_loss_of_the_leader() {
    let mut cluster = Cluster::start(3);
    let client = client(&cluster);
    fill(&client, "abca").await;
    let mut changes = client.subscribe_to(&Subscribe::new("t").table()).unwrap();
    let mut copy = BTreeMap::new();
    let mut apply = async || {
        let event = with_timeout(changes.next_detailed()).await;
        if let Detailed::Record(record) = &event {
            copy.insert(record.key.clone().unwrap(), (**record).clone());
        }
        event
    };
    while apply().await != Detailed::Live {}
    let (writer, (stop, stopped)) = (client.clone(), tokio::sync::oneshot::channel());
    let work = tokio::spawn(async move {
        let mut end = 4;
        while stopped.is_empty() {
            let batch = ["a", "d"].map(|key| Publish::new("t", "").key(key).expect(end));
            end += 2;
            assert_eq!(
                writer.send_batch(&batch, TIMEOUT).await.unwrap()[1].offset,
                Some(end)
            );
        }
    });
    while !matches!(apply().await, Detailed::Record(_)) {}
    kill_leader(&mut cluster, std::slice::from_ref(&work));
    stop.send(()).unwrap();
    work.await.unwrap();
    let last = client.send(&Publish::new("t", "").key("z")).await.unwrap();
    while !matches!(apply().await, Detailed::Record(record) if record.id == last.id) {}
    assert_eq!(copy, client.table("t").await.unwrap());
}

#[tokio::test]
async fn a_subscription_follows_a_topic_that_begins_at_one_again() {
    let cluster = Cluster::start(1);
    let client = client(&cluster);
    fill(&client, "aaa").await;
    let mut subscription = client.subscribe("t", Some(1)).unwrap();
    let mut next_offset = async || loop {
        if let Detailed::Record(record) = subscription.next_detailed().await {
            return record.offset;
        }
    };
    assert_eq!(with_timeout(next_offset()).await, 3);
    client.delete_topic("t").await.unwrap();
    let op = TopicAction::Create {
        settings: TopicSettings::default(),
        from_one: true,
    };
    client.change_topic(&TopicChange::new("t", op)).await.unwrap();
    client.send(&Publish::new("t", "new")).await.unwrap();
    assert_eq!(with_timeout(next_offset()).await, 1);
}
