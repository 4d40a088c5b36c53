//! Answers the requests to `$JS.API.…`. This node catches up with the leader first, so every answer is current.

mod consumers;
mod gets;
mod streams;
mod usage;

use std::sync::Arc;

use serde_json::{Value, json};
use tokio::{
    sync::{OwnedSemaphorePermit, oneshot},
    time::Instant,
};
use wiber_broker::{
    Session, Unavailable,
    jetstream::{API_LEVEL, error::ApiError, times::time_text},
    platform::{pauses::yield_if_slice_used, runtime},
    rights::Forbidden,
    streams::{LEADER_TIMEOUT, Streams},
};

use self::gets::NotSent;
pub(in crate::nats) use self::usage::Details;
use super::{
    JetStream,
    consumer::{PullRequest, WaitingPulls},
};
use crate::nats::VERSION;

/// Maximum size of a request. A larger request is truncated to this size, and is then refused as invalid JSON.
const MAX_REQUEST_BYTES: usize = 64 << 10;
/// Maximum number of attempts for a change that conflicts with other clients' changes of the same stream or consumer.
const MAX_CHANGE_ATTEMPTS: usize = 8;
/// How many items a page of a listing holds, if it lists names or full descriptions.
const NAMES_PER_PAGE: usize = 1_024;
const INFOS_PER_PAGE: usize = 256;

type ApiResult = Result<Value, ApiError>;

/// A client's request.
pub(super) struct ApiCall {
    /// The subject after `$JS.API.`.
    pub name: String,
    reply: String,
    body: Vec<u8>,
    pub received: Instant,
    /// Whether the client asks for a higher API level than Wiber has.
    pub needs_newer: bool,
    memory: Option<OwnedSemaphorePermit>,
    /// Dropped together with the call, which wakes the messages that wait for the call to end. See
    /// [`Self::watch_routing`].
    routing: Option<oneshot::Sender<()>>,
}

/// A request that is being answered.
struct Api<'a> {
    jetstream: &'a JetStream,
    session: &'a Session,
    streams: &'a Streams,
    body: &'a [u8],
}

/// How far the handling of an API request has progressed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CallStage {
    Arrived,
    /// The client's earlier messages are committed.
    InTurn,
    /// The client's earlier messages are committed, and this node has applied everything that was committed when the
    /// call arrived.
    Current,
}

impl ApiCall {
    pub(super) fn new(name: &str, reply: &str, body: &[u8]) -> Self {
        Self {
            name: name.to_owned(),
            reply: reply.to_owned(),
            body: body[..body.len().min(MAX_REQUEST_BYTES)].to_vec(),
            received: Instant::now(),
            needs_newer: false,
            memory: None,
            routing: None,
        }
    }

    /// Reserves the call's size in the input memory budget that all clients share. Waits until there is enough space.
    pub(super) async fn reserve(&mut self, session: &Session) {
        let bytes = self.name.len() + self.reply.len() + self.body.len();
        self.memory = session.input_budget().reserve_for_publishes(bytes).await;
    }

    /// Lets the caller wait for this call to end, if the call can change which stream stores a subject. The returned
    /// receiver completes when the call is dropped.
    pub(super) fn watch_routing(&mut self) -> Option<oneshot::Receiver<()>> {
        let rest = self.name.strip_prefix("STREAM.")?;
        let changes_routes = ["CREATE.", "UPDATE.", "DELETE."]
            .iter()
            .any(|verb| rest.starts_with(verb));
        let (routing, answered) = changes_routes.then(oneshot::channel)?;
        self.routing = Some(routing);
        Some(answered)
    }

    /// Starts or refuses the call if it is a pull (a request for a consumer's next messages). Returns whether it did
    /// either. It does neither if this node does not know the consumer, or cannot decide yet at this `stage`.
    pub(super) fn try_handle_pull(&self, jetstream: &JetStream, session: &Session, stage: CallStage) -> bool {
        let names = self
            .name
            .strip_prefix("CONSUMER.MSG.NEXT.")
            .and_then(|names| names.split_once('.'));
        let Some((stream, name)) = names.filter(|_| !self.needs_newer) else {
            return false;
        };
        let does_not_wait = || PullRequest::parse(&self.body).is_ok_and(|request| request.no_wait);
        let allowed = match session.consumer(stream, name) {
            // Do not refuse a `no_wait` pull yet, but retry once this node has caught up. The pull must be checked
            // against the consumer's current filters, which this node may not know yet.
            Err(Forbidden::Subjects { .. }) if stage != CallStage::Current && does_not_wait() => {
                return false;
            }
            found => found.map_err(|reason| format!("403 {reason}")),
        };
        let pulled = allowed.and_then(|consumer| {
            let Some(consumer) = consumer else {
                return Ok(None);
            };
            let request = PullRequest::parse(&self.body)?;
            // A `no_wait` pull must wait until this node has caught up with the leader. Otherwise it could wrongly
            // report that there are no more messages. If the consumer has unread messages, the pull can start earlier,
            // because committing their delivery makes the node catch up.
            let is_ready = match stage {
                CallStage::Arrived => !request.no_wait,
                CallStage::InTurn => jetstream.node.standing.is_current() && consumer.has_unread(),
                CallStage::Current => true,
            };
            if !is_ready {
                return Ok(None);
            }
            WaitingPulls::pull(
                session,
                &consumer,
                &request,
                &self.reply,
                self.received,
                stage == CallStage::Current,
            )
            .map(Some)
        });
        match pulled {
            Ok(accepted) => accepted.is_some(),
            Err(status) => {
                jetstream.answer_status(&self.reply, &status);
                true
            }
        }
    }

