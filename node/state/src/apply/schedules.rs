//! Applies the records that change a schedule or run it.
//!
//! When a run is due, a single record publishes the job and advances the schedule: it carries both the job and the plan
//! for the next run. The record also contains the schedule's revision, and is refused if the schedule has changed since
//! that revision.

use wiber_protocol::{
    jobs::QUEUE_GROUP,
    record::Record,
    rpc::PublishOutcome,
    schedule::{Overlap, ScheduleAction, ScheduleOp, ScheduleOutcome},
    work_op::{WorkAction, WorkOp},
};

use super::admission::NeededCapacity;
use crate::{Key, PastRun, State, format_refusal};

impl State {
    /// If `op` resumes a group of `topic`, also resumes the topic's schedules that a restore has left paused.
    pub(super) fn resume_restored_schedules(&mut self, topic: &str, op: &WorkOp) {
        let changes = match &op.action {
            WorkAction::Define { changes, .. } => changes,
            WorkAction::Declare(of) | WorkAction::DeclareBy(_, of) => &of.group,
            _ => return,
        };
        if changes.paused == Some(false)
            && self
                .consumers
                .get(&Key::from_listed_name(topic, &op.group))
                .is_some_and(|group| !group.definition.settings.paused)
        {
            self.schedules.resume_restored(self.now().log_index, topic);
        }
    }

    pub(super) fn apply_schedule(
        &mut self,
        log_index: u64,
        record: &Record,
        op: &ScheduleOp,
    ) -> PublishOutcome {
        if let Some(refusal) = format_refusal(record, self.format.number) {
            return refusal;
        }
        // Refuse while the topic is being deleted, because the deletion would also remove a new schedule.
        if self.sweeps.is_deleting(&record.topic) {
            return PublishOutcome::TopicBusy;
        }
        let (topic, name) = (&record.topic, &op.name);
        let lacks_queue = self.consumers.get(&Key::group(&**topic, QUEUE_GROUP)).is_none();
        let (known, at_ms, token, plan) = match (&op.action, self.schedules.in_topic(topic, name)) {
            (ScheduleAction::Run { revision, plan }, Some(known)) if known.revision == *revision => {
                (known, known.plan.next_ms, None, Some(*plan))
            }
            (ScheduleAction::RunNow { token }, Some(known)) => {
                (known, record.corrected_us / 1_000, Some(*token), None)
            }
            _ if op.is_run() => return PublishOutcome::Schedule(ScheduleOutcome::Outdated),
            (ScheduleAction::SetInQueue { .. }, _) if lacks_queue => return PublishOutcome::NoSuchGroup,
            _ => return PublishOutcome::Schedule(self.schedules.change(log_index, topic, op)),
        };
        let is_due = plan.is_some();
        let is_open = |offset| self.consumers.is_needed(&self.topics, topic, offset);
        let outcome = if known.belongs_to_queue() && lacks_queue {
            PublishOutcome::NoSuchGroup
        } else if is_due && known.schedule.overlap == Overlap::Skip && known.last_offset.is_some_and(is_open)
        {
            PublishOutcome::Schedule(ScheduleOutcome::Skipped)
        } else {
            self.refusal(record, &mut NeededCapacity::default())
                .unwrap_or_else(|| self.store(record))
        };
        let run = PastRun {
            at_ms,
            token,
            outcome,
            end: None,
        };
        // A manual run that stored no job is reported to its client, but is left out of the schedule's history.
        if is_due || run.offset().is_some() {
            self.schedules.record_run(self.now(), topic, name, run, plan);
        }
        outcome
    }
}
