//! The recent history of a consumer's messages, from log format 3 on. A *step* is one event, such as a delivery or a
//! timeout. The history is only for display: no decision depends on it.
//!
//! The history has a limited size. The steps of failed messages have a list of their own, so that the steps of
//! successful messages cannot evict them.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use wiber_protocol::{
    codec::Compact,
    jobs::JobState,
    life::{LifeStep, LifeStepKind as Kind},
    put,
};

use crate::{
    Topics,
    consumers::{context::Context, job::PendingJob, key::Key},
};

/// Lower and upper bound for the capacity of each of a consumer's two history lists. Within these bounds, the capacity
/// is [`CLUSTER_STEP_BUDGET`] divided by the number of consumers.
const FEWEST_STEPS: usize = 4;
const MOST_STEPS: usize = 1_024;
const CLUSTER_STEP_BUDGET: usize = 32_768;
const MAX_ERROR_BYTES: usize = 200;

/// One event in a job's history, such as a delivery or a timeout. [`LifeStep`] explains the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HistoryEvent {
    log_index: u64,
    pub at_ms: u64,
    offset: u64,
    kind: Kind,
    pub attempt: u64,
    pub number: u64,
    pub text: Option<Arc<str>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct History {
    plain: VecDeque<HistoryEvent>,
    failed: VecDeque<HistoryEvent>,
    forgotten_until_ms: Option<u64>,
    /// The sum of [`HistoryEvent::error_bytes`].
    error_bytes: usize,
}

wiber_protocol::wire! { Compact:
    struct HistoryEvent { log_index, at_ms, offset, attempt, number, kind, text }
}

wiber_protocol::wire_with! { Compact, History,
    |history, out| put!(out, history.plain, history.failed, history.forgotten_until_ms),
    |reader, what| {
        let (plain, failed): (_, VecDeque<HistoryEvent>) = (reader.get(what)?, reader.get(what)?);
        let error_bytes = failed.iter().map(HistoryEvent::error_bytes).sum();
        Ok(Self { plain, failed, forgotten_until_ms: reader.get(what)?, error_bytes })
    }
}

impl HistoryEvent {
    fn error_bytes(&self) -> usize {
        let error = self.text.as_deref().filter(|_| self.has_error());
        error.map_or(0, str::len)
    }

    fn has_error(&self) -> bool {
        self.text.is_some() && matches!(self.kind, Kind::Nacked | Kind::Rejected)
    }

    fn has_error_in(&self, errors: &BTreeSet<(u64, u64)>) -> bool {
        self.has_error() && errors.contains(&(self.log_index, self.offset))
    }
}

impl History {
    pub(crate) fn len(&self) -> usize {
        self.plain.len() + self.failed.len()
    }

    /// Estimates the encoded size in bytes.
    pub(crate) fn encoded_bytes(&self) -> usize {
        48 * self.len() + self.error_bytes
    }

    /// Drops the oldest events if this consumer has more than its share of `CLUSTER_STEP_BUDGET`. `consumers` is the
    /// number of consumers in the cluster.
    pub(crate) fn trim(&mut self, consumers: usize) {
        let most = (CLUSTER_STEP_BUDGET / consumers.max(1)).clamp(FEWEST_STEPS, MOST_STEPS);
        for steps in [&mut self.plain, &mut self.failed] {
            if steps.len() > most {
                for step in steps.drain(..steps.len() - most) {
                    self.forgotten_until_ms = self.forgotten_until_ms.max(Some(step.at_ms));
                    self.error_bytes -= step.error_bytes();
                }
                steps.shrink_to(2 * most);
            }
        }
    }

    /// Erases the error text of each history event in `steps`. Pass the result of [`Self::outdated_errors`].
    pub(crate) fn forget_errors(&mut self, steps: &BTreeSet<(u64, u64)>) {
        for step in self.failed.iter_mut().filter(|step| step.has_error_in(steps)) {
            self.error_bytes -= step.error_bytes();
            step.text = None;
        }
    }

    /// Maps the offset of each ended job to `(final state, attempts)`. Uses only the history from the log index
    /// `first_index` on.
    pub(crate) fn final_states(&self, first_index: u64) -> BTreeMap<u64, (JobState, u64)> {
        let mut steps: Vec<_> = self.events_since(first_index).collect();
        steps.sort_by_key(|step| (step.log_index, step.kind == Kind::Cancelled));
        let mut ends = BTreeMap::new();
        for step in steps {
            match step.kind {
                Kind::Acknowledged => ends.insert(step.offset, (JobState::Done, step.attempt)),
                Kind::Cancelled | Kind::Dropped => {
                    ends.insert(step.offset, (JobState::Cancelled, step.attempt))
                }
                Kind::Lost => ends.insert(step.offset, (JobState::Lost, step.attempt)),
                Kind::Produced => None,
                _ => ends.remove(&step.offset),
            };
        }
        ends
    }

    /// Returns whether the history shows two first attempts of the same record.
    pub(crate) fn has_duplicate_first_attempt(&self) -> bool {
        let mut begun = BTreeSet::new();
        self.events_since(0)
            .any(|step| step.kind == Kind::Delivered && step.attempt == 1 && !begun.insert(step.offset))
    }

