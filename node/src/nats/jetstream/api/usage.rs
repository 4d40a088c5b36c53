//! The totals of all streams, for the account's description and the monitoring port.

use std::sync::Arc;

use serde_json::{Value, json};
use tokio::time::Instant;
use wiber_broker::{platform::pauses::share_thread, rights::Rights};
use wiber_state::State;

use super::{Answered, Api};
use crate::nats::{
    API_LEVEL,
    jetstream::{JetStream, LEADER_TIMEOUT, error::ApiError},
};

/// How much `/jsz` lists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::nats) enum Details {
    Account,
    Streams,
    Consumers,
}

/// Returns the number of streams that a client sees, and their consumers, messages and bytes.
fn totals(state: &State, rights: &Rights) -> [u64; 4] {
    let names = state
        .streams
        .iter()
        .map(|(name, _)| name)
        .filter(|name| rights.lists(name));
    let streams =
        names.filter_map(|name| Some((state.consumers.count_in(name) as u64, state.topics.get(name)?)));
    streams.fold([0; 4], |[streams, consumers, messages, bytes], (own, topic)| {
        [
            streams + 1,
            consumers + own,
            messages + topic.records(),
            bytes + topic.bytes(),
        ]
    })
}

/// Returns `None` for a stream or a consumer that was deleted during a listing.
pub(super) fn unless_deleted<T>(found: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match found {
        Err(error) if error.code == 404 => Ok(None),
        found => found.map(Some),
    }
}

impl JetStream {
    pub(super) fn count_request(&self, is_error: bool) {
        let (total, errors) = &mut *self.requests.lock();
        (*total, *errors) = (*total + 1, *errors + u64::from(is_error));
    }

    fn usage_of(&self, [streams, consumers, _, bytes]: [u64; 4]) -> Value {
        let (total, errors) = *self.requests.lock();
        json!({
            "memory": 0,
            "storage": bytes,
            "reserved_memory": 0,
            "reserved_storage": 0,
            "streams": streams,
            "consumers": consumers,
            "api": { "level": API_LEVEL, "total": total, "errors": errors },
        })
    }

    /// Returns the totals of `/jsz`, as this node knows them.
    pub(in crate::nats) fn usage(&self) -> Value {
        let replica = self.broker.replica();
        let totals @ [.., messages, bytes] = replica
            .as_ref()
            .map_or([0; 4], |replica| totals(&replica.state(), &Rights::All));
        let mut usage = self.usage_of(totals);
        (
            usage["messages"],
            usage["bytes"],
            usage["accounts"],
            usage["total"],
        ) = (json!(messages), json!(bytes), json!(1), json!(1));
        usage["config"] = json!({ "max_memory": -1, "max_storage": -1, "sync_always": true });
        // With `cluster_size`, KEDA would search for a consumer's leader. Here every node has the current figures.
        usage["meta_cluster"] = json!({ "name": "wiber", "leader": replica.and_then(|replica| replica.leader_name()).unwrap_or_default() });
        usage
    }

    /// Returns the only account of `/jsz`. Fails unless a majority confirms that this node is current.
    pub(in crate::nats) async fn account_details(
        self: &Arc<Self>,
        details: Details,
        has_configs: bool,
    ) -> Result<Value, String> {
        let replica = self
            .broker
            .current(Instant::now() + LEADER_TIMEOUT)
            .await
            .map_err(|error| error.to_string())?;
        let mut account = self.usage_of(totals(&replica.state(), &Rights::All));
        let (api, mut streams) = (
            Api {
                jetstream: self,
                replica,
                body: &[],
                rights: &Rights::All,
            },
            Vec::new(),
        );
        for stream in self.routes().all().filter(|_| details != Details::Account) {
            streams.extend(
                unless_deleted(api.stream_detail(&stream.name, details, has_configs).await)
                    .map_err(|error| error.description)?,
            );
        }
        (account["name"], account["id"], account["stream_detail"]) =
            (json!("$G"), json!("$G"), streams.into());
        Ok(account)
    }
}

impl Api<'_> {
    pub(super) fn account_info(&self) -> Value {
        let state = self.replica.state();
        let mut info = self.jetstream.usage_of(totals(&state, self.rights));
        if let Some(domain) = &self.jetstream.domain {
            info["domain"] = json!(domain);
        }
        info["limits"] = json!({
            "max_memory": -1,
            "max_storage": -1,
            "max_streams": state.max_streams(),
            "max_consumers": state.max_consumers(),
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
        (detail["name"], detail["cluster"]) = (json!(stream), self.cluster());
        if details == Details::Consumers {
            for name in self.consumer_names(stream)? {
                consumers.extend(unless_deleted(self.consumer_info(stream, &name).await)?.map(trimmed));
                share_thread().await;
            }
            detail["consumer_detail"] = consumers.into();
        }
        share_thread().await;
        Ok(detail)
    }
}
