//! Searches a bounded number of jobs and reports how far the search got. A client needs that progress to merge the
//! results from several queues.

use tokio::time::Instant;
use wiber_protocol::job::{JobFilter, JobPage, JobRecord, JobRef, JobScan, ScanPlace};

use super::{Matcher, REQUEST_TIME_BUDGET, format_position};
use crate::{
    delivery::job_details::{DetailLevel, LoadedJob},
    read::fetch::FetchError,
    replica::Replica,
};

fn arrival_ms(job: &LoadedJob) -> Option<i64> {
    Some(
        job.view
            .details
            .enqueued_ms?
            .saturating_add_unsigned(job.view.delayed_ms),
    )
}

impl Replica {
    /// Searches `queue` until it has visited `visits` jobs or found `limit` matches.
    pub(super) async fn scan_jobs(
        &self,
        queue: &str,
        filter: &JobFilter,
        limit: usize,
        visits: u64,
    ) -> Result<JobPage, FetchError> {
        let lane_parts = self.state.read().lane_parts(queue);
        let (until, mut matcher) = (
            Instant::now() + REQUEST_TIME_BUDGET,
            Matcher::new(filter, lane_parts),
        );
        let (start, stored) = self.await_complete_state().await?.start_of_search(queue);
        let (mut page, mut scan) = (
            JobPage::default(),
            JobScan {
                stored,
                ..JobScan::default()
            },
        );
        let mut next = filter.position().ok();
        if filter.next.is_none() {
            next = Some(start);
            if let Some(id) = &filter.find {
                scan.exact = self.find_job_by_exact_id(queue, id, &matcher).await?;
            }
        }
        while let Some(mut before) = next {
            let most = usize::try_from(visits - scan.looked).unwrap_or(usize::MAX);
            let found;
            (found, next) = self.two_pass_search_step(queue, filter, (before, most)).await?;
            for ((at_ms, job), behind) in found {
                scan.reached_ms = at_ms.or(scan.reached_ms);
                if let Some(job) = job.filter(|job| matcher.matches(job)) {
                    if page.jobs.len() == limit {
                        next = Some(before);
                        break;
                    }
                    scan.places.push(ScanPlace {
                        at_ms: scan.reached_ms.unwrap_or(0),
                        from: format_position(before),
                        looked: scan.looked,
                        matched: matcher.best_match(&job),
                    });
                    page.jobs.push(job.into_details(DetailLevel::Listed));
                }
                scan.looked += 1;
                before = behind;
            }
            if page.jobs.len() == limit || scan.looked >= visits || Instant::now() >= until {
                break;
            }
        }
        (page.next, page.scan) = (next.map(format_position), Some(scan));
        Ok(page)
    }

    async fn find_job_by_exact_id(
        &self,
        queue: &str,
        id: &str,
        matcher: &Matcher<'_>,
    ) -> Result<Option<Box<(i64, JobRecord)>>, FetchError> {
        let view = {
            let (state, id) = (self.await_complete_state().await?, id.to_owned());
            state.job(
                queue,
                &JobRef { id, serial: None },
                self.deliveries.clock_ms(state.clock_ms),
            )
        };
        let job = self
            .load_jobs(queue, Vec::from_iter(view), DetailLevel::Listed)
            .await?
            .pop();
        // The job was found by its id, so skip the check of the search text. That check could wrongly fail: the id of a
        // duplicate leads to the original job, which does not contain that id.
        let job = job.filter(|job| matcher.matches_fields(job));
        Ok(job.map(|job| {
            Box::new((
                arrival_ms(&job).unwrap_or(0),
                job.into_details(DetailLevel::Listed),
            ))
        }))
    }
}
