//! A consumer's `inactive_threshold`. This node deletes an unused local consumer. `apply` deletes a replicated one, so each
//! node regularly marks it as used while it has clients.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use tokio::time::{Instant, timeout};
use wiber_protocol::stream_op::ConsumerOp;

use super::NatsConsumer;
use crate::{broker::Route, platform::runtime};

/// Number of checks per `inactive_threshold` whether the consumer is in use.
const CHECKS: u32 = 4;
const SHORTEST_CHECK: Duration = Duration::from_millis(10);

impl NatsConsumer {
    /// Runs until the consumer is deleted or, if it is local, unused for too long.
    pub(super) async fn watch_use(self: &Arc<Self>) {
        let mut used_at = Instant::now();
        while let Some(config) = self.config() {
            let Some(inactive) = config.inactive_time() else {
                self.redefined.notified().await;
                continue;
            };
            let was_pulled = self.pulled.notified().now_or_never().is_some();
            let was_waited_for = self.receivers.forget_abandoned();
            if was_waited_for {
                // A push consumer may have lost its subscriber, and must wait for the next one.
                self.has_demand.notify_one();
            }
            match (self.is_local, was_pulled || was_waited_for) {
                (true, true) => used_at = Instant::now(),
                (true, false) if used_at.elapsed() >= inactive => return,
                (true, false) => {}
                (false, true) => self.mark_as_used(),
                // An unused replicated consumer needs no timer.
                (false, false) => {
                    self.pulled.notified().await;
                    self.pulled.notify_one();
                    continue;
                }
            }
            // A new definition may have a shorter threshold.
            drop(timeout((inactive / CHECKS).max(SHORTEST_CHECK), self.redefined.notified()).await);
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
