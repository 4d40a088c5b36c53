//! Counts and lists the jobs of a group, and describes queues.

use std::ops::Bound;

use wiber_protocol::{
    jobs::{JobCounts, JobList, JobQuery, LISTED_JOBS, MAX_LISTED_JOBS, QUEUE_GROUP, Queue},
    lanes::LaneList,
    settings::{Retention, TopicSettings},
};
use wiber_state::{Consumer, Key, Selector, State, Topic};

use crate::{platform::pauses::yield_if_slice_used, read::fetch::FetchError, replica::Replica};

/// A listing releases the state's lock each time it has visited this many consumers or jobs.
const ITEMS_PER_LOCK: usize = 512;

impl Replica {
    /// Counts the jobs of a consumer. If the consumer has a filter, the number of waiting jobs comes from the cached
    /// summary.
    pub(crate) fn job_counts(&self, state: &State, key: &Key) -> Option<JobCounts> {
        let (consumer, now_ms) = (
            state.consumers.get(key)?,
            self.deliveries.clock_ms(state.clock_ms),
        );
        let backlog = self.summary.lock().row(key).map(|row| row.backlog.count);
        Some(consumer.counts(key, &state.topics, now_ms, backlog))
    }

    /// Like [`Self::job_counts`], but counts the waiting jobs now instead of using the cached summary.
    async fn current_counts(&self, key: &Key) -> Option<JobCounts> {
        let (definition, newest_below, position) = {
            let state = self.state.read();
            let consumer = state.consumers.get(key)?;
            let position = state.position(key, consumer);
            (consumer.definition.clone(), consumer.newest_below(), position)
        };
        let selector = Selector {
            newest_below,
            needs_key: key.kind == wiber_state::Kind::Group,
            ..Selector::for_subjects(&key.topic, &definition.filters)
        };
        let backlog = self.count_matching(selector, position).await.0;
        let state = self.state.read();
        let (consumer, now_ms) = (
            state.consumers.get(key)?,
            self.deliveries.clock_ms(state.clock_ms),
        );
        Some(consumer.counts(key, &state.topics, now_ms, Some(backlog)))
    }

    /// Lists jobs without their ids and keys. The times in the list are on the replicated clock. Returns `None` if
    /// there is no such consumer.
    pub(crate) async fn find_jobs(&self, key: &Key, query: JobQuery) -> Option<JobList> {
        let limit = query.limit.unwrap_or(LISTED_JOBS).min(MAX_LISTED_JOBS);
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let first = query.after.saturating_add(1).max(query.offset.unwrap_or(0));
        let highest = query.offset.unwrap_or(u64::MAX).min(u64::MAX - 1);
        let (mut list, mut next) = (JobList::default(), Some(first).filter(|first| *first <= highest));
        while let Some(first) = next.filter(|_| list.jobs.len() < limit) {
            {
                let state = self.state.read();
                let (consumer, now_ms) = (
                    state.consumers.get(key)?,
                    self.deliveries.clock_ms(state.clock_ms),
                );
                let (left, mut found) = (limit - list.jobs.len(), Vec::new());
                let wanted = (
                    query.state,
                    first..=highest,
                    if query.lane.is_some() {
                        left.max(ITEMS_PER_LOCK)
                    } else {
                        left
                    },
                );
                next = state.list_jobs(key, now_ms, wanted, &mut found);
                if let Some(lane) = &query.lane {
                    found.retain(|job| consumer.is_in_lane(key, &state.topics, job, lane));
                }
                next = found.get(left).map(|job| job.offset).or(next);
                list.jobs.extend(found.into_iter().take(left));
            }
            yield_if_slice_used().await;
        }
        list.next_after = next.filter(|_| limit > 0).map(|first| first - 1);
        Some(list)
    }

    /// Counts and lists the jobs of a consumer. Returns `None` if there is no such consumer.
    pub(crate) async fn list_jobs(&self, key: &Key, query: JobQuery) -> Result<Option<JobList>, FetchError> {
        let has_letters = |of: &Consumer| of.definition.rules.has_dead_letters;
        let found = match query.after_letter {
            Some(after) if self.state.read().consumers.get(key).is_some_and(has_letters) => {
                Some(self.dead_jobs(key, after, &query).await?)
            }
            _ => self.list_jobs_with_details(key, query).await?,
        };
        let Some((mut list, counts)) = found.zip(self.current_counts(key).await) else {
            return Ok(None);
        };
        list.counts = counts;
        if key.is_queue() {
            Box::pin(self.add_causes(&key.topic, &mut list.jobs)).await?;
        }
        let state = self.state.read();
        let now_ms = self.deliveries.clock_ms(state.clock_ms);
        let shift_ms = self.cluster_clock.moment().corrected_us / 1_000 - now_ms.cast_signed();
        for due_ms in list
            .jobs
            .iter_mut()
            .filter_map(|job| job.next_attempt_ms.as_mut())
        {
            *due_ms = (*due_ms).max(now_ms.cast_signed()) + shift_ms;
        }
        if let Some(consumer) = state.consumers.get(key) {
            list.paused = consumer.is_paused(now_ms);
            list.deferred_until_ms = self.deferred_until_ms(&state, key);
        }
        Ok(Some(list))
    }

