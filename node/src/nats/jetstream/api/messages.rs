//! Reads and deletes single messages, and purges streams.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use wiber_broker::rights::{SubjectUse, TopicRight};
use wiber_protocol::{pattern::Pattern, record::Record, stream_op::StreamOp};
use wiber_state::Selector;

use super::{Answered, Api};
use crate::nats::jetstream::{
    config::{self, StreamConfig},
    error::{ApiError, require},
    headers, time_text,
};

#[derive(Default, Deserialize)]
#[serde(default)]
struct GetRequest {
    seq: u64,
    last_by_subj: String,
    next_by_subj: String,
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct DeleteRequest {
    seq: u64,
    filter: String,
    keep: u64,
}

/// Parses the subject in a request, which may be empty.
fn filter(subject: &str, invalid: ApiError) -> Result<Option<Pattern>, ApiError> {
    (!subject.is_empty())
        .then(|| config::pattern(subject).ok_or(invalid))
        .transpose()
}

impl Api<'_> {
    async fn find(&self, stream: &str, request: &GetRequest) -> Result<(u64, Record), ApiError> {
        self.require(TopicRight::Subscribe, stream)?;
        config::refuse_unknown(&request.unknown, (400, 10003))?;
        for subject in [&request.last_by_subj, &request.next_by_subj] {
            if !subject.is_empty() {
                self.require_subjects(SubjectUse::read(stream, Some(subject)))?;
            }
        }
        loop {
            let offset = match (
                request.seq,
                filter(&request.last_by_subj, ApiError::NO_MESSAGE)?,
                filter(&request.next_by_subj, ApiError::NO_MESSAGE)?,
            ) {
                (offset @ 1.., None, None) => self
                    .replica
                    .next_wanted(Selector::of(stream, &[]), offset)
                    .await
                    .filter(|found| *found == offset),
                (0, Some(subject), None) => self.replica.last_wanted(Selector::of(stream, &[subject])).await,
                (from, None, Some(subject)) => {
                    self.replica
                        .next_wanted(Selector::of(stream, &[subject]), from)
                        .await
                }
                _ => return Err(ApiError::BAD_REQUEST),
            };
            let offset = offset.ok_or(ApiError::NO_MESSAGE)?;
            // If the record was deleted after the search, search again.
            if let Some(record) = self.replica.read_offset(stream, offset).await? {
                self.require_subjects(SubjectUse::read(stream, Some(&headers::subject_of(&record))))?;
                return Ok((offset, record));
            }
        }
    }

    pub(super) async fn get_message(&self, stream: &str) -> Answered {
        self.visible(stream)?;
        self.stream_config(stream)?;
        let (offset, record) = self.find(stream, &config::parse(self.body)?).await?;
        let time = time_text(Some(record.corrected_us));
        let mut message = json!({ "subject": headers::subject_of(&record), "seq": offset, "time": time });
        for (name, bytes) in [
            ("hdrs", &headers::of_record(&record, &[])[..]),
            ("data", &record.body),
        ] {
            if !bytes.is_empty() {
                message[name] = json!(BASE64_STANDARD.encode(bytes));
            }
        }
        Ok(json!({ "message": message }))
    }

    /// Returns the size of the headers and the whole message, or else a status. Without a status, the stream does not
    /// answer such requests.
    pub(super) async fn direct_get(
        &self,
        stream: &str,
        subject: &str,
    ) -> Result<(usize, Vec<u8>), Option<String>> {
        let status = |error: ApiError| match error.code {
            404 => Some("404 Message Not Found".to_owned()),
            400 => Some(format!("408 Bad Request - {}", error.description)),
            code => Some(format!("{code} {}", error.description)),
        };
        self.visible(stream).map_err(status)?;
        self.stream_config(stream)
            .ok()
            .filter(|(config, _)| config.allow_direct)
            .ok_or(None)?;
        let mut request: GetRequest = config::parse(self.body).map_err(status)?;
        request.last_by_subj.push_str(subject);
        let (offset, record) = self.find(stream, &request).await.map_err(status)?;
        let mut message = headers::of_record(
            &record,
            &[
                ("Nats-Stream", &stream),
                ("Nats-Subject", &headers::subject_of(&record)),
                ("Nats-Sequence", &offset),
                ("Nats-Time-Stamp", &time_text(Some(record.corrected_us))),
            ],
        );
        let header_bytes = message.len();
        message.extend_from_slice(&record.body);
        Ok((header_bytes, message))
    }

    /// Returns the request and the stream's configuration, if the client may delete messages.
    fn deletion(&self, stream: &str) -> Result<(DeleteRequest, StreamConfig), ApiError> {
        self.require(TopicRight::Manage, stream)?;
        let (config, _) = self.stream_config(stream)?;
        if config.sealed {
            return Err(ApiError::SEALED);
        }
        Ok((config::parse(self.body)?, config))
    }

    pub(super) async fn delete_message(&self, stream: &str) -> Answered {
        let (DeleteRequest { seq: offset, .. }, config) = self.deletion(stream)?;
        require(!config.deny_delete, (500, 10057), "message delete not permitted")?;
        if let Err(limited) = self.require_subjects(SubjectUse::manage(stream, None)) {
            let record = self.replica.read_offset(stream, offset).await?.ok_or(limited)?;
            self.require_subjects(SubjectUse::manage(stream, Some(&headers::subject_of(&record))))?;
        }
        match self.change(stream, StreamOp::DeleteMessage { offset }).await {
            Err(error) if error == ApiError::NO_SEQUENCE => {
                Err(ApiError::new(400, 10043, format!("sequence {offset} not found")))
            }
            deleted => deleted.map(|_| json!({ "success": true })),
        }
    }

    pub(super) async fn purge(&self, stream: &str) -> Answered {
        let (request, config) = self.deletion(stream)?;
        require(!config.deny_purge, (500, 10110), "stream purge not permitted")?;
        require(request.seq == 0 || request.keep == 0, (400, 10003), "bad request")?;
        let subjects = Some(request.filter.as_str()).filter(|filter| !filter.is_empty());
        self.require_subjects(SubjectUse::manage(stream, subjects))?;
        let op = StreamOp::Purge {
            filter: filter(&request.filter, ApiError::BAD_REQUEST)?.filter(|filter| filter.as_str() != ">"),
            before: if request.seq == 0 { u64::MAX } else { request.seq },
            keep: request.keep,
        };
        Ok(json!({ "success": true, "purged": self.change(stream, op).await? }))
    }
}
