//! Loads the parts of a job that are stored only in the log: its data, its result and its errors.
//!
//! Many jobs are read together, in log order, because neighbouring jobs are often in the same log entry.

use std::{collections::BTreeMap, io};

use wiber_protocol::{
    error_kinds,
    job::{
        AttemptOutcome, DEFAULT_KEEP_RESULT_MS, HEADER_JOB_NAME, HEADER_MAX_DELIVERIES, HEADER_RESULT_TTL,
        JobRecord, JobStatus, error_cause, error_headline, text_or_base64,
    },
    job_op::{HEADER_CONTENT_TYPE, HEADER_ERROR_KIND, NOTES_TOPIC, OTHER_CHILDREN},
    jobs::{HEADER_RESULT_ERROR, JobState, ListedJob, RESULTS_PREFIX},
    record::{Origin, Record},
};
use wiber_state::{Committed, DueTime, JobData, JobView, Key, StoredResult};

use super::letter::{self, header};
use crate::{
    read::{
        delayed::read_release_copies,
        fetch::{FetchError, PAGE_BYTES},
    },
    replica::Replica,
};

/// Maximum number of records in one read. This bounds memory: each record may be in a different log entry, and all
/// those entries stay in memory until the read ends.
const MAX_RECORDS_PER_READ: usize = 128;
/// In a list of jobs, long texts are shortened to this many characters.
const PREVIEW_CHARS: usize = 200;

const RESULT_NOT_REQUESTED_TEXT: &str = "the job has not asked for its result to be kept";
const RESULT_NO_SPACE_TEXT: &str = "the topic of the queue's results had no room for it";
const RESULT_UNRECORDED_TEXT: &str =
    "the job is older than log format 5, and its result has gone or was never stored";
const RESULT_DELETED_TEXT: &str = "the result has expired, or was deleted";

/// How much detail about a job a response includes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DetailLevel {
    Whole,
    /// Only the first `PREVIEW_CHARS` characters of each text, for a list of jobs.
    Listed,
    /// Only the job's outcome: how it has ended.
    End,
}

/// A job with its data, result and errors from the log. A record that was deleted just before the read is `None`.
pub(crate) struct LoadedJob {
    pub view: JobView,
    pub data: Option<Record>,
    pub result: Option<Record>,
    /// The error of each attempt, if it has one.
    errors: Vec<Option<Record>>,
}

impl Replica {
    /// Loads the data, results and errors of the jobs in `views` from the log. The caller must limit the total size of
    /// these jobs.
    pub(crate) async fn load_jobs(
        &self,
        queue: &str,
        mut views: Vec<JobView>,
        detail: DetailLevel,
    ) -> Result<Vec<LoadedJob>, FetchError> {
        let (key, results_topic) = (Key::queue(queue), format!("{RESULTS_PREFIX}{queue}"));
        let (mut stored, mut letters, mut delayed, mut notes, mut results) =
            (vec![], vec![], vec![], vec![], vec![]);
        for view in &mut views {
            view.data
                .take_if(|_| detail == DetailLevel::End && !view.details.id.is_empty());
            match view.data {
                Some(JobData::Stored(offset)) => stored.push(offset),
                Some(JobData::Letter(offset)) => letters.push(offset),
                Some(JobData::Delayed(origin)) => delayed.push(origin),
                None => {}
            }
            match view.result {
                StoredResult::Note(offset) | StoredResult::EmptyNote(offset) => notes.push(offset),
                StoredResult::Released(offset) => results.push(offset),
                StoredResult::None | StoredResult::NoRoom => {}
            }
            notes.extend(view.errors.iter().flatten());
            letters.extend(view.letter);
        }
        let (stored, letters) = (
            self.load_all(queue, stored).await?,
            self.load_all(&key.dead_topic(), letters).await?,
        );
        let (notes, results) = (
            self.load_all(NOTES_TOPIC, notes).await?,
            self.load_all(&results_topic, results).await?,
        );
        let delayed = self.load_delayed(delayed).await?;
        let record_at =
            |records: &BTreeMap<u64, Committed>, offset| Some(records.get(&offset)?.record.clone());
        let complete = |mut view: JobView| {
            let data = match view.data {
                Some(JobData::Stored(offset)) => record_at(&stored, offset),
                Some(JobData::Letter(offset)) if let Some(found) = letters.get(&offset) => {
                    letter::restore_original(found.clone(), &key)
                        .map_err(io::Error::other)?
                        .map(|original| original.record)
                }
                Some(JobData::Delayed(origin)) => delayed.get(&origin).cloned(),
                _ => None,
            };
            if let Some(found) = view.letter.and_then(|offset| letters.get(&offset)) {
                view.details.error = header(&found.record, "dead-error").map(str::to_owned);
                view.reason = header(&found.record, "dead-reason").map(str::to_owned);
            }
            self.fill_summary_fields(&mut view, data.as_ref());
            let result = match view.result {
                StoredResult::Note(offset) | StoredResult::EmptyNote(offset) => record_at(&notes, offset),
                // Check that the result's key is the job's id. If the results topic has restarted at offset 1 since the
                // job ended, the offset can now hold another job's result.
                StoredResult::Released(offset) => record_at(&results, offset).filter(|found| {
                    view.details.id.is_empty() || found.extras().key.as_ref() == Some(&view.details.id)
                }),
                StoredResult::None | StoredResult::NoRoom => None,
            };
            let errors = view
                .errors
                .iter()
                .map(|offset| record_at(&notes, (*offset)?))
                .collect();
            Ok(LoadedJob {
                view,
                data,
                result,
                errors,
            })
        };
        views.into_iter().map(complete).collect()
    }

