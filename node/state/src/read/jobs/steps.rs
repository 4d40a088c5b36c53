//! Describes the steps, the children and the parent of a job. Also finds the *hindrance* of a sleeping job: the reason
//! why the job or one of its descendants makes no progress.

use std::collections::BTreeSet;

use wiber_protocol::{
    job::{
        ChildJob, ChildPage, ChildQuery, JobRecord, JobStatus, JobStep, PROGRESS_PERIOD_MS, ParentJob,
        StepKind,
    },
    job_op::{Reported, serial_at},
    jobs::MAX_LISTED_JOBS,
};

use super::JobView;
use crate::{
    State,
    jobs::{Card, ParentLink, ParentPhase, Slot, StepStage, StoredStep},
};

/// Three limits on one page of children: the bytes of results and errors, the number of children scanned, and the
/// number of children looked up. The page ends as soon as one limit is reached.
const MAX_PAGE_BYTES: u64 = 1 << 20;
const MAX_SCANNED_CHILDREN: usize = 65_536;
const MAX_LOOKED_UP_CHILDREN: usize = 2_048;
/// When searching for the child that holds up a parent job, examine this many unfinished children. After that, examine
/// only one child from each queue that has not come up yet.
const FIRST_EXAMINED_CHILDREN: usize = 16;
const MAX_EXAMINED_JOBS: usize = 64;

impl State {
    /// Returns three counts that the cluster limits: `[sleeping jobs, steps of open jobs, children of open jobs]`.
    pub fn step_usage(&self) -> [u64; 3] {
        [
            self.consumers.sleeping_job_count(),
            self.jobs.cards.open_steps(),
            self.jobs.joins.open_child_count(),
        ]
    }

    fn card_at(&self, queue: &str, serial: u64) -> Option<Card> {
        let number = self.jobs.register_number(queue)?;
        self.jobs.cards.get(number, self.jobs.slot_of(number, serial))
    }

    fn join_named(&self, queue: &str, serial: u64, name: &str) -> Option<u64> {
        self.jobs
            .find_step(&self.card_at(queue, serial)?, StepKind::Join, name)?
            .join()
    }

    /// Returns how many child jobs a parent has already stored, so that it need not send them again. `serial`
    /// identifies the parent. `join` names the step that waits for these children.
    pub fn stored_child_count(&self, queue: &str, serial: u64, join: &str) -> u64 {
        let join = self
            .join_named(queue, serial, join)
            .and_then(|id| self.jobs.joins.get(id));
        join.filter(|join| !join.stores_children_again())
            .map_or(0, |join| join.counts.total)
    }

    /// Returns whether the job's progress was stored less than `PROGRESS_PERIOD_MS` ago. If so, the caller should not
    /// commit a new progress report yet.
    pub fn has_fresh_progress(&self, queue: &str, serial: u64, now_ms: u64) -> bool {
        let progress = self.card_at(queue, serial).and_then(|card| card.progress);
        progress.is_some_and(|progress| now_ms < progress.clock_ms + PROGRESS_PERIOD_MS)
    }

    /// Returns a job's steps. For a step with a value, also returns the `(offset, size)` of the record that holds the
    /// value in a hidden topic.
    pub fn steps(&self, queue: &str, serial: u64) -> Vec<(JobStep, Option<(u64, u64)>)> {
        let card = self.card_at(queue, serial).unwrap_or_default();
        card.steps
            .iter()
            .map(|step| (self.describe_step(&card, step), step.note))
            .collect()
    }

    fn describe_step(&self, card: &Card, step: &StoredStep) -> JobStep {
        let (mut shown, moment) = (JobStep::default(), |ms: u64| {
            (card.enqueued_ms + ms).cast_signed()
        });
        self.jobs
            .labels
            .text(step.name)
            .unwrap_or_default()
            .clone_into(&mut shown.name);
        (shown.kind, shown.state) = (step.kind(), step.state());
        (shown.started_ms, shown.ended_ms) = (moment(step.start_ms), step.end_ms.map(moment));
        let join = step.join().and_then(|id| self.jobs.joins.get(id));
        shown.children = join.map(|join| join.counts);
        // If the step waited for child jobs, show the time at which the last child ended. `step.end_ms` is later,
        // because it includes the wait for a free worker to continue the handler.
        let ended = join.filter(|join| {
            join.is_complete
                || (join.is_listed && join.have_all_children_ended() && !join.stores_children_again())
        });
        if let Some(date_ms) = ended.and_then(|join| join.outcome.date_ms) {
            shown.ended_ms = Some(date_ms.cast_signed().max(shown.started_ms));
        }
        shown
    }

