//! Checks the job results of a queue that was processed on full disks.

use std::collections::BTreeSet;

use wiber_client::{JobStatus, Read, ReadFrom};
use wiber_protocol::jobs::HEADER_RESULT_ERROR;

use super::{QUEUE, ResultSize, Scenario, WorkerRun, retry_until_ok};
use crate::say;

impl Scenario<'_> {
    /// Checks the results of the jobs that were sent with `ENQUEUE`.
    pub(super) async fn check_records(&self, shift: &WorkerRun) -> Result<(), String> {
        for id in (1..=self.jobs.get())
            .rev()
            .take(100)
            .map(|number| number.to_string())
        {
            let record = retry_until_ok("read a job's record", async || {
                self.client.job(QUEUE, &id).get().await
            })
            .await?;
            let is_fresh = shift.recently_done_ids().contains(&id);
            let is_right = match &record {
                None => !is_fresh,
                Some(job) if job.state != JobStatus::Done => job.state == JobStatus::Cancelled,
                Some(job) if job.result_missing.is_some() => self.results != ResultSize::Small || !is_fresh,
                Some(job) => job.result.as_ref().map(String::len) == Some(self.results.bytes(self.job_bytes)),
            };
            if !is_right {
                return Err(format!("job {id} has this record: {record:?}"));
            }
        }
        Ok(())
    }

    /// Checks the results in the topic `results.<queue>`, where producers of released versions read them.
    pub(super) async fn check_results(&self, done: u64, shift: &WorkerRun) -> Result<(), String> {
        if self.results == ResultSize::None {
            return Ok(());
        }
        let (mut jobs, mut missing, mut next) = (BTreeSet::new(), 0, 1);
        loop {
            let topic = format!("results.{QUEUE}");
            let page = retry_until_ok("read results", async || {
                let replicas = self.cluster.hosts.iter().filter_map(|host| host.replica());
                let first = replicas
                    .map(|of| of.state().topics.log_start_offset(&topic))
                    .fold(next, u64::max);
                self.client
                    .read_page(&Read::new(&topic, ReadFrom::Offset(first)))
                    .await
            })
            .await?;
            let Some(last) = page.records.last() else { break };
            next = last.offset + 1;
            for result in page.records {
                let says_why = result.headers.contains_key(HEADER_RESULT_ERROR);
                let is_right = if result.ends_key {
                    says_why && self.results != ResultSize::Small
                } else {
                    !says_why && result.text.len() == self.results.bytes(self.job_bytes)
                };
                missing += u64::from(result.ends_key);
                if !is_right || !jobs.insert(result.key.clone()) {
                    return Err(format!("this result is wrong or repeated: {result:?}"));
                }
            }
        }
        say!(self.cluster.world, "RUN", "{missing} results have found no room");
        let is_complete = jobs.len() as u64 <= done
            && shift
                .recently_done_ids()
                .into_iter()
                .all(|id| jobs.contains(&Some(id)));
        if !is_complete {
            return Err(format!("{done} done jobs have {} results", jobs.len()));
        }
        Ok(())
    }
}
