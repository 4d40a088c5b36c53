//! Lists and describes schedules. A request that names a `queue` sees only that queue's schedules, under their declared
//! names. A request without a queue sees all schedules, under their [listed
//! names](wiber_state::Schedules::listed_name), such as `<queue>/<name>`.

use std::{borrow::Cow, sync::Arc};

use wiber_protocol::{
    job::HEADER_JOB_NAME,
    job_op::serial_at,
    jobs::QUEUE_GROUP,
    schedule::{ScheduleDetails, SchedulePage, ScheduleRun, Times, run_id},
};
use wiber_state::{Key, PastRun, ScheduleOwner, ScheduleState, State};

use super::{super::Session, error::ScheduleError};
use crate::{
    cron,
    platform::pauses::yield_if_slice_used,
    replica::Replica,
    upkeep::schedules::{plan_after_resume, refusal},
};

/// The size limit of a page of schedules, in bytes. No further schedule is added once the page has reached this size.
const PAGE_BYTES: usize = 512 << 10;
/// The estimated size of one past run of a schedule, for keeping a page within `PAGE_BYTES`.
const RUN_BYTES: usize = 128;

impl Session {
    /// Returns a page with only the schedule `name`, after a strong read. The page is empty if the schedule does not
    /// exist, or if the user may not see its topic.
    pub async fn schedule(&self, queue: Option<&str>, name: &str) -> Result<SchedulePage, ScheduleError> {
        let (replica, mut page) = (self.strong_replica().await?, SchedulePage::default());
        if let Some((name, known)) = find(&replica, queue, name)
            && self.rights.may_list(&known.schedule.topic)
        {
            page.schedules
                .push(self.schedule_details(&replica, queue, name, &known));
        }
        Ok(page)
    }

    /// Lists up to `limit` schedules whose names sort after `after`, with a strong read.
    pub async fn schedules(
        &self,
        queue: Option<&str>,
        after: &str,
        limit: u64,
    ) -> Result<SchedulePage, ScheduleError> {
        let (replica, mut page) = (self.strong_replica().await?, SchedulePage::default());
        let (mut found, mut bytes) = (Vec::<(String, String, ScheduleState)>::new(), 0);
        for (listed, name, known) in self.visible_schedules(&replica.state.read(), queue, after)? {
            // Never end a page between two schedules with the same listed name. The next page starts after that name,
            // so it would skip the second schedule. For example, a schedule named `a/b` and the schedule `b` of the
            // queue `a` are both listed as `a/b`.
            if let Some((last, ..)) = found.last().filter(|(last, ..)| *last != listed)
                && (found.len() as u64 >= limit || bytes >= PAGE_BYTES)
            {
                page.next_after = Some(last.clone());
                break;
            }
            bytes += known.schedule.size_bytes() + known.runs.len() * RUN_BYTES;
            found.push((listed.into_owned(), name.to_owned(), known.clone()));
        }
        for (listed, name, known) in found {
            let mut details = self.schedule_details(&replica, queue, &name, &known);
            details.name = listed;
            page.schedules.push(details);
            yield_if_slice_used().await;
        }
        Ok(page)
    }

