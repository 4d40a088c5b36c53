//! Pictures the steps of an election.
//!
//! A ballot says only where its sender's log ends. Two logs with the same entry are equal up to it, so the earlier
//! entries are taken from the nodes' present logs.

use wiber_protocol::status::{EntryMark, NodeStatus, Role, Standing, TermRun};

use super::{CELLS, Fate, Hop, Picture, PictureRow, ReplayStep};
use crate::{
    election::{ElectionNode, ElectionRole, ElectionStep, ElectionStory},
    log_match::terms,
    node_state::NodeState,
    view::NodeView,
};

/// The labels of the steps at which the winner's first entry is appended, committed, and copied to the old leader. Saved
/// recordings have these words.
const LEADS: &str = "leads";
const COMMITTED: &str = "committed";
const BACK: &str = "back";

/// The index and the term of a log's last entry.
type End = (u64, u64);

struct Facts<'a> {
    story: &'a ElectionStory,
    present: Vec<&'a NodeStatus>,
    runs: Vec<Vec<TermRun>>,
}

/// Returns the steps of `story`. `present` are the nodes at any moment near the election.
pub fn election_steps(story: &ElectionStory, present: &[NodeView]) -> Vec<ReplayStep> {
    let members = present.iter().filter(|node| node.standing.takes_part());
    let present: Vec<_> = members.filter_map(|node| node.status.as_ref()).collect();
    let facts = Facts {
        story,
        runs: present.iter().copied().map(terms).collect(),
        present,
    };
    // The nodes that have the winner's first entry, and those of them that have it only in memory.
    let (mut holders, mut unflushed) = (Vec::<&str>::new(), Vec::<&str>::new());
    let (mut addressed, mut is_committed) = (Vec::new(), false);
    let steps = story.steps.iter().map(|step| {
        let receivers: Vec<&str> = step.arrows.iter().map(|arrow| &*arrow.to).collect();
        match step.label.as_str() {
            LEADS => {
                holders.extend(story.result.winner.as_deref());
                (unflushed, addressed) = (holders.clone(), receivers);
            }
            COMMITTED => {
                holders.append(&mut addressed);
                (unflushed, is_committed) = (story.unflushed.iter().map(String::as_str).collect(), true);
            }
            BACK => {
                holders.extend(&receivers);
                unflushed = receivers;
            }
            _ => {}
        }
        let node = |node: &ElectionNode| {
            let has_flushed = holders
                .contains(&&*node.id)
                .then(|| !unflushed.contains(&&*node.id));
            facts.node(node, has_flushed, is_committed)
        };
        ReplayStep {
            at_us: step.at_us,
            sentence: step.sentence.clone(),
            explanation: format!("{} (The technical name: {}.)", step.explanation, step.jargon),
            picture: facts.picture(step, &step.nodes.iter().map(node).collect::<Vec<_>>()),
        }
    });
    steps.collect()
}

