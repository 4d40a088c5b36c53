//! Sends the steps of an import to Wiber, and repeats each until a node has done it.

use std::{cell::Cell, time::Duration};

use anyhow::bail;
use bytes::BytesMut;
use tokio::time::{Instant, sleep};
use wiber_net::admin;
use wiber_protocol::{
    config::NodeSpec,
    import::{Answer, Request, Step},
    put,
};

use super::source::Stream;
use crate::{admin::ask_within, nodes::OwnCluster};

const STEP_TIMEOUT: Duration = Duration::from_mins(1);
/// The import gives up if no node does a step for this long.
const PATIENCE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Target<'a> {
    nodes: &'a [NodeSpec],
    own: OwnCluster,
    /// The node that has done the last step.
    current: Cell<Option<usize>>,
}

impl<'a> Target<'a> {
    pub(super) fn new(nodes: &'a [NodeSpec]) -> Self {
        Self {
            nodes,
            own: OwnCluster::new(nodes),
            current: Cell::new(None),
        }
    }

    pub(super) async fn step(&self, stream: &Stream, step: Step) -> anyhow::Result<Answer> {
        // The first request should not wait for a cluster that is not there.
        let patience = if self.current.get().is_some() {
            PATIENCE
        } else {
            PATIENCE / 10
        };
        let (mut body, until) = (BytesMut::new(), Instant::now() + patience);
        let request = Request {
            stream: stream.name().to_owned(),
            created_us: stream.created.0,
            step,
        };
        put!(&mut body, request);
        let (body, mut at) = (body.freeze(), self.current.get().unwrap_or(0));
        let mut attempt = 0;
        loop {
            attempt += 1;
            let node = &self.nodes[at];
            let checked = if attempt == 1 && self.current.get().is_some() {
                Ok(())
            } else {
                self.own.check(node).await
            };
            let reason = match checked {
                Ok(()) => {
                    match ask_within(node, admin::post_bytes("/import", body.clone()), STEP_TIMEOUT).await {
                        Ok(answer) => {
                            self.current.set(Some(at));
                            return Ok(answer);
                        }
                        Err(refusal) if refusal.may_pass => refusal.reason,
                        Err(refusal) => bail!(refusal.reason),
                    }
                }
                Err(error) => format!("{}: {error}", node.id),
            };
            if attempt > self.nodes.len() && Instant::now() > until {
                bail!("no node of Wiber takes the import; {reason}");
            }
            at = (at + 1) % self.nodes.len();
            sleep(PAUSE).await;
        }
    }
}
