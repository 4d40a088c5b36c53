//! The totals of all streams, for the account's description and the monitoring port.

use serde_json::{Value, json};
use tokio::time::Instant;
use wiber_broker::{
    Session,
    platform::pauses::share_thread,
    streams::{LEADER_TIMEOUT, Totals},
};

use super::{Answered, Api, unless_deleted};
use crate::nats::{API_LEVEL, jetstream::JetStream};

/// How much `/jsz` lists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::nats) enum Details {
    Account,
    Streams,
    Consumers,
}

impl JetStream {
    pub(super) fn count_request(&self, is_error: bool) {
        let (total, errors) = &mut *self.requests.lock();
        (*total, *errors) = (*total + 1, *errors + u64::from(is_error));
    }

    /// Returns the field `cluster` of a stream or a consumer.
    pub(super) fn cluster(&self) -> Value {
        json!({ "name": "wiber", "leader": self.node.session.leader_name().unwrap_or_default() })
    }

    fn usage_of(&self, totals: &Totals) -> Value {
        let (total, errors) = *self.requests.lock();
        json!({
            "memory": 0,
            "storage": totals.bytes,
            "reserved_memory": 0,
            "reserved_storage": 0,
            "streams": totals.streams,
            "consumers": totals.consumers,
            "api": { "level": API_LEVEL, "total": total, "errors": errors },
        })
    }

    /// Returns the totals of `/jsz`, as this node knows them.
    pub(in crate::nats) fn usage(&self, session: &Session) -> Value {
        let totals = session.stream_totals();
        let mut usage = self.usage_of(&totals);
        for (name, count) in [
            ("messages", totals.messages),
            ("bytes", totals.bytes),
            ("accounts", 1),
            ("total", 1),
        ] {
            usage[name] = json!(count);
        }
        usage["config"] = json!({ "max_memory": -1, "max_storage": -1, "sync_always": true });
        // With `cluster_size`, KEDA would search for a consumer's leader. Here every node has the current figures.
        usage["meta_cluster"] = self.cluster();
        usage
    }

    /// Returns the only account of `/jsz`, or why not. A majority must confirm that this node is current.
    pub(in crate::nats) async fn account_details(
        &self,
        session: &Session,
        details: Details,
        has_configs: bool,
    ) -> Result<Value, String> {
        let streams = session.streams(Instant::now() + LEADER_TIMEOUT).await;
        let streams = &streams.map_err(|error| error.to_string())?;
        let api = Api {
            jetstream: self,
            session,
            streams,
            body: &[],
        };
        let (mut account, mut listed) = (self.usage_of(&session.stream_totals()), Vec::new());
        for name in streams.names(None).iter().filter(|_| details != Details::Account) {
            let detail = unless_deleted(api.stream_detail(name, details, has_configs).await);
            listed.extend(detail.map_err(|error| error.description)?);
        }
        (account["name"], account["id"], account["stream_detail"]) =
            (json!("$G"), json!("$G"), listed.into());
        Ok(account)
    }
}

impl Api<'_> {
    pub(super) fn account_info(&self) -> Value {
        let totals = self.session.stream_totals();
        let mut info = self.jetstream.usage_of(&totals);
        if let Some(domain) = &self.jetstream.domain {
            info["domain"] = json!(domain);
        }
        info["limits"] = json!({
            "max_memory": -1,
            "max_storage": -1,
            "max_streams": totals.max_streams,
            "max_consumers": totals.max_consumers,
            "max_ack_pending": -1,
            "memory_max_stream_bytes": -1,
            "storage_max_stream_bytes": -1,
            "max_bytes_required": false,
        });
        info
    }

    async fn stream_detail(&self, stream: &str, details: Details, has_configs: bool) -> Answered {
        let trimmed = |mut info: Value| {
            if let Some(fields) = info.as_object_mut().filter(|_| !has_configs) {
                fields.remove("config");
            }
            info
        };
        let (mut detail, mut consumers) = (trimmed(self.stream_info(stream).await?), Vec::new());
        (detail["name"], detail["cluster"]) = (json!(stream), self.jetstream.cluster());
        if details == Details::Consumers {
            for name in self.streams.visible(stream)?.consumer_names()? {
                consumers.extend(unless_deleted(self.consumer_info(stream, &name).await)?.map(trimmed));
                share_thread().await;
            }
            detail["consumer_detail"] = consumers.into();
        }
        share_thread().await;
        Ok(detail)
    }
}
