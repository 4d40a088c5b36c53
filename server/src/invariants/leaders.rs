//! Checks that each term has at most one leader. A frozen or cut-off leader may keep reporting its old term indefinitely,
//! which is not a violation.

use std::collections::BTreeMap;

use super::{Outcome, violation};

/// Beyond this number of terms, the leader of the oldest one is forgotten.
const TERMS_KEPT: usize = 1_024;

/// For each term, the first node that reported being its leader.
#[derive(Default)]
pub(super) struct Leaders(BTreeMap<u64, String>);

impl Leaders {
    pub(super) fn check(&mut self, node: &str, term: u64) -> Outcome {
        if self.0.len() > TERMS_KEPT {
            self.0.pop_first();
        }
        let first = self.0.entry(term).or_insert_with(|| node.to_owned());
        if first == node {
            return Ok(1);
        }
        let facts = format!("{first} and {node} both reported that they lead term {term}.");
        Err(violation(facts, &[first, node], None))
    }
}
