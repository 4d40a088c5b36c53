//! The leader's side of publishing: combines submissions into batches and passes the batches to the Raft engine.
//!
//! The engine refuses batches while no majority answers the leader. The batcher repeats a refused batch before it
//! passes on the next one, so that the order is kept.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Semaphore, mpsc, watch},
    time::{Instant, timeout_at},
};
use wiber_protocol::{
    entry::EntryKind,
    upkeep::{NEWEST_LOG_FORMAT, OLDEST_SERVED_FORMAT},
};
use wiber_storage::{Log, UNFLUSHED_BYTES};

use super::{PendingBatch, PublishResult, Submission};
use crate::{
    clock::leader_clock::LeaderClock,
    observe::{counters::Counters, trace::Trace},
    raft::{BATCHES_IN_FLIGHT, EngineStopped, Proposal, ProposalOutcome, Proposed, Raft},
    write::{
        advances::AdvanceRequests,
        disk_space::{DiskSpace, RECORD_OVERHEAD_BYTES},
        joins::{self, PendingChanges},
        log_format::LogFormat,
        marker_waits::MarkerWaits,
        memory::Memory,
        purpose,
        results::LargeResultTimers,
    },
};

/// How often the batcher checks whether a majority answers the leader again.
pub(super) const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// The task that combines submissions into batches and proposes them in order.
pub(crate) struct Batcher {
    pub raft: Raft,
    pub log: Log,
    pub advances: Arc<AdvanceRequests>,
    pub disk_space: Arc<DiskSpace>,
    pub memory: Arc<Memory>,
    pub log_format: Arc<LogFormat>,
    pub clock: Arc<LeaderClock>,
    pub trace: Trace,
    pub counters: Arc<Counters>,
    /// The index of the newest flushed log entry.
    pub flushed: watch::Receiver<Option<u64>>,
}

/// Alternates between the leader's two queues of submissions, so that neither queue can starve the other. `own` is fed
/// by this node's clients, and `of_followers` by the followers.
struct SubmissionQueues {
    own: mpsc::Receiver<Submission>,
    of_followers: mpsc::Receiver<Submission>,
    followers_first: bool,
    marker_waits: MarkerWaits,
}

impl SubmissionQueues {
    /// Returns the next submission if one is waiting.
    fn try_next(&mut self) -> Option<Submission> {
        self.followers_first = !self.followers_first;
        let (first, second) = if self.followers_first {
            (&mut self.of_followers, &mut self.own)
        } else {
            (&mut self.own, &mut self.of_followers)
        };
        first.try_recv().or_else(|_| second.try_recv()).ok()
    }

    /// Waits for the next submission. Returns `None` when both queues are closed.
    async fn next(&mut self) -> Option<Submission> {
        if let Some(submission) = self.try_next() {
            return Some(submission);
        }
        tokio::select! {
            biased;
            Some(submission) = self.of_followers.recv() => Some(submission),
            Some(submission) = self.own.recv() => Some(submission),
            else => None,
        }
    }

    /// Returns a further submission for `batch`. Waits for one only if that is worthwhile for a few read markers.
    async fn next_for(&mut self, batch: &PendingBatch) -> Option<Submission> {
        if let Some(submission) = self.try_next() {
            return Some(submission);
        }
        let until = self.marker_waits.deadline(batch.contents(), Instant::now())?;
        timeout_at(until, self.next()).await.ok().flatten()
    }
}

impl Batcher {
    /// Adds `submission` to the batch. On a full disk, refuses it unless its records are allowed to use the reserved
    /// disk space, and fit there.
    fn admit(
        &self,
        batch: &mut PendingBatch,
        mut submission: Submission,
        is_full: bool,
        results: &mut LargeResultTimers,
    ) {
        let (space, state) = (&*self.disk_space, &self.log_format.state);
        if (is_full || space.was_full_recently())
            && !results.drop_results_without_space(
                &state.read(),
                space,
                &mut submission.records,
                batch.log_bytes(),
            )
        {
            space.note_starved();
            return submission.finish(PublishResult::NoRoom);
        }
        if is_full {
            let purpose = purpose::purpose_of_records(&state.read(), &submission.records);
            let bytes = submission.bytes() as u64 + submission.records.len() as u64 * RECORD_OVERHEAD_BYTES;
            if !purpose.is_some_and(|purpose| space.admits(purpose, batch.log_bytes() + bytes)) {
                return submission.finish(PublishResult::NoRoom);
            }
        }
        batch.add(submission);
    }

