//! Decides when a consumer with no messages left makes an *advance request*. The leader holds an advance request until
//! messages arrive, so those messages are delivered without an extra commit.
//!
//! The request is made on behalf of the pull that is next in line. It is withdrawn as soon as that pull ends or its
//! client leaves.

use std::time::Duration;

use tokio::time::Instant;
use wiber_protocol::stream_op::{AckPolicy, DeliveryRequest};
use wiber_state::Consumer;

use super::{DeliveryDriver, DeliveryRound, NatsConsumer, ROUND_MESSAGES};

/// A consumer makes advance requests only for this long after its last delivery, so an idle consumer makes none.
const ACTIVE_WINDOW_US: i64 = 1_500_000;
/// An advance request serves one pull. It is withdrawn this long before that pull expires.
const WITHDRAWAL_MARGIN: Duration = Duration::from_millis(20);

/// An open advance request. It was made for the pull `serial` and for this `revision` of the consumer, and expires at
/// `until`.
pub(super) struct OpenAdvanceRequest<'a> {
    served: &'a NatsConsumer,
    serial: u64,
    revision: u64,
    until: Instant,
}

impl Drop for OpenAdvanceRequest<'_> {
    fn drop(&mut self) {
        self.served.receivers.watch(self.served, None);
    }
}

impl NatsConsumer {
    /// Returns whether this node is allowed to make an advance request for `consumer`.
    ///
    /// It is not allowed if the request could use up a message's last delivery attempt. A grant counts as an attempt,
    /// so if the node crashed before sending, the message would have no attempt left.
    pub(super) fn may_request_in_advance(&self, consumer: &Consumer) -> bool {
        let definition = &consumer.definition;
        !self.is_local
            && !definition.is_push
            && definition.ack_policy == AckPolicy::Explicit
            && definition
                .max_deliveries()
                .is_none_or(|max| max > 1 && consumer.pending_count() == 0)
            && consumer
                .nats
                .delivered_us
                .is_some_and(|us| (self.now_us() - us).abs() < ACTIVE_WINDOW_US)
    }
}

impl DeliveryDriver<'_> {
    /// Returns how long the advance request remains valid, or `Duration::MAX` if there is no such request.
    pub(super) fn advance_time_left(&self, round: &DeliveryRound) -> Duration {
        let Some(advance) = &self.advance else {
            return Duration::MAX;
        };
        if round.may_advance
            && (round.wants.first.serial, round.revision) == (advance.serial, advance.revision)
        {
            advance.until.saturating_duration_since(Instant::now())
        } else {
            Duration::ZERO
        }
    }

    /// Makes an advance request if that is worthwhile. Returns whether it has asked the leader.
    pub(super) async fn ask_in_advance(&mut self, round: &DeliveryRound) -> bool {
        let (served, now) = (self.served, Instant::now());
        if !round.may_advance || self.advance.is_some() || self.refused_until > now || served.port.is_behind()
        {
            return false;
        }
        let (pull, latest) = (
            round.wants.first,
            now + served.replica.timings.advance_request_lifetime(),
        );
        let end = pull
            .expires
            .map_or(latest, |expires| latest.min(expires - WITHDRAWAL_MARGIN));
        let is_new_here = |consumer: &Consumer| !consumer.nats.turns.contains(served.broker.stamper.node());
        let (count, until) = if end > now && !round.wants.has_byte_limit {
            (
                pull.messages
                    .min(if round.turns.1 > 1 { 1 } else { ROUND_MESSAGES }),
                end,
            )
        } else if served.with_state(is_new_here) == Some(true) {
            // Request 0 messages, only to add this node to the rotation of nodes that receive messages. Outside the
            // rotation, this node would get nothing, because another node's advance requests would take every message.
            (0, latest)
        } else {
            return false;
        };
        served.receivers.watch(served, Some(pull.serial));
        let advance = OpenAdvanceRequest {
            served,
            serial: pull.serial,
            revision: round.revision,
            until,
        };
        let request = DeliveryRequest {
            count,
            ..round.request(0)
        };
        if Box::pin(self.grants.request_in_advance(request, round.wants.added)).await {
            self.advance = Some(advance);
        } else {
            self.refused_until = latest;
        }
        true
    }
}
