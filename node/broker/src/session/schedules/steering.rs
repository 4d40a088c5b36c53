//! Pauses, resumes, runs and deletes schedules.
//!
//! Each request needs the right to manage the topic. A request that causes runs also needs the right to publish the
//! schedule's message.

use wiber_protocol::{
    job::Enqueued,
    job_op::{JobOutcome, serial_at},
    rpc::PublishOutcome,
    schedule::{ScheduleAction, ScheduleDetails, ScheduleOp},
};
use wiber_state::ScheduleState;

use super::{
    super::Session,
    error::{ScheduleError, audit_outcome},
    listing::find,
};
use crate::{
    replica::Replica,
    rights::SubjectUse,
    upkeep::schedules::{plan_after_resume, record, refusal},
};

impl Session {
    /// Deletes the schedule `name` of `queue`. Without a queue, `name` is looked up in the list of all schedules.
    pub async fn delete_schedule(&self, queue: Option<&str>, name: &str) -> Result<(), ScheduleError> {
        let delete = async {
            let replica = self.strong_replica().await?;
            let (name, known) = self.managed_schedule(&replica, queue, name).await?;
            self.change_schedule(name, &known.schedule.topic, ScheduleAction::Delete)
                .await
        };
        self.audit_schedule("delete schedule", queue, name, delete).await
    }

    /// Pauses or resumes a schedule. Runs that become due while the schedule is paused are skipped.
    pub async fn pause_schedule(
        &self,
        queue: &str,
        name: &str,
        pauses: bool,
    ) -> Result<ScheduleDetails, ScheduleError> {
        let change = async {
            let replica = self.strong_replica().await?;
            let (_, mut known) = self.managed_schedule(&replica, Some(queue), name).await?;
            if !pauses {
                self.check_may_publish_runs(&known.schedule).await?;
            }
            if known.is_paused != pauses {
                let action = if pauses {
                    ScheduleAction::Pause
                } else {
                    known.plan = plan_after_resume(&known, self.synchronised_ms().await?)?;
                    ScheduleAction::Resume {
                        revision: known.revision,
                        plan: known.plan,
                    }
                };
                self.change_schedule(name, queue, action).await?;
                known.is_paused = pauses;
            }
            Ok(self.schedule_details(&replica, Some(queue), name, &known))
        };
        let action = if pauses {
            "pause schedule"
        } else {
            "resume schedule"
        };
        self.audit_schedule(action, Some(queue), name, change).await
    }

    /// Enqueues an extra run of the schedule `name`. `token` becomes part of the job's id, so repeating a request with
    /// the same token enqueues no second job. The default token is the current time.
    pub async fn run_schedule(
        &self,
        queue: &str,
        name: &str,
        token: Option<u64>,
    ) -> Result<Enqueued, ScheduleError> {
        let run = async {
            let replica = self.strong_replica().await?;
            let (_, known) = self.managed_schedule(&replica, Some(queue), name).await?;
            self.check_may_publish_runs(&known.schedule).await?;
            let token = token.unwrap_or_else(|| self.now_us().cast_unsigned());
            let op = ScheduleOp {
                name: name.into(),
                action: ScheduleAction::RunNow { token },
            };
            let (stamper, mut job) = (self.broker.stamper(), Enqueued::default());
            let record = record(stamper, &stamper.moment(), &known, op);
            job.id.clone_from(&record.id);
            (job.duplicate, job.serial) = match self.commit_for_schedule(record).await? {
                PublishOutcome::Published { offset, .. } => (false, Some(serial_at(offset))),
                PublishOutcome::Duplicate { offset } => (true, Some(serial_at(offset))),
                PublishOutcome::Job(JobOutcome::Repeated { serial }) => {
                    (true, (serial > 0).then_some(serial))
                }
                // Treat a conflict as a duplicate. A conflict occurs if a run with this token was already enqueued, and
                // the schedule's message has changed since then.
                PublishOutcome::Conflict => (true, None),
                other => return Err(refusal(other).map_or(ScheduleError::Unknown, ScheduleError::RunRefused)),
            };
            Ok(job)
        };
        self.audit_schedule("run schedule", Some(queue), name, run).await
    }

    /// Finds a schedule, and checks that the user has the right to manage it. A user without the right to manage
    /// `queue` is refused even if the name is unknown. So the error does not reveal which schedules exist.
    async fn managed_schedule<'a>(
        &self,
        replica: &Replica,
        queue: Option<&str>,
        name: &'a str,
    ) -> Result<(&'a str, ScheduleState), ScheduleError> {
        let found = find(replica, queue, name);
        if let Some((_, known)) = &found {
            self.check_may_manage(&known.schedule).await?;
        } else if let Some(queue) = queue {
            self.authorize(SubjectUse::manage(queue, None)).await?;
        } else if replica
            .state
            .read()
            .schedules
            .iter()
            .any(|(known, _)| known == name)
        {
            return Err(ScheduleError::Ambiguous(name.to_owned()));
        }
        found.ok_or_else(|| ScheduleError::NoSchedule(name.to_owned()))
    }

    async fn audit_schedule<T>(
        &self,
        action: &'static str,
        queue: Option<&str>,
        name: &str,
        request: impl Future<Output = Result<T, ScheduleError>>,
    ) -> Result<T, ScheduleError> {
        let mut entry = self.audit(action, name);
        if let Some(queue) = queue {
            entry.describe(&format!("topic={queue}"));
        }
        let result = request.await;
        entry.end(audit_outcome(&result));
        result
    }
}
