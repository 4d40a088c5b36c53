//! Finds the important events of a recording. The player can jump from one to the next.

use serde::{Deserialize, Serialize};
use wiber_protocol::status::{Fault, FaultKind, Standing};

use crate::{
    injected::{describe, faults_of},
    view::{ClusterEvent, ClusterView},
};

/// Maximum length of the text that describes an important event of a recording. Longer texts are truncated, so that the
/// file's header stays small.
const MAX_TEXT_BYTES: usize = 240;

/// An important event in a recording, to which the player can jump.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    /// The first frame that shows the event.
    pub frame: usize,
    pub kind: MomentKind,
    pub text: String,
}

/// What happened at a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MomentKind {
    /// A node began to lead.
    Leader,
    /// The leader stepped down, and no other node leads yet.
    NoLeader,
    /// A node stopped reporting.
    Down,
    /// A node began to report.
    Up,
    /// A fault was injected or healed.
    Fault,
    /// A node's membership changed.
    Members,
    /// A new alarm appeared in the page's event list, "What happened".
    Alarm,
}

/// The parts of a view that are compared to detect important events.
pub(super) struct ViewOutline {
    leader: Option<(String, u64)>,
    nodes: Vec<(String, bool, Standing)>,
    faults: Vec<Fault>,
}

impl ViewOutline {
    pub(super) fn from_view(view: &ClusterView) -> Self {
        Self {
            leader: (view.leader()).and_then(|node| Some((node.id.clone(), node.status.as_ref()?.term))),
            nodes: (view
                .nodes
                .iter()
                .map(|node| (node.id.clone(), node.live, node.standing)))
            .collect(),
            faults: view.nodes.iter().flat_map(faults_of).collect(),
        }
    }

    /// Returns the most important change since `before`. `events` are the new lines in the page's event list, "What
    /// happened".
    pub(super) fn moment_since(
        &self,
        before: &Self,
        events: &[ClusterEvent],
    ) -> Option<(MomentKind, String)> {
        let is_new_leader = self.leader != before.leader;
        if let Some((id, term)) = self.leader.as_ref().filter(|_| is_new_leader) {
            return Some((MomentKind::Leader, format!("{id} leads term {term}.")));
        }
        (self.node_change(before))
            .or_else(|| is_new_leader.then(|| (MomentKind::NoLeader, "No node leads.".to_owned())))
            .or_else(|| Some((MomentKind::Fault, describe(&self.fault_change(before)?) + ".")))
            .or_else(|| {
                let text = &events.iter().find(|event| event.alarm)?.text;
                let (start, rest) = text.split_at(text.floor_char_boundary(MAX_TEXT_BYTES));
                Some((
                    MomentKind::Alarm,
                    [start, if rest.is_empty() { "" } else { "…" }].concat(),
                ))
            })
    }

    fn node_change(&self, before: &Self) -> Option<(MomentKind, String)> {
        let changes = self.nodes.iter().filter_map(|(id, is_live, standing)| {
            let (_, was_live, stood) = before.nodes.iter().find(|node| node.0 == *id)?;
            let (kind, text) = match (was_live, is_live, standing) {
                (true, false, _) => (MomentKind::Down, "stops reporting"),
                (false, true, _) => (MomentKind::Up, "is up"),
                _ if stood == standing || *stood == Standing::Unknown => return None,
                (_, _, Standing::Voter) => (MomentKind::Members, "becomes a voter"),
                (_, _, Standing::Learner) => (MomentKind::Members, "becomes a learner"),
                (_, _, Standing::Unknown) => return None,
                _ => (MomentKind::Members, "no longer takes part"),
            };
            Some((kind, format!("{id} {text}.")))
        });
        changes.reduce(|(kind, text), (_, next)| (kind, format!("{text} {next}")))
    }

    fn fault_change(&self, before: &Self) -> Option<Fault> {
        // Treat all clock faults of one node as equal, because the offset of a drifting clock changes all the time.
        let is_same = |one: &Fault, other: &Fault| {
            one == other || ([one.kind, other.kind] == [FaultKind::Clock; 2] && one.node == other.node)
        };
        let only_in = |these: &[Fault], those: &[Fault]| {
            (these
                .iter()
                .find(|one| !those.iter().any(|other| is_same(one, other))))
            .cloned()
        };
        only_in(&self.faults, &before.faults)
            .or_else(|| only_in(&before.faults, &self.faults).map(|healed| Fault { amount: 0, ..healed }))
    }
}