    /// Answers the call. If this node could not catch up with the leader, answers with the reason.
    pub(super) async fn answer(
        &self,
        jetstream: &JetStream,
        session: &Session,
        streams: Result<&Streams, &Unavailable>,
    ) {
        // Update the routes first, because the reply subject may belong to a stream that was just created.
        jetstream.update_routes();
        let api = streams.map(|streams| Api {
            jetstream,
            session,
            streams,
            body: &self.body,
        });
        let stage = if api.is_ok() {
            CallStage::Current
        } else {
            CallStage::Arrived
        };
        let parts: Vec<&str> = self.name.split('.').collect();
        let no_responders = || jetstream.answer_no_responders(&self.reply, &format!("$JS.API.{}", self.name));
        match (&parts[..], api) {
            (["CONSUMER", "MSG", "NEXT", ..] | ["DIRECT", "GET", ..], _) if self.needs_newer => {
                jetstream.answer_status(&self.reply, "412 Required Api Level");
            }
            (["CONSUMER", "MSG", "NEXT", ..], _) if self.try_handle_pull(jetstream, session, stage) => {}
            (["DIRECT", "GET", stream, subject @ ..], Ok(api)) => {
                match api.direct_get(stream, &subject.join("."), &self.reply).await {
                    Ok(()) => {}
                    Err(NotSent::Status(status)) => jetstream.answer_status(&self.reply, &status),
                    Err(NotSent::NoResponders) => no_responders(),
                }
            }
            (["CONSUMER", "MSG", "NEXT", ..] | ["DIRECT", "GET", ..], _) => no_responders(),
            (parts, api) => {
                let answered = match api {
                    _ if self.needs_newer => Err(ApiError::API_LEVEL),
                    Ok(api) => Box::pin(api.dispatch_until_current(parts)).await,
                    Err(reason) => Err(ApiError::unavailable(reason)),
                };
                jetstream.count_request(answered.is_err());
                let kind = response_type_name(parts);
                if kind == "consumer_reset" && answered.as_ref().is_err_and(|error| error.code == 404) {
                    return no_responders();
                }
                let mut answer = answered.unwrap_or_else(|error| match &*kind {
                    "stream_info" => json!({ "error": error, "total": 0, "offset": 0, "limit": 0 }),
                    "consumer_pause" => {
                        json!({ "error": error, "paused": false, "pause_until": time_text(None) })
                    }
                    "consumer_reset" => json!({ "error": error, "reset_seq": 0 }),
                    "consumer_names" | "consumer_list" => {
                        json!({ "error": error, "total": 0, "offset": 0, "limit": 0, "consumers": [] })
                    }
                    "stream_purge" => json!({ "error": error, "purged": 0 }),
                    _ => json!({ "error": error }),
                });
                answer["type"] = json!(format!("io.nats.jetstream.api.v1.{kind}_response"));
                if let Some(text) = encode_answer(answer).await {
                    jetstream.answer(&self.reply, 0, text.as_bytes());
                }
            }
        }
    }
}

/// Encodes an answer as JSON. An answer that lists a stream's subjects or gaps can be long, so it is encoded on another
/// thread. Returns `None` if the node stops meanwhile.
async fn encode_answer(answer: Value) -> Option<String> {
    if ["subjects", "deleted"]
        .iter()
        .all(|list| answer["state"][list].is_null())
    {
        return Some(answer.to_string());
    }
    runtime::blocking(move || answer.to_string()).await.ok()
}

/// Returns the request's name as it appears in the answer's `type` field, such as `stream_create`.
fn response_type_name(parts: &[&str]) -> String {
    let name = match parts {
        ["INFO"] => &["ACCOUNT", "INFO"],
        ["CONSUMER", "DURABLE", ..] => &["CONSUMER", "CREATE"],
        ["STREAM", "MSG", _, ..] => &parts[..3],
        _ => &parts[..parts.len().min(2)],
    };
    name.join("_").to_lowercase()
}