    /// Fills in the job's due time from this node's clocks. Also copies the id, key, name and other short fields from
    /// `data`, the job's message.
    pub(crate) fn fill_summary_fields(&self, view: &mut JobView, data: Option<&Record>) {
        let record = &mut view.details;
        record.due_ms = view.due.map(|due| match due {
            DueTime::ClusterUs(us) => us / 1_000,
            DueTime::ClockMs(ms) => {
                let left_ms = ms.saturating_sub(self.deliveries.clock_ms(self.state.read().clock_ms));
                (self.cluster_clock.moment().corrected_us / 1_000).saturating_add_unsigned(left_ms)
            }
        });
        let Some(data) = data else { return };
        record.id.clone_from(&data.id);
        record.key.clone_from(&data.extras().key);
        record.name = header(data, HEADER_JOB_NAME).map(str::to_owned);
        record.content_type = header(data, HEADER_CONTENT_TYPE).map(str::to_owned);
        record.enqueued_ms.get_or_insert(data.corrected_us / 1_000);
        if let Some(terms) = data.extras().terms() {
            (record.priority, record.max_deliveries) = (
                Some(terms.priority).filter(|priority| *priority != 0),
                terms.max_deliveries,
            );
            record.unique = terms.unique.as_ref().map(|unique| unique.name.clone());
        }
    }

    pub(crate) async fn load_all(
        &self,
        topic: &str,
        mut offsets: Vec<u64>,
    ) -> Result<BTreeMap<u64, Committed>, FetchError> {
        offsets.sort_unstable();
        offsets.dedup();
        let (mut unread, mut found) = (&offsets[..], BTreeMap::new());
        while !unread.is_empty() {
            let page = Box::pin(self.load(
                &Key::group(topic, ""),
                &unread[..unread.len().min(MAX_RECORDS_PER_READ)],
                PAGE_BYTES,
            ))
            .await?;
            unread = &unread[page.len()..];
            for mut committed in page.into_iter().flatten() {
                // Copy the body, because the original slice would keep its whole log entry in memory.
                committed.record.body = committed.record.body.to_vec().into();
                found.insert(committed.offset, committed);
            }
        }
        Ok(found)
    }

    async fn load_delayed(&self, origins: Vec<Origin>) -> Result<BTreeMap<Origin, Record>, FetchError> {
        let mut records = origins.is_empty().then(Vec::new);
        // Retry if log cleaning has moved the records between looking up their positions and reading them.
        while records.is_none() {
            let (first_index, origins) = (
                self.await_complete_state().await?.index.first_index(),
                origins.clone(),
            );
            records =
                Box::pin(self.read_files(first_index, move |reader| read_release_copies(reader, &origins)))
                    .await?;
        }
        Ok(records
            .into_iter()
            .flatten()
            .filter_map(|copy| Some((copy.extras().releases?, copy)))
            .collect())
    }
}

fn preview(bytes: &[u8]) -> Option<String> {
    let text = str::from_utf8(bytes).ok()?;
    Some(match text.char_indices().nth(PREVIEW_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    })
}

/// Returns whether to list a header among the job's custom headers. Hides the headers that are already shown as
/// separate fields. Also hides the result TTL if it is the default.
fn is_producer_header((name, value): &(String, String)) -> bool {
    match name.as_str() {
        HEADER_JOB_NAME | HEADER_MAX_DELIVERIES | HEADER_CONTENT_TYPE => false,
        HEADER_RESULT_TTL => value.parse() != Ok(DEFAULT_KEEP_RESULT_MS),
        _ => true,
    }
}

impl LoadedJob {
    /// Returns `(field name, content)` for each part of the job that a text search covers.
    pub(super) fn searchable_texts(&self) -> impl Iterator<Item = (&'static str, &[u8])> {
        let record = &self.view.details;
        let [data, result] =
            [&self.data, &self.result].map(|found| found.as_ref().map(|found| &found.body[..]));
        let [key, name, unique, error] = [&record.key, &record.name, &record.unique, &record.error]
            .map(|text| text.as_deref().map(str::as_bytes));
        [
            ("data", data),
            ("key", key),
            ("name", name),
            ("unique", unique),
            ("result", result),
            ("error", error),
        ]
        .into_iter()
        .filter_map(|(field, text)| Some((field, text?)))
        .chain(self.errors.iter().flatten().map(|note| ("error", &note.body[..])))
        .chain([("id", record.id.as_bytes())])
    }

