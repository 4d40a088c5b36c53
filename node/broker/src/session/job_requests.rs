//! Lets a user read, search, await, retry and cancel individual jobs.
//!
//! A user with only the right to publish to a queue can still wait for and cancel their own jobs.

use std::sync::Arc;

use wiber_protocol::{
    job::{
        Enqueued, JobFilter, JobPage, JobRecord, JobRef, JobStatus, MAX_WAITS, Steered, Steering, WorkerInfo,
    },
    job_op::{HEADER_KILL, JobOp, JobOutcome, serial_at},
    line::JobReply,
    record::{Extras, Record},
    rpc::PublishOutcome,
};
use wiber_state::JobView;

use super::{Session, audit};
use crate::{
    broker::Route,
    budget::output::Account,
    delivery::{
        job_details::DetailLevel,
        waits::{JobWait, WaitError, WaitSet},
    },
    refusal::{AccessError, GroupRefusal},
    replica::Replica,
    rights::{Forbidden, SubjectUse, TopicRight},
};

/// One request retries or cancels at most this many jobs.
const MAX_JOBS_PER_REQUEST: usize = 1_000;
const NO_QUEUE: GroupRefusal = GroupRefusal::Refused(PublishOutcome::NoSuchGroup);

/// One connection's pending waits for jobs to end.
pub struct JobWaits {
    session: Session,
    waits: WaitSet,
}

impl Session {
    /// Returns the log format that this node has applied.
    pub fn log_format(&self) -> Result<u32, AccessError> {
        Ok(self.broker.serving_replica()?.log_format.current())
    }

    /// Stores the worker's description. The session attaches it to every later request to join a group or to pull jobs.
    pub fn set_worker_info(&self, worker: WorkerInfo) {
        *self.memory.worker.lock() = Some(Arc::new(worker));
    }

    /// Converts the outcome of enqueuing the job `id` into the client's answer. Returns `None` if the job was refused.
    pub fn enqueue_answer(&self, queue: &str, id: &str, outcome: PublishOutcome) -> Option<Enqueued> {
        let mut answer = Enqueued::default();
        id.clone_into(&mut answer.id);
        (answer.serial, answer.duplicate) = match outcome {
            PublishOutcome::Published { offset, .. } => (Some(serial_at(offset)), false),
            PublishOutcome::Job(JobOutcome::Delayed { serial }) => (Some(serial), false),
            PublishOutcome::Job(JobOutcome::Repeated { serial }) => {
                (Some(serial).filter(|serial| *serial > 0), true)
            }
            PublishOutcome::Job(JobOutcome::Kept { serial })
                if let Some(kept) = self.id_of(queue, serial) =>
            {
                answer.id = kept;
                (Some(serial), true)
            }
            // In both cases, answer with the id from the request.
            //
            // - `Kept`: the queue kept an existing job instead. This node does not know that job's id, but the
            //   request's id finds it too.
            // - `Duplicate`: this job was enqueued together with another job's acknowledgement, and the client has
            //   repeated that request.
            PublishOutcome::Job(JobOutcome::Kept { .. }) | PublishOutcome::Duplicate { .. } => (None, true),
            _ => return None,
        };
        Some(answer)
    }

    pub(super) fn id_of(&self, queue: &str, serial: u64) -> Option<String> {
        Some(
            self.broker
                .replica
                .get()?
                .state
                .read()
                .job_at(queue, serial, 0)?
                .details
                .id,
        )
    }

    /// Returns the full record of a job. This is a strong read.
    pub async fn job(
        &self,
        queue: &str,
        job: &JobRef,
        account: &Arc<Account>,
    ) -> Result<Option<JobRecord>, GroupRefusal> {
        self.authorize(SubjectUse::read(queue, None)).await?;
        let replica = self.replica_of_queue(queue).await?;
        let mut view = replica.find_job(queue, job).await?;
        if let Some(view) = &mut view {
            let state = replica.state.read();
            state.add_steps(
                queue,
                &mut view.details,
                replica.deliveries.clock_ms(state.clock_ms),
                |other| other == queue || self.rights.check_name(TopicRight::Subscribe, other).is_ok(),
            );
        }
        let _room = account.reserve_answer_page(0).await;
        let loaded = replica
            .load_jobs(queue, Vec::from_iter(view), DetailLevel::Whole)
            .await?
            .pop();
        let record = loaded.map(|job| job.into_details(DetailLevel::Whole));
        Ok(record.filter(|record| job.serial.is_none() || record.id == job.id))
    }

