//! The WebSocket `/live/records/{pattern}`: delivers the records of one topic, or of all topics that match a pattern.
//! With the parameter `group`, the browser becomes a member of a consumer group ([`super::member`]).

use std::time::Duration;

use axum::{Extension, extract::State, response::Response};
use futures_util::{StreamExt as _, stream};
use schemars::JsonSchema;
use tungstenite::Message;
use wiber_api::{role::UserRole, service::ServiceError};
use wiber_client::{GroupOptions, Subscribe, SubscribeStart};
use wiber_feeds::Encoding;
use wiber_protocol::line::{Keys, LineError, MAX_ORDER_MS, check_group, check_key, check_name};

use super::{
    LiveState, Upgrade,
    frame::Frame,
    heartbeat::Heartbeat,
    json, member,
    resume::{CLUSTER_ID_RULE, Item, Origin, Resumption},
    shared_json,
};
use crate::{
    connections::Waiting,
    messages::Messages,
    request::{ApiError, IsRoutine, PathOf, QueryOf, from_params},
    worker,
};

/// Timeout for listing a topic's groups before a socket joins one. It is short, because the socket must open even while
/// the nodes do not answer.
const LISTING_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(JsonSchema)]
pub(super) struct RecordsQuery {
    /// The first offset to deliver. Only one of `from`, `start`, `since` and `after` is allowed. If all are missing,
    /// delivery starts with the next record that is published.
    from: Option<u64>,
    /// Whether to start with the oldest record.
    start: bool,
    /// The time of the first record to deliver, in microseconds since the Unix epoch.
    #[schemars(
        with = "Option<f64>",
        description = "The time of the first record, in Unix seconds."
    )]
    since: Option<i64>,
    /// Delivery starts with the first record after this Lamport time.
    after: Option<u64>,
    /// When you resume a subscription, set this to the `cluster` from the event `connected`. If the cluster has been
    /// replaced since then, you get the event `ended` and no records.
    cluster: Option<String>,
    /// When you resume a subscription to one topic, set this to the last `log_index` that you received. If the topic's
    /// offsets have restarted since then, you get a notice, and delivery starts at offset 1.
    log_index: Option<u64>,
    /// Sorts the records by publish time. The node holds each record back for up to this many milliseconds, so that
    /// earlier ones can still arrive.
    #[schemars(range(min = 1, max = u64::try_from(MAX_ORDER_MS).unwrap_or(u64::MAX)))]
    order: Option<u64>,
    /// First delivers the current value of each key, and then new records. Needs a single topic. Of the start
    /// parameters, only `from` is allowed; it resumes an earlier subscription.
    table: bool,
    /// Only the records with this key. Needs a single topic.
    key: Option<String>,
    /// Only the records whose keys match this pattern, such as `acme.>`. Needs a single topic.
    keys: Option<String>,
    /// Subscribes as a member of this consumer group.
    group: Option<String>,
    /// Timeout for a member to acknowledge a record, in milliseconds. After the timeout, the group redelivers the
    /// record. This and the next three parameters are allowed only together with `group`.
    ack_timeout: Option<u64>,
    /// After this many delivery attempts, a record becomes a dead letter.
    max_deliveries: Option<u32>,
    /// Maximum number of unacknowledged records that this member holds.
    max_in_flight: Option<u32>,
    /// Maximum number of records that this member receives in all.
    limit: Option<u64>,
    /// With `group`, the name of the worker, which the details of a queue's jobs show.
    worker: Option<String>,
    /// With `worker`, the version of its program.
    worker_version: Option<String>,
    /// With `worker`, the machine on which it runs.
    worker_host: Option<String>,
    /// With `worker`, declares that the worker supports steps: it does not run a step again that an earlier attempt has
    /// stored. Only such a worker can store steps, or receive jobs that have them.
    #[schemars(with = "Option<bool>")]
    steps: bool,
    /// A ticket to use instead of a token, see `POST /api/events/{pattern}/ticket`. Cannot be combined with `group`.
    #[expect(dead_code, reason = "the access control reads it")]
    ticket: Option<String>,
}

