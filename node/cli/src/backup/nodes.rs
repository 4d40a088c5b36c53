//! The requests and reports that a backup sends to the nodes.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use http_body_util::BodyExt as _;
use tokio::time::timeout;
use wiber_folder::backup::Piece;
use wiber_net::admin::{self, AdminRequest, AdminResponse, StatusCode};
use wiber_protocol::{
    config::NodeSpec,
    ids::ClusterId,
    status::{BackupEvent, BackupNews},
};

use super::troubles::PermanentError;
use crate::nodes::{OwnCluster, cluster_of};

/// Timeout for a node to begin a backup. The node waits up to ten seconds for a majority.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for each part of a backup.
const PART_TIMEOUT: Duration = Duration::from_mins(1);
/// Timeout for a node to start sending a piece (a run of log entries), and for each part of the piece. The timeout is
/// short, because the backup can ask the next node instead of waiting.
const PIECE_TIMEOUT: Duration = Duration::from_secs(2);

/// The body of a node's answer.
pub(super) struct Download {
    node: String,
    answer: AdminResponse,
    patience: Duration,
}

/// The reason why a node did not send the requested data.
struct Refusal {
    status: Option<StatusCode>,
    reason: String,
    is_lasting: bool,
}

pub(super) enum Fetched {
    /// The decoded piece and its encoded bytes.
    Piece(Piece, Bytes),
    /// The nodes no longer have the next entry.
    Deleted,
    /// The nodes' log does not continue the backup's log. The string says why.
    Foreign(String),
    OtherCluster,
}

fn all_refused_error(what: &str, refusals: &[Refusal]) -> anyhow::Error {
    let reasons: Vec<_> = refusals.iter().map(|refusal| &*refusal.reason).collect();
    let text = format!("no node {what}: {}", reasons.join("; "));
    if refusals.iter().all(|refusal| refusal.is_lasting) {
        PermanentError(text).into()
    } else {
        anyhow!(text)
    }
}

impl Download {
    /// Begins a backup at the first node of the cluster that can make one.
    pub(super) async fn begin(nodes: &[NodeSpec]) -> anyhow::Result<Self> {
        let (own, mut refusals) = (OwnCluster::new(nodes), Vec::new());
        for node in nodes {
            let begun = match own.check(node).await {
                Ok(()) => {
                    Self::request_from_node(node, admin::get("/backup"), BEGIN_TIMEOUT, PART_TIMEOUT).await
                }
                Err(error) => Err(Refusal::from_node(node, None, &error)),
            };
            match begun {
                Ok(download) => return Ok(download),
                Err(refusal) => refusals.push(refusal),
            }
        }
        Err(all_refused_error("makes a backup", &refusals))
    }

    async fn request_from_node(
        node: &NodeSpec,
        request: AdminRequest,
        wait: Duration,
        patience: Duration,
    ) -> Result<Self, Refusal> {
        let answer = admin::send(&node.host, node.admin_port(), request, wait).await;
        let answer = answer.map_err(|error| Refusal {
            is_lasting: error.is_denied(),
            ..Refusal::from_node(node, None, &error)
        })?;
        let reason = match answer.response.status() {
            StatusCode::OK => {
                let node = node.id.clone();
                return Ok(Self {
                    node,
                    answer,
                    patience,
                });
            }
            status => (status, timeout(patience, answer.body()).await),
        };
        let text = reason.1.ok().and_then(Result::ok).unwrap_or_default();
        Err(Refusal::from_node(
            node,
            Some(reason.0),
            &String::from_utf8_lossy(&text).trim(),
        ))
    }

    /// Returns the next bytes, or `None` at the end.
    pub(super) async fn next_chunk(&mut self) -> anyhow::Result<Option<Bytes>> {
        let frame = timeout(self.patience, self.answer.response.body_mut().frame()).await;
        let frame = frame.context("stopped: the node is silent").and_then(|frame| {
            let lost = "the connection was lost; if the node still runs, its log says why";
            frame.transpose().context(lost)
        });
        let frame = frame.with_context(|| format!("the backup from {}", self.node))?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }

