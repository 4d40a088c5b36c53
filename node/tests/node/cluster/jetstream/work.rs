//! Tests these features with an unmodified NATS client: ordering by subject, dead letters, redrive, and acknowledging a
//! job together with publishing its result.

use super::*;

async fn ordered_consumer(context: &Context) -> PullConsumer {
    let metadata = [("wiber.order", "key"), ("wiber.on_exhausted", "hold")];
    let config = pull::Config {
        metadata: metadata
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into(),
        filter_subject: "orders.*".to_owned(),
        max_deliver: 2,
        ..Default::default()
    };
    create_consumer(context, config).await
}

/// Waits for the next message, and checks its sequence and its attempt.
async fn expect_delivery(consumer: &PullConsumer, expected: (u64, i64)) -> Message {
    let mut batch = consumer
        .batch()
        .max_messages(1)
        .expires(TIMEOUT)
        .messages()
        .await
        .expect("a request");
    let message = batch.try_next().await.expect("an answer").expect("a message");
    let info = message.info().expect("metadata");
    assert_eq!((info.stream_sequence, info.delivered), expected);
    message
}

/// Acknowledges `job` and publishes a result message in one step. Returns that message's sequence number, or the error.
async fn finish(context: &Context, job: &Message) -> Result<u64, String> {
    let result = PublishMessage::build().header("Wiber-Ack", job.reply.as_deref().expect("a reply subject"));
    let sent = context
        .send_publish("orders.done.all", result)
        .await
        .expect("a connection");
    sent.await
        .map(|ack| ack.sequence)
        .map_err(|error| error.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_finish_with_the_policy_all_deletes_the_earlier_messages_of_a_stream_by_interest() {
    let cluster = start_cluster("lan");
    let context = connect(&cluster, 0).await;
    let of_orders = async_nats::jetstream::stream::Config {
        name: "ORDERS".to_owned(),
        subjects: vec!["orders.>".to_owned()],
        retention: async_nats::jetstream::stream::RetentionPolicy::Interest,
        ..Default::default()
    };
    let mut stream = context.create_stream(of_orders).await.unwrap();
    let config = pull::Config {
        ack_policy: async_nats::jetstream::consumer::AckPolicy::All,
        filter_subject: "orders.*".to_owned(),
        ..Default::default()
    };
    let (consumer, mut jobs) = (create_consumer(&context, config).await, Vec::new());
    for sequence in 1..=3 {
        publish(&context, "orders.a", "job").await;
        jobs.push(expect_delivery(&consumer, (sequence, 1)).await);
    }
    finish(&context, &jobs[1]).await.unwrap();
    assert_eq!(stream.info().await.unwrap().state.messages, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_only_its_dead_letter_holds_is_redriven_with_all_of_its_headers() {
    let cluster = start_cluster("lan");
    let context = connect(&cluster, 0).await;
    create_orders(&context).await;
    let mut headers = async_nats::HeaderMap::new();
    for (name, value) in [("Tag", "a"), ("Tag", "b"), ("Claims", &"c".repeat(9_000))] {
        headers.append(name, value);
    }
    let sent = context.publish_with_headers("orders.a", headers.clone(), "job".into());
    sent.await.unwrap().await.unwrap();
    let consumer = ordered_consumer(&context).await;
    expect_delivery(&consumer, (1, 1))
        .await
        .ack_with(AckKind::Term)
        .await
        .unwrap();
    cluster.await_answer(0, "READ dead.ORDERS.worker --from 1", "RECORD");
    let letter = cluster.conn(0).ask("READ dead.ORDERS.worker --from 1");
    assert!(letter.contains(r#""more_headers":true"#), "{letter}");
    context.get_stream("ORDERS").await.unwrap().purge().await.unwrap();
    cluster.await_answer(0, "REDRIVE ORDERS worker --all", r#"OK redriven {"count":1"#);
    assert_eq!(expect_delivery(&consumer, (1, 1)).await.headers, Some(headers));
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_push_consumers_leave_room_for_an_ordered_one() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.open_nats_ports();
    cluster.start();
    let context = connect(&cluster, 0).await;
    let stream = context.create_stream("ORDERS").await.unwrap();
    let create = async |client: u32| {
        let context = connect(&cluster, 0).await;
        for name in (0..210).map(|number| format!("c{client}-{number}")) {
            let config = push::Config {
                deliver_subject: format!("to.{name}"),
                durable_name: Some(name),
                ..Default::default()
            };
            context.create_consumer_on_stream(config, "ORDERS").await.unwrap();
        }
    };
    futures_util::future::join_all((0..50).map(create)).await;
    publish(&context, "ORDERS", "job").await;
    let config = push::OrderedConfig {
        deliver_subject: "to.me".to_owned(),
        ..Default::default()
    };
    let mut messages = stream
        .create_consumer(config)
        .await
        .unwrap()
        .messages()
        .await
        .unwrap();
    assert_eq!(
        timeout(TIMEOUT, messages.try_next())
            .await
            .unwrap()
            .unwrap()
            .unwrap()
            .payload,
        "job"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subject_stays_locked_until_its_dead_letter_is_redriven_and_finished() {
    let cluster = start_cluster("wan");
    let context = connect(&cluster, cluster.follower()).await;
    let stream = create_orders(&context).await;
    for subject in ["orders.a", "orders.a", "orders.b"] {
        publish(&context, subject, "job").await;
    }
    let consumer = ordered_consumer(&context).await;
    let (first, other) = (
        expect_delivery(&consumer, (1, 1)).await,
        expect_delivery(&consumer, (3, 1)).await,
    );
    first.ack_with(AckKind::Nak(None)).await.unwrap();
    expect_delivery(&consumer, (1, 2))
        .await
        .ack_with(AckKind::Nak(None))
        .await
        .unwrap();
    cluster.await_answer(0, "READ dead.ORDERS.worker --from 1", "RECORD");
    context
        .client()
        .request(other.reply.clone().unwrap(), "+TERM out of stock".into())
        .await
        .unwrap();
    cluster.await_answer(0, "READ dead.ORDERS.worker --from 2", "RECORD");
    let letter = cluster.conn(0).ask("READ dead.ORDERS.worker --from 2");
    assert!(letter.contains(r#""dead-error":"out of stock""#), "{letter}");
    assert!(fetch(&consumer).await.is_empty());

    cluster.await_answer(
        0,
        "REDRIVE ORDERS worker --offsets 1",
        r#"OK redriven {"count":1"#,
    );
    let again = expect_delivery(&consumer, (1, 1)).await;
    assert!(
        finish(&context, &first)
            .await
            .unwrap_err()
            .contains("receipt_expired")
    );
    for _ in 0..2 {
        assert_eq!(finish(&context, &again).await, Ok(4));
    }
    assert!(
        stream
            .get_raw_message(4)
            .await
            .unwrap()
            .headers
            .get("Wiber-Ack")
            .is_none()
    );
    expect_delivery(&consumer, (2, 1)).await;

    stream.delete_consumer("worker").await.unwrap();
    expect_delivery(&ordered_consumer(&context).await, (1, 1)).await;
    assert!(
        finish(&context, &first)
            .await
            .unwrap_err()
            .contains("created again")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn lanes_and_limits_follow_from_the_metadata() {
    let cluster = start_cluster("lan");
    let context = connect(&cluster, 0).await;
    create_orders(&context).await;
    for subject in ["orders.busy", "orders.busy", "orders.busy", "orders.quiet"] {
        publish(&context, subject, "job").await;
    }
    let config = |rate: &str| pull::Config {
        metadata: [
            ("wiber.lanes", "2"),
            ("wiber.max_running", "1"),
            ("wiber.rate", rate),
        ]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into(),
        ..Default::default()
    };
    let refusal = context
        .create_consumer_on_stream(config("fast"), "ORDERS")
        .await
        .unwrap_err();
    assert!(refusal.to_string().contains("10/s"), "{refusal}");
    let consumer = create_consumer(&context, config("1/100ms")).await;
    for (pending, sequence) in [(3, 1), (2, 4), (1, 2), (0, 3)] {
        let job = expect_delivery(&consumer, (sequence, 1)).await;
        assert_eq!(job.info().unwrap().pending, pending);
        let mut further = consumer.fetch().max_messages(9).messages().await.unwrap();
        assert!(further.try_next().await.unwrap().is_none());
        job.double_ack().await.unwrap();
    }
}
