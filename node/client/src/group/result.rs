//! Job results that are stored as ordinary messages (`docs/reference/protocol.md`).
//!
//! A header on the job requests a result. When the worker finishes the job, it stores the result as a message in
//! `results.<topic>`. That message has the job's id as its key, and a time to live.

mod wait;

use std::time::Duration;

use bytes::Bytes;
use wiber_protocol::jobs::{HEADER_JOB_GROUP, HEADER_JOB_OFFSET, QUEUE_GROUP, RESULTS_PREFIX};

pub use self::wait::AwaitedResult;
use crate::{Client, Publish, Published, QueueHandle, RecordDetails, ResultError};

/// The header that requests a result for a job. Its value is the result's time to live in milliseconds.
pub const HEADER_RESULT_TTL: &str = "result-ttl-ms";
/// How long a result is kept by default: one hour.
pub const DEFAULT_RESULT_TTL: Duration = Duration::from_hours(1);

fn results_topic(topic: &str) -> String {
    format!("{RESULTS_PREFIX}{topic}")
}

/// Returns how long the result of `job` is to be kept, or `None` if the job asks for no result. If the header is not a
/// positive number, returns [`DEFAULT_RESULT_TTL`]. Returns `None` for a dead letter: it inherits its job's header, but
/// nobody waits for its result.
pub fn result_ttl_of(job: &RecordDetails) -> Option<Duration> {
    let header = job.headers.get(HEADER_RESULT_TTL);
    let ms = header.filter(|_| !job.topic.starts_with("dead."))?.parse().ok();
    Some(
        ms.filter(|ms| *ms > 0)
            .map_or(DEFAULT_RESULT_TTL, Duration::from_millis),
    )
}

impl Publish {
    /// Asks the worker to store the result of this job, for [`Client::result_of`]. It is kept for [`DEFAULT_RESULT_TTL`], unless
    /// [`Self::result_ttl`] sets another time.
    #[must_use]
    pub fn ask_result(self) -> Self {
        if self.headers.iter().any(|(key, _)| key == HEADER_RESULT_TTL) {
            return self;
        }
        self.result_ttl(DEFAULT_RESULT_TTL)
    }

    /// Like [`Self::ask_result`], and keeps the result for this time.
    #[must_use]
    pub fn result_ttl(mut self, ttl: Duration) -> Self {
        self.headers.retain(|(key, _)| key != HEADER_RESULT_TTL);
        let ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1);
        self.header(HEADER_RESULT_TTL, ms.to_string())
    }

    /// Returns the message that stores the result of `job`, with an empty value. Returns `None` if the job asks for no
    /// result.
    ///
    /// [`crate::Worker`] stores results by itself. If you pull jobs yourself, set the value with [`Self::body`], and
    /// pass the message to [`finish`](crate::Group::finish).
    pub fn result_of(job: &RecordDetails) -> Option<Self> {
        let ttl = result_ttl_of(job)?;
        let result = Self::new(results_topic(&job.topic), Bytes::new())
            .key(&job.id)
            .ttl(ttl)
            .header(HEADER_JOB_OFFSET, job.offset.to_string());
        Some(
            job.group
                .iter()
                .fold(result, |result, group| result.header(HEADER_JOB_GROUP, group)),
        )
    }
}

impl Client {
    /// Publishes a job that [asks for its result](Publish::ask_result), and then waits for that result for up to `timeout`.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(client: &wiber_client::Client) -> Result<(), wiber_client::ResultError> {
    /// let job = wiber_client::Publish::new("words", "hello");
    /// println!("{}", client.send_for_result(job, Duration::from_secs(30)).await?.text);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// To wait again after a timeout, or for a certain group, use [`Self::send`] and [`Self::result_of`].
    pub async fn send_for_result(
        &self,
        job: Publish,
        timeout: Duration,
    ) -> Result<RecordDetails, ResultError> {
        Self::check_result_topic(&job.topic)?;
        let job = job.ask_result();
        let published = self.send(&job).await?;
        self.result_of(&job.topic, &published.id)
            .offset(published.offset)
            .wait(timeout)
            .await
    }

    /// Fails if `results.<topic>` would be too long for a topic name. No worker could then store the results of this
    /// topic's jobs.
    pub fn check_result_topic(topic: &str) -> Result<(), ResultError> {
        let name = results_topic(topic);
        wiber_protocol::line::check_topic(&name)
            .map_err(|error| ResultError::rejected(&format!("{error}, also `{name}` for the results")))
    }
}

impl QueueHandle {
    /// Like [`Client::result_of`]: returns a handle for awaiting a job's result. The job must have been enqueued with
    /// [`Publish::ask_result`].
    pub fn result_of(&self, job: &Published) -> AwaitedResult {
        let awaited = self.group.client.result_of(&self.group.topic, &job.id);
        awaited.offset(job.offset).group(QUEUE_GROUP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_value_of_the_header_asks_for_a_result() {
        let mut job = RecordDetails::default();
        assert_eq!(result_ttl_of(&job), None);
        for (value, ms) in [("250", 250), ("yes", 3_600_000), ("0", 3_600_000)] {
            job.headers.insert(HEADER_RESULT_TTL.to_owned(), value.to_owned());
            assert_eq!(result_ttl_of(&job), Some(Duration::from_millis(ms)));
        }
        job.topic = "dead.jobs.workers".to_owned();
        assert_eq!(result_ttl_of(&job), None);
    }
}
