//! Computes the totals of all streams, for the account info and the monitoring port.

use serde_json::{Value, json};
use tokio::time::Instant;
use wiber_broker::{
    Session,
    jetstream::API_LEVEL,
    platform::pauses::yield_if_slice_used,
    streams::{LEADER_TIMEOUT, Totals},
};

use super::{Api, ApiResult, unless_deleted};
use crate::nats::jetstream::JetStream;

/// The level of detail that `/jsz` lists.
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

    /// Describes the whole cluster.
    pub(super) fn describe_cluster(&self) -> Value {
        let session = &self.node.session;
        let mut cluster = json!({ "name": "wiber", "leader": session.leader_name().unwrap_or_default() });
        let replicas = session.followers().into_iter().map(|follower| {
            // Report at least 1 ns, because `nats server check` interprets 0 as a replica that has never answered.
            let active_ns = i64::try_from(follower.silent.as_nanos())
                .unwrap_or(i64::MAX)
                .max(1);
            let mut replica =
                json!({ "name": follower.name, "peer": follower.name, "current": follower.is_current, "active": active_ns });
            if !follower.is_reached {
                replica["offline"] = json!(true);
            }
            if follower.lag > 0 {
                replica["lag"] = json!(follower.lag);
            }
            replica
        });
        if replicas.len() > 0 {
            cluster["replicas"] = replicas.collect();
        }
        cluster
    }

    /// Returns the `cluster` field for a stream or a consumer that is configured with `copies` replicas. Lists at most
    /// that many, because tools compare the two numbers. Prefers the replicas that are up to date.
    pub(super) fn describe_replicas(&self, copies: usize) -> Value {
        let mut cluster = self.describe_cluster();
        if let Some(replicas) = cluster.get_mut("replicas").and_then(Value::as_array_mut) {
            replicas.sort_by_key(|replica| replica["current"] != true);
            replicas.truncate(copies.saturating_sub(1));
        }
        if let Some(fields) = cluster.as_object_mut().filter(|_| copies <= 1) {
            fields.remove("replicas");
        }
        cluster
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

    /// Returns the totals for `/jsz`, from this node's local state.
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
        // Leave `cluster_size` out. If that field is present, the autoscaler KEDA searches for each consumer's leader.
        // The search is unnecessary here, because every node has the current figures.
        usage["meta_cluster"] = self.describe_cluster();
        usage
    }

    /// Returns the details of the only account in `/jsz`, or the reason why they are unavailable. A majority must
    /// confirm that this node has caught up with the leader.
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
        // Set these two fields to `u64::MAX`, meaning no limit, because the Prometheus exporter reads them as the
        // account's limits.
        (account["reserved_memory"], account["reserved_storage"]) = (json!(u64::MAX), json!(u64::MAX));
        Ok(account)
    }
}

impl Api<'_> {
    /// Returns the field `cluster` of a stream, or of its consumer. If `copies` is 0, the stream's number of replicas is
    /// used.
    pub(super) fn describe_stream_replicas(&self, stream: &str, copies: usize) -> Value {
        let copies = if copies > 0 {
            copies
        } else {
            self.session.stream_replica_count(stream)
        };
        self.jetstream.describe_replicas(copies)
    }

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

    async fn stream_detail(&self, stream: &str, details: Details, has_configs: bool) -> ApiResult {
        let trimmed = |mut info: Value| {
            if let Some(fields) = info.as_object_mut().filter(|_| !has_configs) {
                fields.remove("config");
            }
            info
        };
        let (mut detail, mut consumers) = (trimmed(self.stream_info(stream).await?), Vec::new());
        (detail["name"], detail["cluster"]) = (json!(stream), self.describe_stream_replicas(stream, 0));
        detail["stream_raft_group"] = json!("wiber");
        if details == Details::Consumers {
            for name in self.streams.open_visible(stream)?.consumer_names()? {
                consumers.extend(unless_deleted(self.consumer_info(stream, &name).await)?.map(trimmed));
                yield_if_slice_used().await;
            }
            detail["consumer_detail"] = consumers.into();
        }
        yield_if_slice_used().await;
        Ok(detail)
    }
}