impl Api<'_> {
    async fn dispatch_until_current(&self, parts: &[&str]) -> ApiResult {
        for _ in 1..MAX_CHANGE_ATTEMPTS {
            match self.dispatch(parts).await {
                Err(error) if error == ApiError::OUTDATED => {
                    drop(self.session.streams(Instant::now() + LEADER_TIMEOUT).await?);
                }
                answered => return answered,
            }
        }
        self.dispatch(parts).await
    }

    async fn dispatch(&self, parts: &[&str]) -> ApiResult {
        match *parts {
            ["INFO"] => Ok(self.account_info()),
            ["STREAM", "CREATE", stream] => self.create_stream(stream).await,
            ["STREAM", "UPDATE", stream] => self.update_stream(stream).await,
            ["STREAM", "INFO", stream] => self.stream_details(stream).await,
            ["STREAM", "DELETE", stream] => self.delete_stream(stream).await,
            ["STREAM", "NAMES"] => self.list_streams(false).await,
            ["STREAM", "LIST"] => self.list_streams(true).await,
            ["STREAM", "PURGE", stream] => self.purge(stream).await,
            ["STREAM", "MSG", "GET", stream] => self.get_message(stream).await,
            ["STREAM", "MSG", "DELETE", stream] => self.delete_message(stream).await,
            ["CONSUMER", "CREATE", stream] => self.create_consumer(stream, "", "").await,
            ["CONSUMER", "DURABLE", "CREATE", stream, name] => self.create_consumer(stream, name, "").await,
            ["CONSUMER", "CREATE", stream, name, ref filter @ ..] => {
                self.create_consumer(stream, name, &filter.join(".")).await
            }
            ["CONSUMER", "INFO", stream, name] => self.consumer_info(stream, name).await,
            ["CONSUMER", "DELETE", stream, name] => self.delete_consumer(stream, name).await,
            ["CONSUMER", "PAUSE", stream, name] => self.pause(stream, name).await,
            ["CONSUMER", "RESET", stream, name] => self.reset(stream, name).await,
            ["CONSUMER", "NAMES", stream] => self.list_consumers(stream, false).await,
            ["CONSUMER", "LIST", stream] => self.list_consumers(stream, true).await,
            _ => Err(ApiError::new(
                400,
                10003,
                format!("Wiber does not support $JS.API.{}", parts.join(".")),
            )),
        }
    }

    fn now(&self) -> String {
        time_text(Some(self.session.now_us()))
    }
}

/// Adds metadata to `config`: the server's version, the server's API level, and the API level that `config` requires.
fn with_versions(mut config: Value) -> Value {
    const API_LEVEL_BY_SETTING: [(&str, u64); 5] = [
        ("allow_atomic", 2),
        ("allow_msg_schedules", 2),
        ("allow_msg_ttl", 1),
        ("subject_delete_marker_ttl", 1),
        ("pause_until", 1),
    ];
    let is_set = |value: &Value| !value.is_null() && *value != false && *value != 0;
    let needed = API_LEVEL_BY_SETTING
        .iter()
        .find(|(name, _)| is_set(&config[name]));
    for (key, value) in [
        (
            "_nats.req.level",
            needed.map_or(0, |(_, level)| *level).to_string(),
        ),
        ("_nats.level", API_LEVEL.to_string()),
        ("_nats.ver", VERSION.to_owned()),
    ] {
        config["metadata"][key] = value.into();
    }
    config
}

/// Converts a 404 error to `None`, so that a listing skips a stream or a consumer that was deleted in the meantime.
fn unless_deleted<T>(found: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match found {
        Err(error) if error.code == 404 => Ok(None),
        found => found.map(Some),
    }
}

/// Returns one page of a listing, with the items in the JSON field `key`. With `is_full`, each item is the result of
/// `describe`. Otherwise it is just a name.
async fn page<'a, F: Future<Output = ApiResult>>(
    key: &str,
    names: &'a [Arc<str>],
    offset: usize,
    is_full: bool,
    describe: impl Fn(&'a str) -> F,
) -> ApiResult {
    let (limit, mut items) = (if is_full { INFOS_PER_PAGE } else { NAMES_PER_PAGE }, Vec::new());
    for name in names.iter().skip(offset).take(limit) {
        items.extend(if is_full {
            unless_deleted(describe(name).await)?
        } else {
            Some(json!(**name))
        });
        yield_if_slice_used().await;
    }
    Ok(json!({ "total": names.len(), "offset": offset.min(names.len()), "limit": limit, key: items }))
}
