//! Finds out that a job will get no result. Such an end publishes nothing, so the wait asks the job's group from time to time.

use std::time::Duration;

use tokio::time::sleep;
use wiber_protocol::jobs::{JobQuery, JobState};

use super::AwaitedResult;
use crate::{ResultError, WorkError};

/// The pause before a question doubles from the first to the longest. A quick job causes no question.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// The waits of one client ask in turn, with this pause, so that thousands of them do not delay its other reads.
const TURN_PAUSE: Duration = Duration::from_millis(5);

impl AwaitedResult {
    /// Waits until the job has ended, and returns the error for the case that it has no result. Never returns without an offset.
    pub(super) async fn await_end(&self) -> ResultError {
        let Some(offset) = self.offset else {
            return std::future::pending().await;
        };
        let mut pause = FIRST_PAUSE;
        loop {
            sleep(pause).await;
            pause = LONGEST_PAUSE.min(pause * 2);
            let _turn = self.client.inner.fate_turn.acquire().await;
            sleep(TURN_PAUSE).await;
            match Box::pin(self.ask_fate(offset)).await {
                Fate::Open(known) => self.note(known),
                Fate::Ended(error) => return error,
            }
        }
    }

    async fn ask_fate(&self, offset: u64) -> Fate {
        let Some(group) = self.find_group().await else {
            return Fate::Open(format!(
                "{} has no group, or several of which none was named, or its groups cannot be listed",
                self.topic
            ));
        };
        let mut query = JobQuery::default();
        query.offset = Some(offset);
        let listed = match self.client.group(&self.topic, group).jobs(query).await {
            Ok(mut list) => list.jobs.pop(),
            // A worker may still create the group.
            Err(WorkError::NoSuchGroup) => return Fate::Open(format!("{} has no group {group}", self.topic)),
            Err(error) => return Fate::Open(format!("the state of the job is unknown: {error}")),
        };
        let Some(job) = listed.filter(|job| job.id.as_ref().is_none_or(|id| *id == self.id)) else {
            return Fate::Ended(ResultError::NoSuchJob);
        };
        match job.state {
            JobState::Dead => Fate::Ended(ResultError::Dead(job.error)),
            JobState::Done => Fate::Ended(ResultError::Missing),
            JobState::Cancelled => Fate::Ended(ResultError::Cancelled),
            JobState::Lost if job.worker.is_none() => Fate::Ended(ResultError::Lost),
            // A job that was deleted while it runs can still be finished.
            JobState::Lost | JobState::Running => Fate::Open("the job is running".to_owned()),
            JobState::Waiting => Fate::Open("the job is waiting for a worker".to_owned()),
            JobState::Retrying => {
                let error = job.error.map(|error| format!(" after this error: {error}"));
                Fate::Open(format!("the job is retrying{}", error.unwrap_or_default()))
            }
        }
    }
}

enum Fate {
    /// The result may still come. The text says what is known of the job.
    Open(String),
    Ended(ResultError),
}
