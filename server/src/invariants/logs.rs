//! Checks that the nodes' logs are equal where they overlap. Only committed entries are compared, because a new leader
//! is allowed to replace uncommitted entries.

use std::collections::BTreeMap;

use wiber_api::words::group_digits;
use wiber_protocol::status::{EntryMark, NodeStatus};

use super::{Outcome, has_entry, violation};

/// Maximum number of remembered log entries. The oldest entry is forgotten first.
const ENTRIES_KEPT: usize = 4_096;

/// The first report of each committed entry, and the nodes that have reported the entry.
#[derive(Default)]
pub(super) struct CommittedEntries(BTreeMap<u64, (EntryMark, Vec<String>)>);

impl CommittedEntries {
    pub(super) fn check(&mut self, status: &NodeStatus) -> Outcome {
        while self.0.len() > ENTRIES_KEPT {
            self.0.pop_first();
        }
        // Skip a node whose log lacks its last applied entry, which can happen after a snapshot. Its log may then hold
        // uncommitted entries below the applied index, and those must not be compared.
        if !status
            .audit
            .is_some_and(|audit| has_entry(status, status.applied_index, audit.applied_term))
        {
            return Ok(0);
        }
        let mut compared = 0;
        for mark in status
            .tail
            .iter()
            .filter(|mark| mark.index <= status.applied_index)
        {
            let (first, nodes) = self
                .0
                .entry(mark.index)
                .or_insert_with(|| (*mark, vec![status.id.clone()]));
            if first != mark {
                let facts = format!(
                    "The committed entry {} has {} on {}, but {} on {}.",
                    group_digits(mark.index),
                    describe_entry(first),
                    nodes[0],
                    describe_entry(mark),
                    status.id
                );
                return Err(violation(facts, &[&nodes[0], &status.id], Some(mark.index)));
            }
            if !nodes.contains(&status.id) {
                nodes.push(status.id.clone());
                compared += 1;
            }
        }
        Ok(compared)
    }
}

fn describe_entry(mark: &EntryMark) -> String {
    format!(
        "term {} and checksum {:08x}",
        mark.term,
        mark.checksum.unwrap_or(0)
    )
}