    /// Returns the events whose log index is at least `first_index`. Callers use this bound to skip the events of a
    /// deleted topic that had the same name.
    fn events_since(&self, first_index: u64) -> impl Iterator<Item = &HistoryEvent> {
        self.failed
            .iter()
            .chain(&self.plain)
            .filter(move |step| step.log_index >= first_index)
    }

    /// Adds an event to the history of the job at `offset`. The job does not have to be pending any more.
    pub(crate) fn add(
        &mut self,
        kind: Kind,
        offset: u64,
        job: Option<&PendingJob>,
        context: &Context<'_>,
    ) -> &mut HistoryEvent {
        let attempt = job.map_or((kind == Kind::Delivered).into(), |job| job.attempts);
        let is_plain = match kind {
            Kind::Delivered | Kind::Acknowledged | Kind::Unsent => {
                attempt == 1 && job.is_none_or(|job| job.copy.is_none())
            }
            Kind::Produced => self.failed.back().is_none_or(|last| last.offset != offset),
            _ => false,
        };
        if !is_plain && attempt == 1 {
            let delivery = self.plain.iter().rposition(|step| step.offset == offset);
            self.failed.extend(delivery.and_then(|at| self.plain.remove(at)));
        }
        let steps = if is_plain {
            &mut self.plain
        } else {
            &mut self.failed
        };
        steps.push_back_mut(HistoryEvent {
            log_index: context.log_index,
            at_ms: context.date_ms,
            offset,
            kind,
            attempt,
            number: 0,
            text: None,
        })
    }

    /// Attaches the worker's `error` to the nack or rejection that the entry `log_index` has just recorded for the job
    /// at `offset`. A long error is truncated: its start is kept, or its end if `keeps_end` is true.
    pub(crate) fn add_error(&mut self, offset: u64, error: &str, log_index: u64, keeps_end: bool) {
        let is_it = |step: &&mut HistoryEvent| {
            (step.offset, step.log_index) == (offset, log_index)
                && matches!(step.kind, Kind::Nacked | Kind::Rejected)
        };
        if let Some(step) = self.failed.back_mut().filter(is_it) {
            let parts = match error.len().checked_sub(MAX_ERROR_BYTES) {
                None | Some(0) => [error, ""],
                Some(excess) if keeps_end => ["…", &error[error.ceil_char_boundary(excess)..]],
                Some(_) => [&error[..error.floor_char_boundary(MAX_ERROR_BYTES)], "…"],
            };
            self.error_bytes -= step.error_bytes();
            step.text = Some(parts.concat().into());
            self.error_bytes += step.error_bytes();
        }
    }

    /// Returns `(log index, offset)` of each history event whose error text is outdated. The text is outdated if
    /// neither the job's record nor a dead letter of the job is still stored.
    pub(crate) fn outdated_errors(&self, key: &Key, topics: &Topics) -> BTreeSet<(u64, u64)> {
        let holds = |name: &str, offset, step: &HistoryEvent| {
            topics
                .get(name)
                .is_some_and(|topic| topic.is_stored(offset, step.log_index))
        };
        let steps = self.failed.iter();
        let deleted = steps
            .clone()
            .filter(|step| step.has_error() && !holds(&key.topic, step.offset, step));
        let mut deleted: BTreeSet<_> = deleted.map(|step| (step.log_index, step.offset)).collect();
        if !deleted.is_empty() {
            let dead = key.dead_topic();
            let letters =
                steps.filter(|step| step.kind == Kind::DeadLettered && holds(&dead, step.number, step));
            let copied: BTreeSet<_> = letters.map(|step| step.offset).collect();
            deleted.retain(|(_, offset)| !copied.contains(offset));
        }
        deleted
    }

    /// Returns the offset of the job that published the record at `offset` of `topic`. Ignores history events before
    /// `created_index`, the log index at which `topic` was created.
    pub(crate) fn producer_of(&self, topic: &str, created_index: u64, offset: u64) -> Option<u64> {
        let mut results = self
            .events_since(created_index)
            .filter(|step| step.kind == Kind::Produced);
        Some(
            results
                .find(|step| step.number == offset && step.text.as_deref() == Some(topic))?
                .offset,
        )
    }

    /// Returns the history of the job at `offset`, from the log index `first_index` on. Omits the error texts of the
    /// events in `outdated`.
    pub(crate) fn steps_of(
        &self,
        offset: u64,
        first_index: u64,
        outdated: &BTreeSet<(u64, u64)>,
    ) -> Vec<LifeStep> {
        let mut steps: Vec<_> = self
            .events_since(first_index)
            .filter(|step| step.offset == offset)
            .collect();
        steps.sort_by_key(|step| step.log_index);
        let shown = |step: &HistoryEvent| LifeStep {
            at_ms: step.at_ms.cast_signed(),
            kind: step.kind,
            attempt: step.attempt,
            number: step.number,
            text: step
                .text
                .as_deref()
                .filter(|_| !step.has_error_in(outdated))
                .map(str::to_owned),
        };
        steps.into_iter().map(shown).collect()
    }

    /// Returns the cluster time of the newest event that was dropped from the history.
    pub(crate) fn forgotten_until_ms(&self) -> Option<u64> {
        self.forgotten_until_ms
    }
}
