//! The routes `/api/topics/{topic}/records` and `/api/topics/{topic}/request`. The first one publishes and reads
//! messages. The second one publishes a message and waits for the reply.

use std::{sync::Arc, time::Duration};

use axum::{Extension, Json, extract::State};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_client::{Consistency, Delay, Publish, PublishOptions, Read, ReadFrom, ReadPage, RecordDetails};
use wiber_protocol::{
    line::{DEFAULT_READ_RECORDS, check_id, check_key},
    pattern::Pattern,
};

use super::{message::Message, trace_context::TraceContext};
use crate::{
    connections::{Connection, Waiting},
    messages::CHANGE_TIMEOUT,
    openapi::{Routes, Section, schemas::MessageId},
    request::{self, ApiError, GatewayState, PathOf, QueryOf, from_params},
};

/// Timeout for a reply if the request has no `timeout_ms`.
const DEFAULT_REPLY_TIMEOUT_MS: u64 = 5_000;
/// Maximum value of `timeout_ms`. The limit exists because a waiting request occupies one of the gateway's connections.
const MAX_REPLY_TIMEOUT_MS: u64 = 60_000;

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Messages)
        .for_publish("POST /api/topics/{topic}/records", publish)
        .summary("publish", "Publish a message")
        .details(
            "The body is the message: any bytes, whatever the content type. An HTTP header \
                     `wiber-header-<key>` becomes a header of the message. The answer 200 means that the \
                     message is on the disks of a majority.",
        )
        .errors(&[409, 504, 507])
        .function(Some("publish_record"))
        .for_publish("GET /api/topics/{topic}/records", read)
        .summary("read_records", "Read records")
        .details("An unknown topic returns no records. A pattern is refused.")
        .errors(&[410])
        .for_publish("POST /api/topics/{topic}/request", request)
        .summary("request_reply", "Ask for a reply")
        .details("Publishes the body as a request, and returns the record that replies.")
        .errors(&[504, 507])
}

#[derive(JsonSchema)]
pub(super) struct PublishQuery {
    /// A message is stored once per id within ten minutes. Without an id, the gateway makes one.
    #[schemars(with = "Option<MessageId>")]
    id: Option<String>,
    /// If set, the message is published only if the newest record of the topic has this offset.
    expect: Option<u64>,
    /// The key of the record: any text of 1 to 256 bytes.
    key: Option<String>,
    /// Makes the record a tombstone: its key has no value afterwards.
    end_key: bool,
    /// If set, the message is published only if the key's value has this offset. 0 stands for no value.
    expect_key: Option<u64>,
    /// The record is deleted after this many milliseconds.
    #[schemars(range(min = 1))]
    ttl_ms: Option<u64>,
    /// The record is delivered after this many milliseconds. Cannot be combined with `at`, `expect` or `expect_key`.
    delay_ms: Option<u64>,
    /// The time of delivery, in microseconds since the Unix epoch.
    #[schemars(with = "Option<f64>", description = "The time of delivery, in Unix seconds.")]
    at: Option<i64>,
}

from_params!(PublishQuery {
    id: checked(check_id),
    expect: number(),
    key: checked(check_key),
    end_key: flag(),
    expect_key: number(),
    ttl_ms: number_in(1..=u64::MAX),
    delay_ms: number(),
    at: seconds(),
});

impl PublishQuery {
    fn options(&self) -> Result<PublishOptions, ApiError> {
        crate::batch_message::check_one_delay(self.delay_ms, self.at)?;
        Ok(PublishOptions {
            key: self.key.clone(),
            ends_key: self.end_key,
            expect_key: self.expect_key,
            ttl_ms: self.ttl_ms,
            delay: self.delay_ms.map(Delay::ForMs).or(self.at.map(Delay::UntilUs)),
        })
    }
}

/// The answer to a successful publish.
#[derive(Serialize, JsonSchema)]
pub(super) struct Published {
    /// The id of the message.
    id: String,
    /// The position of the record in its topic, from 1. `null` for a delayed message.
    offset: Option<u64>,
    /// The Lamport time of the record. `null` for a duplicate.
    logical_time: Option<u64>,
    /// Whether the message was already stored under this id.
    duplicate: bool,
    /// True if the message is stored for later delivery. Missing otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    delayed: bool,
}

impl Published {
    /// `is_new_id` is true if the gateway generated the id. A duplicate is then not reported, because it can only be
    /// the gateway's own retry.
    pub(super) fn new(published: wiber_client::Published, is_new_id: bool) -> Self {
        Self {
            delayed: published.is_delayed(),
            id: published.id,
            offset: published.offset,
            logical_time: published.logical_time,
            duplicate: published.duplicate && !is_new_id,
        }
    }
}

async fn publish(
    State(gateway): State<GatewayState>,
    PathOf(topic): PathOf<String>,
    QueryOf(query): QueryOf<PublishQuery>,
    trace: TraceContext,
    Message { body, headers }: Message,
) -> Result<Json<Published>, ApiError> {
    let options = query.options()?;
    let client = gateway.messages.running_client()?;
    let is_new_id = query.id.is_none();
    // Generate the id here, because the error answer of a failed publish can include it.
    let id = query.id.unwrap_or_else(|| client.make_id());
    let mut publish = Publish::new(topic, body)
        .id(&id)
        .options(options)
        .deadline(CHANGE_TIMEOUT);
    for (key, value) in headers {
        publish = publish.header(key, value);
    }
    if let Some(end) = query.expect {
        publish = publish.expect(end);
    }
    let published = client.send(&trace.add_to(publish)).await;
    let published = published.map_err(|error| request::publish_error(error, &id))?;
    Ok(Json(Published::new(published, is_new_id)))
}

