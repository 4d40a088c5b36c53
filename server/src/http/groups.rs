//! The routes that create, change, move and delete a group, and redrive or drop its dead letters.

use axum::{Json, extract::State};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use wiber_client::{
    Consistency, GroupChanges, GroupConfig, GroupPolicy, GroupSetup, Letters, QUEUE_GROUP, ReadFrom,
    SubscribeStart,
};
use wiber_protocol::{
    group_report::nats_consumer,
    jobs::{REPLAY_WARNING, queue_defaults},
    settings::Retention,
};

use super::{body::JsonBody, clients::change_consumer};
use crate::{
    batch_message::StoredResult,
    messages::CHANGE_TIMEOUT,
    openapi::{Routes, Section},
    request::{ApiError, FromParams, GatewayState, NoParams, Params, PathOf, QueryOf, from_params, settings},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Groups)
        .for_operate("PUT /api/groups/{topic}/{group}", set)
        .summary("put_group", "Create or change a group")
        .details("Changes only the named settings. `null` restores the default. An existing group ignores the start.")
        .errors(&[504, 507])
        .for_operate("PATCH /api/groups/{topic}/{group}", patch)
        .summary("set_group", "Create or change a group")
        .other_way_of("PUT /api/groups/{topic}/{group}")
        .details("Like `PUT`. With nothing but `paused`, it creates no group.")
        .errors(&[504, 507])
        .for_operate("DELETE /api/groups/{topic}/{group}", delete)
        .summary("delete_group", "Delete a group")
        .errors(&[504])
        .for_operate("POST /api/groups/{topic}/{group}/seek", seek)
        .summary("seek_group", "Move a group")
        .errors(&[504])
        .for_operate("POST /api/groups/{topic}/{group}/redrive", redrive)
        .summary("redrive", "Deliver dead letters again")
        .details("Only this group gets them, from attempt 1. Repeating the request is harmless.")
        .errors(&[409, 504])
        .for_operate("POST /api/groups/{topic}/{group}/drop", drop_letters)
        .summary("drop_dead_letters", "Drop dead letters")
        .details("Marks them as handled and frees their parked keys. They stay in their topic.")
        .errors(&[409, 504])
}

pub(super) type GroupPath = PathOf<(String, String)>;

/// Converts a queue's path into a group's path: the queue's name is the topic, and the group is `QUEUE_GROUP`.
pub(super) fn group_of_queue(PathOf(queue): PathOf<String>) -> GroupPath {
    PathOf((queue, QUEUE_GROUP.to_owned()))
}

/// Lets a queue's route reuse the handler of a group's route. Awaits `handler`, and reports a missing group as a
/// missing queue.
pub(super) async fn with_queue_errors<T>(
    handler: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    handler.await.map_err(ApiError::for_queue)
}

/// The answer to a successful change of a group.
#[derive(Serialize, JsonSchema)]
pub(super) struct Changed {
    pub(super) topic: String,
    group: String,
    /// `acked`, `nacked`, `deferred`, `extended`, `rejected`, `moved`, `paused`, `resumed`, `dismissed` or `deleted`.
    pub(super) action: &'static str,
    /// For a seek, the offset that the group delivers next. For an acknowledgement or another reply to delivered
    /// records, the offset of the last of those records.
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    /// After an extension, the time until the new deadline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ack_timeout_ms: Option<u64>,
    /// If the request acknowledged a job together with new messages, the result of storing each message, in the order
    /// of the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) messages: Option<Vec<StoredResult>>,
    /// Set after a seek in a queue. Warns that some guarantees do not hold for the jobs that now run again.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'static str>,
}

impl Changed {
    pub(super) fn new(
        (topic, group): (String, String),
        action: &'static str,
        offset: Option<u64>,
    ) -> Json<Self> {
        Json(Self {
            topic,
            group,
            action,
            offset,
            ack_timeout_ms: None,
            messages: None,
            warning: None,
        })
    }
}

