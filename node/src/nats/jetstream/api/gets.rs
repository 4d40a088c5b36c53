//! Answers requests that read messages without a consumer. A normal get returns one message inside a JSON answer. A
//! direct get sends one or more messages directly to the reply subject.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::json;
use wiber_broker::{
    jetstream::{
        config,
        error::{ApiError, require},
        headers::{self, AddedHeaders},
        times::time_text,
    },
    streams::{GetRequest, Progress},
};
use wiber_protocol::record::Record;

use super::{Api, ApiResult};

/// The reason why a direct get returns no message.
pub(super) enum NotSent {
    /// The stream does not allow direct gets.
    NoResponders,
    Status(String),
}

impl<E: Into<ApiError>> From<E> for NotSent {
    fn from(error: E) -> Self {
        Self::Status(match error.into() {
            error if error == ApiError::NO_MESSAGE => "404 Message Not Found".to_owned(),
            error => format!("{} {}", error.code, error.description),
        })
    }
}

impl Api<'_> {
    pub(super) async fn get_message(&self, stream: &str) -> ApiResult {
        let stream = self.streams.open_visible(stream)?;
        let request: GetRequest = config::parse(self.body)?;
        let is_single = !request.is_batch() && request.max_bytes == 0;
        let is_valid = is_single && !request.is_empty() && !request.is_contradictory();
        require(is_valid, (400, 10003), "bad request")?;
        stream.allows_direct().ok_or(ApiError::NO_STREAM)?;
        let (offset, record) = stream.get(&request).await?;
        let time = time_text(Some(record.corrected_us));
        let mut message = json!({ "subject": headers::subject_of(&record), "seq": offset, "time": time });
        let block = if request.no_hdr {
            Vec::new()
        } else {
            headers::block_of_record(&record, &[])
        };
        for (name, bytes) in [("hdrs", &block[..]), ("data", &record.body)] {
            if !bytes.is_empty() {
                message[name] = json!(BASE64_STANDARD.encode(bytes));
            }
        }
        Ok(json!({ "message": message }))
    }

    /// Sends the messages to `reply`.
    pub(super) async fn direct_get(&self, stream: &str, subject: &str, reply: &str) -> Result<(), NotSent> {
        let stream = self.streams.open_visible(stream)?;
        if stream.allows_direct() != Some(true) {
            return Err(NotSent::NoResponders);
        }
        let mut request: GetRequest =
            config::parse(self.body).or(Err(ApiError::new(408, 0, "Malformed Request")))?;
        let is_twice = !subject.is_empty() && !request.is_empty();
        request.last_by_subj.push_str(subject);
        require(!request.is_empty(), (408, 0), "Empty Request")?;
        require(!is_twice && !request.is_contradictory(), (408, 0), "Bad Request")?;
        let send = |offset, record: &Record, added: AddedHeaders<'_>| {
            let mut message = if request.no_hdr {
                Vec::new()
            } else {
                headers::with_stream_position(record, offset, added)
            };
            let header_bytes = message.len();
            message.extend_from_slice(&record.body);
            self.jetstream.answer(reply, header_bytes, &message);
        };
        if !request.is_batch() {
            let (offset, record) = stream.get(&request).await?;
            send(offset, &record, &[]);
            return Ok(());
        }
        let batch = stream.get_batch(&request, |offset, record, at| {
            send(offset, record, &progress_headers(&at));
        });
        let at = Box::pin(batch).await?;
        let mut end = headers::status_block("204 EOB", &progress_headers(&at));
        if let Some(up_to) = at.up_to {
            end = headers::with_headers(end, &[("Nats-UpTo-Sequence", &up_to)]);
        }
        self.jetstream.answer(reply, end.len(), &end);
        Ok(())
    }
}

fn progress_headers(at: &Progress) -> [(&str, &dyn std::fmt::Display); 2] {
    [
        ("Nats-Num-Pending", &at.remaining),
        ("Nats-Last-Sequence", &at.last),
    ]
}