    /// Fills in the job's progress and the step in which it sleeps. Both listings and a job's full details show these
    /// fields.
    pub(super) fn add_progress(&self, card: &Card, record: &mut JobRecord) {
        record.progress = card.progress.map(|of| {
            Reported {
                millionths: of.millionths,
                text: self.jobs.labels.text(of.text).map(str::to_owned),
            }
            .into()
        });
        let sleeping = card
            .steps
            .iter()
            .find(|step| step.sleeps && record.state == JobStatus::Sleeping);
        record.sleeps_in = sleeping.map(|step| self.describe_step(card, step));
    }

    /// Fills in the fields that appear only in a job's full details: its steps, its parent, and the reason why it is
    /// blocked. `may_read` returns whether the user is allowed to see the jobs of a given queue.
    pub fn add_steps(
        &self,
        queue: &str,
        record: &mut JobRecord,
        now_ms: u64,
        may_read: impl Fn(&str) -> bool,
    ) {
        let Some((number, card)) = self
            .jobs
            .register_number(queue)
            .zip(record.serial.and_then(|serial| self.card_at(queue, serial)))
        else {
            return;
        };
        record.steps = card
            .steps
            .iter()
            .map(|step| self.describe_step(&card, step))
            .collect();
        record.parent = card
            .parent
            .and_then(|link| self.parent_of(link))
            .filter(|parent| may_read(&parent.queue));
        // Even a job without steps can be blocked, if a sleeping job holds the lock on its key. So look for a blocking
        // reason whenever the queue has sleeping jobs.
        let has_sleepers = self
            .consumers
            .get(&self.queue_group_key(number))
            .is_some_and(|group| group.sleeping_count() > 0);
        let offset = record
            .offset
            .filter(|_| card.begun_step_count() > 0 || has_sleepers);
        let found = offset.and_then(|offset| {
            self.find_blocking_reason((number, offset), &card, now_ms, &mut { MAX_EXAMINED_JOBS })
        });
        record.held_up = found.and_then(|((of, offset), cause)| {
            let (queue, child) = (
                &self.jobs.register(of).queue,
                self.jobs.cards.get(of, Slot::Offset(offset))?,
            );
            if (of, Some(offset)) == (number, record.offset) {
                (record.state == JobStatus::Waiting).then(|| format!("the job {cause}"))
            } else if may_read(queue) {
                Some(format!("the child {} in {queue} {cause}", child.id))
            } else {
                Some(format!("a child in another queue {cause}"))
            }
        });
    }

    /// Sets `record.held_up` to the reason why a waiting or retrying job cannot start, and `record.parked_by` if a dead
    /// job parks its key. Does nothing if the job only needs a free worker.
    pub fn add_blocking_reason(&self, queue: &str, record: &mut JobRecord, now_ms: u64) {
        let key = crate::Key::queue(queue);
        if let Some((group, offset)) = self.consumers.get(&key).zip(record.offset)
            && let Some(cause) = group.wait_explanation(&key, &self.topics, offset, now_ms)
        {
            record.held_up = Some(format!("the job {cause}"));
            let dead = group.parking_job(&key, &self.topics, offset);
            record.parked_by = dead
                .zip(self.jobs.register_number(queue))
                .and_then(|(dead, number)| self.jobs.cards.get(number, Slot::Offset(dead)))
                .map(|card| card.id)
                .filter(|id| !id.is_empty());
        }
    }

    fn parent_of(&self, link: ParentLink) -> Option<ParentJob> {
        let (number, offset) = self
            .jobs
            .joins
            .get(link.join)
            .filter(|join| join.phase != ParentPhase::Removed)?
            .parent;
        let card = self.jobs.cards.get(number, Slot::Offset(offset))?;
        let step = card.steps.iter().find(|step| step.join() == Some(link.join))?;
        let mut parent = ParentJob::default();
        (parent.queue, parent.join) = (
            self.jobs.register(number).queue.to_string(),
            self.jobs.labels.text(step.name)?.to_owned(),
        );
        (parent.serial, parent.position, parent.id) =
            (card.serial(Slot::Offset(offset)), link.position, card.id);
        Some(parent)
    }

