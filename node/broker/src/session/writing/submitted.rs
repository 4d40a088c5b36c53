//! Waits for the outcome of the records that a writer has submitted. Then updates the counters, the trace and the
//! session.

use wiber_protocol::{
    event::EventKind,
    job_op::{JobOutcome, NOTES_TOPIC, StepRefusal},
    rpc::PublishOutcome,
};

use super::{RecordNames, Session};
use crate::{
    broker::PendingWrite,
    observe::{
        counters::{increment, increment_by},
        trace::lamport_range,
    },
    session::audit::{self, PendingAudit},
    write::PublishResult,
};

const ID_TAKEN: PublishOutcome = PublishOutcome::Job(JobOutcome::StepRefused(StepRefusal::IdTaken));

/// A handle to records that were submitted together. Dropping the handle discards the records that have not been put
/// into a batch yet.
pub struct Submitted {
    pub(super) named: RecordNames,
    pub(super) pending: PendingWrite,
    pub(super) audited: Vec<PendingAudit>,
    pub(super) is_followed: bool,
}

impl Session {
    /// Waits for the result of submitted records. Later reads in this session are guaranteed to see these records.
    pub async fn result(&self, submitted: Submitted) -> (RecordNames, PublishResult) {
        let (named, counters) = (submitted.named, self.counters());
        let (mut result, elapsed) = submitted.pending.result().await;
        if let PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) = &mut result
            && named
                .of_steps
                .iter()
                .any(|(step, ..)| outcomes[*step] == ID_TAKEN)
        {
            Box::pin(self.find_duplicates(&named, outcomes)).await;
        }
        for PendingAudit { at, entry, .. } in submitted.audited {
            entry.end(audit::record_audit_outcome(&result, at));
        }
        match &result {
            PublishResult::Committed(outcomes) => {
                self.count_and_trace_outcomes(&named, outcomes, submitted.is_followed);
            }
            PublishResult::Forwarded(outcomes) => {
                increment_by(&counters.forwarded, named.len());
                let topics = named.iter().map(|(topic, _)| topic);
                self.memory.own_writes.remember(topics.zip(outcomes));
                // The answer for a duplicate job must contain the id of the original job. If this node does not know
                // the original yet, wait until the node has applied this session's writes.
                let lacks_kept = named.iter().zip(outcomes).any(|((topic, _), outcome)| matches!(outcome, PublishOutcome::Job(JobOutcome::Kept { serial }) if self.id_of(topic, *serial).is_none()));
                if lacks_kept && let Some(replica) = self.broker.replica() {
                    Box::pin(self.memory.own_writes.await_changes(&replica)).await;
                }
                self.count_and_trace_outcomes(&named, outcomes, submitted.is_followed);
            }
            PublishResult::Unknown => increment_by(&counters.timeouts, named.len()),
            // Do not record the latency of a refusal. Refusals are fast, and would make an outage look like low
            // latency.
            _ => return (named, result),
        }
        counters.publish_times.record_many(elapsed, named.len() as u64);
        (named, result)
    }

    /// If a job's step was refused as a duplicate, finds the messages that caused this and sets their outcomes to
    /// `ID_TAKEN`. The worker can then repeat the step without them.
    ///
    /// `apply` reports `ID_TAKEN` only for the step as a whole. Does nothing if this node cannot catch up with the
    /// leader.
    async fn find_duplicates(&self, named: &RecordNames, outcomes: &mut [PublishOutcome]) {
        let Ok(replica) = self.strong_replica().await else {
            return;
        };
        let state = replica.state.read();
        for (step, at, message) in &named.of_steps {
            if outcomes[*step] == ID_TAKEN && state.is_stored_message(message) {
                outcomes[*at] = ID_TAKEN;
            }
        }
    }

    fn count_and_trace_outcomes(&self, named: &RecordNames, outcomes: &[PublishOutcome], is_followed: bool) {
        let (counters, trace) = (self.counters(), self.trace());
        for ((topic, _), outcome) in named.iter().zip(outcomes) {
            match outcome {
                _ if topic == NOTES_TOPIC => {}
                PublishOutcome::Published { .. }
                | PublishOutcome::Delayed
                | PublishOutcome::Job(JobOutcome::Delayed { .. }) => increment(&counters.publishes),
                PublishOutcome::Duplicate { .. }
                | PublishOutcome::Job(JobOutcome::Repeated { .. } | JobOutcome::Kept { .. }) => {
                    increment(&counters.duplicates);
                }
                PublishOutcome::Conflict => increment(&counters.conflicts),
                _ => {}
            }
        }
        // A publish that is traced at every step (`is_followed`) bypasses the trace's rate limit, which deliveries to
        // many subscribers could use up. Such publishes are rare.
        if is_followed || trace.allow_local_event(EventKind::Deliver) {
            trace.record_local_event(EventKind::Deliver, 0, |event| {
                event.records = u32::try_from(named.len()).ok();
                event.record_lamports = lamport_range(outcomes);
                let stored = named
                    .iter()
                    .zip(outcomes)
                    .filter_map(|((topic, _), outcome)| match outcome {
                        PublishOutcome::Published { offset, .. } if topic != NOTES_TOPIC => {
                            Some((topic, *offset))
                        }
                        _ => None,
                    });
                let last = stored.last().map(|(topic, offset)| (topic.to_owned(), offset));
                (event.topic, event.offset) = last.unzip();
                event.detail = named
                    .iter()
                    .next()
                    .map(|(topic, id)| format!("answered {topic} {id}"));
            });
        }
    }
}
