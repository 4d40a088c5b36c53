//! The soak test's workloads for the NATS port. Each round ends by dropping its connection without any cleanup.

use std::time::Duration;

use anyhow::{Context as _, anyhow};
use async_nats::{
    Client,
    jetstream::{
        self, Context,
        consumer::{PullConsumer, pull},
        kv, stream,
    },
};
use bytes::Bytes;
use futures_util::StreamExt as _;

use super::Round;

const BODY: Bytes = Bytes::from_static(&[b'x'; 200]);
const TIMEOUT: Duration = Duration::from_secs(30);

fn with_client(
    round: &Round<'_>,
    work: impl AsyncFnOnce(Client) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let connect = async { work(async_nats::connect(format!("127.0.0.1:{}", round.nats_port)).await?).await };
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, Box::pin(connect)).await? })
}

/// Publishes ten messages on new subjects, and acknowledges eight. The consumer is removed later, when it has been
/// inactive for too long or when its stream is deleted.
async fn consume(context: &Context, name: &str, number: u64) -> anyhow::Result<()> {
    let stream = context
        .get_or_create_stream(stream::Config {
            name: name.to_owned(),
            subjects: vec![format!("{name}.>")],
            max_age: Duration::from_mins(1),
            ..Default::default()
        })
        .await?;
    let consumer: PullConsumer = stream
        .create_consumer(pull::Config {
            durable_name: number.is_multiple_of(2).then(|| format!("c{number}")),
            filter_subject: format!("{name}.{number}.*"),
            inactive_threshold: Duration::from_secs(5),
            ..Default::default()
        })
        .await?;
    for at in 0..10 {
        context
            .publish(format!("{name}.{number}.{at}"), BODY)
            .await?
            .await?;
    }
    let mut messages = consumer.messages().await?;
    for _ in 0..8 {
        let message = messages.next().await.context("the messages have ended")??;
        message.double_ack().await.map_err(|error| anyhow!(error))?;
    }
    Ok(())
}

pub(super) fn churn_streams(round: &Round<'_>) -> anyhow::Result<()> {
    with_client(round, async |client| {
        let (context, passing) = (jetstream::new(client), format!("S{}", round.number));
        consume(&context, "LASTING", round.number).await?;
        let consumed = consume(&context, &passing, round.number).await;
        context.delete_stream(passing).await?;
        consumed
    })
}

pub(super) fn churn_buckets(round: &Round<'_>) -> anyhow::Result<()> {
    with_client(round, async |client| {
        let subject = format!("service.{}", round.number);
        let mut requests = client.queue_subscribe(subject.clone(), "services".into()).await?;
        let answer = async {
            let request = requests.next().await.context("the requests have ended")?;
            anyhow::Ok(
                client
                    .publish(request.reply.context("no reply subject")?, BODY)
                    .await?,
            )
        };
        let request = async { Ok(client.request(subject, BODY).await?) };
        futures_util::future::try_join(answer, request).await?;

        let config = kv::Config {
            bucket: "sessions".to_owned(),
            max_age: Duration::from_mins(1),
            ..Default::default()
        };
        let bucket = jetstream::new(client).create_key_value(config).await?;
        let key = format!("user.{}", round.number);
        let mut changes = bucket.watch(&key).await?;
        bucket.put(&key, BODY).await?;
        changes.next().await.context("the watch has ended")??;
        bucket.get(&key).await?.context("no value")?;
        Ok(bucket.delete(&key).await?)
    })
}