    /// Returns the job's kind of error, which the listing uses to group and count failed jobs. Returns `None` unless
    /// the job is retrying or dead.
    pub(super) fn kind_of_error(&self) -> Option<String> {
        let (record, mut listed) = (&self.view.details, ListedJob::default());
        listed.state = record
            .state
            .state()
            .filter(|state| matches!(state, JobState::Retrying | JobState::Dead))?;
        (listed.reason, listed.error) = (self.view.reason.clone(), record.error.clone());
        if let Some(Some(note)) = self.errors.last() {
            let kind = header(note, HEADER_ERROR_KIND);
            listed.cause = Some(error_headline(&String::from_utf8_lossy(&note.body), kind));
            // If the reason is missing, infer it rather than read the dead letter. An error record exists, so a worker
            // has answered, and the reason must be `nack` or `reject`.
            listed
                .reason
                .get_or_insert_with(|| match record.attempts.last().and_then(|last| last.outcome) {
                    Some(AttemptOutcome::Failed) => "nack".to_owned(),
                    _ => "reject".to_owned(),
                });
        }
        Some(error_kinds::kind(&listed))
    }

    /// Returns why a done job's result is missing. Returns `None` if the result is present, or if the handler returned
    /// nothing.
    pub(crate) fn missing_result_reason(&self) -> Option<&str> {
        match (&self.result, self.view.result) {
            _ if self.view.details.state != JobStatus::Done => None,
            (Some(result), _) => header(result, HEADER_RESULT_ERROR),
            // Without an end time, the job has no stored details, so its result is unknown. Report it as not recorded.
            (None, StoredResult::None) if self.view.details.ended_ms.is_none() => {
                Some(RESULT_UNRECORDED_TEXT)
            }
            (None, StoredResult::None) => {
                (self.view.keep_result_ms == 0).then_some(RESULT_NOT_REQUESTED_TEXT)
            }
            (None, StoredResult::NoRoom) => Some(RESULT_NO_SPACE_TEXT),
            (None, _) => Some(RESULT_DELETED_TEXT),
        }
    }

    pub(crate) fn into_details(self, detail: DetailLevel) -> JobRecord {
        let shown = |body: &[u8]| {
            if detail == DetailLevel::Listed {
                (preview(body), None)
            } else {
                text_or_base64(body)
            }
        };
        let missing = self.missing_result_reason().map(str::to_owned);
        let mut record = self.view.details;
        if let Some(data) = self.data.filter(|_| detail != DetailLevel::End) {
            (record.text, record.base64) = shown(&data.body);
            if detail == DetailLevel::Whole {
                record.headers = data.headers.into_iter().filter(is_producer_header).collect();
                record.keeps_no_result = self.view.keep_result_ms == 0;
            }
        }
        if let Some(result) = self.result.filter(|_| missing.is_none()) {
            (record.result, record.result_base64) = shown(&result.body);
            record.result_type = header(&result, HEADER_CONTENT_TYPE).map(str::to_owned);
        }
        record.result_missing = missing;
        for (attempt, note) in record
            .attempts
            .iter_mut()
            .zip(self.errors)
            .filter_map(|(attempt, note)| Some((attempt, note?)))
        {
            record.error = Some(String::from_utf8_lossy(&note.body).into_owned());
            record.error_kind = header(&note, HEADER_ERROR_KIND)
                .filter(|kind| !kind.is_empty())
                .map(str::to_owned);
            attempt.error = record.error.clone().filter(|_| detail == DetailLevel::Whole);
            attempt.error_kind.clone_from(&record.error_kind);
        }
        let unanswered = match record.attempts.last().and_then(|attempt| attempt.outcome) {
            Some(AttemptOutcome::OtherChildren) => Some(OTHER_CHILDREN),
            Some(AttemptOutcome::TimedOut) => Some("the last attempt has timed out"),
            Some(AttemptOutcome::WorkerLost) => {
                Some("the worker of the last attempt has crashed or lost its connection")
            }
            _ => None,
        };
        if unanswered.is_some() || matches!(record.state, JobStatus::Done | JobStatus::Sleeping) {
            (record.error, record.error_kind) = (unanswered.map(str::to_owned), None);
        }
        if let Some(error) = record.error.as_deref().filter(|_| detail == DetailLevel::Listed) {
            record.error = preview(error_cause(error, record.error_kind.as_deref()).as_bytes());
        }
        if detail == DetailLevel::End {
            (record.attempts, record.key, record.progress) = (Vec::new(), None, None);
        }
        record
    }
}
