//! Decides when a consumer with no messages left asks the leader for future ones. The leader holds this *advance
//! request* until messages arrive, so they are delivered without an extra commit.
//!
//! The request serves the client's pull that is next in line. It is withdrawn as soon as that pull ends or its client
//! leaves.

use std::time::Duration;

use tokio::time::Instant;
use wiber_protocol::stream_op::{AckPolicy, DeliveryRequest};
use wiber_state::Consumer;

use super::{DeliveryDriver, DeliveryRound, NatsConsumer, ROUND_MESSAGES};

/// A consumer asks the leader for messages in advance only for this long after its last delivery. So an idle consumer
/// never asks in advance.
const ACTIVE_WINDOW_US: i64 = 1_500_000;
/// A request for future messages is withdrawn this long before the client's pull that it serves expires.
const WITHDRAWAL_MARGIN: Duration = Duration::from_millis(20);

/// A request to the leader for messages that have not arrived yet.
///
/// `serial` identifies the client's pull that it serves. The request is valid only for this `revision` of the consumer,
/// and expires at `until`.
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
    /// Returns whether this node is allowed to ask the leader for messages of `consumer` before they arrive.
    ///
    /// It is not allowed if that could use up a message's last delivery attempt. The attempt counts as soon as the
    /// leader assigns the message to this node, even if the node then crashes before sending it.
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
    /// Returns the time left on the request that this node has sent to the leader in advance. Returns `Duration::MAX`
    /// if it has sent none.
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

    /// Asks the leader for messages before they arrive, if that is worthwhile. Returns whether it has asked.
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
            // Nodes take turns at receiving messages. Request 0 messages, just to get in line. Otherwise another node
            // that asks in advance would take every message.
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
