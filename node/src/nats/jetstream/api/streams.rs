//! Parses and answers the requests for streams.

use serde::Deserialize;
use serde_json::{Map, Value, json};
use wiber_broker::{
    jetstream::{config, error::require, times::time_text},
    streams::{PurgeRequest, StreamInfo},
};

use super::{Api, ApiResult, page, with_versions};

/// Limits the details in one stream description: the number of subjects listed, and the number of sequences that are
/// searched for gaps.
const MAX_DETAIL_ITEMS: usize = 100_000;
/// Maximum size of a page of subjects, in bytes. Clients ask for further pages until they have all subjects.
const SUBJECTS_BYTES: usize = 16 << 20;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct InfoRequest {
    subjects_filter: String,
    deleted_details: bool,
    offset: usize,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ListRequest {
    subject: String,
    offset: usize,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct DeleteRequest {
    seq: u64,
    /// Ignored, because a deleted message is always erased later, when the log is cleaned.
    #[serde(rename = "no_erase")]
    _no_erase: bool,
}

impl Api<'_> {
    pub(super) async fn create_stream(&self, name: &str) -> ApiResult {
        let info = self
            .streams
            .create_stream(name, config::parse(self.body)?)
            .await?;
        let mut answer = self.describe_stream(&info);
        // Always set `did_create`, because `nats-server` sets it even if the stream already existed.
        answer["did_create"] = json!(true);
        Ok(answer)
    }

    pub(super) async fn update_stream(&self, name: &str) -> ApiResult {
        let info = self
            .streams
            .update_stream(name, config::parse(self.body)?)
            .await?;
        Ok(self.describe_stream(&info))
    }

    pub(super) async fn delete_stream(&self, name: &str) -> ApiResult {
        self.streams.delete_stream(name).await?;
        Ok(json!({ "success": true }))
    }

    pub(super) async fn delete_message(&self, name: &str) -> ApiResult {
        require(!config::is_empty(self.body), (400, 10003), "bad request")?;
        let DeleteRequest { seq, .. } = config::parse(self.body)?;
        self.streams.delete_message(name, seq).await?;
        Ok(json!({ "success": true }))
    }

    pub(super) async fn purge(&self, name: &str) -> ApiResult {
        let request: PurgeRequest = config::parse(self.body)?;
        require(request.seq == 0 || request.keep == 0, (400, 10003), "bad request")?;
        let purged = self.streams.purge(name, request).await?;
        Ok(json!({ "success": true, "purged": purged }))
    }

    pub(super) async fn stream_info(&self, name: &str) -> ApiResult {
        Ok(self.describe_stream(&self.streams.open_visible(name)?.info().await?))
    }

    fn describe_stream(&self, info: &StreamInfo) -> Value {
        let StreamInfo {
            messages,
            first,
            last,
            ..
        } = *info;
        let mut state = json!({
            "messages": messages,
            "bytes": info.bytes,
            "first_seq": first.0,
            "first_ts": time_text(first.1),
            "last_seq": last.0,
            "last_ts": time_text(last.1),
            "consumer_count": info.consumers,
        });
        let gaps = if messages > 0 {
            last.0 + 1 - first.0 - messages
        } else {
            0
        };
        for (name, count) in [("num_subjects", info.subjects), ("num_deleted", gaps)] {
            if count > 0 {
                state[name] = json!(count);
            }
        }
        let created = time_text(Some(info.created_us));
        let mut answer = json!({ "config": with_versions(info.config.to_client_json()), "created": created, "state": state, "ts": self.now() });
        if info.is_replicated {
            answer["cluster"] = self.describe_stream_replicas(&info.config.name, 0);
        }
        answer
    }

    pub(super) async fn stream_details(&self, name: &str) -> ApiResult {
        let stream = self.streams.open_visible(name)?;
        let request: InfoRequest = config::parse(self.body)?;
        let mut info = self.stream_info(name).await?;
        let (mut total, mut bytes, mut subjects) = (0, 0, Map::new());
        if let Some(filter) = config::parse_pattern(&request.subjects_filter) {
            let listed = stream.subjects(filter, |subject, messages| {
                if total >= request.offset && subjects.len() < MAX_DETAIL_ITEMS && bytes < SUBJECTS_BYTES {
                    bytes += subject.len();
                    subjects.insert(subject.to_owned(), json!(messages));
                }
                total += 1;
            });
            listed.await?;
        }
        if !subjects.is_empty() {
            info["state"]["subjects"] = subjects.into();
        }
        if request.deleted_details && info["state"]["num_deleted"].is_number() {
            info["state"]["deleted"] = json!(stream.deleted_sequences(MAX_DETAIL_ITEMS));
        }
        info["cluster"] = self.describe_stream_replicas(name, 0);
        info["total"] = json!(total);
        info["offset"] = json!(if total > 0 { request.offset } else { 0 });
        info["limit"] = json!(if total > 0 { MAX_DETAIL_ITEMS } else { 0 });
        Ok(info)
    }

    pub(super) async fn list_streams(&self, is_full: bool) -> ApiResult {
        let ListRequest { subject, offset } = config::parse(self.body)?;
        let names = match config::parse_pattern(&subject) {
            None if !subject.is_empty() => Vec::new(),
            wanted => self.streams.names(wanted.as_ref()),
        };
        page("streams", &names, offset, is_full, |name| self.stream_info(name)).await
    }
}