    /// If a worker has deferred the whole group, returns when deliveries resume, in milliseconds of cluster time.
    pub(crate) fn deferred_until_ms(&self, state: &State, key: &Key) -> Option<i64> {
        let now_ms = self.deliveries.clock_ms(state.clock_ms);
        let left_ms = state
            .consumers
            .get(key)?
            .deferred_until_ms(now_ms)?
            .saturating_sub(now_ms);
        Some(self.cluster_clock.moment().corrected_us / 1_000 + left_ms.cast_signed())
    }

    /// Lists up to `limit` lanes whose names sort after `after`. Returns `None` if there is no such consumer.
    pub(crate) fn lanes(&self, key: &Key, after: &str, limit: u64) -> Option<LaneList> {
        let state = self.state.read();
        let now_ms = self.deliveries.clock_ms(state.clock_ms);
        let mut list = state.lanes(key, now_ms, after, limit.try_into().unwrap_or(usize::MAX))?;
        let shift_ms = self.cluster_clock.moment().corrected_us / 1_000 - now_ms.cast_signed();
        for until_ms in list.lanes.iter_mut().filter_map(|lane| lane.until_ms.as_mut()) {
            *until_ms += shift_ms;
        }
        if after.is_empty() {
            list.runs = state.consumers.get(key)?.lane_runs();
        }
        Some(list)
    }

    /// Describes the queue `name`. Returns `None` if the topic has no group `workers`, and so is not a queue.
    pub(crate) fn queue(&self, state: &State, name: &str) -> Option<Queue> {
        let key = Key::group(name, QUEUE_GROUP);
        let (group, mut queue) = (state.consumers.get(&key)?, Queue::default());
        let policy = state.topics.get(name).and_then(Topic::settings);
        let policy = policy.cloned().unwrap_or(TopicSettings::DEFAULT);
        name.clone_into(&mut queue.name);
        queue.counts = self.job_counts(state, &key)?;
        queue.scheduled = state.delayed.count_in(name);
        queue.kept_ms = state.shortened_retention_ms(name);
        queue.sleeping = group.sleeping_count();
        queue.cancelled_delayed = state.jobs.cancelled_delayed_count(name);
        queue.workers = group.worker_count(self.deliveries.clock_ms(state.clock_ms));
        (queue.retention, queue.keep_done_ms) = (policy.retention, policy.keep_done_ms);
        queue.deferred_until_ms = self.deferred_until_ms(state, &key);
        queue.settings = group.definition.settings.clone();
        if let Some(code) = state.jobs.settings_from_code(name) {
            queue.differs = queue.differences_from(code);
        }
        queue.notice = (policy.retention != Retention::Done).then(|| {
            format!(
                "the topic {name} keeps its done jobs; to have them deleted, run `wiber topics set {name} --retention done`"
            )
        });
        let dead = key.dead_topic();
        if queue.notice.is_none()
            && state
                .topics
                .get(&dead)
                .is_some_and(|dead| group.inherits_open_letter(dead))
        {
            queue.notice = Some(format!(
                "a deleted group of the same name has left dead letters, which this queue does not count; `wiber history {dead}` \
                 shows them, and `wiber groups redrive` or `drop` takes their offsets"
            ));
        }
        Some(queue)
    }

    /// Returns up to `limit` queues whose names sort after `after` and pass `is_requested`.
    pub(crate) async fn queues(
        &self,
        after: &str,
        limit: usize,
        is_requested: impl Fn(&str) -> bool,
    ) -> Vec<Queue> {
        let (mut queues, mut last) = (Vec::new(), Some(Key::group(after, QUEUE_GROUP)));
        while let Some(before) = last.take().filter(|_| queues.len() < limit) {
            {
                let state = self.state.read();
                for (key, _) in state
                    .consumers
                    .starting_at(Bound::Excluded(&before))
                    .take(ITEMS_PER_LOCK)
                {
                    if key.kind == wiber_state::Kind::Group
                        && &*key.name == QUEUE_GROUP
                        && is_requested(&key.topic)
                    {
                        queues.extend(self.queue(&state, &key.topic));
                    }
                    last = Some(key.clone());
                }
            }
            yield_if_slice_used().await;
        }
        queues.truncate(limit);
        queues
    }
}
