//! Reads the messages of a stream without a consumer.

use serde::Deserialize;
use wiber_protocol::{pattern::Pattern, record::Record};
use wiber_state::Selector;

use super::Stream;
use crate::{
    jetstream::{
        config,
        error::{ApiError, require},
        headers,
        times::Time,
    },
    platform::pauses::yield_if_slice_used,
    rights::TopicRight,
};

/// A batch ends after this many bytes or messages. The end-of-batch reply says how many messages remain.
const MAX_BATCH_BYTES: usize = 16 << 20;
const MAX_BATCH_MESSAGES: usize = 65_536;
/// Maximum number of subjects for `multi_last`. More are refused.
const MAX_MULTI_LAST_SUBJECTS: usize = 1_024;
/// This many messages of a batch are read at once.
const READ_AT_ONCE: usize = 32;

/// Selects the messages to read. The field names are those of the NATS API.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GetRequest {
    seq: u64,
    start_time: Option<Time>,
    pub last_by_subj: String,
    next_by_subj: String,
    multi_last: Vec<String>,
    up_to_seq: u64,
    up_to_time: Option<Time>,
    batch: usize,
    pub max_bytes: usize,
    pub no_hdr: bool,
}

/// The progress of a request that reads a batch of messages.
#[derive(Clone, Copy)]
pub struct Progress {
    /// The number of further messages that the request matches.
    pub remaining: u64,
    /// The sequence of the previous message, or 0.
    pub last: u64,
    /// For `multi_last`: each subject's last message was searched for only up to this sequence.
    pub up_to: Option<u64>,
}

impl GetRequest {
    fn has_start(&self) -> bool {
        self.seq > 0 || self.start_time.is_some()
    }

    fn subjects(&self) -> impl Iterator<Item = &String> {
        let single = [&self.last_by_subj, &self.next_by_subj].into_iter();
        single
            .filter(|subject| !subject.is_empty())
            .chain(&self.multi_last)
    }

    pub fn is_empty(&self) -> bool {
        !self.has_start() && self.subjects().next().is_none()
    }

    pub fn is_batch(&self) -> bool {
        self.batch > 0 || !self.multi_last.is_empty()
    }

    pub fn is_contradictory(&self) -> bool {
        let kinds = [
            self.last_by_subj.is_empty(),
            self.next_by_subj.is_empty(),
            self.multi_last.is_empty(),
        ];
        kinds.iter().filter(|is_empty| !**is_empty).count() > 1
            || (!self.last_by_subj.is_empty() && (self.has_start() || self.batch > 0))
            || (self.seq > 0 && self.start_time.is_some())
            || (self.up_to_seq > 0 && self.up_to_time.is_some())
    }
}

/// Returns `asked`, or `max` if `asked` is 0 or larger than `max`.
fn requested_or_max(asked: usize, max: usize) -> usize {
    if asked == 0 { max } else { asked.min(max) }
}

