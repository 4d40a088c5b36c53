//! Tests loaded jobs against a search filter, and extracts the text around each match.

use wiber_protocol::{
    job::{JobFilter, JobMatch, JobStatus},
    lanes::lane_of,
};

use crate::{delivery::job_details::LoadedJob, read::fetch::Needle};

/// A match is shown with about this many bytes on each side.
const CONTEXT_BYTES: usize = 40;

pub(super) struct Matcher<'a> {
    filter: &'a JobFilter,
    /// The queue's setting `lanes`: how many leading parts of a job's key form the name of its lane.
    lane_parts: u64,
    needle: Option<Needle>,
}

impl<'a> Matcher<'a> {
    pub(super) fn new(filter: &'a JobFilter, lane_parts: u64) -> Self {
        Self {
            filter,
            lane_parts,
            needle: filter.find.as_deref().map(Needle::new),
        }
    }

    pub(super) fn matches(&mut self, job: &LoadedJob) -> bool {
        self.matches_fields(job)
            && self.needle.as_mut().is_none_or(|needle| {
                job.searchable_texts()
                    .any(|(_, text)| needle.find(text).is_some())
            })
    }

    /// Checks all conditions of the filter except its search text.
    pub(super) fn matches_fields(&self, job: &LoadedJob) -> bool {
        let (record, filter) = (&job.view.details, self.filter);
        let last_ms = record
            .ended_ms
            .filter(|_| record.state == JobStatus::Dead)
            .or(record.enqueued_ms);
        // A job whose data is deleted matches no lane. The lane comes from the key, and the key was deleted with the
        // data.
        let is_in_lane =
            |lane: &str| job.data.is_some() && lane_of(record.key.as_deref(), self.lane_parts) == lane;
        // Skip jobs without an id. They date from before log format 5, and their data has been deleted.
        !record.id.is_empty()
            && filter.state.is_none_or(|state| state == record.state)
            && (filter.name.is_none() || filter.name == record.name)
            && (filter.key.is_none() || filter.key == record.key)
            && filter.lane.as_deref().is_none_or(is_in_lane)
            && (filter.kind.is_none() || filter.kind == job.kind_of_error())
            && (filter.unique.is_none() || filter.unique == record.unique)
            && (filter.held_name().is_none() || !record.state.has_ended())
            && filter.since_ms <= record.enqueued_ms.map(i64::cast_unsigned)
            && (filter.until_ms.is_none() || last_ms.map(i64::cast_unsigned) <= filter.until_ms)
    }

    /// Returns the first match of the search text, skipping matches inside a longer number, such as "12" in "3124". If
    /// all matches are inside numbers, returns the first match.
    pub(super) fn best_match(&mut self, job: &LoadedJob) -> Option<JobMatch> {
        let (needle, mut first) = (self.needle.as_mut()?, None);
        for (field, text) in job.searchable_texts() {
            let splits_number = |at: usize| {
                at > 0
                    && text
                        .get(at - 1..=at)
                        .is_some_and(|pair| pair.iter().all(u8::is_ascii_digit))
            };
            for (start, end) in needle.find_all(text) {
                if !splits_number(start) && !splits_number(end) {
                    return Some(excerpt(field, text, start, end));
                }
                first.get_or_insert_with(|| excerpt(field, text, start, end));
            }
        }
        first
    }
}

fn excerpt(field: &str, text: &[u8], start: usize, end: usize) -> JobMatch {
    let (first, last) = (
        start.saturating_sub(CONTEXT_BYTES),
        text.len().min(end + CONTEXT_BYTES),
    );
    let [before, found, after] =
        [first..start, start..end, end..last].map(|part| String::from_utf8_lossy(&text[part]));
    let mark = |is_cut| if is_cut { "…" } else { "" };
    // The slices around the match can begin or end inside a UTF-8 character. That produces replacement characters, so
    // trim them at both ends.
    JobMatch {
        field: field.to_owned(),
        before: [
            mark(first > 0),
            before.trim_start_matches(char::REPLACEMENT_CHARACTER),
        ]
        .concat(),
        text: found.into_owned(),
        after: [
            after.trim_end_matches(char::REPLACEMENT_CHARACTER),
            mark(last < text.len()),
        ]
        .concat(),
    }
}
