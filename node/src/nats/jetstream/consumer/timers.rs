//! The timers of a consumer: pulls expire, idle clients get heartbeats, and an unused consumer is deleted.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::{Instant, sleep_until};
use wiber_broker::platform::runtime;
use wiber_protocol::stream_op::{ConsumerOp, StreamOp};
use wiber_state::mutant::{self, Mutant};

use super::{Inner, Served};

/// Within the `inactive_threshold`, the task checks this often whether the consumer is in use.
const CHECKS: u32 = 4;
const SHORTEST_CHECK: Duration = Duration::from_millis(10);

impl Served {
    /// Runs until the consumer is deleted or, if it is local, unused for too long.
    pub(super) async fn keep_timers(&self) {
        while let Some(tick_at) = self.tick() {
            tokio::select! {
                biased;
                () = self.has_timers.notified() => {}
                () = sleep_until(tick_at) => {}
            }
        }
    }

    /// Returns whether this node knows that its clients have missed nothing, which is what a heartbeat says. The
    /// messages of a replicated consumer may go to other nodes, so only a local one must be able to deliver.
    fn is_informed(&self) -> bool {
        self.replica.has_working_leader()
            && (self.jetstream.standing.is_current() || mutant::is_broken(Mutant::HeartbeatsWhileBehind))
            && !(self.is_local && self.is_failing.load(Relaxed))
    }

    /// Does what is due, and returns when to call it again. Returns `None` if the consumer has ended.
    fn tick(&self) -> Option<Instant> {
        let is_informed = self.is_informed();
        let (mut inner, now) = (self.inner.lock(), Instant::now());
        let was_bound = inner.pulls.len() > 0;
        let config = self.config(&mut inner)?;
        let delivered = self.look(&inner, |consumer, _| consumer.delivered)?;
        let mut next = inner.pulls.tick(
            &mut self.jetstream.hub.router.lock(),
            now,
            is_informed.then_some(delivered),
        );
        if let Some(inactive) = config.inactive_time() {
            // An unused replicated consumer needs no timer. Its next pull wakes this task, which marks it as used.
            let is_watched = self.is_local || inner.used_at.is_some() || inner.pulls.len() > 0;
            if inner.check_at <= now && is_watched {
                inner.check_at = now + (inactive / CHECKS).max(SHORTEST_CHECK);
                self.check_use(&mut inner, now, inactive)?;
            }
            next = next
                .into_iter()
                .chain(Some(inner.check_at).filter(|at| *at > now))
                .min();
        }
        if config.is_push() && inner.pulls.len() == 0 && was_bound {
            // `deliver` must wait for the next subscriber.
            self.has_demand.notify_one();
        }
        inner.tick_at = next;
        Some(next.unwrap_or(now + Duration::from_hours(24)))
    }

    /// Keeps the consumer from being deleted while clients use it. Returns `None` for an unused local consumer.
    fn check_use(&self, inner: &mut Inner, now: Instant, inactive: Duration) -> Option<()> {
        if inner.pulls.len() > 0 {
            inner.used_at = Some(now);
        }
        inner.pulls.forget_abandoned(&self.jetstream.hub.router.lock());
        if self.is_local {
            return inner
                .used_at
                .filter(|used_at| now - *used_at < inactive)
                .map(drop);
        }
        if inner.used_at.take().is_some() {
            let (jetstream, (stream, name)) = (self.jetstream.clone(), self.key.clone());
            runtime::spawn(async move {
                let op = StreamOp::Consumer(name.to_string(), ConsumerOp::Acknowledge(Vec::new()));
                if let Err(error) = jetstream.commit(&stream, op).await {
                    tracing::debug!(target: "nats", "cannot mark the consumer {name} of {stream} as used: {}", error.description);
                }
            });
        }
        Some(())
    }
}
