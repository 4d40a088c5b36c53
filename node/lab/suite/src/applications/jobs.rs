//! The workloads of one benchmark round. They check every answer that they get.

use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use async_nats::{
    Client, HeaderMap,
    jetstream::{
        self, Context,
        consumer::{PullConsumer, pull},
        kv, stream,
    },
};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future::try_join};
use tokio::time::{sleep, timeout};
use wiber_protocol::config::NodeSpec;

use crate::{figures::median, plan::Plan};

/// The name and the unit of each workload, in the order in which a benchmark round runs them.
pub(super) const JOBS: [(&str, &str); 8] = [
    ("core messages", "msg/s"),
    ("request and reply, p50", "µs"),
    ("publish with an id", "msg/s"),
    ("consume and acknowledge", "msg/s"),
    ("pull one, confirmed ack", "msg/s"),
    ("to a waiting worker, p50", "µs"),
    ("key put, p50", "µs"),
    ("key get, p50", "µs"),
];
const BODY: Bytes = Bytes::from_static(&[b'x'; 256]);
const SUBJECTS: u64 = 1_000;
const IN_FLIGHT: usize = 256;
/// Core messages are sent in bursts of this size, so that no server drops them for a slow reader.
const BURST: u64 = 5_000;

#[derive(Clone)]
pub(super) struct Measured {
    pub(super) value: f64,
    /// The processor time of the three servers for one message.
    pub(super) processor_us: f64,
}

struct Round<'a> {
    processor_time: &'a dyn Fn() -> Duration,
    /// How many messages a workload sends: `few` if it sends one at a time, and `many` if it has many in flight.
    few: u64,
    many: u64,
    measured: Vec<Measured>,
}