    /// Returns a job's details, without its data, result or full errors. Those are not loaded, so the call is cheap
    /// even for a large job. This is a strong read.
    pub async fn job_outline(
        &self,
        queue: &str,
        job: &JobRef,
        account: &Arc<Account>,
    ) -> Result<Option<JobRecord>, GroupRefusal> {
        self.authorize(SubjectUse::read(queue, None)).await?;
        let replica = self.replica_of_queue(queue).await?;
        let _room = account.reserve_answer_page(0).await;
        let Some(mut view) = replica.find_job(queue, job).await? else {
            return Ok(None);
        };
        // Load the job's message if the id is missing. A job from before log format 5 stores its id only in its
        // message.
        if view.details.id.is_empty() {
            let loaded = replica
                .load_jobs(queue, vec![view.clone()], DetailLevel::End)
                .await?;
            view = loaded.into_iter().next().map_or(view, |job| job.view);
        }
        replica.fill_summary_fields(&mut view, None);
        let (mut record, state) = (view.details, replica.state.read());
        let now_ms = replica.deliveries.clock_ms(state.clock_ms);
        state.add_steps(queue, &mut record, now_ms, |other| {
            other == queue || self.rights.check_name(TopicRight::Subscribe, other).is_ok()
        });
        state.add_blocking_reason(queue, &mut record, now_ms);
        record.error = None;
        Ok(Some(record))
    }

    /// Returns the next page of the jobs that match `filter`. This is a strong read.
    pub async fn search_jobs(
        &self,
        queue: &str,
        filter: &JobFilter,
        limit: u64,
        account: &Arc<Account>,
    ) -> Result<JobPage, GroupRefusal> {
        self.authorize(SubjectUse::read(queue, None)).await?;
        let replica = self.replica_of_queue(queue).await?;
        let _room = account.reserve_answer_page(0).await;
        Ok(replica
            .search_jobs(queue, filter, limit.try_into().unwrap_or(MAX_JOBS_PER_REQUEST))
            .await?)
    }

    /// Retries or cancels one job.
    pub async fn retry_or_cancel_job(
        &self,
        queue: &str,
        job: &JobRef,
        steering: Steering,
    ) -> Result<Steered, GroupRefusal> {
        self.apply_steering_to_job(queue, job, steering, false).await
    }

    /// Cancels one job, and asks its worker to kill the handler's process. This also works for a job that is already
    /// cancelled.
    pub async fn kill_job(&self, queue: &str, job: &JobRef) -> Result<Steered, GroupRefusal> {
        self.apply_steering_to_job(queue, job, Steering::Cancel, true)
            .await
    }

    async fn apply_steering_to_job(
        &self,
        queue: &str,
        job: &JobRef,
        steering: Steering,
        kills: bool,
    ) -> Result<Steered, GroupRefusal> {
        let mut entry = self.audit(audit_action_name(steering), queue);
        let steer = async {
            let of_others = self
                .right_or_ownership(SubjectUse::manage(queue, None), steering == Steering::Cancel)
                .await?;
            let replica = self.replica_of_queue(queue).await?;
            let Some(view) = replica.find_job(queue, job).await? else {
                return Ok(Steered::default());
            };
            self.check_owner(&view, of_others)?;
            let mark = if kills { " kill=true" } else { "" };
            entry.describe(&format!("serial={}{mark}", view.details.serial.unwrap_or(0)));
            let serials = Vec::from_iter(
                view.details
                    .serial
                    .filter(|_| kills || can_change(steering, view.details.state)),
            );
            let (mut steered, _) = self
                .commit_retry_or_cancel(&replica, queue, steering, serials, kills)
                .await?;
            replica
                .await_read_index()
                .await
                .map_err(|_| GroupRefusal::Unknown)?;
            let changed = view
                .details
                .serial
                .and_then(|serial| replica.state.read().job_at(queue, serial, 0));
            steered.state = Some(changed.unwrap_or(view).details.state);
            Ok(steered)
        };
        let result = steer.await;
        entry.end(audit::group_audit_outcome(&result, |steered| Some(steered.count)));
        result
    }

