//! What a topic keeps of its edits and reactions, which together are its *amendments*. The size does not depend on their
//! number, because the locators find them.
//!
//! An amendment whose target is gone is an *orphan*. Reads hide it, and the leader deletes it. A *round* takes all targets
//! that may have been lost before it, and deletes their orphans in steps.

use std::ops::Range;

use wiber_protocol::{
    chat::message::{Event, EventKind},
    codec::Compact,
    upkeep::OrphanStep,
    wire,
};

use super::Topic;
use crate::mutant::{self, Mutant};

/// The offsets from `first` to just before `end`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Targets {
    first: u64,
    end: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Amendments {
    /// The target of each stored amendment lies here, or in `sweeping`.
    targets: Targets,
    /// The highest target of any edit, and the offset of that target's newest edit.
    last_edit: (u64, u64),
    /// Has the targets that were deleted from the topic's middle since the last round began.
    lost: Targets,
    /// What the running round has yet to search, and the log entry that began it.
    sweeping: Targets,
    round: u64,
}

wire! { Compact:
    struct Targets { first, end }
    struct Amendments { targets, last_edit, lost, sweeping, round }
}

/// What the state knows about the newest edit of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewestEdit {
    None,
    At(u64),
    /// Only the locators can tell.
    Unknown,
}

/// The running round of deleting a topic's orphans.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrphanRound {
    /// The log entry that began the round.
    pub round: u64,
    /// The targets that are left. If there are none, the next step begins a round.
    pub targets: Range<u64>,
}

impl Targets {
    fn range(self) -> Range<u64> {
        self.first..self.end
    }

    fn is_empty(self) -> bool {
        self.first >= self.end
    }

    fn cover(&mut self, other: Range<u64>) {
        if self.is_empty() {
            self.first = other.start;
            self.end = other.end;
        } else if !other.is_empty() {
            self.first = self.first.min(other.start);
            self.end = self.end.max(other.end);
        }
    }
}

impl Amendments {
    /// Returns the targets that the next round must search.
    fn next_round(&self, log_start_offset: u64) -> Targets {
        let mut next = self.lost;
        if !mutant::is_broken(Mutant::TrimLeavesOrphans) {
            next.cover(self.targets.first..self.targets.end.min(log_start_offset));
        }
        next
    }
}

impl Topic {
    pub fn has_amendments(&self) -> bool {
        self.amendments.is_some()
    }

    /// Returns whether `event` is an edit or a reaction whose target is gone.
    pub fn is_orphan(&self, event: Event) -> bool {
        let is_gone = |target| self.next_stored(target) != Some(target);
        self.has_amendments()
            && event.amended().is_some_and(is_gone)
            && !mutant::is_broken(Mutant::OrphansShown)
    }

    /// Returns whether any stored record can be an orphan.
    pub fn may_have_orphans(&self) -> bool {
        (self.amendments.as_ref())
            .is_some_and(|all| !all.sweeping.is_empty() || !all.next_round(self.log_start_offset).is_empty())
    }

    /// Returns `None` if the topic has no orphans.
    pub fn orphan_round(&self) -> Option<OrphanRound> {
        let all = self.amendments.as_ref().filter(|_| self.may_have_orphans())?;
        Some(OrphanRound {
            round: all.round,
            targets: all.sweeping.range(),
        })
    }

    /// Returns the newest edit up to the offset `last` of the stored message at `target`.
    pub fn newest_edit(&self, target: u64, last: u64) -> NewestEdit {
        match self.amendments.as_ref().map(|all| all.last_edit) {
            Some((edited, offset)) if edited == target && offset <= last => NewestEdit::At(offset),
            Some((edited, _)) if edited >= target => NewestEdit::Unknown,
            _ => NewestEdit::None,
        }
    }

    /// Notes that the topic's next record is this edit or reaction.
    pub(super) fn add_amendment(&mut self, Event { kind, target }: Event) {
        let all = self.amendments.get_or_insert_default();
        all.targets.cover(target..target + 1);
        if kind == EventKind::Edited && target >= all.last_edit.0 {
            all.last_edit = (target, self.high_watermark + 1);
        }
        // A restore brings back the orphans that its backup had.
        if self.next_stored(target) != Some(target) {
            self.note_lost_targets(&[target]);
        }
    }

    /// Notes that these records were deleted from the topic's middle.
    pub(super) fn note_lost_targets(&mut self, offsets: &[u64]) {
        let Some(all) = &mut self.amendments else { return };
        for &offset in offsets {
            if all.targets.range().contains(&offset) {
                all.lost.cover(offset..offset + 1);
            }
        }
    }

    /// Deletes the orphans of `step`, in the log entry `log_index`, and returns their offsets. Begins the next round if the
    /// running one has ended.
    pub(crate) fn delete_orphans(&mut self, step: &OrphanStep, log_index: u64) -> Vec<u64> {
        let Some(mut all) = self.amendments.take() else {
            return Vec::new();
        };
        let offsets: Vec<_> = step.offsets.offsets().collect();
        self.cut_out_all(&offsets);
        // Take them while the topic has no amendments, so that they do not count as lost targets.
        let deleted = self.take_dropped();
        if step.round == all.round {
            all.sweeping.first = all.sweeping.first.max(step.done_below);
        }
        if all.sweeping.is_empty() {
            all.sweeping = all.next_round(self.log_start_offset);
            all.lost = Targets::default();
            all.targets.first = all.targets.first.max(self.log_start_offset);
            all.round = log_index;
        }
        self.amendments = Some(all).filter(|all| !all.sweeping.is_empty() || !all.targets.is_empty());
        deleted
    }

    pub(super) fn has_consistent_amendments(&self) -> bool {
        self.amendments.as_ref().is_none_or(|all| {
            let ends = [all.targets.end, all.lost.end, all.last_edit.1];
            self.exists()
                && all.last_edit.0 <= all.last_edit.1
                && ends.iter().all(|end| *end <= self.high_watermark)
        })
    }
}
