//! Applies the changes and the runs of schedules.

use wiber_protocol::{
    record::Record,
    rpc::PublishOutcome,
    schedule::{Overlap, ScheduleAction, ScheduleOp, ScheduleOutcome},
};

use super::admission::Claims;
use crate::{State, format_refusal};

impl State {
    pub(super) fn apply_schedule(
        &mut self,
        log_index: u64,
        record: &Record,
        op: &ScheduleOp,
    ) -> PublishOutcome {
        if let Some(refusal) = format_refusal(record, self.format.number) {
            return refusal;
        }
        // The deletion would take a new schedule with it.
        if self.sweeps.is_deleting(&record.topic) {
            return PublishOutcome::TopicBusy;
        }
        let ScheduleAction::Run { revision, plan } = op.action else {
            return PublishOutcome::Schedule(self.schedules.change(log_index, &record.topic, op));
        };
        let Some(known) = self.schedules.at_revision(&op.name, revision) else {
            return PublishOutcome::Schedule(ScheduleOutcome::Outdated);
        };
        let is_open = |offset| self.consumers.is_needed(&self.topics, &record.topic, offset);
        let outcome = if known.schedule.overlap == Overlap::Skip && known.last_offset.is_some_and(is_open) {
            PublishOutcome::Schedule(ScheduleOutcome::Skipped)
        } else {
            self.refusal(record, &mut Claims::default())
                .unwrap_or_else(|| self.store(record))
        };
        self.schedules.end_run(log_index, &op.name, outcome, plan);
        outcome
    }
}
