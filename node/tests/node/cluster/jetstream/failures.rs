//! Kills and cuts off nodes while clients publish and consume.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use async_nats::jetstream::{
    Context,
    consumer::{PullConsumer, pull},
    message::PublishMessage,
};
use futures_util::StreamExt as _;
use serde_json::json;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use wiber_testkit::node_id;

use super::{
    connect, create_consumer, create_orders, next_item, publish, sequences_and_attempts, start_cluster,
};
use crate::support::{TIMEOUT, wait_for};

/// A client gives up on an answer after this time, and tries again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// The acknowledgements and deliveries that the clients have received.
#[derive(Default)]
struct ClientLog {
    /// The sequence of each acknowledged message, by id.
    stored: BTreeMap<String, u64>,
    /// The sequence and the attempt of each delivery.
    deliveries: Vec<(u64, i64)>,
    /// The sequences whose acknowledgement the cluster has confirmed.
    done: BTreeSet<u64>,
}

type SharedClientLog = Arc<Mutex<ClientLog>>;

fn with_locked<T>(ledger: &SharedClientLog, change: impl FnOnce(&mut ClientLog) -> T) -> T {
    change(&mut ledger.lock().expect("no panic"))
}

/// Publishes numbered messages. Retries each message with the same id until it is acknowledged.
async fn publish_until(stop: CancellationToken, context: Context, name: String, ledger: SharedClientLog) {
    for id in (0..)
        .map(|number| format!("{name}-{number}"))
        .take_while(|_| !stop.is_cancelled())
    {
        let attempt = async || {
            let message = PublishMessage::build().payload(id.clone().into()).message_id(&id);
            context.send_publish("orders.eu", message).await.ok()?.await.ok()
        };
        let sequence = loop {
            match timeout(ATTEMPT_TIMEOUT, attempt()).await {
                Ok(Some(stored)) => break stored.sequence,
                _ => sleep(Duration::from_millis(10)).await,
            }
        };
        with_locked(&ledger, |ledger| ledger.stored.insert(id, sequence));
    }
}