pub(super) fn run(
    nodes: &[NodeSpec],
    number: usize,
    plan: &Plan,
    processor_time: &dyn Fn() -> Duration,
) -> anyhow::Result<Vec<Measured>> {
    let mut round = Round {
        processor_time,
        few: plan.latency_messages.min(500),
        many: (plan.messages / 4).min(100_000),
        measured: Vec::new(),
    };
    let connect = |at: usize| {
        let node = &nodes[at % nodes.len()];
        async_nats::connect(format!("{}:{}", node.host, node.port))
    };
    let jobs = async {
        let (producer, worker) = (
            retry_setup_step(async || connect(number).await).await?,
            retry_setup_step(async || connect(number + 1).await).await?,
        );
        round.measure_core_messages(&producer, &worker).await?;
        let (producer, worker) = (jetstream::new(producer), jetstream::new(worker));
        round.measure_stream(&producer, &worker).await?;
        round.measure_key_value(&producer, &worker).await
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let ended = runtime.block_on(async { timeout(Duration::from_mins(3), Box::pin(jobs)).await? });
    ended
        .with_context(|| JOBS[round.measured.len()].0)
        .map(|()| round.measured)
}

/// Retries a setup step until it succeeds. Steps can fail while the servers are still connecting to each other.
async fn retry_setup_step<T, E: Into<anyhow::Error>>(
    step: impl AsyncFn() -> Result<T, E>,
) -> anyhow::Result<T> {
    for _ in 0..200 {
        if let Ok(Ok(done)) = timeout(Duration::from_millis(500), step()).await {
            return Ok(done);
        }
        sleep(Duration::from_millis(50)).await;
    }
    step().await.map_err(Into::into)
}

async fn next<T>(messages: &mut (impl futures_util::Stream<Item = T> + Unpin)) -> anyhow::Result<T> {
    messages.next().await.context("the messages have ended")
}

fn check(message: &jetstream::Message, sequence: u64) -> anyhow::Result<()> {
    let found = message.info().map_err(|error| anyhow!(error))?.stream_sequence;
    ensure!(
        found == sequence && message.payload == BODY,
        "got message {found} instead of {sequence}"
    );
    Ok(())
}

impl Round<'_> {
    async fn measure_rate(
        &mut self,
        count: u64,
        job: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<&mut Measured> {
        let (used, began, count) = (
            (self.processor_time)(),
            Instant::now(),
            f64::from(u32::try_from(count)?),
        );
        job.await?;
        Ok(self.measured.push_mut(Measured {
            value: count / began.elapsed().as_secs_f64(),
            processor_us: (self.processor_time)().saturating_sub(used).as_secs_f64() * 1e6 / count,
        }))
    }

    /// Measures the median latency of `step`, which returns the time at which its measured part ended.
    async fn measure_latency(
        &mut self,
        count: u64,
        mut step: impl AsyncFnMut(u64) -> anyhow::Result<Instant>,
    ) -> anyhow::Result<()> {
        let mut times = Vec::new();
        let measured = self
            .measure_rate(count, async {
                for at in 0..count {
                    let began = Instant::now();
                    times.push((step(at).await? - began).as_secs_f64() * 1e6);
                }
                Ok(())
            })
            .await?;
        measured.value = median(times);
        Ok(())
    }

    async fn measure_core_messages(&mut self, producer: &Client, worker: &Client) -> anyhow::Result<()> {
        let (mut messages, mut requests) = (worker.subscribe("core").await?, worker.subscribe("ask").await?);
        let replier = worker.clone();
        tokio::spawn(async move {
            while let Some(async_nats::Message {
                reply: Some(reply),
                payload,
                ..
            }) = requests.next().await
            {
                replier.publish(reply, payload).await?;
            }
            anyhow::Ok(())
        });
        retry_setup_step(async || producer.request("ask", BODY).await).await?;
        let bursts = 4 * self.many / BURST;
        self.measure_rate(bursts * BURST, async {
            for _ in 0..bursts {
                for _ in 0..BURST {
                    producer.publish("core", BODY).await?;
                }
                for _ in 0..BURST {
                    ensure!(next(&mut messages).await?.payload == BODY);
                }
            }
            Ok(())
        })
        .await?;
        self.measure_latency(4 * self.few, async |_| {
            ensure!(producer.request("ask", BODY).await?.payload == BODY);
            Ok(Instant::now())
        })
        .await
    }

    async fn measure_stream(&mut self, producer: &Context, worker: &Context) -> anyhow::Result<()> {
        let (few, many) = (self.few, self.many);
        let config = stream::Config {
            name: "JOBS".to_owned(),
            subjects: vec!["jobs.>".to_owned()],
            num_replicas: 3,
            ..Default::default()
        };
        retry_setup_step(async || producer.create_stream(&config).await).await?;
        // Wait until the producer's server knows the stream's subjects. Probe with a message that the stream refuses,
        // so that nothing is stored.
        let mut refused = HeaderMap::new();
        refused.insert("Nats-Expected-Stream", "other");
        retry_setup_step(async || {
            (producer
                .client()
                .request_with_headers("jobs.0", refused.clone(), BODY))
            .await
        })
        .await?;
        let publish = async |at: u64| {
            let mut headers = HeaderMap::new();
            headers.insert("Nats-Msg-Id", at.to_string());
            let stored = producer
                .publish_with_headers(format!("jobs.{}", at % SUBJECTS), headers, BODY)
                .await?
                .await?;
            ensure!(!stored.duplicate);
            anyhow::Ok(())
        };
        self.measure_rate(
            many,
            futures_util::stream::iter(0..many)
                .map(&publish)
                .buffer_unordered(IN_FLIGHT)
                .try_collect(),
        )
        .await?;

        let consumer = async |name: &str| -> anyhow::Result<PullConsumer> {
            let config = pull::Config {
                durable_name: Some(name.to_owned()),
                ..Default::default()
            };
            retry_setup_step(async || worker.create_consumer_on_stream(config.clone(), "JOBS").await).await
        };
        let (all, single) = (consumer("all").await?, consumer("single").await?);
        let mut messages = all.messages().await?;
        self.measure_rate(many, async {
            for sequence in 1..=many {
                let message = next(&mut messages).await??;
                check(&message, sequence)?;
                if sequence < many {
                    message.ack().await
                } else {
                    message.double_ack().await
                }
                .map_err(|error| anyhow!(error))?;
            }
            Ok(())
        })
        .await?;
        self.measure_rate(few, async {
            for sequence in 1..=few {
                let message = next(&mut single.fetch().max_messages(1).messages().await?)
                    .await?
                    .map_err(|error| anyhow!(error))?;
                check(&message, sequence)?;
                message.double_ack().await.map_err(|error| anyhow!(error))?;
            }
            Ok(())
        })
        .await?;
        self.measure_latency(few, async |at| {
            let arrival = async { Ok((next(&mut messages).await??, Instant::now())) };
            let ((), (message, arrived)) = try_join(publish(many + at), arrival).await?;
            check(&message, many + at + 1)?;
            message
                .double_ack()
                .await
                .map_err(|error| anyhow!(error))
                .map(|()| arrived)
        })
        .await
    }

    async fn measure_key_value(&mut self, producer: &Context, worker: &Context) -> anyhow::Result<()> {
        let config = kv::Config {
            bucket: "keys".to_owned(),
            num_replicas: 3,
            ..Default::default()
        };
        let written = retry_setup_step(async || producer.create_key_value(config.clone()).await).await?;
        let few = self.few;
        self.measure_latency(few, async |at| {
            ensure!(written.put(at.to_string(), BODY).await? == at + 1);
            Ok(Instant::now())
        })
        .await?;
        let read = worker.get_key_value("keys").await?;
        self.measure_latency(4 * few, async |at| {
            ensure!(read.get((at % few).to_string()).await? == Some(BODY));
            Ok(Instant::now())
        })
        .await
    }
}
