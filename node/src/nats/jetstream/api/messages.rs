//! Deletes single messages, and purges streams.

use serde::Deserialize;
use serde_json::json;
use wiber_broker::rights::{SubjectUse, TopicRight};
use wiber_protocol::stream_op::StreamOp;

use super::{Answered, Api};
use crate::nats::jetstream::{
    config::{self, StreamConfig},
    error::{ApiError, require},
    headers,
};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct DeleteRequest {
    seq: u64,
    /// Cleaning erases a deleted message later, with or without this.
    #[serde(rename = "no_erase")]
    _no_erase: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PurgeRequest {
    seq: u64,
    filter: String,
    keep: u64,
}

impl Api<'_> {
    /// Returns the stream's configuration, if the client may delete messages.
    fn deletion(&self, stream: &str) -> Result<StreamConfig, ApiError> {
        self.require(TopicRight::Manage, stream)?;
        let (config, _) = self.stream_config(stream)?;
        if config.sealed {
            return Err(ApiError::SEALED);
        }
        Ok(config)
    }

    pub(super) async fn delete_message(&self, stream: &str) -> Answered {
        require(!config::is_empty(self.body), (400, 10003), "bad request")?;
        let DeleteRequest { seq: offset, .. } = config::parse(self.body)?;
        let config = self.deletion(stream)?;
        require(!config.deny_delete, (500, 10057), "message delete not permitted")?;
        if let Err(limited) = self.require_subjects(SubjectUse::manage(stream, None)) {
            let record = self.replica.read_offset(stream, offset).await?.ok_or(limited)?;
            self.require_subjects(SubjectUse::manage(stream, Some(&headers::subject_of(&record))))?;
        }
        match self.change(stream, StreamOp::DeleteMessage { offset }).await {
            Err(error) if error == ApiError::NO_SEQUENCE => Err(match offset {
                0 => ApiError::new(500, 10057, "no message found"),
                _ if offset > self.replica.state().topics.high_watermark(stream) => {
                    ApiError::new(500, 10057, "stream store EOF")
                }
                _ => ApiError::new(400, 10043, format!("sequence {offset} not found")),
            }),
            deleted => deleted.map(|_| json!({ "success": true })),
        }
    }

    pub(super) async fn purge(&self, stream: &str) -> Answered {
        let request: PurgeRequest = config::parse(self.body)?;
        require(request.seq == 0 || request.keep == 0, (400, 10003), "bad request")?;
        let config = self.deletion(stream)?;
        require(!config.deny_purge, (500, 10110), "stream purge not permitted")?;

        let subjects = Some(request.filter.as_str()).filter(|filter| !filter.is_empty());
        self.require_subjects(SubjectUse::manage(stream, subjects))?;
        let op = StreamOp::Purge {
            filter: subjects
                .map(|filter| config::pattern(filter).ok_or(ApiError::BAD_REQUEST))
                .transpose()?
                .filter(|filter| filter.as_str() != ">"),
            before: if request.seq == 0 { u64::MAX } else { request.seq },
            keep: request.keep,
        };
        Ok(json!({ "success": true, "purged": self.change(stream, op).await? }))
    }
}
