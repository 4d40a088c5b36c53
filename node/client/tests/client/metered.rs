//! Reads and pulls of a client with a [`Meter`], with scripted nodes.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::sync::Semaphore;
use wiber_client::{Client, Consistency, Holding, Meter, Need, ReadFrom, Room};

use crate::support::{FakeNode, client, options, record, within_timeout};

/// A meter that grants memory to one answer at a time.
#[derive(Debug)]
struct SingleAnswerMeter(Arc<Semaphore>);

impl Meter for SingleAnswerMeter {
    fn add(&self, _: Holding, _: usize) {}

    fn release(&self, _: Holding, _: usize) {}

    fn is_scarce(&self, _: Holding) -> bool {
        false
    }

    fn pause(&self) -> Option<BoxFuture<'_, ()>> {
        None
    }

    fn room(&self, _: Need) -> BoxFuture<'_, Room> {
        let permit = self.0.clone().acquire_owned();
        permit.map(|permit| Box::new(permit) as Room).boxed()
    }

    fn backoff_factor(&self) -> u32 {
        1
    }
}

fn metered_client(node: &FakeNode) -> Client {
    client(&[&node.spec], options()).metered(Arc::new(SingleAnswerMeter(Arc::new(Semaphore::new(1)))))
}

#[tokio::test]
async fn a_read_that_waits_for_a_majority_leaves_its_room_to_a_local_read() {
    let node = FakeNode::start("n1").await;
    let client = metered_client(&node);
    let read = |consistency| {
        let client = client.clone();
        tokio::spawn(async move { client.read("t", ReadFrom::Last, 1, consistency).await })
    };
    let strong = read(Consistency::Strong);
    let mut waiting = node.accept().await;
    waiting.expect("READ t --last 1 --strong").await;
    let local = read(Consistency::Local);
    let mut conn = node.accept().await;
    conn.expect("READ t --last 1 --local").await;
    conn.send("OK read_end 0 1 local 1").await;
    within_timeout(local).await.expect("no panic").expect("a page");
    waiting.expect("READ t --last 0 --strong").await;
    waiting
        .send("OK read_end 0 1 strong 1\nOK read_end 0 1 strong 1")
        .await;
    waiting.expect("READ t --last 1 --strong").await;
    waiting
        .send(&format!("{}\nOK read_end 1 1 strong 2", record("t", 1)))
        .await;
    let page = within_timeout(strong).await.expect("no panic").expect("a page");
    assert_eq!(page.records.len(), 1);
}

#[tokio::test]
async fn a_pull_on_its_own_connection_asks_once() {
    let node = FakeNode::start("n1").await;
    let group = metered_client(&node).group("t", "g");
    let _pull = tokio::spawn(async move { group.pull(1, Duration::from_mins(1)).await });
    let request = node.accept().await.receive().await.expect("a request");
    assert!(request.ends_with("--wait 2500"), "{request}");
}
