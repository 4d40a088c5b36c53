//! The list of nodes that a continuous backup asks. The list follows changes of the configuration file and of the cluster's
//! membership.
//!
//! As in the client library, a learned address is used only after the node there has reported the id of the backup's
//! cluster.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use wiber_net::admin::{self, AdminError};
use wiber_protocol::{
    census::is_same_address, config::NodeSpec, denial, ids::ClusterId, line::NodesLine, status::NodeStatus,
};

use crate::nodes::{NodesOptions, ask_client_port};

const PAUSE: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Roster {
    options: NodesOptions,
    /// Never empty.
    used: Mutex<Vec<NodeSpec>>,
    cluster_id: Mutex<Option<ClusterId>>,
}

/// What [`Roster::follow`] keeps between its rounds.
struct FollowState {
    given: Vec<NodeSpec>,
    learned: Vec<NodeSpec>,
    /// The members that the cluster has last listed.
    members: Vec<NodeSpec>,
}

/// What a node says about its cluster.
struct Answer {
    line: Option<NodesLine>,
    /// A removed node is out of service, and keeps listing the members that it last knew.
    is_in_service: bool,
}

fn contains_address(nodes: &[NodeSpec], node: &NodeSpec) -> bool {
    nodes.iter().any(|other| is_same_address(other, node))
}

fn union<'a>(nodes: impl Iterator<Item = &'a NodeSpec>) -> Vec<NodeSpec> {
    let mut all = Vec::new();
    for node in nodes {
        if !contains_address(&all, node) {
            all.push(node.clone());
        }
    }
    all
}

impl Roster {
    pub(super) fn new(nodes: Vec<NodeSpec>, options: NodesOptions) -> Self {
        Self {
            options,
            used: Mutex::new(nodes),
            cluster_id: Mutex::default(),
        }
    }

    pub(super) fn nodes(&self) -> Vec<NodeSpec> {
        self.used.lock().clone()
    }

    /// Sets the id of the cluster whose members this roster discovers.
    pub(super) fn set_cluster(&self, id: ClusterId) {
        *self.cluster_id.lock() = Some(id);
    }

    /// Keeps the list of nodes up to date. Returns only if the nodes keep denying this process access, which a restart
    /// with different settings may fix.
    pub(super) async fn follow(&self) -> anyhow::Error {
        let mut known = FollowState {
            given: self.nodes(),
            learned: Vec::new(),
            members: Vec::new(),
        };
        let mut denied_since = None;
        loop {
            sleep(PAUSE).await;
            known.given = self.options.read_again().await.unwrap_or(known.given);
            match self.refresh(&mut known).await {
                Some(error)
                    if denied_since.get_or_insert_with(Instant::now).elapsed() >= denial::PATIENCE =>
                {
                    return anyhow!("the backup ends, because the nodes no longer let it in: {error}");
                }
                Some(_) => {}
                None => denied_since = None,
            }
        }
    }

    /// Asks all known nodes for the cluster's members, and updates the list of nodes. Returns the access denial if no
    /// node accepted the request.
    async fn refresh(&self, known: &mut FollowState) -> Option<AdminError> {
        let own = self.cluster_id.lock().map(|id| id.to_string());
        let asked = union(known.given.iter().chain(&known.members));
        let answers = join_all(asked.iter().map(|node| query_membership(node, &asked))).await;
        let of_cluster = |is_in_service: bool| {
            let lines = asked.iter().zip(&answers).filter_map(move |(node, answer)| {
                let answer = answer
                    .as_ref()
                    .ok()
                    .filter(|answer| answer.is_in_service == is_in_service)?;
                Some((node, answer.line.as_ref()?))
            });
            lines.filter(|(_, line)| Some(&line.cluster_id) == own.as_ref())
        };
        let members = union(of_cluster(true).flat_map(|(_, line)| &line.nodes));
        if members.is_empty() {
            // No working node has reported the members, so use what the out-of-service nodes report. A removed node
            // might know its replacement.
            let referred = of_cluster(false).flat_map(|(_, line)| &line.nodes);
            known.members = union(known.members.iter().chain(referred));
            let out_of_service = union(of_cluster(false).map(|(node, _)| node));
            known
                .learned
                .retain(|node| !contains_address(&out_of_service, node));
        } else {
            known.learned = union(known.learned.iter().chain(of_cluster(true).map(|(node, _)| node)));
            known.learned.retain(|node| contains_address(&members, node));
            known.members = members;
        }
        // Once the real members are known, skip the configured nodes that are not in service, because they could be
        // former members. Each would add a timeout to every request. Together they could also outnumber a restored
        // cluster's nodes, and make the backup choose the wrong cluster.
        let given = asked.iter().zip(&answers).filter(|(node, answer)| {
            contains_address(&known.given, node)
                && (answer.as_ref().is_ok_and(|answer| answer.is_in_service) || known.learned.is_empty())
        });
        *self.used.lock() = union(known.learned.iter().chain(given.map(|(node, _)| node)));
        let errors: Option<Vec<_>> = answers.into_iter().map(Result::err).collect();
        errors?.into_iter().find(AdminError::is_denied)
    }
}

/// Asks a node for its cluster id and the members. Prefers the answer of the client port, which has more recent
/// addresses. Falls back to `/status`, because a backup must also work without access to the client port.
async fn query_membership(node: &NodeSpec, asked: &[NodeSpec]) -> Result<Answer, AdminError> {
    let (_, body) = admin::fetch(node, admin::get("/status"), TIMEOUT).await?;
    if let Ok(Some(line)) = timeout(TIMEOUT, ask_client_port(node)).await {
        return Ok(Answer {
            line: Some(line),
            is_in_service: true,
        });
    }
    let status: Option<NodeStatus> = serde_json::from_slice(&body).ok();
    let is_in_service = status
        .as_ref()
        .is_none_or(|status| status.out_of_service.is_none());
    let line = status.and_then(|status| {
        let mut line = NodesLine::of_status(status.cluster_id, &status.members)?;
        // Ignore a member list that has none of the addresses that were queried. A cluster that was copied to other
        // machines can still list its original addresses.
        let lists_itself = line.nodes.iter().any(|member| member.id == status.id);
        if lists_itself && !line.nodes.iter().any(|member| contains_address(asked, member)) {
            line.nodes.clear();
        }
        Some(line)
    });
    Ok(Answer { line, is_in_service })
}
