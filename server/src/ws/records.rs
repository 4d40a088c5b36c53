//! The WebSocket `/live/records/{pattern}`: delivers the records of one topic, or of all topics that match a pattern.
//! With the parameter `group`, the browser becomes a member of a consumer group ([`super::member`]).

use std::time::Duration;

use axum::{
    Extension,
    extract::{State, ws::Message},
    response::Response,
};
use futures_util::{StreamExt as _, stream};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_api::role::UserRole;
use wiber_client::{
    Detailed, GroupOptions, RecordDetails, Restart, Subscribe, SubscribeStart, SubscriptionEvent,
};
use wiber_protocol::line::{Keys, LineError, MAX_ORDER_MS, check_group, check_key, check_name};

use super::{LiveState, Upgrade, json, member};
use crate::{
    batch_message::StoredResult,
    connections::Waiting,
    messages::{CLUSTER_REPLACED, Messages},
    request::{ApiError, IsRoutine, PathOf, QueryOf, from_params},
    worker,
};

/// A socket must open also while the nodes do not answer.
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
    /// Sorts the records by publish time. The node holds each record back for up to this many milliseconds, so that
    /// earlier ones can still arrive.
    #[schemars(range(min = 1, max = "MAX_ORDER_MS"))]
    order: Option<u64>,
    /// Begins with the current value of each key of one topic. Its only start is `from`, which resumes.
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
    /// With `group`, the name of the worker in the records of a queue's jobs.
    worker: Option<String>,
    /// With `worker`, the version of its program.
    worker_version: Option<String>,
    /// With `worker`, the machine on which it runs.
    worker_host: Option<String>,
    /// With `worker`, says that the worker skips stored steps. Only then may it write steps, and gets the jobs that have some.
    #[schemars(with = "Option<bool>")]
    steps: bool,
}

from_params!(RecordsQuery {
    from: number(),
    start: flag(),
    since: seconds(),
    after: number(),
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
});

pub(super) fn start_of(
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

pub(super) fn check_keys(pattern: &str) -> Result<(), LineError> {
    Keys::matching(pattern).map(drop)
}

/// Returns a subscription to `pattern`, limited by the parameters `key` and `keys`.
pub(super) fn subscription(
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
        start_of(self.from, self.start, self.since, self.after)
    }

    /// Removes the settings of the group from the request if the group exists, so that joining does not change them.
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

    /// Returns whether joining is known to change no setting of an existing group.
    async fn keeps_group(&self, messages: &Messages, topic: &str) -> bool {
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

/// A frame of a socket that delivers records.
#[derive(Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "snake_case")]
#[schemars(rename = "RecordFrame")]
pub(super) enum Frame {
    /// The gateway is connected to a node. For a single topic, delivery continues at `next_offset`. For a pattern, it
    /// continues after the Lamport time `logical_time`.
    Connected {
        node: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        next_offset: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        logical_time: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        group: Option<String>,
    },
    Record {
        payload: Box<RecordDetails>,
    },
    /// With `table`: the table is complete, and all further records are changes.
    Live,
    /// The browser reads too slowly and is this many records behind. It will still receive all of them.
    Lagging {
        records: u64,
    },
    /// The records from `from` to just before `to` were deleted. For a single topic, both are offsets. For a
    /// pattern, both are Lamport times.
    Skipped {
        from: Option<u64>,
        to: u64,
        /// Present if the topic began at offset 1 again. Then earlier offsets are invalid.
        #[serde(skip_serializing_if = "Option::is_none")]
        detail: Option<String>,
    },
    /// The gateway is connected to no node. It reconnects on its own.
    Disconnected {
        detail: String,
    },
    /// The browser's acknowledgement is stored.
    Acked {
        offset: u64,
        /// The stored results of a finish.
        #[serde(skip_serializing_if = "Option::is_none")]
        messages: Option<Vec<StoredResult>>,
    },
    /// The record's deadline has started again.
    Extended {
        offset: u64,
        ack_timeout_ms: u64,
    },
    /// The record is delivered again after the delay, and this attempt does not count.
    Deferred {
        offset: u64,
    },
    /// The record becomes a dead letter.
    Rejected {
        offset: u64,
    },
    /// The nack was sent to the group, which will redeliver the record.
    Nacked {
        offset: u64,
    },
    /// The member gets no further records, and keeps those that it has.
    Draining,
    /// A command from the browser is invalid or has failed.
    Error {
        detail: String,
        /// As in the errors of the HTTP API, for example `receipt_expired`, or `cancelled` for a cancelled job.
        code: &'static str,
        #[serde(skip_serializing_if = "Option::is_none")]
        offset: Option<u64>,
    },
    /// The consumer group was deleted or cannot be joined, or the cluster was replaced. This is the last frame.
    Ended {
        detail: String,
    },
}

pub(super) async fn open(
    State(LiveState { gateway, sockets }): State<LiveState>,
    PathOf(pattern): PathOf<String>,
    Extension(role): Extension<UserRole>,
    QueryOf(mut query): QueryOf<RecordsQuery>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let (start, messages) = (
        query.start()?,
        gateway.messages.metered(upgrade.connection.clone()),
    );
    let messages = worker::named(
        messages,
        query.worker.clone(),
        query.worker_version.clone(),
        query.worker_host.clone(),
        query.steps,
    )?;
    if role < UserRole::Operate {
        query.keep_group_settings(&messages, &pattern).await?;
    }
    if let Some((group, options)) = query.membership()? {
        let options = if role < UserRole::Operate {
            options.set_once()
        } else {
            options
        };
        let is_routine = role < UserRole::Operate || query.keeps_group(&gateway.messages, &pattern).await;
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
    let mut subscribe = subscription(&pattern, query.key.as_deref(), query.keys.as_deref())?.start(start);
    if let Some(hold_ms) = query.order {
        subscribe = subscribe.order(Duration::from_millis(hold_ms));
    }
    if query.table {
        subscribe = subscribe.table();
    }
    let events = messages.subscribe(&subscribe)?;
    let frames = events.map(frame).chain(stream::iter([Frame::cluster_replaced()]));
    sockets.accept(upgrade, Waiting::Socket, frames.map(|frame| json(&frame)))
}

impl Frame {
    pub(super) fn cluster_replaced() -> Self {
        Self::Ended {
            detail: CLUSTER_REPLACED.to_owned(),
        }
    }
}

pub(super) fn frame((event, restart): (Detailed<SubscriptionEvent>, Option<Restart>)) -> Frame {
    let event = match event {
        Detailed::Record(payload) => return Frame::Record { payload },
        Detailed::Live => return Frame::Live,
        Detailed::Other(event) => event,
    };
    match event {
        SubscriptionEvent::Connected { node, next_offset } => Frame::Connected {
            node,
            next_offset: Some(next_offset),
            logical_time: None,
            group: None,
        },
        SubscriptionEvent::ConnectedAfter { node, logical_time } => Frame::Connected {
            node,
            next_offset: None,
            logical_time: Some(logical_time),
            group: None,
        },
        SubscriptionEvent::Record(_) => unreachable!("`Detailed::Other` contains no record"),
        SubscriptionEvent::Lagging { records } => Frame::Lagging { records },
        SubscriptionEvent::Skipped { from, to } => Frame::Skipped {
            from,
            to,
            detail: restart.map(|restart| restart.to_string()),
        },
        SubscriptionEvent::Disconnected { reason } => Frame::Disconnected { detail: reason },
    }
}