    pub(super) async fn run(self, own: mpsc::Receiver<Submission>, of_followers: mpsc::Receiver<Submission>) {
        let mut intake = SubmissionQueues {
            own,
            of_followers,
            followers_first: false,
            marker_waits: MarkerWaits::default(),
        };
        let slots = Arc::new(Semaphore::new(BATCHES_IN_FLIGHT));
        let mut results = LargeResultTimers::default();
        let mut pending_changes = PendingChanges::default();
        let mut term_with_lease: Option<u64> = None;
        // A submission that was left out of the last batch, because its term was different. It begins the next batch.
        let mut held_back: Option<Submission> = None;
        // Whether the last batch had several submitters or overlapped another batch. If so, the batcher yields to
        // collect more submissions. Otherwise it proceeds at once, so that a lone client is not delayed.
        let mut had_company = false;
        // Wait until another batch may be in flight, and only then collect it. This way, the batch includes the
        // submissions that arrive during the wait.
        while let Ok(mut slot) = slots.clone().acquire_owned().await {
            let first = match held_back.take() {
                Some(submission) => Some(submission),
                None => intake.next().await,
            };
            let Some(first) = first else { return };
            // Yield, so that other connections can submit their records in time for this entry.
            if had_company {
                tokio::task::yield_now().await;
            }
            let term = first.term;
            let mut batch = PendingBatch::default();
            let is_disk_full = self.disk_space.is_full();
            self.admit(&mut batch, first, is_disk_full, &mut results);
            while !batch.is_empty() && !batch.is_full() {
                let Some(next) = intake.next_for(&batch).await else {
                    break;
                };
                if next.term != term {
                    held_back = Some(next);
                    break;
                }
                self.admit(&mut batch, next, is_disk_full, &mut results);
            }
            intake.marker_waits.end(batch.contents(), Instant::now());
            if batch.is_empty() {
                continue;
            }
            had_company = !batch.is_full()
                && (batch.submissions.len() > 1 || slots.available_permits() + 1 < BATCHES_IN_FLIGHT);
            if let further @ 1.. = batch.slots(BATCHES_IN_FLIGHT) - 1
                && let Ok(further) = slots.clone().acquire_many_owned(further).await
            {
                slot.merge(further);
            }
            self.await_disk().await;
            if term_with_lease != Some(term) {
                self.await_lease(term, &batch).await;
                term_with_lease = Some(term);
            }
            let Some(mut batch) = self.fit(term, batch, &mut pending_changes).await else {
                continue;
            };
            let changes = pending_changes.add(&batch.records);
            if is_disk_full {
                self.disk_space.spend(batch.log_bytes());
            } else {
                self.add_advance_requests(term, &mut batch);
            }
            let (clock_ms, format) = (self.clock.now_ms(term), self.log_format.current());
            let proposal = Proposal {
                kind: EntryKind::Records,
                records: u32::try_from(batch.records.len()).unwrap_or(u32::MAX),
                payload: batch.encode(clock_ms, format),
                trace: (self.trace.next_rpc_id(), batch.is_followed()),
            };
            let (proposed_at, counters) = (Instant::now(), self.counters.clone());
            let proposed = loop {
                match self.raft.propose(proposal.clone(), term).await {
                    Ok(Proposed::Decided(ProposalOutcome::NoLease)) if !batch.is_abandoned() => {
                        self.await_lease(term, &batch).await;
                    }
                    Ok(proposed) => break proposed,
                    Err(EngineStopped) => {
                        batch.finish(&PublishResult::Unknown);
                        return;
                    }
                }
            };
            crate::platform::runtime::spawn(async move {
                let decision = proposed.decision().await;
                drop(changes);
                match decision {
                    ProposalOutcome::Applied(outcomes) => {
                        counters.commit_times.record(proposed_at.elapsed());
                        batch.finish_each(outcomes, PublishResult::Committed);
                    }
                    ProposalOutcome::NotLeader | ProposalOutcome::NoLease => {
                        batch.finish(&PublishResult::NotLeader);
                    }
                    ProposalOutcome::Unknown => batch.finish(&PublishResult::Unknown),
                }
                drop(slot);
            });
        }
    }

