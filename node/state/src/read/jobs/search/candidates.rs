//! The first pass of a text search. Most jobs do not contain the search text, and building the details of all jobs
//! would dominate the search time. So this pass builds no details. It only reports where each job's data, result and
//! errors are stored.

use wiber_protocol::{job::JobFilter, job_op::NOTES_TOPIC, jobs::RESULTS_PREFIX};

use super::{SearchPosition, SearchStep, arrival_ms};
use crate::{
    State,
    jobs::{Card, Slot, StoredResult},
};

/// What the first pass of a search has learned about one job.
#[derive(Debug, Default)]
pub struct SearchCandidate {
    pub serial: u64,
    /// The job's enqueue time. For a job that was delayed, the end of its delay.
    pub at_ms: Option<i64>,
    /// Whether the job could match even if the search text is not in `records`. Such a job must be loaded in full and
    /// tested.
    pub is_suspect: bool,
    /// The records in which to look for the search text, each as `(index into the topics, offset)`. See
    /// [`SearchCandidate::topics`].
    pub records: Vec<(usize, u64)>,
    /// The total size of `records`.
    pub bytes: u64,
}

impl SearchCandidate {
    /// Returns the names of the topics that a search reads: `[the queue's topic, the topic of notes, results.<queue>]`.
    pub fn topics(queue: &str) -> [String; 3] {
        [
            queue.to_owned(),
            NOTES_TOPIC.to_owned(),
            [RESULTS_PREFIX, queue].concat(),
        ]
    }
}

impl State {
    /// Like [`Self::search_jobs`], but returns every visited job, whether or not it matches. `has_text` returns whether
    /// a string contains the search text.
    pub fn preselect_jobs(
        &self,
        queue: &str,
        filter: &JobFilter,
        range: (SearchPosition, usize),
        mut has_text: impl FnMut(&str) -> bool,
    ) -> SearchStep<SearchCandidate> {
        let Some(number) = self.jobs.register_number(queue) else {
            return (Vec::new(), None);
        };
        let (register, topics) = (
            self.jobs.register(number),
            SearchCandidate::topics(queue).map(|name| self.topics.get(&name)),
        );
        self.visit_jobs(number, filter, range, |slot: Slot, card: Option<Card>| {
            let mut candidate = SearchCandidate {
                serial: card.as_ref().map_or(slot.serial(), |card| card.serial(slot)),
                at_ms: card
                    .as_ref()
                    .map(|card| arrival_ms(card).cast_signed())
                    .filter(|ms| *ms > 0),
                is_suspect: self.may_match(register, slot, card.as_ref(), filter),
                ..SearchCandidate::default()
            };
            // List the job's records, so that the text can be searched without loading the whole job.
            //
            // This does not work for delayed jobs, jobs with a dead letter, or unfinished jobs with errors, because
            // some of their texts are stored elsewhere. They keep `is_suspect` set, so the second pass loads them in
            // full.
            if let Some((offset, card)) = slot.offset().zip(card)
                && candidate.is_suspect
                && filter.find.is_some()
                && !card.id.is_empty()
                && card.letter.is_none()
                && (card.end.is_some() || card.runs.is_empty())
            {
                candidate.is_suspect =
                    has_text(&card.id) || self.jobs.labels.text(card.name).is_some_and(&mut has_text);
                let result = card.end.as_ref().and_then(|end| match end.result {
                    StoredResult::Note(offset) | StoredResult::EmptyNote(offset) => Some((1, offset)),
                    StoredResult::Released(offset) => Some((2, offset)),
                    StoredResult::None | StoredResult::NoRoom => None,
                });
                let errors = card.runs.iter().filter_map(|run| Some((1, run.error?)));
                for (topic, offset) in errors.chain(result).chain([(0_usize, offset)]) {
                    if let Some(bytes) = topics[topic].and_then(|topic| topic.record_size(offset)) {
                        candidate.records.push((topic, offset));
                        candidate.bytes += bytes;
                    }
                }
            }
            Some(candidate)
        })
    }
}
