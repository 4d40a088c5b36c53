//! Predicts whether a consumer has records to deliver, and waits until it might have some.
//!
//! Pulls and NATS consumers commit a request only if this node's state predicts that the request will have an effect.
//! So a waiting consumer writes nothing to the log. The prediction calls [`wiber_state::State::plan_deliveries`], just
//! as `apply` does, so the delivery rules are not duplicated here.

use std::{sync::Arc, time::Duration};

use tokio::{sync::watch, time::timeout};
use wiber_protocol::stream_op::ConsumerDefinition;
use wiber_state::{ChoiceLimits, Consumer, DeliveryPlan, Key, State};

use crate::replica::Replica;

/// The predicted result of a request for records, based on this node's state.
#[derive(Default)]
pub(crate) struct DeliveryForecast {
    pub plan: DeliveryPlan,
    /// The time for which the plan was computed, on the replicated clock.
    pub now_ms: u64,
    /// How long until a job may become deliverable without a new log entry, for example because its backoff ends.
    pub due_in: Option<Duration>,
    /// The consumer's definition, set only if the consumer is idle and has filters. `wait` uses the filters to avoid
    /// waking for unrelated messages.
    pub idle: Option<Arc<ConsumerDefinition>>,
}

impl DeliveryForecast {
    pub(crate) fn compute(
        replica: &Replica,
        state: &State,
        key: &Key,
        consumer: &Consumer,
        wanted: ChoiceLimits,
    ) -> Self {
        let now_ms = replica.deliveries.clock_ms(state.clock_ms);
        let plan = state.plan_deliveries(key, consumer, now_ms, wanted);
        let is_idle =
            plan.is_at_end && consumer.pending_count() == 0 && !consumer.definition.filters.is_empty();
        let time_until = |due_ms: u64| Duration::from_millis(due_ms.saturating_sub(now_ms));
        Self {
            plan,
            now_ms,
            due_in: consumer.next_deliverable_ms(now_ms).map(time_until),
            idle: is_idle.then(|| consumer.definition.clone()),
        }
    }

    /// Returns whether a request would deliver a record, or change the consumer in another way.
    pub(crate) fn has_work(&self) -> bool {
        !self.plan.offsets.is_empty() || self.plan.has_other_effects()
    }

    /// Waits until the consumer might have work, for at most `longest`. Subscribe `changed` to the topic before
    /// computing the forecast, or a change in between is missed.
    pub(crate) async fn wait(
        &self,
        replica: &Replica,
        key: &Key,
        mut changed: watch::Receiver<u64>,
        longest: Duration,
    ) {
        // An idle consumer with filters need not wake for every change of the topic. Switch to a narrower watch, which
        // fires only for matching keys and for the consumer's own requests. Do not switch if `changed` has already
        // fired, because the new watch would miss that change.
        let narrow = (self.idle.as_ref()).map(|definition| replica.watch_subjects(key, &definition.filters));
        if let Some(narrow) = &narrow
            && matches!(changed.has_changed(), Ok(false))
        {
            changed = narrow.changed.clone();
        }
        // Ignore whether a change or the timeout ended the wait, because the caller plans again in both cases.
        drop(timeout(self.due_in.unwrap_or(longest).min(longest), changed.changed()).await);
    }
}
