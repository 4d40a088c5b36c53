//! The newest entries of a log, as cells that say what they hold and whether that is safe.

use serde::{Deserialize, Serialize};
use wiber_protocol::{
    log_page::EntrySummary,
    status::{EntryMark, NodeStatus},
};

use super::status_if_formed;
use crate::{
    log_match::{ReferenceLog, last_shared_index, terms},
    view::NodeView,
    words::count_with_noun,
};

/// The number of entries that a row shows.
pub const CELLS: u64 = 6;
/// The slots reach at most this far past the leader's log, so that a long doomed log cannot push it out of view.
const MAX_PAST_LEADER: u64 = 2;
/// A node that has none of the newest entries shows this many of its own.
const CELLS_FAR_BEHIND: usize = 2;
const LIST_OF_NODES: &str = "list of nodes";

/// One node's copy of an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Cell {
    pub index: u64,
    pub term: u64,
    pub records: u32,
    pub fate: Fate,
    pub is_on_disk: bool,
    /// The sender or the topic, if it is known.
    pub head: String,
    /// What the entry holds. The gateway never puts a message's body here.
    pub text: String,
    /// Whether this is the message that the viewer has sent, or follows.
    pub is_marked: bool,
}

/// What becomes of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Fate {
    /// No node is known to have committed it.
    #[default]
    Open,
    /// Some node has committed it, even if this node has not heard of that yet.
    Committed,
    /// The leader's log lacks it, so it will be replaced.
    Doomed,
    /// The replay does not know whether it was committed at that time.
    Unknown,
}

impl Cell {
    /// Returns whether both cells are copies of one entry.
    pub fn is(&self, other: &Self) -> bool {
        (self.index, self.term) == (other.index, other.term)
    }

    /// Takes the cell's words from a node's description of its entry.
    pub fn describe(&mut self, entry: &EntrySummary) {
        self.head = entry.topic.clone().unwrap_or_default();
        let text = match (entry.kind.as_str(), entry.records, &entry.id) {
            ("records", 1, Some(_)) => "1 message",
            ("records", 1, None) => entry.detail.as_deref().unwrap_or("1 record"),
            ("records", 0, _) => "clock tick",
            ("records" | "blank", ..) => return,
            ("membership", ..) => LIST_OF_NODES,
            ("limits", ..) => "settings",
            _ => "frees disk space",
        };
        text.clone_into(&mut self.text);
    }
}

/// The logs of the nodes that take part in the cluster, and the last entry that the picture shows.
pub(super) struct Logs<'a> {
    logs: Vec<&'a NodeStatus>,
    end: u64,
}

impl<'a> Logs<'a> {
    pub(super) fn new(nodes: &'a [NodeView], reference: Option<&ReferenceLog>, end: Option<u64>) -> Self {
        let members = nodes.iter().filter(|node| node.standing.takes_part());
        let logs: Vec<_> = members.filter_map(status_if_formed).collect();
        let longest = logs.iter().map(|log| log.last_log_index).max().unwrap_or(0);
        let furthest = reference.map_or(longest, |log| log.last_index + MAX_PAST_LEADER);
        Self {
            logs,
            end: end.unwrap_or(longest.min(furthest)),
        }
    }

    /// Returns the slots of `log`. `reference` is `None` if that log belongs to no member.
    pub(super) fn slots(&self, log: &NodeStatus, reference: Option<&ReferenceLog>) -> Vec<Option<Cell>> {
        let doomed = reference.and_then(|reference| reference.entries_to_be_replaced(log));
        let runs = terms(log);
        let others = self.logs.iter().filter(|_| reference.is_some());
        let committed = others
            .filter_map(|other| Some(last_shared_index(&runs, &terms(other))?.min(other.commit_index)))
            .fold(log.commit_index, u64::max);
        let cell = |entry: &EntryMark| {
            let begins_term = (runs.windows(2)).any(|pair| pair[1].first_index == entry.index);
            Cell {
                index: entry.index,
                term: entry.term,
                records: entry.records,
                fate: match doomed {
                    Some(doomed) if entry.index >= doomed.first_index => Fate::Doomed,
                    _ if entry.index <= committed && committed > 0 => Fate::Committed,
                    _ => Fate::Open,
                },
                is_on_disk: entry.index <= log.flushed_index,
                text: match entry.records {
                    0 if entry.index == 0 => LIST_OF_NODES.to_owned(),
                    0 if begins_term => "new leader".to_owned(),
                    0 => "no message".to_owned(),
                    count => count_with_noun(count.into(), "record", "records"),
                },
                ..Cell::default()
            }
        };
        let start = self.end.saturating_sub(CELLS - 1);
        let at = |index| log.tail.iter().find(|entry| entry.index == index);
        if reference.is_some() && (start..=self.end).any(|index| at(index).is_some()) {
            // Leave out the entries that the node has deleted. An empty slot would say that it has yet to get them.
            let oldest = log.tail.first().map_or(start, |entry| entry.index.max(start));
            return (oldest..=self.end).map(|index| at(index).map(cell)).collect();
        }
        let own = &log.tail[log.tail.len().saturating_sub(CELLS_FAR_BEHIND)..];
        own.iter().map(|entry| Some(cell(entry))).collect()
    }
}
