//! Sends the batches of a restore to the cluster, and repeats each request until a node has committed it.

use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::{Bytes, BytesMut};
use tokio::{
    runtime::Runtime,
    time::{Instant, sleep},
};
use wiber_net::admin;
use wiber_protocol::{
    config::NodeSpec,
    put,
    record::{Batch, Record},
    restore::{Request, Standing},
};

use crate::{
    admin::request_json_within, end::ShutdownSignals, exit::Interrupted, nodes::OwnCluster, runtime,
};

/// A request is sent when it has this size or this many batches.
const REQUEST_BYTES: usize = 1 << 20;
const REQUEST_BATCHES: usize = 64;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The restore gives up if no node accepts a request for this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(200);

pub(super) struct Target {
    runtime: Runtime,
    nodes: Nodes,
    end: Option<ShutdownSignals>,
    unsent: Request,
}

struct Nodes {
    all: Vec<NodeSpec>,
    own: OwnCluster,
    /// The node that accepted the last request.
    current: Option<usize>,
}

impl Target {
    /// Fails unless this user can restore topics into this cluster.
    pub(super) fn open(all: Vec<NodeSpec>) -> anyhow::Result<Self> {
        let nodes = Nodes {
            own: OwnCluster::new(&all),
            all,
            current: None,
        };
        let mut target = Self {
            runtime: runtime::shared_runtime()?,
            nodes,
            end: None,
            unsent: Request::default(),
        };
        target.flush()?;
        Ok(target)
    }

    /// From now on, Ctrl-C makes a request fail instead of ending the process.
    pub(super) fn catch_signals(&mut self) -> anyhow::Result<()> {
        let _within = self.runtime.enter();
        self.end = Some(ShutdownSignals::new().context("cannot wait for signals")?);
        Ok(())
    }

    /// Discards the unsent batches, and commits `record` at once.
    pub(super) fn commit(&mut self, record: Record) -> anyhow::Result<Standing> {
        self.unsent.batches = vec![
            Batch {
                clock_ms: 0,
                records: vec![record],
            }
            .encode(),
        ];
        self.flush()
    }

    pub(super) fn add(&mut self, records: Vec<Record>) -> anyhow::Result<()> {
        let batches = &mut self.unsent.batches;
        batches.push(Batch { clock_ms: 0, records }.encode());
        if batches.len() >= REQUEST_BATCHES || batches.iter().map(Bytes::len).sum::<usize>() >= REQUEST_BYTES
        {
            self.flush()?;
        }
        Ok(())
    }

    pub(super) fn flush(&mut self) -> anyhow::Result<Standing> {
        let mut body = BytesMut::new();
        put!(&mut body, std::mem::take(&mut self.unsent));
        let request = Box::pin(self.nodes.send_request(body.freeze()));
        match &mut self.end {
            Some(end) => self
                .runtime
                .block_on(end.run_until_signal(request))
                .ok_or_else(|| Interrupted("the restore is given up".to_owned()))?,
            None => self.runtime.block_on(request),
        }
    }
}

impl Nodes {
    async fn send_request(&mut self, body: Bytes) -> anyhow::Result<Standing> {
        // Do not retry the first request for long, because the cluster may not be running at all.
        let until = Instant::now()
            + if self.current.is_some() {
                RETRY_TIMEOUT
            } else {
                RETRY_TIMEOUT / 10
            };
        let (mut at, mut attempts) = (self.current.unwrap_or(0), 0);
        loop {
            let node = &self.all[at];
            let checked = if self.current.take().is_some() {
                Ok(())
            } else {
                self.own.check(node).await
            };
            let reason = match checked {
                Err(error) => format!("{}: {error}", node.id),
                Ok(()) => {
                    match request_json_within(
                        node,
                        admin::post_bytes("/restore", body.clone()),
                        REQUEST_TIMEOUT,
                    )
                    .await
                    {
                        Ok(answer) => {
                            self.current = Some(at);
                            return Ok(answer);
                        }
                        Err(refusal) if refusal.may_pass => refusal.reason,
                        Err(refusal) => bail!(refusal.reason),
                    }
                }
            };
            (at, attempts) = ((at + 1) % self.all.len(), attempts + 1);
            if attempts > self.all.len() && Instant::now() > until {
                bail!("no node takes the restore; {reason}");
            }
            sleep(PAUSE).await;
        }
    }
}
