//! Decides whether one connection is current, by comparing what it has delivered with the witness's positions. Does no
//! I/O.

use std::time::Duration;

use tokio::time::Instant;
use wiber_protocol::position::ProgressLine;

use super::{INTERVAL, Proof, RETRY_INTERVAL, STALE_AFTER, Witness};
use crate::dialer::ClusterId;

/// A connection moves to another node if it has not reached a position for this long. That leaves time to try two more
/// nodes before it is stale.
const PATIENCE: Duration = Duration::from_secs(4);
/// A review comes this long after the witness has asked, when the position and the followers' commits have arrived.
const REVIEW_DELAY: Duration = Duration::from_millis(200);

/// What a connection must do after a review.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditStep {
    /// Send `PROGRESS`.
    Ask,
    /// Leave the node. The number is a node that is current, and may be the same one if only its link is slow.
    Move(usize),
}

#[derive(Debug)]
pub struct Audit {
    witness: Witness,
    history: (Option<ClusterId>, u64),
    /// The connection has delivered all records that were committed before this time.
    current_at: Instant,
    /// Until this time, the connection was behind only because of its reader.
    excused_at: Instant,
    /// The position that the connection must reach next, and since when it has been trying.
    target: Option<(Proof, Instant)>,
    /// The connection has delivered all records up to this log index.
    reached: u64,
    is_asking: bool,
    due_at: Instant,
}

impl Audit {
    /// A new connection gets no more time than the witness has left, so on a stale gateway it is stale at once.
    pub fn new(witness: &Witness, now: Instant) -> Self {
        let Proof {
            history, asked_at, ..
        } = witness.shared.proof().clone();
        Self {
            witness: witness.clone(),
            history,
            current_at: asked_at,
            excused_at: asked_at,
            target: None,
            reached: 0,
            is_asking: false,
            due_at: now + RETRY_INTERVAL,
        }
    }

    /// Returns when to call [`Self::review`].
    pub fn due_at(&self) -> Instant {
        self.due_at
    }

    pub fn is_stale(&self, now: Instant) -> bool {
        now >= self.current_at.max(self.excused_at) + STALE_AFTER
    }

    pub fn review(&mut self, now: Instant) -> Option<AuditStep> {
        let proof = self.witness.shared.proof().clone();
        self.adopt(&proof, now);
        let next_proof_at = proof.asked_at + INTERVAL + REVIEW_DELAY;
        let Some((_, since)) = &mut self.target else {
            self.due_at = if now < next_proof_at {
                next_proof_at
            } else {
                now + RETRY_INTERVAL
            };
            return None;
        };
        self.due_at = now + RETRY_INTERVAL;
        // Without a recent position, no node is known to be better.
        if now >= self.excused_at.max(*since) + PATIENCE && now < proof.asked_at + PATIENCE {
            *since = now;
            return Some(AuditStep::Move(proof.node));
        }
        (!std::mem::replace(&mut self.is_asking, true)).then_some(AuditStep::Ask)
    }

    /// Notes that the connection has delivered all records up to `log_index`. Returns whether that meets a position.
    pub fn reach(&mut self, log_index: u64, now: Instant) -> bool {
        let (proof, before) = (self.witness.shared.proof().clone(), self.current_at);
        self.adopt(&proof, now);
        self.reached = log_index;
        self.adopt(&proof, now);
        if self.target.is_none() {
            self.due_at = self.due_at.max(proof.asked_at + INTERVAL + REVIEW_DELAY);
        }
        self.current_at > before
    }

    /// Returns the log index if `line` answers `PROGRESS`.
    pub(crate) fn take_answer(&mut self, line: &str) -> Option<u64> {
        let log_index = ProgressLine::parse(line)?.0;
        self.is_asking = false;
        Some(log_index)
    }

    /// Forgets how far the connection has got, because it has a further subscription.
    pub(crate) fn forget_progress(&mut self) {
        self.reached = 0;
    }

    /// Begins again after a connection was opened or lost.
    pub(crate) fn reconnect(&mut self, now: Instant) {
        (self.reached, self.is_asking) = (0, false);
        self.target = self.target.take().map(|(proof, _)| (proof, now));
    }

    pub(crate) fn excuse(&mut self, now: Instant) {
        self.excused_at = now;
    }

    fn adopt(&mut self, proof: &Proof, now: Instant) {
        if self.history != proof.history {
            (self.history, self.target, self.reached) = (proof.history.clone(), None, 0);
        }
        // Keep an older target until it is met. A connection that lags by some seconds would never meet the newest.
        if let Some((target, _)) = self
            .target
            .take_if(|(target, _)| target.log_index <= self.reached)
        {
            self.current_at = self.current_at.max(target.asked_at);
        }
        if proof.log_index <= self.reached {
            (self.current_at, self.target) = (self.current_at.max(proof.asked_at), None);
        } else if proof.asked_at > self.current_at {
            self.target.get_or_insert_with(|| (proof.clone(), now));
        }
    }
}
