//! Waits for the result of a job. First reads any result that is already stored under the job's id. Then waits for a
//! node to push a notification that the job has ended. If no node can push that notification, subscribes to the
//! result's key instead.

mod forecast;
mod pushed;

use std::{
    sync::{
        Mutex, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use wiber_protocol::{
    jobs::{HEADER_JOB_GROUP, HEADER_JOB_OFFSET, HEADER_RESULT_ERROR, QUEUE_GROUP},
    line::{check_group, check_id},
};

use super::{ResultError, results_topic};
use crate::{
    Client, Detailed, Read, ReadError, ReadFrom, RecordDetails, Subscribe, SubscribeStart, SubscriptionEvent,
};

/// The wait searches at most this many of the newest results under the job's id. There can be several, because each
/// group that runs the job stores its own result.
const MAX_SEARCHED_RESULTS: u64 = 64;

/// The result of one job; made by [`Client::result_of`].
#[derive(Debug)]
#[must_use]
pub struct AwaitedResult {
    client: Client,
    topic: String,
    id: String,
    offset: Option<u64>,
    /// The consumer group whose result is awaited, once that group is known.
    group: OnceLock<String>,
    /// What is known about the job so far. This text goes into the error after a timeout.
    known: Mutex<String>,
    /// Whether the wait relies on a node to push a notification of the job's end. Before that notification, the wait
    /// gets no information about the job.
    is_pushed: AtomicBool,
}

impl Client {
    /// Returns a handle for awaiting the result of the job with this id. The job must have [asked for a
    /// result](crate::Publish::ask_result). Any number of programs can wait for the result, at any time until it
    /// expires.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(client: &wiber_client::Client) -> Result<(), wiber_client::ResultError> {
    /// let job = client.send(&wiber_client::Publish::new("words", "hello").ask_result()).await?;
    /// let awaited = client.result_of("words", &job.id).offset(job.offset);
    /// println!("{}", awaited.wait(Duration::from_secs(30)).await?.text);
    /// # Ok(())
    /// # }
    /// ```
    pub fn result_of(&self, topic: &str, id: &str) -> AwaitedResult {
        AwaitedResult {
            client: self.clone(),
            topic: topic.to_owned(),
            id: id.to_owned(),
            offset: None,
            group: OnceLock::new(),
            is_pushed: AtomicBool::new(false),
            known: Mutex::new("no node has answered".to_owned()),
        }
    }
}

impl AwaitedResult {
    /// Sets the job's [offset](crate::Published::offset). Without the offset, the wait may return the result of an earlier
    /// job with the same id.
    ///
    /// The wait ends early if the job is dead, cancelled or lost. This works only if the offset is set, or if the job is
    /// still delayed when the wait begins.
    pub fn offset(self, offset: Option<u64>) -> Self {
        Self { offset, ..self }
    }

    /// Sets the group whose result to wait for. The default is the queue's group `workers`, or else the topic's only
    /// group. If the topic has several groups and none is `workers`, the wait accepts the result of any group.
    pub fn group(self, group: impl Into<String>) -> Self {
        Self {
            group: OnceLock::from(group.into()),
            ..self
        }
    }

    /// Returns the result as soon as it is stored. The result's body is the handler's value. A failover delays the
    /// result, but does not lose it.
    ///
    /// Each wait normally uses a connection of its own. Waits share one connection if their jobs
    /// are in queues and their offsets are set.
    pub async fn wait(&self, timeout: Duration) -> Result<RecordDetails, ResultError> {
        Client::check_result_topic(&self.topic)?;
        check_id(&self.id)
            .and(self.group.get().map_or(Ok(()), |group| check_group(group)))
            .map_err(|error| ResultError::rejected(&error.to_string()))?;
        let waited = tokio::time::timeout(timeout, Box::pin(self.receive())).await;
        let result = match waited {
            Ok(result) => result,
            Err(_) if self.is_pushed.load(Relaxed) => Err(Box::pin(self.timeout_error()).await),
            Err(_) => {
                let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
                Err(ResultError::TimedOut(known.clone()))
            }
        }?;
        if result.headers.contains_key(HEADER_RESULT_ERROR) {
            return Err(ResultError::Missing);
        }
        Ok(result)
    }

    fn set_job_description(&self, known: String) {
        *self.known.lock().unwrap_or_else(PoisonError::into_inner) = known;
    }

    async fn receive(&self) -> Result<RecordDetails, ResultError> {
        let (stored, next_offset) = self.read().await?;
        if let Some(result) = stored {
            return Ok(result);
        }
        self.set_job_description("the job may still be done".to_owned());
        if self.offset.is_some()
            && let Some(job) = self.await_pushed_end().await
        {
            return Box::pin(self.result_of_ended_job(job)).await;
        }
        let end = tokio::select! {
            biased;
            result = self.subscribe_for_result(next_offset) => return result,
            Some(result) = Box::pin(self.result_in_record()) => return result,
            end = self.await_end() => end,
        };
        // Read once more before reporting the error. The result is stored together with the job's end, and the
        // subscription may not have delivered it yet.
        self.read().await?.0.ok_or(end)
    }

    /// Waits for the result among the records from `next_offset` on.
    async fn subscribe_for_result(&self, next_offset: u64) -> Result<RecordDetails, ResultError> {
        let later = Subscribe::new(results_topic(&self.topic))
            .key(&self.id)
            .start(SubscribeStart::From(next_offset));
        let subscribed = self.client.subscribe_to(&later);
        let mut results = subscribed.map_err(|error| ResultError::rejected(&error.to_string()))?;
        loop {
            match results.next_detailed().await {
                Detailed::Record(result) if self.belongs_to_job(&result).await => return Ok(*result),
                // The subscription was refused, so read the result instead. A read also works on a node that is too old
                // to subscribe by key. If the cause is a missing access right, the read fails with that error.
                Detailed::Other(SubscriptionEvent::Disconnected { .. }) if results.denial().is_some() => {
                    if let (Some(result), _) = self.read().await? {
                        return Ok(result);
                    }
                }
                _ => {}
            }
        }
    }

    /// Returns `(this job's result if it is stored, next offset of the results topic)`. Retries until a majority of the
    /// nodes is available.
    pub(crate) async fn read(&self) -> Result<(Option<RecordDetails>, u64), ResultError> {
        let read = Read::new(results_topic(&self.topic), ReadFrom::Last)
            .key(&self.id)
            .limit(MAX_SEARCHED_RESULTS);
        let mut backoff = self.client.inner.backoff();
        let mut page = loop {
            match Box::pin(self.client.read_page(&read)).await {
                Ok(page) => break page,
                Err(ReadError::Rejected(reason)) => return Err(ResultError::rejected(&reason)),
                Err(error) => self.set_job_description(error.to_string()),
            }
            tokio::time::sleep(backoff.next()).await;
        };
        let next_offset = page.high_watermark + 1;
        while let Some(result) = page.records.pop() {
            if self.belongs_to_job(&result).await {
                return Ok((Some(result), next_offset));
            }
        }
        Ok((None, next_offset))
    }

    /// Returns whether `result`, a record with the job's id as its key, belongs to this job. Compares the job's offset
    /// and group only if the record's headers have them, because a worker need not set them.
    async fn belongs_to_job(&self, result: &RecordDetails) -> bool {
        let offsets = result.headers.get(HEADER_JOB_OFFSET).zip(self.offset);
        let is_deletion = result.ends_key && !result.headers.contains_key(HEADER_RESULT_ERROR);
        if is_deletion || offsets.is_some_and(|(named, own)| *named != own.to_string()) {
            return false;
        }
        match result.headers.get(HEADER_JOB_GROUP) {
            None => true,
            Some(named) if named == QUEUE_GROUP && self.group.get().is_none() => true,
            Some(named) => self.find_group().await.is_none_or(|own| own == named),
        }
    }

    /// Returns the consumer group whose result is awaited. Returns `None` if the topic has no group or several, or if
    /// the groups cannot be listed.
    async fn find_group(&self) -> Option<&str> {
        if self.group.get().is_none() {
            let listed = Box::pin(self.client.groups(Some(&self.topic))).await;
            let mut names: Vec<String> = listed
                .inspect_err(|error| tracing::debug!("cannot list the groups of {}: {error}", self.topic))
                .ok()?
                .into_iter()
                .filter(|line| line.topic == self.topic && check_group(&line.group).is_ok())
                .map(|line| line.group)
                .collect();
            if names.len() > 1 {
                names.retain(|name| name == QUEUE_GROUP);
            }
            let name = names.pop()?;
            self.group.get_or_init(|| name);
        }
        self.group.get().map(String::as_str)
    }
}
