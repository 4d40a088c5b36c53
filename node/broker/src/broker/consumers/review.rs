//! Keeps the consumers' background tasks in step with the log: starts and ends them as consumers are created and
//! deleted. One pass over all tasks is a *review*.
//!
//! Also notifies the NATS port when a stream changes, and when this node gains or loses leadership.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio_util::sync::CancellationToken;

use super::{Broker, NatsPort, spawn_until};
use crate::{
    platform::pauses::yield_if_slice_used,
    replica::{Replica, leader::Leader},
};

/// The pause between two passes over all consumer tasks, per running task. The more a pass costs, the less often it
/// runs.
const REVIEW_PAUSE: Duration = Duration::from_micros(20);

/// A guard that clears the broker's port and consumers on drop. The port and the consumers hold references back to the
/// [`Broker`], so the broker would otherwise never be freed.
struct PortGuard(Arc<Broker>);

impl Drop for PortGuard {
    fn drop(&mut self) {
        self.0.consumers.port.lock().take();
        self.0.consumers.served.lock().clear();
    }
}

impl Broker {
    /// Attaches the NATS port until `stop` is cancelled. `port` receives the deliveries of NATS consumers, advisories
    /// and republished messages.
    pub(crate) fn attach_nats(self: &Arc<Self>, port: Arc<dyn NatsPort>, stop: &CancellationToken) {
        *self.consumers.port.lock() = Some((port.clone(), stop.clone()));
        let attached = PortGuard(self.clone());
        spawn_until(stop, async move {
            let broker = &attached.0;
            let replica = broker.await_replica().await;
            tokio::join!(biased; broker.review_on_each_change(&replica, &*port), broker.publish_stream_events(&replica, &*port));
        });
    }

    /// Ends the tasks of deleted consumers, and notifies the tasks of changed consumers. Also starts a task for each
    /// push consumer, because that task must already be waiting when a subscriber arrives.
    pub(crate) async fn review_consumers(self: &Arc<Self>, replica: &Replica) {
        for served in self.consumers.all() {
            match served.with_state(|consumer| consumer.revision) {
                None => served.end(),
                Some(revision) if served.reviewed.swap(revision, Relaxed) != revision => {
                    served.notify_redefined();
                }
                Some(_) => {}
            }
            yield_if_slice_used().await;
        }
        let pushing: Vec<_> = replica.state.read().consumers.push_consumers().cloned().collect();
        for key in pushing {
            self.consumer(&key.topic, &key.name);
            yield_if_slice_used().await;
        }
    }

    async fn review_on_each_change(self: &Arc<Self>, replica: &Replica, port: &dyn NatsPort) {
        let (mut applied, mut reviewed) = (replica.watermarks.background_work(), [0; 2]);
        loop {
            let (revisions, has_push) = {
                let state = replica.state.read();
                (
                    [state.streams.streams_revision, state.streams.consumers_revision],
                    state.consumers.push_consumers().next().is_some(),
                )
            };
            if has_push {
                port.set_leading(matches!(replica.followed_leader(), Leader::Own { .. }));
            }
            if std::mem::replace(&mut reviewed, revisions) != revisions {
                port.streams_changed();
                self.review_consumers(replica).await;
                let tasks = u32::try_from(self.consumers.served.lock().len()).unwrap_or(u32::MAX);
                tokio::time::sleep(REVIEW_PAUSE * tasks).await;
            }
            if applied.changed().await.is_err() {
                return;
            }
        }
    }
}