async fn consume(consumer: PullConsumer, ledger: SharedClientLog) {
    loop {
        let batch = consumer.batch().max_messages(20).expires(ATTEMPT_TIMEOUT / 2);
        let round = async {
            let mut messages = batch.messages().await.ok()?;
            while let Some(message) = messages.next().await {
                let message = message.ok()?;
                let info = message.info().expect("metadata");
                with_locked(&ledger, |ledger| {
                    ledger.deliveries.push((info.stream_sequence, info.delivered));
                });
                message.double_ack().await.ok()?;
                with_locked(&ledger, |ledger| ledger.done.insert(info.stream_sequence));
            }
            Some(())
        };
        if timeout(2 * ATTEMPT_TIMEOUT, round).await != Ok(Some(())) {
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Waits until further messages were stored and consumed.
fn await_progress(ledger: &SharedClientLog) {
    let counts = || with_locked(ledger, |ledger| [ledger.stored.len(), ledger.done.len()]);
    let before = counts();
    wait_for("progress", TIMEOUT, || {
        counts()
            .iter()
            .zip(before)
            .all(|(now, before)| *now >= before + 100)
            .then_some(())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn kills_and_partitions_lose_no_acknowledged_message_and_double_none() {
    let mut cluster = start_cluster("lan");
    create_orders(&connect(&cluster, 0).await).await;
    let (ledger, stop) = (SharedClientLog::default(), CancellationToken::new());
    let (mut publishers, mut consumers) = (Vec::new(), Vec::new());
    for at in 0..3 {
        let context = connect(&cluster, at).await;
        let config = pull::Config {
            ack_wait: Duration::from_secs(1),
            ..Default::default()
        };
        consumers.push(tokio::spawn(consume(
            create_consumer(&context, config).await,
            ledger.clone(),
        )));
        for name in ["a", "b"].map(|name| format!("{name}{at}")) {
            publishers.push(tokio::spawn(publish_until(
                stop.clone(),
                context.clone(),
                name,
                ledger.clone(),
            )));
        }
    }

    for _ in 0..2 {
        await_progress(&ledger);
        let leader = cluster.wait_for_leader();
        cluster.set_cut(leader, 1);
        let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
        let successor = wait_for("another leader", TIMEOUT, || cluster.leader_among(&others));
        await_progress(&ledger);
        cluster.set_cut(leader, 0);
        cluster.kill(successor);
        await_progress(&ledger);
        cluster.start_node_with(successor, &["--allow-faults"]);
    }
    cluster.kill_all();
    (0..3).for_each(|at| cluster.start_node(at));
    await_progress(&ledger);
    stop.cancel();
    for publisher in publishers {
        timeout(TIMEOUT, publisher).await.unwrap().unwrap();
    }

    let context = connect(&cluster, 0).await;
    let stream = context.get_stream("ORDERS").await.unwrap();
    let stored = with_locked(&ledger, |ledger| ledger.stored.clone());
    assert_eq!(stream.cached_info().state.messages, stored.len() as u64);
    let reader = stream
        .create_consumer(pull::OrderedConfig::default())
        .await
        .unwrap();
    let mut messages = reader.messages().await.unwrap();
    for sequence in 1..=stored.len() as u64 {
        let id = String::from_utf8(next_item(&mut messages).await.payload.to_vec()).unwrap();
        assert_eq!(stored[&id], sequence, "{id}");
    }

    // Use no fixed time limit, because the size of the backlog and the time to process it depend on the machine. Fail
    // only if the consumer stops making progress.
    let (mut fewest, mut progressed) = (u64::MAX, Instant::now());
    while fewest > 0 {
        let info = stream.consumer_info("worker").await;
        let left = info
            .as_ref()
            .map_or(u64::MAX, |info| info.num_pending + info.num_ack_pending as u64);
        if left < fewest {
            (fewest, progressed) = (left, Instant::now());
        }
        assert!(
            progressed.elapsed() < TIMEOUT,
            "the consumer stands still: {info:?}"
        );
        sleep(Duration::from_millis(50)).await;
    }
    consumers.iter().for_each(tokio::task::JoinHandle::abort);
    let deliveries = with_locked(&ledger, |ledger| ledger.deliveries.clone());
    let distinct: BTreeSet<_> = deliveries.iter().collect();
    assert_eq!(distinct.len(), deliveries.len(), "an attempt was delivered twice");
    let sequences: BTreeSet<_> = deliveries.iter().map(|(sequence, _)| sequence).collect();
    assert_eq!(sequences.len(), stored.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_majority_refuses_instead_of_keeping_silent() {
    let mut cluster = start_cluster("lan");
    create_orders(&connect(&cluster, 0).await).await;
    // On a busy machine, another node can become the leader before the other two are killed. That is harmless, because
    // the survivor must refuse requests both as leader and as follower.
    let survivor = cluster.wait_for_leader();
    let context = connect(&cluster, survivor).await;
    (0..3)
        .filter(|at| *at != survivor)
        .for_each(|at| cluster.kill(at));
    let refusal = format!("{:?}", context.get_stream("ORDERS").await.unwrap_err());
    assert!(refusal.contains("10008"), "{refusal}");
    let refusal = format!(
        "{:?}",
        context
            .publish("orders.eu", "".into())
            .await
            .unwrap()
            .await
            .unwrap_err()
    );
    assert!(refusal.contains("nothing was stored"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delivery_whose_commit_timed_out_is_sent_when_it_is_applied() {
    let cluster = start_cluster("wan");
    let context = connect(&cluster, 0).await;
    create_orders(&context).await;
    publish(&context, "orders.eu", "tea").await;
    let config = pull::Config {
        ack_wait: Duration::from_mins(10),
        ..Default::default()
    };
    let consumer = create_consumer(&context, config).await;
    let slow_disks = |ms: u32| {
        for at in 0..3 {
            let fault = json!({"kind": "disk", "node": node_id(at), "amount": ms}).to_string();
            assert_eq!(cluster.post(at, "/faults/set", &fault).expect("an answer").0, 200);
        }
    };
    let leader = cluster.wait_for_leader();
    slow_disks(5_000);
    // The delivery must time out, but one slow flush lasts only as long as the timeout. So start another flush first,
    // to make the delivery wait for two.
    let _unanswered = context.publish("orders.eu", "milk".into()).await.unwrap();
    wait_for("the leader flushes", TIMEOUT, || {
        let status = cluster.status(leader)?;
        (status["last_log_index"].as_u64() > status["flushed_index"].as_u64()).then_some(())
    });
    let batch = consumer.batch().max_messages(1).expires(2 * TIMEOUT);
    let mut messages = batch.messages().await.unwrap();
    cluster.await_log_line(0, "cannot deliver for the consumer worker");
    slow_disks(0);
    assert_eq!(
        sequences_and_attempts(&[next_item(&mut messages).await]),
        [(1, 1)]
    );
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mount namespaces: cargo test --test node full_disks -- --ignored"]
async fn consuming_a_work_queue_frees_full_disks() {
    let cluster = crate::cluster::full_disk::start_on_disks(&[120; 3]);
    let context = connect(&cluster, cluster.follower()).await;
    let queue = async_nats::jetstream::stream::Config {
        name: "ORDERS".to_owned(),
        retention: async_nats::jetstream::stream::RetentionPolicy::WorkQueue,
        ..Default::default()
    };
    context.create_stream(queue).await.unwrap();
    let config = pull::Config {
        ack_wait: Duration::from_secs(2),
        ..Default::default()
    };
    let consumer = create_consumer(&context, config).await;
    // A leader with a full disk hands over its leadership, so some attempts get no answer.
    let is_stored = async || {
        let attempt = async { context.publish("ORDERS", vec![0; 100_000].into()).await?.await };
        matches!(timeout(ATTEMPT_TIMEOUT, attempt).await, Ok(Ok(_)))
    };
    let is_full = |at| {
        cluster
            .status(at)
            .is_some_and(|status| status["storage"]["is_full"] == true)
    };
    let filled_and_freed = async {
        while is_stored().await || !(0..3).all(is_full) {}
        tokio::spawn(consume(consumer, SharedClientLog::default()));
        while !is_stored().await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(4 * TIMEOUT, filled_and_freed).await.unwrap();
}