    /// Finds out why `job` makes no progress. Returns the job that is blocked, and the cause. The blocked job is `job`
    /// itself or one of its descendants. Jobs are identified by `(queue number, offset)`.
    fn find_blocking_reason(
        &self,
        job @ (number, offset): (u64, u64),
        card: &Card,
        now_ms: u64,
        visits: &mut usize,
    ) -> Option<((u64, u64), &'static str)> {
        *visits = visits.checked_sub(1)?;
        if !self.open_job(number, offset, now_ms)?.sleeping {
            let key = self.queue_group_key(number);
            return Some((
                job,
                self.consumers
                    .get(&key)?
                    .wait_explanation(&key, &self.topics, offset, now_ms)?,
            ));
        }
        let StepStage::Join { id } = card.steps.iter().find(|step| step.sleeps)?.stage else {
            return Some((job, "sleeps until a signal or a timeout"));
        };
        let (mut queues, mut last) = (BTreeSet::new(), None);
        let open = self
            .jobs
            .joins
            .children(id, 0)
            .filter(|(_, child)| child.end.is_none());
        let examined = open.enumerate().filter(|(at, (_, child))| {
            (last.replace(child.number) != Some(child.number) && queues.insert(child.number))
                || *at < FIRST_EXAMINED_CHILDREN
        });
        let found = examined
            .take(MAX_EXAMINED_JOBS)
            .filter_map(|(_, (position, child))| {
                let card = self.jobs.card_of_child(id, (position, child))?;
                self.find_blocking_reason((child.number, child.offset), &card, now_ms, visits)
            });
        // Report a child that cannot start rather than a child that is merely slow. Only the child that cannot start
        // needs an operator.
        found.min_by_key(|(_, cause)| !cause.starts_with("cannot"))
    }

    /// Returns one page of a job's children, and a `JobView` for each child. The children's results and errors are not
    /// included. Each `JobView` says where the caller can load them.
    pub fn children(
        &self,
        queue: &str,
        serial: u64,
        query: &ChildQuery,
        now_ms: u64,
    ) -> Option<(ChildPage, Vec<Option<JobView>>)> {
        let id = self.join_named(queue, serial, &query.join)?;
        let (mut page, mut views, mut bytes, mut visits) = (ChildPage::default(), Vec::new(), 0, 0);
        let join = self.jobs.joins.get(id)?;
        (page.counts, page.retry_due) = (join.counts, join.is_final() && join.outcome.is_retry_due);
        for (passed, (position, child)) in self.jobs.joins.children(id, query.from).enumerate() {
            let is_full =
                views.len() as u64 >= query.limit.unwrap_or(MAX_LISTED_JOBS) || bytes >= MAX_PAGE_BYTES;
            if is_full || passed >= MAX_SCANNED_CHILDREN || visits >= MAX_LOOKED_UP_CHILDREN {
                page.next = Some(position);
                break;
            }
            let end = child.end.map(JobStatus::from);
            if query
                .state
                .is_some_and(|state| end != state.has_ended().then_some(state))
            {
                continue;
            }
            visits += 1;
            let queue = self
                .jobs
                .card_of_child(id, (position, child))
                .map(|_| &self.jobs.register(child.number).queue);
            let view = queue.and_then(|queue| self.job_at(queue, serial_at(child.offset), now_ms));
            let state = end
                .or(view.as_ref().map(|view| view.details.state))
                .unwrap_or(JobStatus::Cancelled);
            if query.state.is_none_or(|wanted| wanted == state) {
                let shown = page.children.push_mut(ChildJob::default());
                (shown.position, shown.state, shown.queue) =
                    (position, state, queue.map(ToString::to_string));
                bytes += view.as_ref().map_or(0, |view| {
                    view.note_bytes + view.letter.map_or(0, |_| view.data_bytes)
                });
                views.push(view);
            }
        }
        Some((page, views))
    }
}
