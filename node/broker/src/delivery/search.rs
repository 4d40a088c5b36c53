//! Searches the jobs of a queue, in steps that each hold the state's lock for about a millisecond.

mod matcher;
mod scan;
mod sifting;

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;
use wiber_protocol::job::{JobFilter, JobPage, JobRef};
use wiber_state::{JobView, Key, SearchPosition, SearchStep, State, WakeupHash};

use self::matcher::Matcher;
use super::job_details::{DetailLevel, LoadedJob};
use crate::{
    applied::older_ids::CachedJobIds, platform::pauses::yield_if_slice_used, read::fetch::FetchError,
    replica::Replica,
};

/// After a search request has run for this long, it starts no further step. Otherwise a long search would delay the
/// later commands on the same connection.
const REQUEST_TIME_BUDGET: Duration = Duration::from_millis(400);
/// One step of a search reads at most `STEP_JOBS` jobs. It stops earlier if it has read `STEP_BYTES` bytes.
const STEP_JOBS: usize = 512;
const STEP_BYTES: u64 = 4 << 20;

fn format_position([offset, delayed, newer]: SearchPosition) -> String {
    format!("{offset}-{delayed}-{newer}")
}

impl Replica {
    /// Returns up to `limit` matching jobs. The caller must have validated `filter`.
    pub(crate) async fn search_jobs(
        &self,
        queue: &str,
        filter: &JobFilter,
        limit: usize,
    ) -> Result<JobPage, FetchError> {
        if let Some(visits) = filter.visits {
            return Box::pin(self.scan_jobs(queue, filter, limit, visits.max(1))).await;
        }
        let (until, mut page, mut next) = (
            Instant::now() + REQUEST_TIME_BUDGET,
            JobPage::default(),
            filter.position().ok(),
        );
        let lane_parts = self.state.read().lane_parts(queue);
        let (mut matcher, mut most) = (Matcher::new(filter, lane_parts), limit);
        while let Some(position) = next.filter(|_| page.jobs.len() < limit && Instant::now() < until) {
            let found;
            // Ask for one extra job, to learn whether another page follows.
            (found, next) = self
                .search_step(queue, filter, (position, STEP_JOBS.min(most + 1)))
                .await?;
            let mut before = position;
            for (job, behind) in found {
                if matcher.matches(&job) {
                    if page.jobs.len() == limit {
                        next = Some(before);
                        break;
                    }
                    page.jobs.push(job.into_details(DetailLevel::Listed));
                }
                before = behind;
            }
            most = STEP_JOBS;
        }
        page.next = next.map(format_position);
        Ok(page)
    }

    async fn search_step(
        &self,
        queue: &str,
        filter: &JobFilter,
        range: (SearchPosition, usize),
    ) -> Result<SearchStep<LoadedJob>, FetchError> {
        if filter.find.is_some() {
            let (jobs, next) = Box::pin(self.two_pass_search_step(queue, filter, range)).await?;
            let suspects = jobs
                .into_iter()
                .filter_map(|((_, job), behind)| Some((*job?, behind)));
            return Ok((suspects.collect(), next));
        }
        yield_if_slice_used().await;
        let (mut found, mut next) = {
            let state = self.await_complete_state().await?;
            state.search_jobs(queue, filter, range, self.deliveries.clock_ms(state.clock_ms))
        };
        let mut bytes = 0;
        let last = found.iter().position(|(view, _)| {
            bytes += view.data_bytes + view.note_bytes;
            bytes >= STEP_BYTES
        });
        if let Some(last) = last {
            found.truncate(last + 1);
            next = Some(found[last].1);
        }
        let (views, positions): (_, Vec<_>) = found.into_iter().unzip();
        let loaded = self.load_jobs(queue, views, DetailLevel::Listed).await?;
        Ok((loaded.into_iter().zip(positions).collect(), next))
    }

    /// Finds one job. If the state has no entry for it, searches the log: the job may have been enqueued before its
    /// queue began to keep state for each job.
    pub(crate) async fn find_job(&self, queue: &str, job: &JobRef) -> Result<Option<JobView>, FetchError> {
        let find =
            |state: &State, job: &JobRef| state.job(queue, job, self.deliveries.clock_ms(state.clock_ms));
        let found = find(&*self.await_complete_state().await?, job);
        if found.is_some() || job.serial.is_some() {
            return Ok(found);
        }
        let serial = Box::pin(self.find_older_job_serial(queue, &job.id)).await?;
        Ok(serial.and_then(|_| {
            find(
                &self.state.read(),
                &JobRef {
                    serial,
                    ..job.clone()
                },
            )
        }))
    }

    /// Finds the sequence number of the old job `id`. A job is old if it was enqueued before the queue began to store
    /// state for each job. The ids of old jobs are read from the log, and cached in `older_ids`.
    async fn find_older_job_serial(&self, queue: &str, id: &str) -> Result<Option<u64>, FetchError> {
        let older = |state: &State, queue: &str| {
            Some((
                state.consumers.get(&Key::queue(queue))?.id,
                state.first_offset_with_cards(queue)?,
            ))
        };
        let sought = WakeupHash::for_enqueue(queue, id);
        loop {
            let (name, end) = {
                let (state, mut lists) = (self.state.read(), self.older_ids.lock());
                lists.retain(|(queue, group), _| {
                    older(&state, queue).is_some_and(|(current, _)| current == *group)
                });
                let Some((group, unread_below)) = older(&state, queue) else {
                    return Ok(None);
                };
                let name = (queue.to_owned(), group);
                let read = lists.entry(name.clone()).or_insert(CachedJobIds {
                    serials: BTreeSet::new(),
                    unread_below,
                });
                let newest = read.serials.range((sought, 0)..=(sought, u64::MAX)).next_back();
                if newest.is_some() || read.unread_below == 0 {
                    return Ok(newest.map(|(_, serial)| *serial));
                }
                (name, read.unread_below)
            };
            let (found, next) = self
                .search_step(queue, &JobFilter::default(), ([end, 0, 0], STEP_JOBS))
                .await?;
            if let Some(read) = self.older_ids.lock().get_mut(&name) {
                let records = found.iter().map(|(job, _)| &job.view.details);
                read.serials.extend(
                    records.filter_map(|job| Some((WakeupHash::for_enqueue(queue, &job.id), job.serial?))),
                );
                read.unread_below = read.unread_below.min(next.map_or(0, |[offset, ..]| offset));
            }
        }
    }
}