from_params!(RecordsQuery {
    from: number(),
    start: flag(),
    since: seconds(),
    after: number(),
    cluster: text_that(CLUSTER_ID_RULE),
    log_index: number(),
    order: number_in(1..=MAX_ORDER_MS.try_into().unwrap_or(u64::MAX)),
    table: flag(),
    key: checked(check_key),
    keys: checked(check_keys),
    group: checked(check_group),
    ack_timeout: number(),
    max_deliveries: count(),
    max_in_flight: count(),
    limit: number(),
    worker: checked(check_name),
    worker_version: checked(check_name),
    worker_host: checked(check_name),
    steps: flag(),
    ticket: checked(check_key),
});

pub(super) fn parse_start(
    from: Option<u64>,
    start: bool,
    since: Option<i64>,
    after: Option<u64>,
) -> Result<SubscribeStart, ApiError> {
    Ok(match (from, start, since, after) {
        (None, false, None, None) => SubscribeStart::New,
        (Some(offset), false, None, None) => SubscribeStart::From(offset),
        (None, true, None, None) => SubscribeStart::Beginning,
        (None, false, Some(since), None) => SubscribeStart::Since(since),
        (None, false, None, Some(logical_time)) => SubscribeStart::After(logical_time),
        _ => {
            let reason = "`from`, `start`, `since` and `after` exclude each other.";
            return Err(ApiError::invalid(reason));
        }
    })
}

pub(crate) fn check_keys(pattern: &str) -> Result<(), LineError> {
    Keys::matching(pattern).map(drop)
}

/// Returns a subscription to `pattern`, limited by the parameters `key` and `keys`.
pub(crate) fn subscription(
    pattern: &str,
    key: Option<&str>,
    keys: Option<&str>,
) -> Result<Subscribe, ApiError> {
    let all = Subscribe::new(pattern);
    match (key, keys) {
        (None, None) => Ok(all),
        (Some(key), None) => Ok(all.key(key)),
        (None, Some(keys)) => Ok(all.keys(keys)),
        (Some(_), Some(_)) => Err(ApiError::invalid("`key` and `keys` exclude each other.")),
    }
}

impl RecordsQuery {
    fn start(&self) -> Result<SubscribeStart, ApiError> {
        parse_start(self.from, self.start, self.since, self.after)
    }

    /// If the group already exists, removes the group settings from this request, so that joining does not change the
    /// existing settings.
    async fn keep_group_settings(&mut self, messages: &Messages, topic: &str) -> Result<(), ApiError> {
        if let Some(group) = &self.group
            && (self.ack_timeout.is_some() || self.max_deliveries.is_some())
        {
            let groups = messages.running_client()?.groups(Some(topic)).await?;
            if groups
                .iter()
                .any(|line| line.topic == topic && line.group == *group)
            {
                (self.ack_timeout, self.max_deliveries) = (None, None);
            }
        }
        Ok(())
    }

    /// Returns true if a join is certain to leave the group's settings as they are. If the request has settings and
    /// listing the groups fails or times out, this is uncertain, so returns false.
    async fn leaves_group_unchanged(&self, messages: &Messages, topic: &str) -> bool {
        if self.ack_timeout.is_none() && self.max_deliveries.is_none() {
            return true;
        }
        let listed = async { messages.running_client().ok()?.groups(Some(topic)).await.ok() };
        let Ok(Some(groups)) = tokio::time::timeout(LISTING_TIMEOUT, listed).await else {
            return false;
        };
        let mut own = groups
            .iter()
            .filter(|line| line.topic == topic && self.group.as_ref() == Some(&line.group));
        own.all(|line| {
            self.ack_timeout.is_none_or(|ms| ms == line.ack_timeout_ms)
                && self
                    .max_deliveries
                    .is_none_or(|count| count == line.max_deliveries)
        })
    }

