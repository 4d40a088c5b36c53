//! Wiber's own remote calls, which clients send with the command `rpc`. Their arguments and results are JSON in both
//! encodings.

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::time::Instant;
use wiber_protocol::chat::{
    calls::{Position, Start},
    conversation::DEFAULT_CONVERSATIONS,
    data::{Data, InvalidData},
    labels::Json,
    portable::{NotPortable, check_portable},
    raw::RawJson,
    requests::{Request, Stored, parse_arguments},
    rooms::DEFAULT_PAGE,
};

use super::Session;
use crate::{
    app_figures::Cause,
    app_port::{
        check::Turn,
        limits::RefusingRateLimit,
        news::Row,
        publication::stored_publication,
        refusal::Refusal,
        rights::GUARDED_CALLS,
        store::SendOptions,
        user::User,
        wire::{Codec, command::Rpc, reply::Publication},
    },
};

const DEFAULT_HISTORY_LIMIT: u64 = 50;
const MAX_TYPING_BYTES: usize = 1 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SendCall {
    channel: String,
    id: String,
    data: RawJson,
    encoding: Option<String>,
    seen: Option<u64>,
    epoch: Option<String>,
    quiet: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadCall {
    channel: String,
    offset: u64,
    epoch: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ListCall {
    after: Option<String>,
    limit: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HistoryCall {
    channel: String,
    before: Option<u64>,
    after: Option<u64>,
    epoch: Option<String>,
    limit: Option<u64>,
}

#[derive(Serialize)]
struct ListResult<'a> {
    conversations: Vec<Row<'a>>,
    next_after: Option<String>,
    unread_total: u64,
}

#[derive(Serialize)]
struct RowResult<'a> {
    conversation: Option<Row<'a>>,
}

#[derive(Serialize)]
struct HistoryResult {
    publications: Vec<Publication>,
    offset: u64,
    epoch: String,
    more: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TypingCall {
    channel: String,
    data: Option<Json>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ParticipantsCall {
    channel: String,
    after: Option<String>,
    limit: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChannelCall {
    channel: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BlockCall {
    user: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DeleteCall {
    channel: String,
    offset: u64,
    epoch: Option<String>,
}

impl Session {
    pub(super) async fn call(&self, user: &User, call: &Rpc, turn: &Turn) -> Result<Vec<u8>, Refusal> {
        let store = &self.port.store;
        let method = call.method.as_str();
        if GUARDED_CALLS.contains(&method) && !user.rights.read().calls.contains(&method) {
            user.try_consume(RefusingRateLimit::Reads)?;
            return Err(Refusal::CALL_NOT_CLAIMED);
        }
        if (method == "messages" || GUARDED_CALLS.contains(&method))
            && let Some(request) = Request::from_json(method, json_of(call))
        {
            let request = request.map_err(|reason| Refusal::bad_request(&reason))?;
            return Box::pin(self.request(user, request, turn)).await;
        }
        let result = match method {
            "send" => self.call_send(user, arguments(call)?, turn).await?,
            "history" => return self.call_history(user, arguments(call)?).await,
            "read" => {
                let ReadCall {
                    channel,
                    offset,
                    epoch,
                } = arguments(call)?;
                let position = Position {
                    offset,
                    epoch: epoch.unwrap_or_default(),
                };
                json!({"read": store.mark_read(user, channel, position).await?})
            }
            "conversations" => {
                let ListCall { after, limit } = arguments(call)?;
                let page = store
                    .conversations(user, after, limit.unwrap_or(DEFAULT_CONVERSATIONS))
                    .await?;
                let result = ListResult {
                    conversations: page
                        .rows
                        .iter()
                        .filter_map(|summary| Row::for_user(summary, user))
                        .collect(),
                    next_after: page.next_after,
                    unread_total: page.unread_total,
                };
                return Ok(serde_json::to_vec(&result).expect("rows have only strings and numbers"));
            }
            "conversation" => {
                let row = store
                    .conversation(user, arguments::<ChannelCall>(call)?.channel)
                    .await?;
                let conversation = row.as_ref().and_then(|row| Row::for_user(row, user));
                return Ok(serde_json::to_vec(&RowResult { conversation })
                    .expect("rows have only strings and numbers"));
            }
            "typing" => {
                let TypingCall { channel, data } = arguments(call)?;
                let bytes = data.as_ref().map_or(0, Json::counted_bytes);
                let data = data.as_ref().map_or("{}", Json::as_str);
                let portable = check_portable(data.as_bytes());
                if portable == Err(NotPortable::KeyTwice) {
                    return Err(InvalidData::KeyTwice.into());
                } else if bytes > MAX_TYPING_BYTES || portable.is_err() {
                    return Err(Refusal::over_limit(
                        Cause::Size,
                        "`data` has at most 1024 bytes and 64 levels",
                    ));
                }
                store.typing(user, self.channel(&channel), data).await?;
                json!({})
            }
            method if GUARDED_CALLS.contains(&method) => Box::pin(self.guarded_call(user, call)).await?,
            _ => {
                return Err(Refusal::not_available(
                    "the calls are send, edit, react, read, conversations, conversation, messages, history, typing, participants, set, leave, block, unblock, blocks, report and delete",
                ));
            }
        };
        Ok(result.to_string().into())
    }

    async fn request(&self, user: &User, request: Request, turn: &Turn) -> Result<Vec<u8>, Refusal> {
        let store = &self.port.store;
        let json = match request {
            Request::Amend(amendment) if amendment.person.is_none() => {
                serde_json::to_vec(&store.amend(user, &amendment, turn).await?)
            }
            Request::Messages(query) if query.caller.is_none() => {
                serde_json::to_vec(&store.messages(user, query).await?)
            }
            Request::Set(setting) if setting.caller.person.is_empty() => {
                serde_json::to_vec(&json!({"changed": store.set(user, setting).await?}))
            }
            Request::Blocks { person, after, limit } if person.is_empty() => {
                serde_json::to_vec(&store.blocks(user, after, limit).await?)
            }
            Request::Report(report) if report.caller.person.is_empty() && report.queue.is_empty() => {
                serde_json::to_vec(&store.report(user, report).await?)
            }
            _ => {
                return Err(Refusal::bad_request(
                    "only the backend can name a `user` or a `queue`",
                ));
            }
        };
        Ok(json.expect("a message has only valid JSON"))
    }

    async fn guarded_call(&self, user: &User, call: &Rpc) -> Result<Value, Refusal> {
        let store = &self.port.store;
        let changed = match call.method.as_str() {
            "participants" => {
                let ParticipantsCall {
                    channel,
                    after,
                    limit,
                } = arguments(call)?;
                return Ok(json!(
                    store
                        .participants(user, channel, after, limit.unwrap_or(DEFAULT_PAGE))
                        .await?
                ));
            }
            "leave" => store.leave(user, arguments::<ChannelCall>(call)?.channel).await?,
            "delete" => {
                let DeleteCall {
                    channel,
                    offset,
                    epoch,
                } = arguments(call)?;
                store.delete(user, channel, offset, epoch).await?
            }
            method => {
                store
                    .block(user, arguments::<BlockCall>(call)?.user, method == "block")
                    .await?
            }
        };
        Ok(json!({"changed": changed}))
    }

    pub(super) async fn send(
        &self,
        user: &User,
        channel: &str,
        options: SendOptions<'_>,
        data: &Data,
        turn: &Turn,
    ) -> Result<Stored, Refusal> {
        let arrived = Instant::now();
        let published = self.port.store.send(user, channel, options, data, turn).await?;
        if !published.duplicate {
            self.port.roster.figures.count_message(arrived);
        }
        Ok(published)
    }

    async fn call_send(&self, user: &User, call: SendCall, turn: &Turn) -> Result<Value, Refusal> {
        let data = Data::from_json(call.data.get(), call.encoding.as_deref())?;
        if call.seen.is_none() && call.epoch.is_some() {
            return Err(Refusal::bad_request("`epoch` goes with `seen`"));
        }
        let options = SendOptions {
            id: Some(&call.id),
            seen: call.seen.map(|offset| Position {
                offset,
                epoch: call.epoch.unwrap_or_default(),
            }),
            is_quiet: call.quiet == Some(true),
        };
        Ok(json!(self.send(user, &call.channel, options, &data, turn).await?))
    }

    async fn call_history(&self, user: &User, call: HistoryCall) -> Result<Vec<u8>, Refusal> {
        let start = match (call.before, call.after) {
            (None, None) => Start::Newest,
            (Some(offset), None) => Start::Before(offset),
            (None, Some(offset)) => Start::After(offset),
            (Some(_), Some(_)) => return Err(Refusal::bad_request("give either `before` or `after`")),
        };
        let (epoch, limit) = (
            call.epoch.unwrap_or_default(),
            call.limit.unwrap_or(DEFAULT_HISTORY_LIMIT),
        );
        let page = self
            .port
            .store
            .history(user, &call.channel, start, &epoch, limit)
            .await?;
        let result = HistoryResult {
            publications: page
                .messages
                .iter()
                .map(|record| stored_publication(Codec::Json, &call.channel, record))
                .collect(),
            offset: page.high_watermark,
            epoch: page.epoch.to_string(),
            more: page.may_have_more,
        };
        Ok(serde_json::to_vec(&result).expect("publications for JSON clients embed only valid JSON"))
    }
}

fn json_of(call: &Rpc) -> &[u8] {
    match &call.data[..] {
        b"" | b"null" => b"{}",
        json => json,
    }
}

fn arguments<T: DeserializeOwned>(call: &Rpc) -> Result<T, Refusal> {
    parse_arguments(json_of(call)).map_err(|reason| Refusal::bad_request(&reason))
}
