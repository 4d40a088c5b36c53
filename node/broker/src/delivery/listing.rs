//! Counts and lists the jobs of a group, and describes queues.

use std::ops::Bound;

use wiber_protocol::{
    jobs::{
        JobCounts, JobList, JobQuery, JobState, LISTED_JOBS, ListedJob, MAX_LISTED_JOBS, QUEUE_GROUP, Queue,
    },
    lanes::LaneList,
    record::Record,
    settings::{Retention, TopicPolicy},
};
use wiber_state::{Key, Query, Selector, Start, State, Topic};

use super::letter;
use crate::{platform::pauses::share_thread, read::fetch::FetchError, replica::Replica};

/// A list ends early when the records that were read for it have this size.
const READ_BYTES: usize = 32 << 20;
const PAGE_BYTES: usize = 1 << 20;
/// So many consumers or jobs are visited under one lock of the state.
const STEP: usize = 512;

impl Replica {
    /// Counts the jobs of a consumer. Under a filter, the waiting ones are those of the last summary.
    pub(crate) fn job_counts(&self, state: &State, key: &Key) -> Option<JobCounts> {
        let (consumer, now_ms) = (
            state.consumers.get(key)?,
            self.deliveries.clock_ms(state.clock_ms),
        );
        let backlog = self.summary.lock().row(key).map(|row| row.backlog.count);
        Some(consumer.counts(key, &state.topics, now_ms, backlog))
    }

    /// Like [`Self::job_counts`], but searches the records that a filter selects.
    async fn current_counts(&self, key: &Key) -> Option<JobCounts> {
        let (definition, newest_below, position) = {
            let state = self.state.read();
            let consumer = state.consumers.get(key)?;
            let position = state.position(key, consumer);
            (consumer.definition.clone(), consumer.newest_below, position)
        };
        let selector = Selector {
            newest_below,
            needs_key: key.kind == wiber_state::Kind::Group,
            ..Selector::of(&key.topic, &definition.filters)
        };
        let backlog = self.count_wanted(selector, position).await.0;
        let state = self.state.read();
        let (consumer, now_ms) = (
            state.consumers.get(key)?,
            self.deliveries.clock_ms(state.clock_ms),
        );
        Some(consumer.counts(key, &state.topics, now_ms, Some(backlog)))
    }

    /// Lists jobs without their ids and keys. Its times are those of the replicated clock. `None` if there is no such consumer.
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
                        left.max(STEP)
                    } else {
                        left
                    },
                );
                next = consumer.list_jobs(key, &state.topics, now_ms, wanted, &mut found);
                if let Some(lane) = &query.lane {
                    found.retain(|job| consumer.is_in_lane(key, &state.topics, job, lane));
                }
                next = found.get(left).map(|job| job.offset).or(next);
                list.jobs.extend(found.into_iter().take(left));
            }
            share_thread().await;
        }
        list.next_after = next.filter(|_| limit > 0).map(|first| first - 1);
        Some(list)
    }

    /// Returns `None` if there is no such consumer.
    pub(crate) async fn jobs(&self, key: &Key, query: JobQuery) -> Result<Option<JobList>, FetchError> {
        let Some((mut list, counts)) = self
            .find_jobs(key, query)
            .await
            .zip(self.current_counts(key).await)
        else {
            return Ok(None);
        };
        list.counts = counts;
        let described = self.describe(key, &mut list.jobs).await?;
        if described < list.jobs.len() {
            list.next_after = Some(list.jobs[described].offset - 1);
            list.jobs.truncate(described);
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
            list.paused = consumer.definition.settings.paused;
            let until_ms = consumer.deferred_until_ms(now_ms);
            list.deferred_until_ms = until_ms.map(|ms| ms.cast_signed() + shift_ms);
        }
        Ok(Some(list))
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
        Some(list)
    }

    /// Adds what only the records know to the first jobs, and returns their number.
    async fn describe(&self, key: &Key, jobs: &mut [ListedJob]) -> Result<usize, FetchError> {
        let offsets: Vec<_> = jobs.iter().map(|job| job.offset).collect();
        let (mut at, mut bytes) = (0, 0);
        while at < jobs.len() && bytes < READ_BYTES {
            for original in self.load_each(key, &offsets[at..], PAGE_BYTES).await? {
                if bytes >= READ_BYTES {
                    break;
                }
                // A job that cannot be read is listed without its id and key.
                let original = original.ok().flatten();
                let (job, mut record) = (&mut jobs[at], original.map(|original| original.record));
                if let Some(offset) = job.dead_offset.filter(|_| job.state == JobState::Dead) {
                    record = self.describe_dead(key, offset, job).await?.or(record);
                }
                if let Some(record) = record {
                    bytes += record.size_bytes();
                    (job.key, job.id) = (record.extras().key.clone(), Some(record.id));
                }
                at += 1;
            }
            share_thread().await;
        }
        Ok(at)
    }

    /// Adds the attempts and the error from the dead letter at `offset`, and returns its original.
    async fn describe_dead(
        &self,
        key: &Key,
        offset: u64,
        job: &mut ListedJob,
    ) -> Result<Option<Record>, FetchError> {
        let topic = key.dead_topic();
        let query = Query {
            end: offset + 1,
            ..Query::new(&topic, Start::AtLeast(offset))
        };
        let found = match self.query(&query, 1).await {
            // Reading has reported the damage, and the list can do without this letter.
            Err(FetchError::Io(_)) => None,
            page => page?.0.pop(),
        };
        let Some(dead) = found else { return Ok(None) };
        let header = |name| letter::header(&dead.record, name);
        job.error = header("dead-error").map(str::to_owned);
        job.attempt = header("dead-deliveries")
            .and_then(|count| count.parse().ok())
            .unwrap_or(0);
        // A listing can do without the id and the key.
        let original = letter::restored(dead, key).ok().flatten();
        Ok(original.map(|original| original.record))
    }

    /// Describes the queue `name`, if its topic has the group of a queue.
    pub(crate) fn queue(&self, state: &State, name: &str) -> Option<Queue> {
        let key = Key::group(name, QUEUE_GROUP);
        let (group, mut queue) = (state.consumers.get(&key)?, Queue::default());
        let policy = state.topics.get(name).and_then(Topic::settings);
        let policy = policy.cloned().unwrap_or(TopicPolicy::DEFAULT);
        name.clone_into(&mut queue.name);
        queue.counts = self.job_counts(state, &key)?;
        queue.scheduled = state.delayed.count_in(name);
        queue.workers = group.workers(self.deliveries.clock_ms(state.clock_ms));
        (queue.retention, queue.keep_done_ms) = (policy.retention, policy.keep_done_ms);
        queue.settings = group.definition.settings.clone();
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

    /// Returns up to `limit` requested queues whose names sort after `after`.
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
                for (key, _) in state.consumers.starting_at(Bound::Excluded(&before)).take(STEP) {
                    if key.kind == wiber_state::Kind::Group
                        && &*key.name == QUEUE_GROUP
                        && is_requested(&key.topic)
                    {
                        queues.extend(self.queue(&state, &key.topic));
                    }
                    last = Some(key.clone());
                }
            }
            share_thread().await;
        }
        queues.truncate(limit);
        queues
    }
}