    /// Returns the schedules that the user may see and whose listed names sort after `after`, ordered by listed name.
    fn visible_schedules<'a>(
        &self,
        state: &'a State,
        queue: Option<&str>,
        after: &str,
    ) -> Result<Vec<ListedSchedule<'a>>, ScheduleError> {
        let all = &state.schedules;
        let mut found: Vec<ListedSchedule<'_>> = match queue {
            Some(queue) => all
                .of_topic(queue)
                .map(|(name, known)| (name.into(), name, known))
                .collect(),
            None => all
                .iter()
                .map(|(name, known)| (all.listed_name(name, known), name, known))
                .collect(),
        };
        if let Some(queue) = queue.filter(|queue| found.is_empty() && self.rights.may_list(queue))
            && state.consumers.get(&Key::group(queue, QUEUE_GROUP)).is_none()
        {
            return Err(ScheduleError::NoQueue(queue.to_owned()));
        }
        found.retain(|(listed, _, known)| **listed > *after && self.rights.may_list(&known.schedule.topic));
        found.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(found)
    }

    /// Describes a schedule for this user. Locks the state, so the caller must not hold that lock.
    pub(super) fn schedule_details(
        &self,
        replica: &Replica,
        queue: Option<&str>,
        name: &str,
        known: &ScheduleState,
    ) -> ScheduleDetails {
        let (schedule, mut details) = (&*known.schedule, ScheduleDetails::default());
        details.topic.clone_from(&schedule.topic);
        match schedule.times.clone() {
            Times::Cron { expression, zone } => (details.cron, details.zone) = (Some(expression), Some(zone)),
            Times::EveryMs(ms) => details.every_ms = Some(ms),
        }
        details.warning = details.cron.as_deref().and_then(cron::likely_mistake_warning);
        if self.rights.check_read(&schedule.topic).is_ok()
            && self.check_keys(&schedule.topic, schedule.key.as_deref()).is_ok()
        {
            (details.text, details.key) = (Some(schedule.text.clone()), schedule.key.clone());
            details.headers.clone_from(&schedule.headers);
            details.job_name = schedule.headers.get(HEADER_JOB_NAME).cloned();
        }
        (details.overlap, details.next_run_ms) = (schedule.overlap, known.plan.next_ms);
        if let Some((due_ms, outcome)) = known.last_run {
            (details.last_run_ms, details.last_error) = (Some(due_ms), refusal(outcome).map(str::to_owned));
        }
        (details.last_outcome, details.last_offset) = (known.last_outcome(), known.last_offset);
        [details.stored, details.skipped, details.refused] = known.counts;
        (details.paused, details.declared) = (known.is_paused, known.owner == ScheduleOwner::Worker);
        // For a paused schedule, show the time of the next run if the schedule were resumed now. If this node does not
        // know the time zone and so cannot compute that time, show the stored time.
        if known.is_paused
            && let Ok(plan) = plan_after_resume(known, self.now_us() / 1_000)
        {
            details.next_run_ms = plan.next_ms;
        }
        let (state, topic) = (replica.state.read(), schedule.topic.as_str().into());
        details.name = match queue {
            Some(_) => name.to_owned(),
            None => state.schedules.listed_name(name, known).into_owned(),
        };
        details.abandoned = details.declared && !has_declaring_worker(&state, &schedule.topic, name);
        let runs = known.runs.iter().rev();
        details.runs = runs.map(|run| run_details(&state, &topic, name, run)).collect();
        details
    }
}

/// `(listed name, declared name, schedule)`.
type ListedSchedule<'a> = (Cow<'a, str>, &'a str, &'a ScheduleState);

/// Looks up the schedule `name`. Returns `(declared name, schedule)`.
pub(super) fn find<'a>(
    replica: &Replica,
    queue: Option<&str>,
    name: &'a str,
) -> Option<(&'a str, ScheduleState)> {
    let state = replica.state.read();
    let (name, known) = match queue {
        Some(queue) => (name, state.schedules.in_topic(queue, name)?),
        None => state.schedules.find_by_listed_name(name)?,
    };
    Some((name, known.clone()))
}

fn has_declaring_worker(state: &State, queue: &str, name: &str) -> bool {
    state
        .consumers
        .get(&Key::group(queue, QUEUE_GROUP))
        .is_some_and(|group| {
            let mut workers = group.members().filter_map(|member| member.worker.as_ref());
            workers.any(|worker| worker.schedules.iter().any(|declared| declared == name))
        })
}

fn run_details(state: &State, topic: &Arc<str>, name: &str, run: &PastRun) -> ScheduleRun {
    let mut details = ScheduleRun::new(run.at_ms, run.kind());
    details.error = refusal(run.outcome).map(str::to_owned);
    if let Some(offset) = run.offset() {
        details.job_id = Some(run_id(name, run.at_ms, run.token));
        details.state = state.job_status(topic, offset).or(run.end);
        details.serial = details.state.map(|_| serial_at(offset));
    }
    details
}
