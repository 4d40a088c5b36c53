//! Reads messages without a consumer: one in a JSON answer, or one or several directly.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::Deserialize;
use serde_json::json;
use wiber_broker::{
    platform::pauses::share_thread,
    rights::{SubjectUse, TopicRight},
};
use wiber_protocol::{pattern::Pattern, record::Record};
use wiber_state::Selector;

use super::{Answered, Api};
use crate::nats::jetstream::{
    config,
    error::{ApiError, require},
    headers::{self, Added},
    time_text,
    times::Time,
};

/// A batch ends after this many bytes or messages. Its end says how many messages remain.
const MAX_BATCH_BYTES: usize = 16 << 20;
const MAX_BATCH_MESSAGES: usize = 65_536;
/// Maximum number of subjects for `multi_last`. More are refused.
const MAX_LAST: usize = 1_024;
/// This many messages of a batch are read at once.
const READ_AT_ONCE: usize = 32;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Request {
    seq: u64,
    start_time: Option<Time>,
    last_by_subj: String,
    next_by_subj: String,
    multi_last: Vec<String>,
    up_to_seq: u64,
    up_to_time: Option<Time>,
    batch: usize,
    max_bytes: usize,
    no_hdr: bool,
}

impl Request {
    fn has_start(&self) -> bool {
        self.seq > 0 || self.start_time.is_some()
    }

    fn subjects(&self) -> impl Iterator<Item = &String> {
        [&self.last_by_subj, &self.next_by_subj]
            .into_iter()
            .filter(|subject| !subject.is_empty())
            .chain(&self.multi_last)
    }

    fn is_empty(&self) -> bool {
        !self.has_start() && self.subjects().next().is_none()
    }

    fn is_contradictory(&self) -> bool {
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

    fn most(&self) -> usize {
        if self.batch == 0 {
            MAX_BATCH_MESSAGES
        } else {
            self.batch.min(MAX_BATCH_MESSAGES)
        }
    }
}

impl Api<'_> {
    /// Returns the subjects and the first offset of a request, if the client may read them.
    async fn selection(&self, stream: &str, request: &Request) -> Result<(Vec<Pattern>, u64), ApiError> {
        self.require(TopicRight::Subscribe, stream)?;
        request
            .subjects()
            .try_for_each(|subject| self.require_subjects(SubjectUse::read(stream, Some(subject))))?;
        let filters: Option<_> = request
            .subjects()
            .map(|subject| config::pattern(subject))
            .collect();
        let from = match &request.start_time {
            Some(time) => self.replica.first_since(stream, time.us).await?,
            None => request.seq,
        };
        Ok((filters.ok_or(ApiError::NO_MESSAGE)?, from))
    }

    fn require_record(&self, record: &Record) -> Result<(), ApiError> {
        self.require_subjects(SubjectUse::read(
            &record.topic,
            Some(&headers::subject_of(record)),
        ))
    }

    async fn find(&self, stream: &str, request: &Request) -> Result<(u64, Record), ApiError> {
        let (filters, from) = self.selection(stream, request).await?;
        let (selector, is_exact) = (
            Selector::of(stream, &filters),
            filters.is_empty() && request.seq > 0,
        );
        loop {
            let offset = if request.last_by_subj.is_empty() {
                self.replica.next_wanted(selector, from).await
            } else {
                self.replica.last_wanted(selector).await
            };
            let offset = offset
                .filter(|offset| !is_exact || *offset == from)
                .ok_or(ApiError::NO_MESSAGE)?;
            // If the record was deleted after the search, search again.
            if let Some(record) = self.replica.read_offset(stream, offset).await? {
                return self.require_record(&record).map(|()| (offset, record));
            }
        }
    }

    pub(super) async fn get_message(&self, stream: &str) -> Answered {
        self.visible(stream)?;
        let request: Request = config::parse(self.body)?;
        let is_single = request.batch == 0 && request.max_bytes == 0 && request.multi_last.is_empty();
        require(
            is_single && !request.is_empty() && !request.is_contradictory(),
            (400, 10003),
            "bad request",
        )?;
        self.jetstream.routes().named(stream).ok_or(ApiError::NO_STREAM)?;
        let (offset, record) = self.find(stream, &request).await?;
        let time = time_text(Some(record.corrected_us));
        let mut message = json!({ "subject": headers::subject_of(&record), "seq": offset, "time": time });
        let block = if request.no_hdr {
            Vec::new()
        } else {
            headers::of_record(&record, &[])
        };
        for (name, bytes) in [("hdrs", &block[..]), ("data", &record.body)] {
            if !bytes.is_empty() {
                message[name] = json!(BASE64_STANDARD.encode(bytes));
            }
        }
        Ok(json!({ "message": message }))
    }

