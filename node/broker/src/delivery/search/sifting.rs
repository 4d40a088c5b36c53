//! Runs one step of a job search in two passes. The first pass finds the *suspects*: the few jobs that may match. The
//! second pass loads only the suspects.

use wiber_protocol::job::JobFilter;
use wiber_state::{SearchCandidate, SearchPosition, SearchStep};

use super::STEP_BYTES;
use crate::{
    delivery::job_details::{DetailLevel, LoadedJob},
    platform::pauses::yield_if_slice_used,
    read::fetch::{FetchError, Needle},
    replica::Replica,
};

/// A step ends when it has this many jobs to load.
const MAX_SUSPECTS_PER_STEP: usize = 256;

/// `(arrival time in milliseconds, loaded job)` for a visited job. The job is `None` if it cannot match.
pub(super) type VisitedJob = (Option<i64>, Option<Box<LoadedJob>>);

/// Cuts a batch of search results off after the first job for which `is_last` is true. The next batch starts after that
/// job.
fn truncate_step<T>((jobs, next): &mut SearchStep<T>, mut is_last: impl FnMut(&mut T) -> bool) {
    if let Some(last) = jobs.iter_mut().position(|(job, _)| is_last(job)) {
        jobs.truncate(last + 1);
        *next = Some(jobs[last].1);
    }
}

impl Replica {
    pub(super) async fn two_pass_search_step(
        &self,
        queue: &str,
        filter: &JobFilter,
        range: (SearchPosition, usize),
    ) -> Result<SearchStep<VisitedJob>, FetchError> {
        let mut step = self.find_suspects(queue, filter, range).await?;
        let (mut views, mut bytes) = (Vec::new(), 0);
        {
            let state = self.await_complete_state().await?;
            let now_ms = self.deliveries.clock_ms(state.clock_ms);
            truncate_step(&mut step, |job| {
                let view = job
                    .is_suspect
                    .then(|| state.job_at(queue, job.serial, now_ms))
                    .flatten();
                job.is_suspect = view.is_some();
                bytes += view.as_ref().map_or(0, |view| view.data_bytes + view.note_bytes);
                views.extend(view);
                bytes >= STEP_BYTES || views.len() == MAX_SUSPECTS_PER_STEP
            });
        }
        let mut loaded = self
            .load_jobs(queue, views, DetailLevel::Listed)
            .await?
            .into_iter()
            .map(Box::new);
        let jobs = step.0.into_iter().map(|(candidate, behind)| {
            let job = if candidate.is_suspect { loaded.next() } else { None };
            // For a job from before log format 5, the enqueue time must come from the loaded message.
            let at_ms = candidate.at_ms.or_else(|| job.as_ref()?.view.details.enqueued_ms);
            ((at_ms, job), behind)
        });
        Ok((jobs.collect(), step.1))
    }

    async fn find_suspects(
        &self,
        queue: &str,
        filter: &JobFilter,
        range: (SearchPosition, usize),
    ) -> Result<SearchStep<SearchCandidate>, FetchError> {
        yield_if_slice_used().await;
        let (mut needle, mut bytes) = (Needle::new(filter.find.as_deref().unwrap_or_default()), 0);
        let mut step = (self.await_complete_state().await?).preselect_jobs(queue, filter, range, |text| {
            needle.find(text.as_bytes()).is_some()
        });
        truncate_step(&mut step, |job| {
            bytes += job.bytes;
            bytes >= STEP_BYTES
        });
        let mut offsets: [Vec<u64>; 3] = Default::default();
        for &(topic, offset) in step.0.iter().flat_map(|(job, _)| &job.records) {
            offsets[topic].push(offset);
        }
        for (topic, offsets) in SearchCandidate::topics(queue).iter().zip(&mut offsets) {
            offsets.sort_unstable();
            offsets.dedup();
            *offsets = Box::pin(self.offsets_containing_text(topic, offsets, &needle)).await?;
        }
        for (job, _) in &mut step.0 {
            job.is_suspect |= job
                .records
                .iter()
                .any(|(topic, offset)| offsets[*topic].binary_search(offset).is_ok());
        }
        Ok(step)
    }
}
