//! Deletes NATS consumers that stay unused for their `inactive_threshold`.
//!
//! A consumer that exists only on this node is deleted directly. A replicated consumer is deleted by the state machine,
//! which cannot see whether clients are connected. So each node that has clients of the consumer regularly marks it as
//! used.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use tokio::time::{Instant, timeout};
use wiber_protocol::stream_op::ConsumerOp;

use super::NatsConsumer;
use crate::{broker::Route, platform::runtime};

/// How many times per `inactive_threshold` the node checks whether the consumer is in use.
const CHECKS_PER_THRESHOLD: u32 = 4;
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(10);

impl NatsConsumer {
    /// Runs until the consumer is deleted or, if it is local, unused for too long.
    pub(super) async fn watch_inactivity(self: &Arc<Self>) {
        let mut used_at = Instant::now();
        while let Some(config) = self.config() {
            let Some(inactive) = config.inactivity_timeout() else {
                self.redefined.notified().await;
                continue;
            };
            let was_pulled = self.pulled.notified().now_or_never().is_some();
            let was_waited_for = self.receivers.forget_abandoned();
            if was_waited_for {
                // Wake the delivery task. If a push consumer has lost its subscriber, the task must start waiting for a
                // new subscriber.
                self.has_demand.notify_one();
            }
            match (self.is_local, was_pulled || was_waited_for) {
                (true, true) => used_at = Instant::now(),
                (true, false) if used_at.elapsed() >= inactive => return,
                (true, false) => {}
                (false, true) => self.mark_as_used(),
                // The consumer is replicated and unused. The state machine will delete it when it expires, so just
                // sleep until the next pull.
                (false, false) => {
                    self.pulled.notified().await;
                    self.pulled.notify_one();
                    continue;
                }
            }
            // Wake early if the consumer is redefined, because the new threshold may be shorter.
            drop(
                timeout(
                    (inactive / CHECKS_PER_THRESHOLD).max(MIN_CHECK_INTERVAL),
                    self.redefined.notified(),
                )
                .await,
            );
        }
    }

    fn mark_as_used(self: &Arc<Self>) {
        let own = self.clone();
        runtime::spawn(async move {
            if let Err(error) = own
                .commit(Route::Working, ConsumerOp::Acknowledge(Vec::new()))
                .await
            {
                let (stream, name) = own.names();
                tracing::debug!(target: "nats", "cannot mark the consumer {name} of {stream} as used: {error}");
            }
        });
    }
}