    /// Returns the group to join and the options for it. Returns `None` if the request names no group.
    fn membership(&self) -> Result<Option<(&str, GroupOptions)>, ApiError> {
        let Some(group) = &self.group else {
            if self.worker.is_some() {
                return Err(ApiError::invalid("`worker` needs a `group`."));
            }
            let counts = self.max_deliveries.or(self.max_in_flight).is_some();
            if counts || self.ack_timeout.or(self.limit).is_some() {
                let reason = "`ack_timeout`, `max_deliveries`, `max_in_flight` and `limit` need a `group`.";
                return Err(ApiError::invalid(reason));
            }
            return Ok(None);
        };
        if self.log_index.is_some() {
            return Err(ApiError::invalid(
                "`group` excludes `log_index`: the group keeps its own position.",
            ));
        }
        if self.order.is_some() {
            return Err(ApiError::invalid("`group` and `order` exclude each other."));
        }
        if self.table {
            return Err(ApiError::invalid("`group` and `table` exclude each other."));
        }
        if self.key.is_some() || self.keys.is_some() {
            let reason =
                "`group` excludes `key` and `keys`: the group's own setting `keys` selects its records.";
            return Err(ApiError::invalid(reason));
        }
        let mut options = GroupOptions::new().start(self.start()?);
        if let Some(timeout_ms) = self.ack_timeout {
            options = options.ack_timeout(Duration::from_millis(timeout_ms));
        }
        if let Some(deliveries) = self.max_deliveries {
            options = options.max_deliveries(deliveries);
        }
        if let Some(records) = self.max_in_flight {
            options = options.max_in_flight(records);
        }
        if let Some(records) = self.limit {
            options = options.limit(records);
        }
        Ok(Some((group, options)))
    }
}

pub(super) async fn open(
    State(LiveState { gateway, sockets }): State<LiveState>,
    PathOf(pattern): PathOf<String>,
    Extension(role): Extension<UserRole>,
    heartbeat: Heartbeat,
    QueryOf(mut query): QueryOf<RecordsQuery>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let (start, messages) = (
        query.start()?,
        gateway.messages.metered(upgrade.connection.clone()),
    );
    let messages = worker::messages_for_worker(
        messages,
        query.worker.clone(),
        query.worker_version.clone(),
        query.worker_host.clone(),
        query.steps,
    )?;
    let (sockets, origin) = (
        heartbeat.apply_to(sockets),
        Origin::new(query.cluster.take(), query.log_index)?,
    );
    let ended = stream::once(async { json(&Frame::cluster_replaced()) });
    if role < UserRole::Operate {
        query.keep_group_settings(&messages, &pattern).await?;
    }
    if let Some((group, options)) = query.membership()? {
        // Check the cluster's id before joining. If the cluster was replaced, joining would create the group in the new
        // cluster.
        if let Some(id) = &origin.cluster {
            let unknown = || ServiceError::Unavailable("No node has named its cluster yet.".to_owned());
            if !messages.is_of_cluster(id).ok_or_else(unknown)? {
                return sockets.accept(upgrade, Waiting::Socket, ended);
            }
        }
        let options = if role < UserRole::Operate {
            options.set_once()
        } else {
            options
        };
        let is_routine =
            role < UserRole::Operate || query.leaves_group_unchanged(&gateway.messages, &pattern).await;
        let (input, frames) = member::frames(
            &messages,
            (&pattern, group),
            options,
            sockets.clone(),
            upgrade.connection.clone(),
        )?;
        let mut response = sockets.open(upgrade, Waiting::Socket, frames.map(Message::Text), Some(input))?;
        response.extensions_mut().insert(IsRoutine(is_routine));
        return Ok(response);
    }
    let mut subscribe = subscription(&pattern, query.key.as_deref(), query.keys.as_deref())?;
    if let Some(hold_ms) = query.order {
        subscribe = subscribe.order(Duration::from_millis(hold_ms));
    }
    if query.table {
        subscribe = subscribe.table();
    }
    let resumption = Resumption {
        messages,
        pattern,
        subscribe,
        start,
        origin,
    };
    let frames = resumption.follow()?.map(|item| match item {
        Item::Record(record) => shared_json(&record, Encoding::Frame, |record| Frame::Record {
            payload: record.clone().into(),
        }),
        Item::Other(frame) => json(&frame),
    });
    sockets.accept(upgrade, Waiting::Socket, frames.chain(ended))
}