    /// Retries or cancels the next batch of the jobs that match `filter`.
    pub async fn retry_or_cancel_jobs(
        &self,
        queue: &str,
        filter: &JobFilter,
        steering: Steering,
    ) -> Result<Steered, GroupRefusal> {
        let mut entry = self.audit(audit_action_name(steering), queue);
        entry.describe(&format!(
            "filter=… state={}",
            filter.state.map_or("any", JobStatus::word)
        ));
        let steer = async {
            // A job's owner may cancel it through a filter that sets only `unique`. Like a job id, such a filter
            // identifies a single job.
            let mut only_name = JobFilter::default();
            only_name.unique = Some(filter.unique.clone().unwrap_or_default());
            let owners_may = steering == Steering::Cancel && *filter == only_name;
            let of_others = self
                .right_or_ownership(SubjectUse::manage(queue, None), owners_may)
                .await?;
            // Require the right to read for a search by text or error, because the number of matches reveals what the
            // jobs contain.
            if filter.find.is_some() || filter.kind.is_some() {
                self.authorize(SubjectUse::read(queue, None)).await?;
            }
            let replica = self.replica_of_queue(queue).await?;
            let page = replica.search_jobs(queue, filter, MAX_JOBS_PER_REQUEST).await?;
            if let Some(refusal) = of_others
                && page.jobs.iter().any(|job| job.user.as_deref() != self.user())
            {
                return Err(refusal.into());
            }
            // Handle the newest jobs first, for two reasons:
            //
            // - Cancelling the oldest job of a key passes the key's lock to the next job. That job could then start
            //   just before it is cancelled too.
            // - If several dead jobs share a unique name, only the first job to be retried receives the name. That
            //   should be the newest job.
            let jobs = page.jobs.iter().filter(|job| can_change(steering, job.state));
            let (mut steered, is_full) = self
                .commit_retry_or_cancel(
                    &replica,
                    queue,
                    steering,
                    jobs.filter_map(|job| job.serial).collect(),
                    false,
                )
                .await?;
            let again = || {
                filter
                    .next
                    .clone()
                    .unwrap_or_else(|| format!("{0}-{0}-{0}", u64::MAX))
            };
            steered.next = if is_full { Some(again()) } else { page.next };
            Ok(steered)
        };
        let result = steer.await;
        entry.end(audit::group_audit_outcome(&result, |steered| Some(steered.count)));
        result
    }

    /// Commits the retry or cancellation of jobs. Returns `(counts, is_full)`, where `is_full` means that the queue had
    /// room for only some of the jobs. Fails if the queue had room for none.
    async fn commit_retry_or_cancel(
        &self,
        replica: &Replica,
        queue: &str,
        steering: Steering,
        serials: Vec<u64>,
        kills: bool,
    ) -> Result<(Steered, bool), GroupRefusal> {
        let mut steered = Steered::default();
        if serials.is_empty() {
            return Ok((steered, false));
        }
        let (stamper, job_op) = (
            self.broker.stamper(),
            Some(JobOp::Steer { steering, serials }.into()),
        );
        let record = Record {
            headers: Vec::from_iter(kills.then(|| (HEADER_KILL.to_owned(), String::new()))),
            extras: Extras {
                job_op,
                ..Extras::default()
            }
            .boxed(),
            ..stamper.stamped(&stamper.moment(), queue.into())
        };
        self.memory.own_writes.expect_change(replica);
        match GroupRefusal::committed_outcomes(self.commit(vec![record], Route::Known).await)?[..] {
            [
                PublishOutcome::Job(JobOutcome::Steered {
                    count,
                    skipped,
                    is_full,
                }),
            ] if count > 0 || !is_full => {
                (steered.count, steered.skipped) = (count.into(), skipped.into());
                Ok((steered, is_full))
            }
            [refusal] => Err(GroupRefusal::Refused(refusal)),
            _ => Err(GroupRefusal::Unknown),
        }
    }

