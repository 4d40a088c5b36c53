//! Keeps this node's tasks in step with the log: consumers come and go, streams change, and the node begins or ends to lead.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use wiber_broker::{Leader, Replica, platform::pauses::share_thread};

use super::{Consumers, Served};
use crate::nats::jetstream::JetStream;

/// A review visits every consumer with a task. So after one, the next waits this long for each of them.
const REVIEW_PAUSE: Duration = Duration::from_micros(20);

/// Forgets the consumers when it is dropped. They refer back to [`JetStream`], so they would keep it alive.
struct Cleared<'a>(&'a Consumers);

impl Drop for Cleared<'_> {
    fn drop(&mut self) {
        self.0.served.lock().clear();
    }
}

impl JetStream {
    /// Ends the tasks of deleted consumers, and starts those of push consumers, which wait for a subscriber.
    pub(in crate::nats) async fn review_consumers(self: &Arc<Self>, replica: &Replica) {
        let all: Vec<Arc<Served>> = self.consumers.served.lock().values().cloned().collect();
        for served in all {
            match served.with_state(|consumer| consumer.revision) {
                None => served.end(),
                Some(revision) if served.reviewed.swap(revision, Relaxed) != revision => served.wake(),
                Some(_) => {}
            }
            share_thread().await;
        }
        let pushing: Vec<_> = replica.state().consumers.pushing().cloned().collect();
        for key in pushing {
            self.consumer(&key.topic, &key.name);
            share_thread().await;
        }
    }

    /// Runs until the node stops.
    pub(in crate::nats) async fn supervise(self: Arc<Self>) {
        let _cleared = Cleared(&self.consumers);
        self.stop.run_until_cancelled(self.review_at_changes()).await;
    }

    async fn review_at_changes(self: &Arc<Self>) {
        let replica = self.broker.loaded().await;
        let (mut applied, mut reviewed) = (replica.watch_applied(), [0; 2]);
        loop {
            let (revisions, has_leader_tasks, has_push) = {
                let state = replica.state();
                (
                    [state.streams.streams_revision, state.streams.consumers_revision],
                    state.streams.tasks.in_order().next().is_some(),
                    state.consumers.pushing().next().is_some(),
                )
            };
            if has_leader_tasks {
                self.has_leader_tasks.notify_one();
            }
            if has_push {
                let leads = matches!(replica.followed(), Leader::Own { .. });
                if std::mem::replace(&mut self.hub.router.lock().is_leader, leads) != leads {
                    self.hub.subscribed.notify_waiters();
                }
            }
            if std::mem::replace(&mut reviewed, revisions) != revisions {
                self.routes();
                self.review_consumers(&replica).await;
                let tasks = u32::try_from(self.consumers.served.lock().len()).unwrap_or(u32::MAX);
                tokio::time::sleep(REVIEW_PAUSE * tasks).await;
            }
            if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Ends the waiting pulls before the node stops, so that their clients ask again.
    pub(in crate::nats) fn end_pulls(&self) {
        let all: Vec<_> = self.consumers.served.lock().values().cloned().collect();
        for served in all {
            served.inner.lock().pulls.shut_down(&mut self.hub.router.lock());
            served.wake();
        }
    }
}
