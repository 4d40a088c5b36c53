//! Keeps a command from using nodes of the wrong cluster. [`Census`] asks the nodes for their cluster ids, and decides
//! from the answers which cluster is the right one. Only commands that bypass the client library need this.

use std::{sync::Arc, time::Duration};

use anyhow::Context as _;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    sync::OnceCell,
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};
use wiber_net::{
    admin::{self, AdminError},
    login,
};
use wiber_protocol::{
    census::{Census, Doubt, GRACE, Progress},
    config::NodeSpec,
    line::NodesLine,
    status::NodeStatus,
};

use crate::runtime;

/// A node that has not named its cluster within this time is not used.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// When the nodes are polled for their cluster ids, how long to wait for further answers that could still change the
/// result.
const CENSUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of bytes that are read from an answer to `NODES`.
const MAX_LINE_BYTES: u64 = 1 << 20;

/// Why a command cannot use a node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeError {
    #[error("{0}")]
    Request(AdminError),
    #[error("no answer within {} s", ANSWER_TIMEOUT.as_secs())]
    NoAnswer,
    #[error("HTTP {0}")]
    Status(u16),
    #[error("{0}")]
    Json(serde_json::Error),
    #[error("{0}")]
    OtherCluster(Doubt),
    #[error("it knows no leader")]
    NoLeader,
}

/// The command's own cluster: the cluster that most of the command's addresses belong to. Clones of this value share
/// that decision.
#[derive(Clone, Debug)]
pub(crate) struct OwnCluster {
    nodes: Arc<[NodeSpec]>,
    /// The cluster that the nodes belong to. Set by the first poll with a clear result, and then fixed until the
    /// command ends.
    census: Arc<OnceCell<Census>>,
}

impl OwnCluster {
    pub(crate) fn new(nodes: &[NodeSpec]) -> Self {
        Self {
            nodes: nodes.into(),
            census: Arc::default(),
        }
    }

    /// Returns an error if the command must not use `node`. A node that is down or in no cluster passes this check, so that
    /// the request itself reports the problem.
    pub(crate) async fn check(&self, node: &NodeSpec) -> Result<(), NodeError> {
        if self.nodes.len() == 1 {
            return Ok(());
        }
        let answer = timeout(ANSWER_TIMEOUT, query_cluster(node)).await;
        let Some(line) = answer.map_err(|_| NodeError::NoAnswer)? else {
            return Ok(());
        };
        let count = async || {
            let census = self.take_census(node, line.clone()).await;
            census.choice().map(|_| census)
        };
        let census = self.census.get_or_try_init(count).await;
        let checked = census.and_then(|census| census.check(&line.cluster_id));
        checked.map_err(NodeError::OtherCluster)
    }

    /// Like [`Self::check`], for a thread without an async runtime.
    pub(crate) fn check_blocking(&self, node: &NodeSpec) -> anyhow::Result<()> {
        runtime::block_on(async { self.check(node).await.with_context(|| node.id.clone()) })
    }

    /// Asks the other nodes for their cluster ids, and counts the answers. `line` is the answer that `node` has already
    /// given.
    async fn take_census(&self, node: &NodeSpec, line: NodesLine) -> Census {
        let mut census = Census::new(self.nodes.iter());
        census.note(node, line);
        let others = census.silent().cloned();
        let mut answers: JoinSet<_> = others
            .map(|node| async { (query_cluster(&node).await, node) })
            .collect();
        let mut until = Instant::now() + CENSUS_TIMEOUT;
        loop {
            match census.progress() {
                Progress::Decided => return census,
                Progress::Likely => until = until.min(Instant::now() + GRACE),
                Progress::Open => {}
            }
            let Ok(Some(answer)) = timeout_at(until, answers.join_next()).await else {
                return census;
            };
            if let (Some(line), node) = answer.expect("asking neither panics nor is cancelled") {
                census.note(&node, line);
            }
        }
    }
}

/// Returns the id of the cluster that `nodes` belong to. Returns `None` if no node answers or the nodes disagree. The
/// command's own requests then report the problem.
pub(crate) async fn cluster_of(nodes: &[NodeSpec]) -> Option<String> {
    let ask = |node: NodeSpec| async { (timeout(ANSWER_TIMEOUT, query_cluster(&node)).await, node) };
    let mut answers: JoinSet<_> = nodes.iter().cloned().map(ask).collect();
    while let Some(answer) = answers.join_next().await {
        if let Ok((Ok(Some(line)), node)) = answer {
            let census = OwnCluster::new(nodes).take_census(&node, line).await;
            return Some(census.choice().ok()??.cluster_id);
        }
    }
    None
}

/// Asks a node for its cluster id, on both the client port and the admin port. Neither port alone is enough. The first
/// release reports the id only on the admin port, and some users have no right to read the admin port.
async fn query_cluster(node: &NodeSpec) -> Option<NodesLine> {
    tokio::select! {
        biased;
        Some(line) = ask_client_port(node) => Some(line),
        Some(line) = ask_admin_port(node) => Some(line),
        else => None,
    }
}

pub(crate) async fn ask_client_port(node: &NodeSpec) -> Option<NodesLine> {
    let connector = login::connector();
    let stream = connector.open_and_log_in(&node.host, node.port).await.ok()?;
    let (incoming, mut outgoing) = stream.into_split();
    outgoing.write_all(b"NODES\n").await.ok()?;
    outgoing.flush().await.ok()?;
    let mut line = String::new();
    let mut lines = BufReader::new(incoming.take(MAX_LINE_BYTES));
    lines.read_line(&mut line).await.ok()?;
    NodesLine::parse(&line)
}

async fn ask_admin_port(node: &NodeSpec) -> Option<NodesLine> {
    // Use a longer timeout than the callers do. A silent node then triggers the caller's timeout, whereas a node that
    // is down fails here at once. So the callers can distinguish the two cases.
    let (_, body) = admin::fetch(node, admin::get("/status"), ANSWER_TIMEOUT * 2)
        .await
        .ok()?;
    let status: NodeStatus = serde_json::from_slice(&body).ok()?;
    NodesLine::of_status(status.cluster_id, &status.members)
}
