//! Serves a job's result to programs that look in the topic `results.<queue>`, with the job's id as the key. A result in
//! that form is called *released*.
//!
//! The result is really in that topic only if the job was published as a plain message. A job from `ENQUEUE` stores its
//! result in a hidden topic, so that `results.<queue>` does not gain a key for every job. When a client asks for such a
//! result, the node builds the expected record on the fly.

use std::sync::Arc;

use bytes::Bytes;
use wiber_protocol::{
    job::{JobRef, JobStatus},
    job_op::HEADER_CONTENT_TYPE,
    jobs::{HEADER_JOB_GROUP, HEADER_JOB_OFFSET, HEADER_RESULT_ERROR, QUEUE_GROUP, RESULTS_PREFIX},
    record::Record,
};
use wiber_state::{Committed, JobView, State, StoredResult, WakeupHash};

use super::job_details::DetailLevel;
use crate::{applied::job_signals::Listener, read::fetch::FetchError, replica::Replica};

/// If a handler returns nothing, its result has the content type `JSON_CONTENT_TYPE` and the body `EMPTY_RESULT_BODY`.
pub(crate) const JSON_CONTENT_TYPE: &str = "application/json";
pub(crate) const EMPTY_RESULT_BODY: &[u8] = b"null";

/// The job that a result belongs to. Needed to write the result to `results.<queue>`.
pub(crate) struct ResultOwner {
    pub id: String,
    pub offset: u64,
    pub keep_ms: u64,
}

/// Converts the record that stores a job's result (`note`) into a message for `results.<queue>`.
pub(crate) fn convert_to_result_message(note: &mut Record, queue: &str, address: ResultOwner) {
    let is_missing = note.headers.iter().any(|(name, _)| name == HEADER_RESULT_ERROR);
    note.headers
        .push((HEADER_JOB_GROUP.to_owned(), QUEUE_GROUP.to_owned()));
    note.headers
        .push((HEADER_JOB_OFFSET.to_owned(), address.offset.to_string()));
    (note.topic, note.binary_safe) = (format!("{RESULTS_PREFIX}{queue}").into(), true);
    note.id = format!("result-{}", address.offset);
    let extras = note.extras.get_or_insert_default();
    (extras.key, extras.ttl_ms, extras.ends_key) = (Some(address.id), Some(address.keep_ms), is_missing);
}

fn newest_job_with_id(state: &State, queue: &str, id: &str) -> Option<JobView> {
    state.job(
        queue,
        &JobRef {
            id: id.to_owned(),
            serial: None,
        },
        state.clock_ms,
    )
}

/// Returns the job `id` if it is done but its result is not in the topic `results.<queue>`.
fn job_lacking_result_record(state: &State, queue: &str, id: &str) -> Option<JobView> {
    let view = newest_job_with_id(state, queue, id)?;
    let (begin_ms, end_ms) = view.lifetime_ms?;
    let is_missing = match view.result {
        StoredResult::Released(_) => false,
        StoredResult::NoRoom | StoredResult::Note(_) | StoredResult::EmptyNote(_) => true,
        StoredResult::None => view.is_enqueued && view.details.state == JobStatus::Done,
    };
    let has_own = state
        .legacy_result(queue, id)
        .is_some_and(|row| row.clock_ms >= begin_ms);
    (is_missing && !has_own && state.clock_ms < end_ms.saturating_add(view.keep_result_ms)).then_some(view)
}