    /// Sends the messages to `reply`, or fails with a status. Without a status, the stream does not answer such requests.
    pub(super) async fn direct_get(
        &self,
        stream: &str,
        subject: &str,
        reply: &str,
    ) -> Result<(), Option<String>> {
        let status = |error: ApiError| {
            Some(if error == ApiError::NO_MESSAGE {
                "404 Message Not Found".to_owned()
            } else {
                format!("{} {}", error.code, error.description)
            })
        };
        self.visible(stream).map_err(status)?;
        self.jetstream
            .routes()
            .named(stream)
            .filter(|target| target.config.allow_direct)
            .ok_or(None)?;
        let mut request: Request =
            config::parse(self.body).map_err(|_| "408 Malformed Request".to_owned())?;
        let is_twice = !subject.is_empty() && !request.is_empty();
        request.last_by_subj.push_str(subject);
        if request.is_empty() {
            Err(Some("408 Empty Request".to_owned()))
        } else if is_twice || request.is_contradictory() {
            Err(Some("408 Bad Request".to_owned()))
        } else if request.batch > 0 || !request.multi_last.is_empty() {
            Box::pin(self.get_batch(stream, &request, reply))
                .await
                .map_err(status)
        } else {
            let (offset, record) = self.find(stream, &request).await.map_err(status)?;
            self.send(reply, &request, (offset, &record), &[]);
            Ok(())
        }
    }

    fn send(&self, reply: &str, request: &Request, (offset, record): (u64, &Record), added: Added<'_>) {
        let mut message = if request.no_hdr {
            Vec::new()
        } else {
            headers::with_place(record, offset, added)
        };
        let header_bytes = message.len();
        message.extend_from_slice(&record.body);
        self.jetstream.answer(reply, header_bytes, &message);
    }

    async fn get_batch(&self, stream: &str, request: &Request, reply: &str) -> Result<(), ApiError> {
        require(request.multi_last.len() <= MAX_LAST, (413, 0), "Too Many Results")?;
        let (filters, from) = self.selection(stream, request).await?;
        let selector = Selector::of(stream, &filters);
        let (mut offsets, mut remaining, up_to) = if request.multi_last.is_empty() {
            let offsets = self.next_offsets(selector, from, request.most()).await?;
            (offsets, self.replica.count_wanted(selector, from).await.0, None)
        } else {
            let (offsets, up_to) = self.last_offsets(selector, request).await?;
            let count = offsets.len() as u64;
            (offsets, count, Some(up_to))
        };
        offsets.truncate(request.most());
        let (mut last, mut room) = (
            0,
            Some(request.max_bytes)
                .filter(|bytes| (1..MAX_BATCH_BYTES).contains(bytes))
                .unwrap_or(MAX_BATCH_BYTES),
        );
        'sending: for part in offsets.chunks(READ_AT_ONCE) {
            let records = self.replica.read_offsets(stream, part.to_vec()).await?;
            // A subject whose last message was just replaced would be missing.
            require(
                up_to.is_none() || records.len() == part.len(),
                (409, 0),
                "Messages Changed",
            )?;
            remaining = remaining.saturating_sub((part.len() - records.len()) as u64);
            for (offset, record) in records {
                self.require_record(&record)?;
                remaining = remaining.saturating_sub(1);
                self.send(
                    reply,
                    request,
                    (offset, &record),
                    &[("Nats-Num-Pending", &remaining), ("Nats-Last-Sequence", &last)],
                );
                let bytes = headers::subject_of(&record).len()
                    + headers::of_record(&record, &[]).len()
                    + record.body.len();
                (last, room) = (offset, room.saturating_sub(bytes));
                if room == 0 {
                    break 'sending;
                }
            }
            share_thread().await;
        }
        let mut end = headers::status(
            "204 EOB",
            &[("Nats-Num-Pending", &remaining), ("Nats-Last-Sequence", &last)],
        );
        if let Some(up_to) = up_to {
            end = headers::with(end, &[("Nats-UpTo-Sequence", &up_to)]);
        }
        self.jetstream.answer(reply, end.len(), &end);
        Ok(())
    }

    async fn next_offsets(
        &self,
        selector: Selector<'_>,
        mut from: u64,
        most: usize,
    ) -> Result<Vec<u64>, ApiError> {
        let mut offsets = Vec::new();
        while offsets.len() < most
            && let Some(offset) = self.replica.next_wanted(selector, from).await
        {
            offsets.push(offset);
            from = offset + 1;
            share_thread().await;
        }
        if offsets.is_empty() {
            Err(ApiError::NO_MESSAGE)
        } else {
            Ok(offsets)
        }
    }

    /// Returns the offset of the last message of each subject, and the offset up to which they are the last.
    async fn last_offsets(
        &self,
        selector: Selector<'_>,
        request: &Request,
    ) -> Result<(Vec<u64>, u64), ApiError> {
        let up_to = match (&request.up_to_time, request.up_to_seq) {
            (Some(time), _) => self.replica.first_stored_since(selector.stream, time.us).await? - 1,
            (None, 0) => self.replica.state().topics.high_watermark(selector.stream),
            (None, seq) => seq,
        };
        let mut offsets = Vec::new();
        let found = self.replica.visit_subjects(selector, |_, versions| {
            offsets.extend(
                versions
                    .within(0..up_to.saturating_add(1))
                    .next_back()
                    .filter(|_| offsets.len() <= MAX_LAST),
            );
        });
        found.await;
        require(offsets.len() <= MAX_LAST, (413, 0), "Too Many Results")?;
        require(
            !offsets.is_empty() && up_to <= self.replica.state().topics.high_watermark(selector.stream),
            (404, 0),
            "No Results",
        )?;
        offsets.retain(|offset| *offset >= request.seq);
        offsets.sort_unstable();
        Ok((offsets, up_to))
    }
}
