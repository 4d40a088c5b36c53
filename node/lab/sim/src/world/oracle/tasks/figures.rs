//! Compares the statistics of the tasks' queue with the workers' answers that the log has accepted.

use std::collections::BTreeSet;

use wiber_protocol::{
    job::Bucket,
    work_op::{Receipt, Verdict},
};
use wiber_state::State;

use crate::topic_names::TASKS;

#[derive(Default)]
pub(super) struct Figures {
    /// The offsets of the done jobs.
    done: BTreeSet<u64>,
    /// The deliveries that workers have reported as failed. The queue's statistics can show more failures, because they
    /// also count timeouts and crashes.
    failed: BTreeSet<u64>,
}

impl Figures {
    /// Counts a worker's answer that the log has accepted.
    pub(super) fn count_answer(&mut self, receipt: Receipt, verdict: &Verdict) {
        match verdict {
            Verdict::Ack => _ = self.done.insert(receipt.offset),
            Verdict::Nack { .. } | Verdict::Reject { .. } => {
                _ = self.failed.insert(receipt.delivery);
            }
            _ => {}
        }
    }

    pub(super) fn audit(&self, state: &State) -> Result<(), String> {
        let mut sum = Bucket::default();
        for (_, totals) in state.figure_totals(TASKS).unwrap_or_default().names {
            sum.merge(&totals.all);
        }
        let (done, failed) = (self.done.len() as u64, self.failed.len() as u64);
        if sum.done == done && sum.failed >= failed {
            return Ok(());
        }
        Err(format!(
            "the figures by name differ from {done} done jobs and at least {failed} failures: {sum:?}"
        ))
    }
}
