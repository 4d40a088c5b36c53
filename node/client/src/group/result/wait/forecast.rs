//! Detects that a job will never get a result. The results topic does not announce this, so a waiting client must also
//! poll the job's state.

use std::time::Duration;

use tokio::time::sleep;
use wiber_protocol::jobs::{JobQuery, JobState};

use super::AwaitedResult;
use crate::{Consistency, Read, ReadError, ReadFrom, ResultError, WorkError};

/// The pause before the first poll. The pause then doubles up to `LONGEST_PAUSE`. A job that ends within the first
/// pause is never polled.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// The pause between two polls of one client. All calls that await a result take turns to poll, so that even thousands
/// of them do not delay the client's other reads.
const PAUSE_BETWEEN_POLLS: Duration = Duration::from_millis(5);
const DELAYED_PAGE_SIZE: u64 = 128;

impl AwaitedResult {
    /// Polls until the job has ended, and returns the error to report in case no result arrives.
    ///
    /// Polling requires a job that has a known offset or is delayed. For other jobs, this never returns.
    pub(super) async fn await_end(&self) -> ResultError {
        let (mut offset, mut pause) = (self.offset, FIRST_PAUSE);
        let mut delayed_at = None;
        if offset.is_none() {
            delayed_at = Box::pin(self.topic_end_if_delayed()).await.ok().flatten();
        }
        while offset.or(delayed_at).is_some() {
            sleep(pause).await;
            pause = LONGEST_PAUSE.min(pause * 2);
            let _turn = self.client.inner.fate_turn.acquire().await;
            sleep(PAUSE_BETWEEN_POLLS).await;
            let fate = match offset {
                Some(offset) => Box::pin(self.forecast_result(offset)).await,
                None => Box::pin(self.follow_delayed(&mut delayed_at, &mut offset))
                    .await
                    .unwrap_or_else(|error| {
                        ResultForecast::Open(format!("the state of the job is unknown: {error}"))
                    }),
            };
            match fate {
                ResultForecast::Open(known) => self.set_job_description(known),
                ResultForecast::Ended(error) => return error,
            }
        }
        std::future::pending().await
    }

    /// If the job is still a delayed message, returns the topic's current last offset. When the job becomes due, it is
    /// stored at a higher offset.
    async fn topic_end_if_delayed(&self) -> Result<Option<u64>, ReadError> {
        let page = self
            .client
            .read(&self.topic, ReadFrom::Last, 0, Consistency::Strong)
            .await?;
        let start = &self.id[..self.id.floor_char_boundary(self.id.len() - 1)];
        let mut after = (!start.is_empty()).then(|| start.to_owned());
        loop {
            let listed = self
                .client
                .delayed(&self.topic, after.as_deref(), DELAYED_PAGE_SIZE)
                .await?;
            if let Some(next) = listed.iter().find(|delayed| delayed.id >= self.id) {
                return Ok((next.id == self.id).then_some(page.high_watermark));
            }
            after = listed.last().map(|last| last.id.clone());
            if after.is_none() {
                return Ok(None);
            }
        }
    }

    /// Polls a delayed job, to learn the offset that it gets once it is due.
    ///
    /// While the job is delayed, saves the topic's last offset in `delayed_at`. Afterwards, searches the records after
    /// `delayed_at` for the job, and saves its position in `offset`.
    async fn follow_delayed(
        &self,
        delayed_at: &mut Option<u64>,
        offset: &mut Option<u64>,
    ) -> Result<ResultForecast, ReadError> {
        if let Some(end) = self.topic_end_if_delayed().await? {
            *delayed_at = Some(end);
            return Ok(ResultForecast::Open("the job is delayed".to_owned()));
        }
        let (mut next, mut is_whole) = (delayed_at.unwrap_or(0) + 1, true);
        let page = self
            .client
            .read(&self.topic, ReadFrom::Last, 0, Consistency::Strong)
            .await?;
        let (start, end) = (
            ReadFrom::Offset(next.max(page.log_start_offset)),
            page.high_watermark,
        );
        let mut later = self
            .client
            .read_all(Read::new(&self.topic, start).limit(u64::MAX));
        while next <= end
            && let Some(record) = later.next().await?
        {
            if record.id == self.id {
                *offset = Some(record.offset);
                return Ok(Box::pin(self.forecast_result(record.offset)).await);
            }
            (is_whole, next) = (is_whole && record.offset == next, record.offset + 1);
        }
        *delayed_at = None;
        Ok(if is_whole && next > end {
            ResultForecast::Ended(ResultError::Cancelled)
        } else {
            ResultForecast::Open(
                "the job is no longer delayed, and not stored: it has ended, or was cancelled".to_owned(),
            )
        })
    }

    async fn forecast_result(&self, offset: u64) -> ResultForecast {
        let Some(group) = self.find_group().await else {
            return ResultForecast::Open(format!(
                "{} has no group, or several of which none was named, or its groups cannot be listed",
                self.topic
            ));
        };
        let mut query = JobQuery::default();
        query.offset = Some(offset);
        let listed = match self.client.group(&self.topic, group).jobs(query).await {
            Ok(mut list) => list.jobs.pop(),
            // Keep waiting, because a worker may still create the group.
            Err(WorkError::NoSuchGroup) => {
                return ResultForecast::Open(format!("{} has no group {group}", self.topic));
            }
            Err(error) => return ResultForecast::Open(format!("the state of the job is unknown: {error}")),
        };
        let Some(job) = listed.filter(|job| job.id.as_ref().is_none_or(|id| *id == self.id)) else {
            return ResultForecast::Ended(ResultError::NoSuchJob);
        };
        match job.state {
            JobState::Dead => ResultForecast::Ended(ResultError::Dead(job.error)),
            JobState::Done => ResultForecast::Ended(ResultError::Missing),
            JobState::Cancelled => ResultForecast::Ended(ResultError::Cancelled),
            JobState::Lost if job.worker.is_none() => ResultForecast::Ended(ResultError::Lost),
            // Keep waiting for a lost job too. If the job was deleted while it was running, its worker can still finish
            // it and store a result.
            JobState::Lost | JobState::Running => ResultForecast::Open("the job is running".to_owned()),
            JobState::Waiting => ResultForecast::Open("the job is waiting for a worker".to_owned()),
            JobState::Retrying => {
                let error = job.error.map(|error| format!(" after this error: {error}"));
                ResultForecast::Open(format!("the job is retrying{}", error.unwrap_or_default()))
            }
        }
    }
}

enum ResultForecast {
    /// The result can still arrive. The text describes the job's current state.
    Open(String),
    Ended(ResultError),
}