impl Stream<'_> {
    /// Returns whether the stream answers direct requests for messages, or `None` if the stream does not exist.
    pub fn allows_direct(&self) -> Option<bool> {
        Some(
            self.session
                .broker
                .routes()
                .stream_by_name(self.name)?
                .config
                .allow_direct,
        )
    }

    /// Returns the subject filters and the first offset that `request` selects. Fails unless the user has the right to
    /// read those subjects.
    async fn selection(&self, request: &GetRequest) -> Result<(Vec<Pattern>, u64), ApiError> {
        self.require(TopicRight::Subscribe)?;
        request
            .subjects()
            .try_for_each(|subject| self.require_read(Some(subject)))?;
        let filters: Option<_> = request
            .subjects()
            .map(|subject| config::parse_pattern(subject))
            .collect();
        let from = match &request.start_time {
            Some(time) => self.replica.first_offset_since(self.name, time.us).await?,
            None => request.seq,
        };
        Ok((filters.ok_or(ApiError::NO_MESSAGE)?, from))
    }

    /// Returns one message and its sequence.
    pub async fn get(&self, request: &GetRequest) -> Result<(u64, Record), ApiError> {
        let (filters, from) = self.selection(request).await?;
        let selector = Selector::for_subjects(self.name, &filters);
        let is_exact = filters.is_empty() && request.seq > 0;
        loop {
            let offset = if request.last_by_subj.is_empty() {
                self.replica.next_matching_offset(selector, from).await
            } else {
                self.replica.last_matching_offset(selector).await
            };
            let offset = offset
                .filter(|offset| !is_exact || *offset == from)
                .ok_or(ApiError::NO_MESSAGE)?;
            // If the record was deleted after the search, search again.
            if let Some(record) = self.replica.read_offset(self.name, offset).await? {
                self.require_read(Some(&headers::subject_of(&record)))?;
                return Ok((offset, record));
            }
        }
    }

    /// Reads the batch of messages that `request` selects, and calls `send(sequence, record, progress)` for each
    /// message.
    pub async fn get_batch(
        &self,
        request: &GetRequest,
        mut send: impl FnMut(u64, &Record, Progress),
    ) -> Result<Progress, ApiError> {
        require(
            request.multi_last.len() <= MAX_MULTI_LAST_SUBJECTS,
            (413, 0),
            "Too Many Results",
        )?;
        let (filters, from) = self.selection(request).await?;
        let (selector, most) = (
            Selector::for_subjects(self.name, &filters),
            requested_or_max(request.batch, MAX_BATCH_MESSAGES),
        );
        let (mut offsets, remaining, up_to) = if request.multi_last.is_empty() {
            let offsets = self.next_offsets(selector, from, most).await?;
            (offsets, self.replica.count_matching(selector, from).await.0, None)
        } else {
            let (offsets, up_to) = self.last_offsets(selector, request).await?;
            let count = offsets.len() as u64;
            (offsets, count, Some(up_to))
        };
        offsets.truncate(most);
        let mut at = Progress {
            remaining,
            last: 0,
            up_to,
        };
        let mut room = requested_or_max(request.max_bytes, MAX_BATCH_BYTES);
        for part in offsets.chunks(READ_AT_ONCE) {
            let records = self.replica.read_offsets(self.name, part.to_vec()).await?;
            // Fail a `multi_last` request if a newer message has just replaced one of the selected messages. Otherwise
            // that subject would be missing from the answer.
            require(
                up_to.is_none() || records.len() == part.len(),
                (409, 0),
                "Messages Changed",
            )?;
            at.remaining = at.remaining.saturating_sub((part.len() - records.len()) as u64);
            for (offset, record) in records {
                let subject = headers::subject_of(&record);
                self.require_read(Some(&subject))?;
                at.remaining = at.remaining.saturating_sub(1);
                send(offset, &record, at);
                let bytes = subject.len() + headers::block_of_record(&record, &[]).len() + record.body.len();
                (at.last, room) = (offset, room.saturating_sub(bytes));
                if room == 0 {
                    return Ok(at);
                }
            }
            yield_if_slice_used().await;
        }
        Ok(at)
    }

    async fn next_offsets(
        &self,
        selector: Selector<'_>,
        mut from: u64,
        most: usize,
    ) -> Result<Vec<u64>, ApiError> {
        let mut offsets = Vec::new();
        while offsets.len() < most
            && let Some(offset) = self.replica.next_matching_offset(selector, from).await
        {
            offsets.push(offset);
            from = offset + 1;
            yield_if_slice_used().await;
        }
        Some(offsets)
            .filter(|offsets| !offsets.is_empty())
            .ok_or(ApiError::NO_MESSAGE)
    }

    /// Returns `(offset of each subject's last message, highest offset that was considered)`.
    async fn last_offsets(
        &self,
        selector: Selector<'_>,
        request: &GetRequest,
    ) -> Result<(Vec<u64>, u64), ApiError> {
        let newest = || self.replica.state().topics.high_watermark(self.name);
        let up_to = match (&request.up_to_time, request.up_to_seq) {
            (Some(time), _) => self.replica.first_stored_since(self.name, time.us).await? - 1,
            (None, 0) => newest(),
            (None, seq) => seq,
        };
        let mut offsets = Vec::new();
        let found = self.replica.visit_subjects(selector, |_, versions| {
            let last = versions.within(0..up_to.saturating_add(1)).next_back();
            offsets.extend(last.filter(|_| offsets.len() <= MAX_MULTI_LAST_SUBJECTS));
        });
        found.await;
        require(
            offsets.len() <= MAX_MULTI_LAST_SUBJECTS,
            (413, 0),
            "Too Many Results",
        )?;
        require(!offsets.is_empty() && up_to <= newest(), (404, 0), "No Results")?;
        offsets.retain(|offset| *offset >= request.seq);
        offsets.sort_unstable();
        Ok((offsets, up_to))
    }
}