    pub fn job_waits(&self) -> Result<JobWaits, GroupRefusal> {
        Ok(JobWaits {
            session: self.clone(),
            waits: WaitSet::new(self.broker.serving_replica()?),
        })
    }

    pub(super) async fn replica_of_queue(&self, queue: &str) -> Result<Arc<Replica>, GroupRefusal> {
        let replica = self.strong_replica().await?;
        let exists = replica.state.read().jobs.has_queue(queue);
        exists.then_some(replica).ok_or(NO_QUEUE)
    }

    /// Checks the user's right for the access `used`. Returns `Ok(None)` if the user has it.
    ///
    /// A user without that right can still access their own jobs, if `owners_may` is set and the user has the right
    /// `publish`. The result is then `Ok(Some(refusal))`, and the caller must answer with `refusal` for other users'
    /// jobs. In all other cases, returns an error.
    pub(super) async fn right_or_ownership(
        &self,
        used: SubjectUse<'_>,
        owners_may: bool,
    ) -> Result<Option<Forbidden>, AccessError> {
        match self.authorize(used).await {
            Err(AccessError::Forbidden(refusal))
                if owners_may && self.rights.check_name(TopicRight::Publish, used.topic).is_ok() =>
            {
                Ok(Some(refusal))
            }
            checked => checked.map(|()| None),
        }
    }

    pub(super) fn check_owner(&self, job: &JobView, of_others: Option<Forbidden>) -> Result<(), Forbidden> {
        of_others
            .filter(|_| job.details.user.as_deref() != self.user())
            .map_or(Ok(()), Err)
    }
}

fn audit_action_name(steering: Steering) -> &'static str {
    match steering {
        Steering::Retry => "retry jobs",
        Steering::Cancel => "cancel jobs",
    }
}

fn can_change(steering: Steering, state: JobStatus) -> bool {
    matches!(state, JobStatus::Delayed | JobStatus::Retrying | JobStatus::Dead)
        || (steering == Steering::Cancel && !state.has_ended())
}

impl JobWaits {
    /// Starts waiting for `job` to end. Returns false if the connection already has [`MAX_WAITS`] open waits.
    pub async fn add(
        &self,
        tag: u64,
        queue: String,
        job: JobRef,
        is_ahead: bool,
    ) -> Result<bool, GroupRefusal> {
        let session = &self.session;
        let of_others = session
            .right_or_ownership(SubjectUse::read(&queue, None), true)
            .await?;
        let owner = of_others.as_ref().and(session.user()).map(str::to_owned);
        if owner.is_some() {
            let replica = if job.serial.is_some() {
                session.broker.serving_replica()?
            } else {
                Box::pin(session.strong_replica()).await?
            };
            let known = replica.state.read().job(&queue, &job, 0);
            known.map_or(Ok(()), |view| session.check_owner(&view, of_others))?;
        }
        let has_room = self.waits.len() < MAX_WAITS;
        if has_room {
            self.waits.add(tag, JobWait::new(queue, job, is_ahead, owner));
        }
        Ok(has_room)
    }

    pub fn remove(&self, tag: u64) {
        self.waits.remove(tag);
    }

    /// Repeatedly confirms that this node has caught up with the leader. Returns only when a confirmation fails. The
    /// caller must run it concurrently with [`Self::next`].
    pub async fn await_confirmation_failure(&self) -> WaitError {
        let Err(error) = self.waits.keep_confirming().await;
        error
    }

    /// Waits until at least one awaited job has ended and the output budget has room. Returns the encoded reply lines
    /// for the ended jobs.
    pub async fn next(&self, account: &Arc<Account>) -> Result<Vec<u8>, WaitError> {
        let mut lines = Vec::new();
        while lines.is_empty() {
            self.waits.changed().await;
            let _room = account.reserve_page().await;
            for (tag, job) in self.waits.take_ended().await? {
                JobReply::Ended(tag, job.map(|job| job.into_details(DetailLevel::End).into()))
                    .write(&mut lines);
            }
        }
        Ok(lines)
    }
}
