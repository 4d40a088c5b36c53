//! Sends the steps of an import to Wiber, and retries each step until a node has completed it. Each retry revokes the
//! earlier attempts, so that they cannot take effect later.

use std::{cell::Cell, time::Duration};

use anyhow::bail;
use bytes::{Bytes, BytesMut};
use tokio::time::{Instant, sleep};
use wiber_net::admin;
use wiber_protocol::{
    config::NodeSpec,
    import::{Answer, Request, Step},
    put,
    revocation::{ConnectionName, HEADER_CONNECTION, HEADER_REVOKE},
};

use super::source::Stream;
use crate::{admin::request_json_within, nodes::OwnCluster};

const STEP_TIMEOUT: Duration = Duration::from_mins(1);
/// The import gives up if no node completes a step for this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Target<'a> {
    nodes: &'a [NodeSpec],
    own: OwnCluster,
    /// The index of the node that completed the last step.
    current: Cell<Option<usize>>,
    /// The log index in the last answer. `None` during the first step, which changes nothing and so needs no index.
    applied_index: Cell<Option<u64>>,
}

impl<'a> Target<'a> {
    pub(super) fn new(nodes: &'a [NodeSpec]) -> Self {
        Self {
            nodes,
            own: OwnCluster::new(nodes),
            current: Cell::new(None),
            applied_index: Cell::new(None),
        }
    }

    pub(super) async fn step(&self, stream: &Stream, step: Step) -> anyhow::Result<Answer> {
        // Do not retry the first request for long, because the cluster may not be running at all.
        let patience = if self.current.get().is_some() {
            RETRY_TIMEOUT
        } else {
            RETRY_TIMEOUT / 10
        };
        let (mut body, until) = (BytesMut::new(), Instant::now() + patience);
        let request = Request {
            stream: stream.name().to_owned(),
            created_us: stream.created.0,
            step,
        };
        put!(&mut body, request);
        let (body, mut at) = (body.freeze(), self.current.get().unwrap_or(0));
        // `lost` collects the names of the earlier attempts, so that each retry can cancel them. They always fit into
        // one request, because `RETRY_TIMEOUT` and `PAUSE` limit the number of attempts.
        let (mut attempt, mut lost) = (0, Vec::new());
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
                    let request = self.build_attempt(body.clone(), &mut lost)?;
                    match request_json_within::<Answer>(node, request, STEP_TIMEOUT).await {
                        Ok(answer) => {
                            self.current.set(Some(at));
                            self.applied_index.set(answer.applied_index);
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

    /// Builds the request for one attempt to import `body`. `lost` names the earlier attempts that got no answer. The
    /// request revokes them, so that they cannot take effect later. The new attempt's name is added to `lost`.
    fn build_attempt(&self, body: Bytes, lost: &mut Vec<String>) -> anyhow::Result<admin::AdminRequest> {
        let mut request = admin::post_bytes("/import", body);
        let headers = request.headers_mut();
        if !lost.is_empty() {
            headers.insert(HEADER_REVOKE, lost.join(" ").try_into()?);
        }
        if let Some(index) = self.applied_index.get() {
            let name = ConnectionName::from_random(rand::random());
            headers.insert(HEADER_CONNECTION, format!("{name} {index}").try_into()?);
            lost.push(name.to_string());
        }
        Ok(request)
    }
}