impl Facts<'_> {
    /// Returns the index of the winner's first entry.
    fn first_entry(&self) -> Option<u64> {
        let step = self.story.steps.iter().find(|step| step.label == LEADS)?;
        let is_winner = |node: &&ElectionNode| Some(&node.id) == self.story.result.winner.as_ref();
        step.nodes.iter().find(is_winner)?.last_index
    }

    /// Returns where the log of `node` ended before the election. An older recording lacks the term.
    fn end_before(&self, node: &str) -> Option<End> {
        if let Some(log) = self.story.logs.iter().find(|log| log.node == node) {
            return Some((log.last_index, log.last_term));
        }
        let voting = self.story.steps.iter().take_while(|step| step.label != LEADS);
        let index = (voting.flat_map(|step| &step.nodes))
            .find_map(|own| own.last_index.filter(|_| own.id == node))?;
        let mut runs = self.runs.iter().flatten();
        let run = runs.find(|run| {
            run.term < self.story.result.term && (run.first_index..=run.last_index).contains(&index)
        });
        Some((index, run?.term))
    }

    fn known_entry(&self, index: u64, term: u64) -> Option<&EntryMark> {
        let mut entries = self.present.iter().flat_map(|status| &status.tail);
        entries.find(|entry| (entry.index, entry.term) == (index, term))
    }

    /// Returns the last entries of the log that ends at `end`, as far as they are known.
    fn tail(&self, (last, term): End) -> Vec<EntryMark> {
        let runs = (self.runs.iter()).find(|runs| runs.iter().any(|run| run.term == term));
        let entry = |index: u64| {
            let mut earlier = runs.into_iter().flatten().filter(|run| run.term <= term);
            let term = match earlier.rfind(|run| run.first_index <= index) {
                _ if index == last => term,
                run => run?.term,
            };
            Some(EntryMark {
                index,
                term,
                ..self.known_entry(index, term).copied().unwrap_or_default()
            })
        };
        (last.saturating_sub(CELLS)..=last).filter_map(entry).collect()
    }

    /// `has_flushed` says where the node has the winner's first entry, if it has that entry.
    fn node(&self, node: &ElectionNode, has_flushed: Option<bool>, is_committed: bool) -> NodeView {
        let (story, term) = (self.story, self.story.result.term);
        let first = self.first_entry().filter(|_| has_flushed.is_some());
        let owner = first.and(story.result.winner.as_deref()).unwrap_or(&node.id);
        let mut tail = self.end_before(owner).map_or_default(|end| self.tail(end));
        tail.extend(first.map(|index| EntryMark {
            index,
            term,
            ..EntryMark::default()
        }));
        let last = tail.last().map_or(0, |entry| entry.index);
        let is_winner = story.result.winner.as_ref() == Some(&node.id);
        NodeView {
            id: node.id.clone(),
            live: true,
            standing: Standing::Voter,
            status: tail.last().is_some().then(|| NodeStatus {
                role: if is_winner && first.is_some() {
                    Role::Leader
                } else {
                    Role::Follower
                },
                term: node.term.unwrap_or(0),
                last_log_index: last,
                flushed_index: last.saturating_sub(u64::from(has_flushed == Some(false))),
                commit_index: match first {
                    Some(first) if is_committed => first,
                    _ if is_winner => story.commit_index,
                    _ => 0,
                },
                tail,
                ..NodeStatus::default()
            }),
            ..NodeView::default()
        }
    }

    fn picture(&self, step: &ElectionStep, nodes: &[NodeView]) -> Picture {
        // Keep a slot for the winner's first entry, so that no cell moves when it appears.
        let mut picture = Picture::of_nodes(nodes, self.first_entry());
        for cell in picture.cells_mut() {
            if (cell.index, cell.term) == (self.first_entry().unwrap_or(0), self.story.result.term) {
                "new leader".clone_into(&mut cell.text);
                continue;
            }
            if self.known_entry(cell.index, cell.term).is_none() {
                cell.text.clear();
            }
            if cell.fate == Fate::Open && self.story.commit_index == 0 {
                cell.fate = Fate::Unknown;
            }
        }
        for (row, node) in picture.rows.iter_mut().zip(&step.nodes) {
            describe(row, node, step);
        }
        let hops = step.arrows.iter().map(|arrow| Hop {
            is_lost: arrow.lost,
            ..Hop::new(&arrow.from, &arrow.to, step.speech.clone(), step.is_of_ballots())
        });
        picture.hops = hops.collect();
        picture
    }
}

fn describe(row: &mut PictureRow, node: &ElectionNode, step: &ElectionStep) {
    row.state = node.role.into();
    row.is_outdated = matches!(node.role, ElectionRole::Silent | ElectionRole::Gone);
    let votes = (step.nodes.iter()).filter(|voter| voter.voted_for.as_ref() == Some(&node.id));
    let vote = match &node.voted_for {
        _ if step.candidate.as_ref() == Some(&node.id) => {
            Some(format!("{} of {} votes", votes.count(), step.nodes.len()))
        }
        Some(candidate) if *candidate != node.id => Some(format!("voted for {candidate}")),
        _ => None,
    };
    let facts: Vec<_> = [node.term.map(|term| format!("term {term}")), vote]
        .into_iter()
        .flatten()
        .collect();
    (row.note, row.is_voter) = (facts.join(" · "), true);
    if row.slots.is_empty() {
        "Its log was not recorded in this election.".clone_into(&mut row.remark);
    } else if step.label == BACK {
        "Later entries are left out.".clone_into(&mut row.remark);
    } else if row.is_outdated && !row.has_doomed {
        "It has at least these entries.".clone_into(&mut row.remark);
    }
}

impl From<ElectionRole> for NodeState {
    fn from(role: ElectionRole) -> Self {
        match role {
            ElectionRole::Leader => Self::Leader,
            ElectionRole::Follower => Self::Follower,
            ElectionRole::Candidate => Self::Candidate,
            ElectionRole::Silent => Self::Unresponsive,
            ElectionRole::Gone => Self::Stopped,
        }
    }
}
