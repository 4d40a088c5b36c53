//! What the dashboard's figure shows at one moment: the nodes, their links, what travels on them, and the end of each
//! log. The live page, recordings and slow replays all draw a [`Picture`].

mod cells;
mod election;
mod links;
mod recorded;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use wiber_protocol::{
    log_page::EntrySummary,
    status::{Formation, NodeStatus, Standing},
};

pub use self::{
    cells::{CELLS, Cell, Fate},
    election::election_steps,
    links::{Hop, Link},
};
use crate::{
    log_match::ReferenceLog,
    node_state::NodeState,
    view::{NodeView, newest_members},
    words::{address, count_with_noun, group_digits, join_with_and},
};

/// A node's suspicion is shown from this φ on. A healthy node reaches it in one of 10,000 pauses.
const NOTABLE_PHI: f64 = 4.0;
/// The φ from which a follower gives up its leader (`node/broker/src/replica/leader.rs`).
pub const SUSPICION_THRESHOLD: f64 = 8.0;

/// The cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Picture {
    pub rows: Vec<PictureRow>,
    /// The links that are in trouble.
    pub links: Vec<Link>,
    pub hops: Vec<Hop>,
}

/// A node and the end of its log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the flags are independent of each other"
)]
pub struct PictureRow {
    pub node: String,
    pub state: NodeState,
    pub is_voter: bool,
    /// Whether the row shows the last known log of a node that does not report.
    pub is_outdated: bool,
    /// A few words below the role, such as the term.
    pub note: String,
    /// A sentence about the log, if it differs from the leader's.
    pub remark: String,
    pub has_doomed: bool,
    pub is_behind: bool,
    /// One slot for each of the newest entries of the cluster, so that the rows line up. The slot is `null` if this node
    /// lacks the entry. A node that has none of them shows its own last entries.
    pub slots: Vec<Option<Cell>>,
    pub suspicion: Option<Suspicion>,
}

/// How strongly a node suspects that `peer` has failed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Suspicion {
    pub peer: String,
    pub phi: f64,
}

/// What happened, one recorded event at a time. It has no steps if the gateway no longer has that time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Replay {
    pub steps: Vec<ReplayStep>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReplayStep {
    /// Microseconds since the first step.
    pub at_us: i64,
    pub sentence: String,
    pub explanation: String,
    /// The cluster after this step.
    pub picture: Picture,
}

/// The newest entries in the logs of the nodes that answer, without message bodies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NewestEntries {
    pub entries: Vec<EntrySummary>,
}

/// Returns the status of `node` if its cluster has formed. Until then, a node has no log.
pub fn status_if_formed(node: &NodeView) -> Option<&NodeStatus> {
    (node.status.as_ref()).filter(|status| status.formation == Formation::Formed)
}

impl Picture {
    /// Pictures the nodes' reports. The slots end at the entry `end`, or else with the logs.
    pub fn of_nodes(nodes: &[NodeView], end: Option<u64>) -> Self {
        let reference = ReferenceLog::from_nodes(nodes);
        let logs = cells::Logs::new(nodes, reference.as_ref(), end);
        let members = newest_members(nodes.iter());
        let links = links::troubled_links(nodes);
        let row = |node: &NodeView| {
            let (state, log) = (NodeState::of(node), status_if_formed(node));
            let reference = reference.as_ref().filter(|_| node.standing.takes_part());
            PictureRow {
                node: node.id.clone(),
                state,
                is_voter: members
                    .as_ref()
                    .is_none_or(|all| all.voters().any(|voter| voter.id == node.id)),
                is_outdated: !node.live,
                note: note(node, state),
                remark: match log {
                    Some(log) => reference.map_or_default(|other| difference(other, log, node.live)),
                    None => without_log(node, state),
                },
                has_doomed: log
                    .zip(reference)
                    .is_some_and(|(log, other)| other.entries_to_be_replaced(log).is_some()),
                is_behind: log
                    .zip(reference)
                    .is_some_and(|(log, other)| other.entries_behind(log) > 0),
                slots: log.map_or_default(|log| logs.slots(log, reference)),
                suspicion: suspicion(node, nodes, &links),
            }
        };
        let mut picture = Self {
            rows: nodes.iter().map(row).collect(),
            links,
            hops: Vec::new(),
        };
        picture.hops = links::hops_under_way(&picture);
        picture
    }

    pub fn cells(&self) -> impl Iterator<Item = &Cell> {
        self.rows.iter().flat_map(PictureRow::cells)
    }

    pub fn cells_mut(&mut self) -> impl Iterator<Item = &mut Cell> {
        (self.rows.iter_mut()).flat_map(|row| row.slots.iter_mut().flatten())
    }

    pub fn voters(&self) -> usize {
        self.rows.iter().filter(|row| row.is_voter).count()
    }

