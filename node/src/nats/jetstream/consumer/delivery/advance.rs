//! Decides when a consumer that has run dry asks for its next messages in advance, which saves them a commit.
//!
//! The request is made for the pull whose turn it is, and withdrawn as soon as that pull ends or its client leaves.

use std::time::Duration;

use tokio::time::Instant;
use wiber_protocol::stream_op::{AckPolicy, DeliveryRequest};
use wiber_state::Consumer;

use super::{Courier, ROUND_MESSAGES, Round};
use crate::nats::{jetstream::consumer::Served, router::Watch};

/// A consumer asks in advance for this long after its last delivery. So an idle one costs nothing.
const ACTIVE_US: i64 = 1_500_000;
/// A request is withdrawn this long before its pull expires.
const MARGIN: Duration = Duration::from_millis(20);

/// What an advance request was made for.
pub(super) struct Advance<'a> {
    served: &'a Served,
    serial: u64,
    revision: u64,
    until: Instant,
    watch: Watch,
}

impl Drop for Advance<'_> {
    fn drop(&mut self) {
        self.served.jetstream.hub.router.lock().unwatch(&self.watch);
    }
}

impl Served {
    /// A node that fails before it sends a message spends an attempt. That must not be the last one.
    pub(super) fn may_advance(&self, consumer: &Consumer) -> bool {
        let definition = &consumer.definition;
        !self.is_local
            && !definition.is_push
            && definition.ack_policy == AckPolicy::Explicit
            && definition
                .max_deliveries
                .is_none_or(|max| max > 1 && consumer.pending_count() == 0)
            && consumer
                .delivered_us
                .is_some_and(|us| (self.jetstream.now_us() - us).abs() < ACTIVE_US)
    }
}

impl<'a> Courier<'a> {
    /// Returns how long the advance request stays right. Without one, that is forever.
    pub(super) fn advance_lasts(&self, round: &Round) -> Duration {
        let Some(advance) = &self.advance else {
            return Duration::MAX;
        };
        let first = self.served.inner.lock().pulls.first().map(|pull| pull.serial);
        if round.may_advance && (first, round.revision) == (Some(advance.serial), advance.revision) {
            advance.until.saturating_duration_since(Instant::now())
        } else {
            Duration::ZERO
        }
    }

    /// Makes an advance request if that is worthwhile. Returns whether it has asked the leader.
    pub(super) async fn ask_in_advance(&mut self, round: &Round) -> bool {
        let (served, now) = (self.served, Instant::now());
        let wanted = round.may_advance
            && self.advance.is_none()
            && self.refused_until <= now
            && !served.jetstream.standing.is_behind();
        let until = now + served.replica.timings().advance();
        let Some((advance, count)) = wanted.then(|| self.plan_advance(round, until)).flatten() else {
            return false;
        };
        let request = DeliveryRequest {
            revision: round.revision,
            skip_to: round.plan.skip_to,
            count,
            receiver: 0,
        };
        if Box::pin(
            self.grants
                .request_in_advance(request, round.added.max(advance.serial + 1)),
        )
        .await
        {
            self.advance = Some(advance);
        } else {
            self.refused_until = until;
        }
        true
    }

    /// Also returns the number of messages to request.
    fn plan_advance(&self, round: &Round, until: Instant) -> Option<(Advance<'a>, u64)> {
        let served = self.served;
        let inner = served.inner.lock();
        let pull = inner.pulls.first()?;
        let end = pull.expires.map_or(until, |expires| until.min(expires - MARGIN));
        let (count, until) = if end > Instant::now() && !inner.pulls.have_byte_limit() {
            (
                pull.budget
                    .messages
                    .min(if round.turns.1 > 1 { 1 } else { ROUND_MESSAGES }),
                end,
            )
        } else if served.look(&inner, |consumer, _| {
            consumer.turns.knows(served.jetstream.broker.stamper().node())
        })? {
            return None;
        } else {
            // This only claims a turn. Otherwise another node's advance requests would get every message.
            (0, until)
        };
        let watch = served
            .jetstream
            .hub
            .router
            .lock()
            .watch(&pull.reply, served.has_demand.clone());
        Some((
            Advance {
                served,
                serial: pull.serial,
                revision: round.revision,
                until,
                watch,
            },
            count,
        ))
    }
}