#[derive(JsonSchema)]
struct Settings {
    /// Whether a new group starts with the oldest record. Only one of `start`, `from` and `since` is allowed. If all are
    /// missing, it starts with the next record that is published.
    #[schemars(with = "Option<bool>")]
    start: bool,
    /// The first offset of a new group.
    from: Option<u64>,
    /// The time of the first record of a new group, in Unix seconds.
    #[schemars(with = "Option<f64>")]
    since: Option<i64>,
    #[schemars(flatten, schema_with = "changes_schema")]
    changes: GroupChanges,
    /// The same request fields as in `changes`, but parsed with the defaults of a queue instead of those of a group.
    #[schemars(skip)]
    of_queue: GroupChanges,
}

fn changes_schema(generator: &mut SchemaGenerator) -> Schema {
    settings::schema(GroupChanges::json_schema(generator), GroupPolicy::FIELDS)
}

impl FromParams for Settings {
    const NAMES: &'static [&'static str] = &settings::body_keys::<{ 3 + GroupPolicy::FIELDS.len() }>(
        &["start", "from", "since"],
        GroupPolicy::FIELDS,
    );
    const IS_OPTIONAL: bool = true;

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            start: params.flag("start")?,
            from: params.number("from")?,
            since: params.seconds("since")?,
            changes: (&settings::read(params, GroupPolicy::DEFAULT.all())?).into(),
            of_queue: (&settings::read(params, queue_defaults().all())?).into(),
        })
    }
}

/// Changes a group's settings, and can create the group. A request that only pauses or resumes never creates one.
/// Otherwise a mistyped name would create and pause a new group, while the intended group keeps running.
async fn patch(
    gateway: State<GatewayState>,
    PathOf((topic, group)): GroupPath,
    query: QueryOf<NoParams>,
    JsonBody(mut settings): JsonBody<Settings>,
) -> Result<Json<GroupConfig>, ApiError> {
    let has_start = settings.start || settings.from.is_some() || settings.since.is_some();
    let is_alone = !has_start && settings.changes.values().0.len() == 1;
    if let Some(paused) = settings.changes.paused.take_if(|_| is_alone) {
        let existing = gateway.messages.group(&topic, &group)?;
        if paused {
            existing.pause().await
        } else {
            existing.resume().await
        }?;
        settings.of_queue.paused = None;
    }
    set(gateway, PathOf((topic, group)), query, JsonBody(settings)).await
}

async fn set(
    State(gateway): State<GatewayState>,
    PathOf((topic, group)): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(settings): JsonBody<Settings>,
) -> Result<Json<GroupConfig>, ApiError> {
    let start = match (settings.start, settings.from, settings.since) {
        (false, None, None) => SubscribeStart::New,
        (true, None, None) => SubscribeStart::Beginning,
        (false, Some(offset), None) => SubscribeStart::From(offset),
        (false, None, Some(us)) => SubscribeStart::Since(us),
        _ => {
            return Err(ApiError::invalid(
                "`start`, `from` and `since` exclude each other.",
            ));
        }
    };
    let is_queue = group == QUEUE_GROUP && settings.changes != settings.of_queue && {
        let queue = gateway.messages.running_client()?.find_queue(&topic).await;
        queue?.is_some_and(|queue| queue.retention == Retention::Done)
    };
    let setup = GroupSetup::from(if is_queue {
        settings.of_queue
    } else {
        settings.changes
    })
    .start(start);
    Ok(Json(gateway.messages.group(&topic, &group)?.set(&setup).await?))
}

async fn delete(
    State(gateway): State<GatewayState>,
    PathOf(names): GroupPath,
    _: QueryOf<NoParams>,
) -> Result<Json<Changed>, ApiError> {
    let client = gateway.messages.running_client()?;
    match nats_consumer(&names.1) {
        Some(name) => change_consumer(&gateway, "DELETE", [&names.0, name], String::new()).await?,
        None => client.delete_group(&names.0, &names.1, CHANGE_TIMEOUT).await?,
    }
    Ok(Changed::new(names, "deleted", None))
}

#[derive(JsonSchema)]
struct Seek {
    /// The offset at which the group continues.
    next_offset: Option<u64>,
    /// The time from which the group continues, in Unix seconds. An alternative to `next_offset`.
    #[schemars(with = "Option<f64>")]
    since: Option<i64>,
}

from_params!(Seek {
    next_offset: number(),
    since: seconds(),
});