    /// Returns the voters that have the entry of `cell` on disk.
    pub fn disks_with(&self, cell: &Cell) -> Vec<&str> {
        let has_it =
            |row: &&PictureRow| row.is_voter && row.cells().any(|own| own.is_on_disk && own.is(cell));
        self.rows.iter().filter(has_it).map(|row| &*row.node).collect()
    }

    /// Returns whether a message is safe, and words that say where it is. `cell` is its entry, if that is in the picture.
    pub fn whereabouts(&self, cell: Option<&Cell>, is_confirmed: bool) -> (bool, String) {
        let (disks, voters) = (cell.map(|cell| self.disks_with(cell)), self.voters());
        let (disks, fate) = (disks.unwrap_or_default(), cell.map(|cell| cell.fate));
        let whose = match disks[..] {
            [one] => format!("{one}’s disk"),
            _ => format!("the disks of {}", join_with_and(&disks)),
        };
        let is_safe = is_confirmed || fate == Some(Fate::Committed);
        let words = match fate {
            Some(Fate::Committed) if disks.len() > voters / 2 => {
                format!("is safe: it is committed, and on {whose}.")
            }
            _ if is_safe => "is safe: a majority has it on disk.".to_owned(),
            Some(Fate::Doomed) => "is not safe: the new leader lacks it. The page sends it again.".to_owned(),
            Some(_) if disks.len() > voters / 2 => format!("is on {whose}, and waits for a leader’s commit."),
            Some(_) if !disks.is_empty() => format!(
                "is not safe yet: it is only on {whose}, and needs {} of {voters}.",
                voters / 2 + 1
            ),
            _ => "is not safe yet. The page keeps it, and sends it until it is confirmed.".to_owned(),
        };
        (is_safe, words)
    }
}

impl PictureRow {
    pub fn cells(&self) -> impl DoubleEndedIterator<Item = &Cell> {
        self.slots.iter().flatten()
    }
}

fn note(node: &NodeView, state: NodeState) -> String {
    let Some(status) = status_if_formed(node) else {
        return address(&node.host, node.port);
    };
    let term = group_digits(status.term);
    match (state, &status.leader) {
        (NodeState::Follower, None) => format!("term {term} · hears no leader"),
        (NodeState::Follower, Some(leader)) => format!("term {term} · follows {leader}"),
        (NodeState::Deposed, _) => format!("still claims to lead term {term}"),
        _ if node.standing == Standing::NotMember => "not a member".to_owned(),
        _ => format!("term {term}"),
    }
}

fn difference(reference: &ReferenceLog, log: &NodeStatus, is_current: bool) -> String {
    let entries = |count| count_with_noun(count, "entry", "entries");
    let behind = match reference.entries_behind(log) {
        0 => String::new(),
        count if is_current => format!("{} behind.", entries(count)),
        // The log may have grown after the node's last report.
        count => format!("At most {} behind.", entries(count)),
    };
    match reference.entries_to_be_replaced(log) {
        Some(doomed) => format!(
            "{} doomed: not in the leader’s log. {behind}",
            entries(doomed.count)
        ),
        None => behind,
    }
}

fn without_log(node: &NodeView, state: NodeState) -> String {
    match (state, node.status.as_ref().map(|status| &status.formation)) {
        (NodeState::Waiting, Some(Formation::Waiting { missing })) if !missing.is_empty() => {
            format!(
                "Empty log: it waits for {} to form a cluster.",
                join_with_and(missing)
            )
        }
        (NodeState::Waiting, _) => "Empty log: no cluster has formed yet.".to_owned(),
        (NodeState::Joining, _) => "Empty log: the node is waiting to join the cluster.".to_owned(),
        (NodeState::Starting, _) => "The node is opening its log.".to_owned(),
        (NodeState::Repairing, _) => format!(
            "Damaged log. The page of {} says what it waits for, and the way out.",
            node.id
        ),
        (NodeState::Stopped, _) if node.began_idle => "Its log appears here once it runs.".to_owned(),
        _ => format!("No status from {} yet.", node.id),
    }
}

/// Returns the node's strongest suspicion that the picture does not explain, by an ended process or a cut link.
fn suspicion(node: &NodeView, nodes: &[NodeView], links: &[Link]) -> Option<Suspicion> {
    let is_cut = |id: &str| {
        links
            .iter()
            .any(|link| link.joins(&node.id, id) && link.is_broken && link.is_injected)
    };
    let runs = |id: &str| nodes.iter().any(|other| other.id == id && other.is_up());
    let peers = node
        .live_status()?
        .peers
        .iter()
        .filter(|peer| runs(&peer.id) && !is_cut(&peer.id));
    let levels = peers.filter_map(|peer| Some((peer, peer.suspicion.filter(|phi| *phi >= NOTABLE_PHI)?)));
    let (peer, phi) = levels.reduce(|most, next| if next.1 > most.1 { next } else { most })?;
    Some(Suspicion {
        peer: peer.id.clone(),
        phi,
    })
}
