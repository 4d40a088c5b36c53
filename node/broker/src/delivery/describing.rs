//! Completes listed jobs with details from the log: the id, the key, a preview of the body, and a dead letter's error.
//! Also filters the jobs by a search text.

use wiber_protocol::{
    job::{error_cause, error_headline},
    job_op::{HEADER_ERROR_KIND, NOTES_TOPIC, serial_at},
    jobs::{JobList, JobQuery, JobState, LISTED_JOBS, ListedJob, MAX_LISTED_JOBS},
    lanes::lane_of,
    record::Record,
};
use wiber_state::{Committed, Key, Query, Start};

use super::letter;
use crate::{platform::pauses::yield_if_slice_used, read::fetch::FetchError, replica::Replica};

/// A listing stops early after it has read this many bytes of records.
const READ_BYTES: usize = 32 << 20;
const PAGE_BYTES: usize = 1 << 20;
/// The number of full error texts that are read at once. Together they take at most 2 MiB.
const ERRORS_PER_READ: usize = 128;
const PREVIEW_CHARS: usize = 200;

fn limit_of(query: &JobQuery) -> usize {
    usize::try_from(query.limit.unwrap_or(LISTED_JOBS).min(MAX_LISTED_JOBS)).unwrap_or(usize::MAX)
}

fn preview(body: &[u8]) -> String {
    let start = &body[..body.len().min(4 * (PREVIEW_CHARS + 2))];
    let text = start.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    match text.char_indices().nth(PREVIEW_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None if text.len() == body.len() => text.to_owned(),
        None => "(binary)".to_owned(),
    }
}

/// Fills in `job` from its `record`. Returns whether the id, key, error or body contains `find`, or true if `find` is
/// `None`.
fn describe(job: &mut ListedJob, key: &Key, record: Option<&Record>, find: Option<&str>) -> bool {
    if let Some(record) = record {
        (job.key, job.id) = (record.extras().key.clone(), Some(record.id.clone()));
        job.preview = Some(preview(&record.body));
        let terms = record.extras().terms().filter(|_| key.is_queue());
        job.max_deliveries = terms.and_then(|terms| terms.max_deliveries);
        job.at_ms.get_or_insert(record.corrected_us / 1_000);
    }
    find.is_none_or(|text| {
        let (finder, words) = (text.to_ascii_lowercase(), [&job.id, &job.key, &job.error]);
        let has = |bytes: &[u8]| {
            String::from_utf8_lossy(bytes)
                .to_ascii_lowercase()
                .contains(&finder)
        };
        words.into_iter().flatten().any(|word| has(word.as_bytes())) || record.is_some_and(|of| has(&of.body))
    })
}

/// Copies the attempt count and the error from a dead letter into `job`. Returns the original record, rebuilt from the
/// letter.
fn describe_letter(job: &mut ListedJob, dead: Committed, key: &Key) -> Option<Record> {
    let header = |name| letter::header(&dead.record, name);
    job.error = header("dead-error").map(str::to_owned);
    // Show the `dead-reason` header only if it has one of the known values. Any publisher can write arbitrary text into
    // that header, and the reason is shown even to users without permission to read messages.
    let is_known = |reason: &&str| ["ack_timeout", "nack", "reject", "member_left"].contains(reason);
    job.reason = Some(
        header("dead-reason")
            .filter(is_known)
            .unwrap_or("not_acknowledged")
            .to_owned(),
    );
    job.attempt = header("dead-deliveries")
        .and_then(|count| count.parse().ok())
        .unwrap_or(0);
    job.at_ms = Some(dead.record.corrected_us / 1_000);
    // If the original cannot be rebuilt, the job is listed without its id and key.
    Some(letter::restore_original(dead, key).ok()??.record)
}

impl Replica {
    /// Lists jobs by their offsets. Returns `None` if there is no such consumer.
    pub(super) async fn list_jobs_with_details(
        &self,
        key: &Key,
        mut query: JobQuery,
    ) -> Result<Option<JobList>, FetchError> {
        let (limit, find) = (limit_of(&query), query.find.take());
        if let Some(after) = query.after_letter {
            (query.state, query.after) = (Some(JobState::Dead), after);
        }
        if find.is_some() && limit > 0 {
            query.limit = Some(MAX_LISTED_JOBS);
        }
        let Some(mut list) = self.find_jobs(key, query).await else {
            return Ok(None);
        };
        let offsets: Vec<_> = list.jobs.iter().map(|job| job.offset).collect();
        let (mut rest, mut bytes) = (std::mem::take(&mut list.jobs).into_iter(), 0);
        while rest.len() > 0 {
            for original in self
                .load_each(key, &offsets[offsets.len() - rest.len()..], PAGE_BYTES)
                .await?
            {
                let Some(mut job) = rest.next() else { break };
                if bytes >= READ_BYTES || list.jobs.len() == limit {
                    list.next_after = Some(job.offset - 1);
                    return Ok(Some(list));
                }
                // A job that cannot be read is listed without its id and key.
                let mut record = original.ok().flatten().map(|original| original.record);
                if let Some(offset) = job.dead_offset.filter(|_| job.state == JobState::Dead)
                    && let Some(dead) = self.dead_letter(key, offset).await?
                {
                    record = describe_letter(&mut job, dead, key).or(record);
                }
                bytes += record.as_ref().map_or(0, Record::size_bytes);
                if describe(&mut job, key, record.as_ref(), find.as_deref()) {
                    list.jobs.push(job);
                }
            }
            yield_if_slice_used().await;
        }
        Ok(Some(list))
    }