impl Replica {
    /// Builds a stand-in record from the job `id`, for a read of `results.<queue>` that finds no record of the job's
    /// result. The stand-in gets the topic's next offset.
    pub(crate) async fn result_as_record(
        &self,
        topic: &str,
        id: &str,
    ) -> Result<Option<Committed>, FetchError> {
        let Some(queue) = topic.strip_prefix(RESULTS_PREFIX) else {
            return Ok(None);
        };
        let view = job_lacking_result_record(&self.state.read(), queue, id);
        let Some(view) = view else { return Ok(None) };
        let Some(job) = Box::pin(self.load_jobs(queue, vec![view], DetailLevel::End))
            .await?
            .pop()
        else {
            return Ok(None);
        };
        let mut record = job.result.clone().unwrap_or_else(|| {
            let ended_us = job.view.details.ended_ms.unwrap_or(0) * 1_000;
            let (name, value, body) = job.missing_result_reason().map_or(
                (HEADER_CONTENT_TYPE, JSON_CONTENT_TYPE, EMPTY_RESULT_BODY),
                |cause| (HEADER_RESULT_ERROR, cause, &[]),
            );
            Record {
                node: "-".into(),
                ts_us: ended_us,
                corrected_us: ended_us,
                headers: vec![(name.to_owned(), value.to_owned())],
                body: Bytes::from_static(body),
                ..Record::default()
            }
        });
        let address = ResultOwner {
            id: id.to_owned(),
            offset: job.view.details.offset.unwrap_or(0),
            keep_ms: job.view.keep_result_ms,
        };
        convert_to_result_message(&mut record, queue, address);
        let state = self.state.read();
        Ok(Some(Committed {
            record,
            offset: state.topics.next_offset(topic),
            lamport: state.lamport,
            log_id: state.applied.unwrap_or_default(),
        }))
    }
}

/// Serves a subscription to the key `id` in `results.<queue>`. The job's result is stored elsewhere, so the feed builds
/// a record from it.
pub(crate) struct ResultFeed {
    replica: Arc<Replica>,
    queue: String,
    id: String,
    listener: Listener,
    signal: Option<WakeupHash>,
    /// The serial number of a job whose result the feed must skip. The result was either sent already, or stored before
    /// the start of a subscription that wants only new records.
    passed: Option<u64>,
}

impl ResultFeed {
    /// Creates a feed that delivers the result of the job `id`. Returns `None` unless `topic` has the form
    /// `results.<queue>`.
    pub(crate) fn new(replica: &Arc<Replica>, topic: &str, id: &str, wants_stored: bool) -> Option<Self> {
        let queue = topic.strip_prefix(RESULTS_PREFIX)?.to_owned();
        let mut feed = Self {
            replica: replica.clone(),
            queue,
            id: id.to_owned(),
            listener: replica.watermarks.jobs.listener(),
            signal: None,
            passed: None,
        };
        if !wants_stored {
            feed.passed = feed.check_done_serial();
        }
        Some(feed)
    }

    /// Returns the serial of the newest job with this id, if that job is done. Also registers wakeups, so that
    /// [`Self::changed`] returns when the job ends or its id is enqueued again.
    fn check_done_serial(&mut self) -> Option<u64> {
        let state = self.replica.state.read();
        let job = newest_job_with_id(&state, &self.queue, &self.id).map(|view| view.details);
        let (serial, is_done) = job.map_or((None, false), |job| (job.serial, job.state == JobStatus::Done));
        self.listener.cancel_wait(0, self.signal.take());
        if let Some(serial) = serial {
            self.listener.register_wait(
                0,
                *self.signal.insert(WakeupHash::for_job_end(&self.queue, serial)),
            );
        }
        self.listener
            .register_wait(0, WakeupHash::for_enqueue(&self.queue, &self.id));
        serial.filter(|_| is_done)
    }

    pub(crate) async fn changed(&self) {
        self.listener.woken().await;
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Committed>, FetchError> {
        let Some(serial) = self
            .check_done_serial()
            .filter(|serial| Some(*serial) != self.passed)
        else {
            return Ok(None);
        };
        let record = self
            .replica
            .result_as_record(&format!("{RESULTS_PREFIX}{}", self.queue), &self.id)
            .await?;
        self.passed = Some(serial);
        Ok(record)
    }
}

impl Drop for ResultFeed {
    fn drop(&mut self) {
        self.listener.cancel_wait(0, self.signal);
        self.listener
            .cancel_wait(0, Some(WakeupHash::for_enqueue(&self.queue, &self.id)));
    }
}
