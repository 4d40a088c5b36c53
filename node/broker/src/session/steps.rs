//! Reads a job's steps and children, and sends signals to a job. Writes by the job's handler are in `writing/steps.rs`.
//!
//! All reads are strong. A stale read could miss a finished step, and the worker would then run that step again.

use std::{collections::BTreeMap, sync::Arc};

use wiber_protocol::{
    job::{
        ChildJob, ChildPage, ChildQuery, JobRecord, JobRef, JobSignal, JobStatus, StepPage, StepsOf,
        error_headline, text_or_base64,
    },
    job_op::{HEADER_CONTENT_TYPE, JobOp, JobOutcome, NOTES_TOPIC, SignalOp, serial_at},
    jobs::QUEUE_GROUP,
    rpc::PublishOutcome,
    work_op::{Expiry, WorkOutcome},
};
use wiber_state::{Key, State};

use super::{Session, writing::step_record};
use crate::{
    broker::Route,
    budget::output::Account,
    delivery::{job_details::DetailLevel, letter::header},
    read::fetch::FetchError,
    refusal::{AccessError, GroupRefusal},
    replica::Replica,
    rights::SubjectUse,
};

/// Maximum total size of the values in a page of steps. A larger value gets a page of its own.
const PAGE_BYTES: u64 = 1 << 20;
const CHILD_GONE_REASON: &str =
    "the child was purged or has run again, its queue was deleted, or its parent has ended long ago";
const FORBIDDEN: &str = "reading it needs the right subscribe for the child's queue";

fn expired_refusal(expiry: Expiry) -> GroupRefusal {
    GroupRefusal::Refused(PublishOutcome::Work(WorkOutcome::Expired(expiry)))
}

impl Session {
    /// Finds the job that `of` identifies, and calls `read` with its serial number. If `of` is a receipt, the state
    /// stays locked from the receipt's check until `read` returns, so the job cannot be deleted in between.
    async fn read_job<T>(
        &self,
        queue: &str,
        of: &StepsOf,
        read: impl FnOnce(&Replica, &State, u64) -> T,
    ) -> Result<Option<(Arc<Replica>, T)>, GroupRefusal> {
        self.authorize(SubjectUse::read(queue, None)).await?;
        let (replica, serial, receipt) = match of {
            StepsOf::Job(job) => {
                let replica = self.replica_of_queue(queue).await?;
                let serial = replica
                    .find_job(queue, job)
                    .await?
                    .and_then(|view| view.details.serial);
                (replica, serial, None)
            }
            StepsOf::Receipt(text) => {
                let replica = self.strong_replica().await?;
                let receipt = replica
                    .receipts(queue, QUEUE_GROUP)
                    .parse(text)
                    .ok_or(expired_refusal(Expiry::Foreign))?;
                (replica, Some(serial_at(receipt.offset)), Some(receipt))
            }
        };
        let state = replica.state.read();
        if let Some(receipt) = receipt {
            let group = state.consumers.get(&Key::queue(queue)).ok_or(Expiry::Remade);
            group
                .and_then(|group| group.check_receipt(receipt))
                .map_err(expired_refusal)?;
        }
        Ok(serial.map(|serial| (replica.clone(), read(&replica, &state, serial))))
    }

    /// Returns a page of a job's steps with their values, or `None` for an unknown job.
    pub async fn steps(
        &self,
        queue: &str,
        of: &StepsOf,
        (name, from): (Option<&str>, u64),
        account: &Arc<Account>,
    ) -> Result<Option<StepPage>, GroupRefusal> {
        let Some((replica, all)) = self
            .read_job(queue, of, |_, state, serial| state.steps(queue, serial))
            .await?
        else {
            return Ok(None);
        };
        let (mut page, mut notes, mut bytes) = (StepPage::default(), Vec::new(), 0);
        for (at, (step, note)) in (0..)
            .zip(all)
            .filter(|(at, (step, _))| *at >= from && name.is_none_or(|name| name == step.name))
        {
            bytes += note.map_or(0, |(_, bytes)| bytes);
            if bytes > PAGE_BYTES && !notes.is_empty() {
                page.next = Some(at);
                break;
            }
            notes.extend(note.map(|(offset, _)| (page.steps.len(), offset)));
            page.steps.push(step);
        }
        let _room = account.reserve_answer_page(0).await;
        let loaded = replica
            .load_all(NOTES_TOPIC, notes.iter().map(|(_, offset)| *offset).collect())
            .await?;
        for (at, offset) in notes {
            // Each step's value is stored in a separate record. If that record is missing, the job was just deleted.
            // Fail, so that the caller does not take the value to be empty.
            let (step, note) = (
                &mut page.steps[at],
                &loaded.get(&offset).ok_or(FetchError::Incomplete)?.record,
            );
            (step.text, step.base64) = text_or_base64(&note.body);
            step.content_type = header(note, HEADER_CONTENT_TYPE).map(str::to_owned);
        }
        Ok(Some(page))
    }