async fn seek(
    State(gateway): State<GatewayState>,
    PathOf(names): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(seek): JsonBody<Seek>,
) -> Result<Json<Changed>, ApiError> {
    let (messages, (topic, group)) = (&gateway.messages, &names);
    let next_offset = match (seek.next_offset, seek.since) {
        (offset, since)
            if offset.is_some() != since.is_some()
                && let Some(name) = nats_consumer(group) =>
        {
            let page = messages
                .running_client()?
                .read(
                    topic,
                    since.map_or(ReadFrom::Last, ReadFrom::Since),
                    0,
                    Consistency::Strong,
                )
                .await?;
            let offset = offset
                .unwrap_or(page.next_offset)
                .clamp(1, page.high_watermark + 1);
            change_consumer(&gateway, "RESET", [topic, name], format!(r#"{{"seq":{offset}}}"#)).await?;
            offset
        }
        (Some(offset), None) => {
            messages
                .running_client()?
                .seek_group(topic, group, offset, CHANGE_TIMEOUT)
                .await?;
            offset
        }
        (None, Some(us)) => messages.group(topic, group)?.seek_since(us).await?,
        (None, None) => {
            return Err(ApiError::invalid(
                "`next_offset` is missing: it must be a whole number of at least 0. Or give `since`.",
            ));
        }
        _ => return Err(ApiError::invalid("`next_offset` and `since` exclude each other.")),
    };
    let mut moved = Changed::new(names, "moved", Some(next_offset));
    moved.warning = (moved.group == QUEUE_GROUP).then_some(REPLAY_WARNING);
    Ok(moved)
}

#[derive(JsonSchema)]
struct DeadLetters {
    /// 1 to 10,000 offsets of the dead-letter topic. For a NATS consumer without a dead-letter topic, the offsets of the
    /// messages that the consumer gave up on.
    offsets: Option<Vec<u64>>,
    /// Selects all of the group's dead letters that have not been redriven or dropped yet. Use this instead of
    /// `offsets`.
    #[schemars(with = "Option<bool>")]
    all: bool,
}

from_params!(DeadLetters {
    offsets: numbers(),
    all: flag(),
});

impl DeadLetters {
    fn into_letters(self) -> Result<Letters, ApiError> {
        match (self.offsets, self.all) {
            (Some(offsets), false) => Ok(Letters::Offsets(offsets)),
            (None, true) => Ok(Letters::All),
            _ => Err(ApiError::invalid(
                r#"Expected either `offsets`, such as {"offsets":[1,2]}, or {"all":true}."#,
            )),
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct RedriveResult {
    /// The number of dead letters that this request has redriven.
    redriven: u64,
    /// The number of dead letters that were left out, because they come from a deleted topic of the same name.
    #[serde(skip_serializing_if = "Option::is_none")]
    outdated: Option<u64>,
    /// The number of dead jobs that were skipped because another job now has the same unique name.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<u64>,
    /// True if the group has no room for further pending records. Repeat the request later.
    #[serde(skip_serializing_if = "Option::is_none")]
    more: Option<bool>,
}

async fn redrive(
    State(gateway): State<GatewayState>,
    PathOf((topic, group)): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(letters): JsonBody<DeadLetters>,
) -> Result<Json<RedriveResult>, ApiError> {
    let letters = letters.into_letters()?;
    let settled = gateway.messages.group(&topic, &group)?.redrive(letters).await?;
    Ok(Json(RedriveResult {
        redriven: settled.count,
        outdated: Some(settled.outdated).filter(|count| *count > 0),
        skipped: Some(settled.skipped).filter(|count| *count > 0),
        more: settled.is_full.then_some(true),
    }))
}

#[derive(Serialize, JsonSchema)]
struct Dropped {
    /// The number of dead letters that this request has dropped.
    dropped: u64,
}

async fn drop_letters(
    State(gateway): State<GatewayState>,
    PathOf((topic, group)): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(letters): JsonBody<DeadLetters>,
) -> Result<Json<Dropped>, ApiError> {
    let letters = letters.into_letters()?;
    let settled = gateway
        .messages
        .group(&topic, &group)?
        .drop_dead_letters(letters)
        .await?;
    Ok(Json(Dropped {
        dropped: settled.count,
    }))
}