    /// Does what depends on the leader's state. If no record is left, answers the submitters and returns `None`.
    async fn fit(
        &self,
        term: u64,
        batch: PendingBatch,
        pending: &mut PendingChanges,
    ) -> Option<PendingBatch> {
        let batch = self.fit_format(term, batch).await?;
        let batch = self.fit_memory(term, batch).await?;
        self.fill_joins(term, batch, pending).await
    }

    /// Refuses the records that the log's format cannot store. A new leader may first have to apply a switch.
    async fn fit_format(&self, term: u64, batch: PendingBatch) -> Option<PendingBatch> {
        let is_known =
            self.log_format.current() >= NEWEST_LOG_FORMAT || self.await_own_term(term, &batch).await;
        let format = self.log_format.current();
        if !is_known || format < OLDEST_SERVED_FORMAT {
            batch.finish(&PublishResult::NotLeader);
            return None;
        }
        batch.refuse_above_format(format)
    }

    pub(super) fn is_still_proposable(&self, term: u64, batch: &PendingBatch) -> bool {
        self.raft.is_latest_term(term) && !batch.is_abandoned()
    }

    /// Fills in the options that records of `batch` keep. If no record is left, answers the submitters and returns `None`.
    async fn fill_joins(
        &self,
        term: u64,
        mut batch: PendingBatch,
        pending: &mut PendingChanges,
    ) -> Option<PendingBatch> {
        if batch
            .records
            .iter()
            .all(|record| joins::keeping_person(record).is_none())
        {
            return Some(batch);
        }
        if !self.await_own_term(term, &batch).await {
            batch.finish(&PublishResult::NotLeader);
            return None;
        }
        let pending = pending.current();
        let refusals = joins::fill_all(&mut batch.records, &pending, &self.log_format.state.read());
        batch.without_refused(refusals)
    }

    fn add_advance_requests(&self, term: u64, batch: &mut PendingBatch) {
        if !self.advances.is_empty() {
            let requests = self
                .advances
                .take_matching(&self.log_format.state.read(), term, &batch.records);
            // The result is not needed: the requesting nodes learn of their deliveries by applying the entry.
            let (submission, _result) = Submission::new(term, requests);
            batch.add(submission);
        }
    }

    /// Waits until this leader has applied the entries of all earlier terms. Returns false if `batch` can no longer be
    /// proposed.
    pub(super) async fn await_own_term(&self, term: u64, batch: &PendingBatch) -> bool {
        while !self.log_format.has_applied_own_term(term) {
            if !self.is_still_proposable(term, batch) {
                return false;
            }
            tokio::time::sleep(LEASE_CHECK_INTERVAL).await;
        }
        true
    }

    /// Waits while more than [`UNFLUSHED_BYTES`] of this node's log are not flushed to disk yet.
    async fn await_disk(&self) {
        let mut flushed = self.flushed.clone();
        while self.log.unflushed_bytes() > UNFLUSHED_BYTES {
            if flushed.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until a majority answers the leader. After an election, this wait lasts a few milliseconds. Returns early
    /// if `term` is over or all submitters have stopped waiting.
    async fn await_lease(&self, term: u64, batch: &PendingBatch) {
        while !self.raft.has_lease().await {
            if !self.raft.is_latest_term(term) || batch.is_abandoned() {
                return;
            }
            tokio::time::sleep(LEASE_CHECK_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn submission(term: u64) -> Submission {
        Submission::new(term, Vec::new()).0
    }

    #[test]
    fn submissions_are_taken_from_both_queues_in_turn() {
        let (own, own_queue) = mpsc::channel(8);
        let (of_followers, followers_queue) = mpsc::channel(8);
        let mut intake = SubmissionQueues {
            own: own_queue,
            of_followers: followers_queue,
            followers_first: false,
            marker_waits: MarkerWaits::default(),
        };
        for _ in 0..3 {
            assert!(own.try_send(submission(1)).is_ok() && of_followers.try_send(submission(2)).is_ok());
        }
        let taken: Vec<u64> = std::iter::from_fn(|| intake.try_next().map(|next| next.term)).collect();
        assert_eq!(taken.len(), 6);
        assert!(
            taken.chunks(2).all(|pair| pair.contains(&1) && pair.contains(&2)),
            "{taken:?}"
        );
        assert!(intake.next().now_or_never().is_none(), "the queues are open");
        drop((own, of_followers));
        assert!(matches!(intake.next().now_or_never(), Some(None)));
    }
}