    /// Returns a page of the child jobs that a parent job listed in one call. Such a set of children is called a
    /// *join*. Returns `None` for an unknown job or join.
    pub async fn children(
        &self,
        queue: &str,
        of: &StepsOf,
        query: &ChildQuery,
        account: &Arc<Account>,
    ) -> Result<Option<ChildPage>, GroupRefusal> {
        let read = |replica: &Replica, state: &State, serial| {
            state.children(queue, serial, query, replica.deliveries.clock_ms(state.clock_ms))
        };
        let Some((replica, Some((mut page, views)))) = self.read_job(queue, of, read).await? else {
            return Ok(None);
        };
        let mut by_queue = BTreeMap::<_, Vec<_>>::new();
        for (child, view) in page.children.iter_mut().zip(views) {
            match child.queue.take().zip(view) {
                Some((queue, view)) => by_queue.entry(queue).or_default().push((child, view)),
                None => mark_result_missing(child, CHILD_GONE_REASON),
            }
        }
        let _room = account.reserve_answer_page(0).await;
        for (queue, children) in by_queue {
            // A user with the right to publish but not to read sees only the results of their own jobs. The same rule
            // applies when a user waits for a job.
            let of_others = match self
                .right_or_ownership(SubjectUse::read(&queue, None), true)
                .await
            {
                Err(AccessError::Forbidden(_)) => None,
                checked => Some(checked?),
            };
            let (mut shown, mut views) = (Vec::new(), Vec::new());
            for (child, view) in children {
                if of_others
                    .clone()
                    .is_some_and(|of_others| self.check_owner(&view, of_others).is_ok())
                {
                    child.queue = Some(queue.clone());
                    shown.push(child);
                    views.push(view);
                } else {
                    mark_result_missing(child, FORBIDDEN);
                }
            }
            let loaded = replica.load_jobs(&queue, views, DetailLevel::End).await?;
            for (child, job) in shown.into_iter().zip(loaded) {
                fill_child_from_job(child, job.into_details(DetailLevel::End));
            }
        }
        Ok(Some(page))
    }

    /// Sends a signal to a job. Returns false for an unknown job.
    pub async fn signal(&self, queue: &str, job: &JobRef, signal: JobSignal) -> Result<bool, GroupRefusal> {
        self.authorize(SubjectUse::publish(queue, None)).await?;
        let of_others = self
            .right_or_ownership(SubjectUse::read(queue, None), true)
            .await?;
        let replica = self.replica_of_queue(queue).await?;
        let Some(view) = replica.find_job(queue, job).await? else {
            return Ok(false);
        };
        self.check_owner(&view, of_others)?;
        let op = SignalOp {
            queue: queue.into(),
            serial: view.details.serial.unwrap_or(0),
            id: view.details.id,
            name: signal.name,
        };
        let stamper = self.broker.stamper();
        let empty = stamper.stamped(&stamper.moment(), NOTES_TOPIC.into());
        let record = step_record(
            empty,
            JobOp::Signal(op),
            (signal.data, signal.content_type),
            false,
        );
        match GroupRefusal::committed_outcomes(self.commit(vec![record], Route::Known).await)?[..] {
            [PublishOutcome::Published { .. } | PublishOutcome::Job(JobOutcome::Stepped(_))] => Ok(true),
            [refusal] => Err(GroupRefusal::Refused(refusal)),
            _ => Err(GroupRefusal::Unknown),
        }
    }
}

/// Marks the result or the error of the ended job `child` as unavailable, with `cause` as the explanation.
fn mark_result_missing(child: &mut ChildJob, cause: &str) {
    child.result_missing = (child.state == JobStatus::Done).then(|| cause.to_owned());
    child.error = (child.state == JobStatus::Dead).then(|| format!("its error is unknown: {cause}"));
    child.error_cause.clone_from(&child.error);
}

/// Copies the id, the name and the result or error from `job` into `child`. `job.state` can differ from `child.state`
/// if the child was retried after its parent had finished waiting for it.
fn fill_child_from_job(child: &mut ChildJob, job: JobRecord) {
    (child.id, child.serial, child.name) = (Some(job.id), job.serial, job.name);
    if child.state == JobStatus::Dead && job.state != JobStatus::Dead && job.error.is_none() {
        child.error = Some(format!(
            "it was dead when the join ended, and is {} now",
            job.state.word()
        ));
        child.error_cause.clone_from(&child.error);
    } else if child.state != JobStatus::Done {
        child.error_cause = job
            .error
            .as_deref()
            .map(|error| error_headline(error, job.error_kind.as_deref()));
        (child.error, child.error_kind) = (job.error, job.error_kind);
    } else if job.state == JobStatus::Done {
        (child.result, child.result_base64) = (job.result, job.result_base64);
        (child.result_type, child.result_missing) = (job.result_type, job.result_missing);
    } else {
        mark_result_missing(child, CHILD_GONE_REASON);
    }
}