    async fn read_piece(mut self) -> anyhow::Result<Fetched> {
        let mut bytes = BytesMut::new();
        while let Some(part) = self.next_chunk().await? {
            bytes.extend_from_slice(&part);
        }
        let bytes = bytes.freeze();
        Ok(Fetched::Piece(Piece::decode(bytes.clone())?, bytes))
    }
}

impl Refusal {
    fn from_node(node: &NodeSpec, status: Option<StatusCode>, reason: &dyn std::fmt::Display) -> Self {
        Self {
            status,
            reason: format!("{}: {reason:#}", node.id),
            is_lasting: false,
        }
    }
}

pub(super) async fn cluster_id(nodes: &[NodeSpec]) -> anyhow::Result<ClusterId> {
    if let Some(id) = cluster_of(nodes).await.and_then(|id| id.parse().ok()) {
        return Ok(id);
    }
    // The nodes reported no cluster id. Request a backup anyway: the nodes' refusal tells the user what is wrong.
    Download::begin(nodes).await?;
    bail!("the nodes do not agree on their cluster")
}

/// Fetches the entries that follow `after`. Asks the node at index `first`, and then the others. Sets `first` to the index
/// of the node that answered.
pub(super) async fn fetch_piece(
    nodes: &[NodeSpec],
    first: &mut usize,
    cluster_id: ClusterId,
    (after, checksum): (u64, Option<u32>),
) -> anyhow::Result<Fetched> {
    let checksum = checksum.map_or_default(|checksum| format!("&checksum={checksum}"));
    let path = format!("/backup/entries?cluster_id={cluster_id}&after={after}{checksum}");
    let mut refusals = Vec::new();
    // Keep the index in range, because the list of nodes may have changed since the last call.
    *first %= nodes.len();
    for _ in nodes {
        let node = &nodes[*first];
        let fetched = match Download::request_from_node(
            node,
            admin::get_with_query(path.clone())?,
            PIECE_TIMEOUT,
            PIECE_TIMEOUT,
        )
        .await
        {
            Ok(download) => download
                .read_piece()
                .await
                .map_err(|error| Refusal::from_node(node, None, &error)),
            Err(refusal) => Err(refusal),
        };
        match fetched {
            Ok(piece) => return Ok(piece),
            Err(refusal) => refusals.push(refusal),
        }
        *first = (*first + 1) % nodes.len();
    }
    let with = |status| {
        refusals
            .iter()
            .filter(move |refusal| refusal.status == Some(status))
    };
    let answers = refusals.iter().filter(|refusal| refusal.status.is_some()).count();
    if let Some(refusal) = with(StatusCode::CONFLICT).next() {
        Ok(Fetched::Foreign(refusal.reason.clone()))
    } else if 2 * with(StatusCode::MISDIRECTED_REQUEST).count() > answers {
        Ok(Fetched::OtherCluster)
    } else if with(StatusCode::GONE).next().is_some() {
        Ok(Fetched::Deleted)
    } else {
        refusals.sort_by(|a, b| a.reason.cmp(&b.reason));
        Err(all_refused_error("sends new log entries", &refusals))
    }
}

/// Reports `event` to every node. Returns an error text for each node that did not accept the report.
pub(super) async fn report_to_all(
    nodes: &[NodeSpec],
    cluster_id: ClusterId,
    event: BackupEvent,
) -> Vec<String> {
    let news = serde_json::json!(BackupNews { cluster_id, event }).to_string();
    let ask = |node| {
        Download::request_from_node(
            node,
            admin::post("/backup/news", news.clone()),
            PIECE_TIMEOUT / 2,
            PIECE_TIMEOUT,
        )
    };
    let answers = join_all(nodes.iter().map(ask)).await.into_iter();
    answers.filter_map(|answer| Some(answer.err()?.reason)).collect()
}