    /// Sets the `cause` of retrying and dead jobs. Reads each job's full error from its *note*, a separate record in
    /// the log. The group's state stores only a shortened error, without the error's kind.
    pub(super) async fn add_causes(&self, queue: &str, jobs: &mut [ListedJob]) -> Result<(), FetchError> {
        for jobs in jobs.chunks_mut(ERRORS_PER_READ) {
            let note_of = |job: &ListedJob| {
                matches!(job.state, JobState::Retrying | JobState::Dead).then_some(())?;
                let view = self.state.read().job_at(queue, serial_at(job.offset), 0)?;
                // Check the id, because the offset alone can point to the wrong job: a dead letter can come from an
                // earlier, deleted topic of the same name.
                view.errors
                    .last()?
                    .filter(|_| job.id.as_ref() == Some(&view.details.id))
            };
            let offsets: Vec<_> = jobs.iter().map(note_of).collect();
            let wanted = offsets.iter().flatten().copied().collect();
            let notes = match self.load_all(NOTES_TOPIC, wanted).await {
                // The failed read has already reported the damage. Return the list without the causes.
                Err(FetchError::Io(_)) => return Ok(()),
                notes => notes?,
            };
            for (job, offset) in jobs.iter_mut().zip(offsets) {
                if let Some(note) = offset.and_then(|offset| notes.get(&offset)) {
                    let kind = letter::header(&note.record, HEADER_ERROR_KIND);
                    let cause = error_headline(&String::from_utf8_lossy(&note.record.body), kind);
                    let guess = error_cause(job.error.as_deref().unwrap_or_default(), None);
                    job.cause = (cause != guess).then_some(cause);
                }
            }
        }
        Ok(())
    }

    async fn dead_letter(&self, key: &Key, offset: u64) -> Result<Option<Committed>, FetchError> {
        let topic = key.dead_topic();
        let query = Query {
            end: offset + 1,
            ..Query::new(&topic, Start::AtLeast(offset))
        };
        match self.query(&query, 1).await {
            // Skip an unreadable letter. The failed read has already reported the damage.
            Err(FetchError::Io(_)) => Ok(None),
            page => Ok(page?.0.pop()),
        }
    }

    /// Lists dead jobs by reading one page of the dead-letter topic, after the offset `after`. Skips the jobs that have
    /// since been retried or dropped.
    pub(super) async fn dead_jobs(
        &self,
        key: &Key,
        after: u64,
        query: &JobQuery,
    ) -> Result<JobList, FetchError> {
        let (mut within, parts) = {
            let state = self.state.read();
            let parts = state
                .consumers
                .get(key)
                .map_or(0, |of| of.definition.settings.lanes);
            (
                after.saturating_add(1)..state.topics.next_offset(&key.dead_topic()),
                parts,
            )
        };
        let (mut list, limit) = (JobList::default(), limit_of(query));
        for (found, dead) in self.read_letters(key, &mut within, None).await? {
            if list.jobs.len() == limit {
                within.start = dead.offset;
                break;
            }
            let mut job = ListedJob::default();
            (job.offset, job.state, job.dead_offset) =
                (found.letter.offset, JobState::Dead, Some(dead.offset));
            let record = describe_letter(&mut job, dead, key);
            if describe(&mut job, key, record.as_ref(), query.find.as_deref())
                && query
                    .lane
                    .as_ref()
                    .is_none_or(|lane| lane == lane_of(job.key.as_deref(), parts))
            {
                list.jobs.push(job);
            }
            yield_if_slice_used().await;
        }
        list.next_after = (!within.is_empty() && limit > 0).then(|| within.start - 1);
        Ok(list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preview_is_cut_between_characters_and_names_other_bytes() {
        assert_eq!(preview("😀".repeat(300).as_bytes()), "😀".repeat(200) + "…");
        assert_eq!(
            [&b""[..], b"a\nb", b"a\xffb"].map(preview),
            ["", "a\nb", "(binary)"]
        );
    }
}
