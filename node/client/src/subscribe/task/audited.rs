//! Proves that a gateway's subscription is current, and tells its reader if it is not.

use std::time::Duration;

use tokio::time::Instant;
use wiber_protocol::position::PositionCommand;

use super::{Disconnect, SubscriptionTask};
use crate::{
    Detailed, Holding,
    reasons::Reason,
    subscribe::SubscriptionEvent,
    wire::Wire,
    witness::{Audit, AuditStep, NOT_CURRENT, Witness},
};

/// The reader holds the subscription up if it has blocked it for this long between two reviews.
const HELD_UP_AFTER: Duration = Duration::from_millis(200);

pub(crate) struct Audited {
    pub(super) audit: Audit,
    /// Whether the subscription is behind by its reader's choice: it began in the past, or the reader is slow. It is then
    /// not stale while it delivers.
    is_catching_up: bool,
    blocked: Duration,
    /// Whether the reader has been told, since the last `Connected`, that the subscription is stale.
    is_told: bool,
}

impl Audited {
    pub(crate) fn new(witness: &Witness, is_catching_up: bool) -> Box<Self> {
        Box::new(Self {
            audit: Audit::new(witness, Instant::now()),
            is_catching_up,
            blocked: Duration::ZERO,
            is_told: false,
        })
    }

    pub(super) fn reconnect(&mut self) {
        self.audit.reconnect(Instant::now());
        self.is_told = false;
    }

    /// Notes an event that the subscription is about to hand to its reader.
    pub(super) fn note_event(&mut self, event: &Detailed<SubscriptionEvent>, now: Instant) {
        match event {
            Detailed::Record(_) if self.is_catching_up => self.audit.excuse(now),
            Detailed::Other(
                SubscriptionEvent::Connected { .. } | SubscriptionEvent::ConnectedAfter { .. },
            ) => {
                self.is_told = false;
            }
            _ => {}
        }
    }

    pub(super) fn note_blocked(&mut self, time: Duration) {
        self.blocked += time;
    }
}

impl SubscriptionTask {
    pub(super) fn review_due_at(&self) -> Option<Instant> {
        self.audited.as_ref().map(|audited| audited.audit.due_at())
    }

    /// Reviews the subscription at the node `at`, if that is due.
    pub(super) async fn review(&mut self, at: usize, wire: &mut Wire) -> Result<(), Disconnect> {
        let now = Instant::now();
        let Some(audited) = self
            .audited
            .as_mut()
            .filter(|audited| audited.audit.due_at() <= now)
        else {
            return Ok(());
        };
        let lacks_memory = (self.meter.as_ref()).is_some_and(|meter| {
            meter.pause().is_some() || wire.is_receiving() && meter.is_scarce(Holding::Receiving)
        });
        if std::mem::take(&mut audited.blocked) >= HELD_UP_AFTER || lacks_memory {
            audited.is_catching_up = true;
            audited.audit.excuse(now);
        }
        match audited.audit.review(now) {
            Some(AuditStep::Ask) => wire.queue_line(&PositionCommand::Progress.line()),
            Some(AuditStep::Move(current)) if let Some(better) = self.client.node_instead_of(at, current) => {
                return Err(Disconnect::Behind(Reason::behind_the_cluster(), better));
            }
            _ => {}
        }
        match (audited.audit.is_stale(now), audited.is_told) {
            (true, false) => {
                audited.is_told = true;
                let reason = NOT_CURRENT.to_owned();
                self.emit(Detailed::Other(SubscriptionEvent::Disconnected { reason }))
                    .await
            }
            // Connect again, so that the reader gets `Connected`.
            (false, true) => Err(Disconnect::Moved),
            _ => Ok(()),
        }
    }

    /// Returns whether `line` answers `PROGRESS`. The answer proves nothing unless the node has the subscription.
    pub(super) fn take_progress(&mut self, line: &str, is_subscribed: bool) -> bool {
        let Some(audited) = &mut self.audited else {
            return false;
        };
        let answer = audited.audit.take_answer(line);
        if let Some(log_index) = answer.filter(|_| is_subscribed) {
            audited.is_catching_up &= !audited.audit.reach(log_index, Instant::now());
        }
        answer.is_some()
    }
}