#[derive(JsonSchema)]
pub(super) struct ReadQuery {
    /// How many of the topic's newest records to read. Only one of `last`, `from` and `since` is allowed. If all are
    /// missing, `last` is 50.
    last: Option<u64>,
    /// Reads the newest records below this offset, to page backwards. Cannot be combined with `from`, `since` or `key`.
    before: Option<u64>,
    /// The first offset to read.
    from: Option<u64>,
    /// The time of the first record to read, in microseconds since the Unix epoch.
    #[schemars(
        with = "Option<f64>",
        description = "The time of the first record, in Unix seconds."
    )]
    since: Option<i64>,
    /// Reads only the records of this key, including tombstones. Cannot be combined with `since`.
    key: Option<String>,
    /// Maximum number of records in the answer.
    limit: Option<u64>,
    /// Maximum size of all records in the answer, in bytes. The first record is returned even if it is larger.
    bytes: Option<u64>,
    /// `strong`, the default, needs a majority. `local` reads what one node has.
    consistency: Consistency,
}

from_params!(ReadQuery {
    last: number(),
    before: number(),
    from: number(),
    since: seconds(),
    key: checked(check_key),
    limit: number(),
    bytes: number(),
    consistency: consistency(),
});

impl ReadQuery {
    fn into_read(self, topic: &str) -> Result<Read, ApiError> {
        let limit = self.limit.unwrap_or(u64::MAX);
        let (from, limit) = match (self.last, self.from, self.since) {
            (None, Some(offset), None) => (ReadFrom::Offset(offset), limit),
            (None, None, Some(since)) => (ReadFrom::Since(since), limit),
            (last, None, None) => (ReadFrom::Last, limit.min(last.unwrap_or(DEFAULT_READ_RECORDS))),
            _ => {
                return Err(ApiError::invalid(
                    "`last`, `from` and `since` exclude each other.",
                ));
            }
        };
        let mut read = Read::new(topic, from).limit(limit).consistency(self.consistency);
        if let Some(offset) = self.before {
            if from != ReadFrom::Last || self.key.is_some() {
                return Err(ApiError::invalid("`before` excludes `from`, `since` and `key`."));
            }
            read = read.before(offset);
        }
        if let Some(key) = self.key {
            read = read.key(key);
        }
        if let Some(bytes) = self.bytes {
            read = read.max_bytes(usize::try_from(bytes).unwrap_or(usize::MAX));
        }
        Ok(read)
    }
}

/// A page of the records of one topic.
#[derive(Serialize, JsonSchema)]
pub(super) struct Page {
    /// The records, oldest first.
    records: Vec<RecordDetails>,
    /// The offset of the newest record of the topic.
    high_watermark: u64,
    /// All records below this offset are deleted.
    log_start_offset: u64,
    /// The value of `from` in the request for the next page.
    next_offset: u64,
    consistency: Consistency,
}

async fn read(
    State(gateway): State<GatewayState>,
    PathOf(topic): PathOf<String>,
    QueryOf(query): QueryOf<ReadQuery>,
) -> Result<Json<Page>, ApiError> {
    read_page(&gateway, &topic, &query.into_read(&topic)?).await
}

/// Returns one page of `read`, which reads `topic`.
pub(super) async fn read_page(
    gateway: &GatewayState,
    topic: &str,
    read: &Read,
) -> Result<Json<Page>, ApiError> {
    let is_pattern = Pattern::new(topic).is_ok_and(|pattern| !pattern.is_literal());
    let ReadPage {
        records,
        high_watermark,
        log_start_offset,
        consistency,
        next_offset,
        ..
    } = gateway.messages.running_client()?.read_page(read).await?;
    // The name looks like a pattern. If no topic of exactly this name has ever had a message, assume that the client
    // meant a pattern, and explain the mistake.
    if is_pattern && high_watermark == 0 {
        return Err(ApiError::invalid(
            "This path reads one topic, not a pattern: \
             the WebSocket /live/records/{pattern}?start=true delivers the records of all matching topics.",
        ));
    }
    Ok(Json(Page {
        records,
        high_watermark,
        log_start_offset,
        next_offset,
        consistency,
    }))
}

#[derive(JsonSchema)]
struct RequestQuery {
    /// How long to wait for the reply, in milliseconds. The default is 5,000.
    #[schemars(range(min = 1, max = "MAX_REPLY_TIMEOUT_MS"))]
    timeout_ms: u64,
}

from_params!(RequestQuery {
    timeout_ms: number_in(1..=MAX_REPLY_TIMEOUT_MS).unwrap_or(DEFAULT_REPLY_TIMEOUT_MS),
});

async fn request(
    State(gateway): State<GatewayState>,
    PathOf(topic): PathOf<String>,
    Extension(connection): Extension<Arc<Connection>>,
    QueryOf(RequestQuery { timeout_ms }): QueryOf<RequestQuery>,
    Message { body, headers }: Message,
) -> Result<Json<RecordDetails>, ApiError> {
    if !headers.is_empty() {
        return Err(ApiError::invalid(
            "A request may not have `headers` or `wiber-header-` headers: it only has those that the reply needs.",
        ));
    }
    let client = gateway.messages.running_client()?;
    let _place = connection.acquire_waiting_slot(Waiting::Reply)?;
    let reply = client.request(&topic, body, Duration::from_millis(timeout_ms));
    Ok(Json(reply.await?))
}
