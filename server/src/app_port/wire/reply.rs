//! What the gateway sends.

use std::collections::BTreeMap;

use prost::{Message, Oneof};
use serde::{Serialize, Serializer, ser::Error as _};
use wiber_protocol::chat::raw::embed;

/// The answer to the command with this `id`, or a message that the server pushes unasked. An empty reply is a ping.
#[derive(PartialEq, Message, Serialize)]
pub(crate) struct Reply {
    #[prost(uint32, tag = 1)]
    #[serde(skip_serializing_if = "is_zero")]
    pub id: u32,
    #[prost(oneof = "Answer", tags = "2, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15")]
    #[serde(flatten)]
    pub answer: Option<Answer>,
}

impl Reply {
    pub(crate) fn for_command(id: u32, answer: Answer) -> Self {
        Self {
            id,
            answer: Some(answer),
        }
    }

    pub(crate) fn push(channel: &str, event: PushEvent) -> Self {
        Self::for_command(
            0,
            Answer::Push(Push {
                channel: channel.to_owned(),
                event: Some(event),
            }),
        )
    }
}

#[derive(PartialEq, Oneof, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    #[prost(message, tag = 2)]
    Error(Failure),
    #[prost(message, tag = 4)]
    Push(Push),
    #[prost(message, tag = 5)]
    Connect(Connected),
    #[prost(message, tag = 6)]
    Subscribe(Subscribed),
    #[prost(message, tag = 7)]
    Unsubscribe(Empty),
    #[prost(message, tag = 8)]
    Publish(Empty),
    #[prost(message, tag = 9)]
    Presence(Presence),
    #[prost(message, tag = 10)]
    PresenceStats(PresenceStats),
    #[prost(message, tag = 11)]
    History(HistoryPage),
    #[prost(message, tag = 12)]
    Ping(Empty),
    #[prost(message, tag = 13)]
    Rpc(RpcResult),
    #[prost(message, tag = 14)]
    Refresh(Refreshed),
    #[prost(message, tag = 15)]
    SubRefresh(SubRefreshed),
}

#[derive(PartialEq, Message, Serialize)]
pub(crate) struct Push {
    #[prost(string, tag = 2)]
    pub channel: String,
    #[prost(oneof = "PushEvent", tags = "4, 5, 6, 7, 9")]
    #[serde(flatten)]
    pub event: Option<PushEvent>,
}

#[derive(PartialEq, Oneof, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PushEvent {
    #[prost(message, tag = 4)]
    Pub(Publication),
    #[prost(message, tag = 5)]
    Join(JoinOrLeave),
    #[prost(message, tag = 6)]
    Leave(JoinOrLeave),
    #[prost(message, tag = 7)]
    Unsubscribe(Unsubscribed),
    #[prost(message, tag = 9)]
    Subscribe(SubscribedByClaim),
}

#[derive(PartialEq, Message, Serialize)]
pub(crate) struct Failure {
    #[prost(uint32, tag = 1)]
    pub code: u32,
    #[prost(string, tag = 2)]
    pub message: String,
    #[prost(bool, tag = 3)]
    pub temporary: bool,
}

#[derive(PartialEq, Message, Serialize)]
pub(crate) struct Connected {
    #[prost(string, tag = 1)]
    pub client: String,
    #[prost(string, tag = 2)]
    pub version: String,
    #[prost(bool, tag = 3)]
    pub expires: bool,
    #[prost(uint32, tag = 4)]
    pub ttl: u32,
    /// The user's name and limits.
    #[prost(bytes = "vec", tag = 5)]
    #[serde(serialize_with = "raw_json")]
    pub data: Vec<u8>,
    #[prost(btree_map = "string, message", tag = 6)]
    pub subs: BTreeMap<String, Subscribed>,
    /// The seconds between two pings.
    #[prost(uint32, tag = 7)]
    pub ping: u32,
    #[prost(bool, tag = 8)]
    pub pong: bool,
}

#[expect(clippy::struct_excessive_bools, reason = "the protocol has these fields")]
#[derive(PartialEq, Message, Serialize)]
pub(crate) struct Subscribed {
    #[prost(bool, tag = 1)]
    pub expires: bool,
    #[prost(uint32, tag = 2)]
    pub ttl: u32,
    #[prost(bool, tag = 3)]
    pub recoverable: bool,
    #[prost(string, tag = 6)]
    pub epoch: String,
    #[prost(bool, tag = 8)]
    pub recovered: bool,
    /// The position that the SDK saves. Publications follow from the next offset on.
    #[prost(uint64, tag = 9)]
    pub offset: u64,
    #[prost(bool, tag = 10)]
    pub positioned: bool,
    #[prost(bytes = "vec", tag = 11)]
    #[serde(serialize_with = "raw_json", skip_serializing_if = "Vec::is_empty")]
    pub data: Vec<u8>,
    #[prost(bool, tag = 12)]
    pub was_recovering: bool,
}

/// Tells the client of a subscription that the `channels` claim of a refreshed token has added.
#[derive(PartialEq, Message, Serialize)]
pub(crate) struct SubscribedByClaim {
    #[prost(bool, tag = 1)]
    pub recoverable: bool,
    #[prost(string, tag = 4)]
    pub epoch: String,
    #[prost(uint64, tag = 5)]
    pub offset: u64,
    #[prost(bool, tag = 6)]
    pub positioned: bool,
    #[prost(bytes = "vec", tag = 7)]
    #[serde(serialize_with = "raw_json", skip_serializing_if = "Vec::is_empty")]
    pub data: Vec<u8>,
}

impl From<Subscribed> for SubscribedByClaim {
    fn from(answer: Subscribed) -> Self {
        Self {
            recoverable: answer.recoverable,
            epoch: answer.epoch,
            offset: answer.offset,
            positioned: answer.positioned,
            data: answer.data,
        }
    }
}

#[derive(PartialEq, Message, Serialize)]
pub(crate) struct Publication {
    #[prost(bytes = "vec", tag = 4)]
    #[serde(serialize_with = "raw_json", skip_serializing_if = "Vec::is_empty")]
    pub data: Vec<u8>,
    #[prost(message, optional, tag = 5)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub info: Option<ClientInfo>,
    #[prost(uint64, tag = 6)]
    #[serde(skip_serializing_if = "is_zero")]
    pub offset: u64,
    #[prost(btree_map = "string, string", tag = 7)]
    pub tags: BTreeMap<String, String>,
}

#[derive(PartialEq, Message, Serialize)]
pub(crate) struct ClientInfo {
    #[prost(string, tag = 1)]
    pub user: String,
    #[prost(string, tag = 2)]
    pub client: String,
    #[prost(bytes = "vec", tag = 3)]
    #[serde(serialize_with = "raw_json", skip_serializing_if = "Vec::is_empty")]
    pub conn_info: Vec<u8>,
}

#[derive(PartialEq, Message, Serialize)]
pub(crate) struct JoinOrLeave {
    #[prost(message, optional, tag = 1)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub info: Option<ClientInfo>,
}

#[derive(PartialEq, Message, Serialize)]
pub(crate) struct Unsubscribed {
    #[prost(uint32, tag = 2)]
    pub code: u32,
    #[prost(string, tag = 3)]
    pub reason: String,
}

#[derive(PartialEq, Message, Serialize)]
pub(crate) struct Presence {
    #[prost(btree_map = "string, message", tag = 1)]
    pub presence: BTreeMap<String, ClientInfo>,
}

#[derive(PartialEq, Message, Serialize)]
pub(crate) struct PresenceStats {
    #[prost(uint32, tag = 1)]
    pub num_clients: u32,
    #[prost(uint32, tag = 2)]
    pub num_users: u32,
}

#[derive(PartialEq, Message, Serialize)]
pub(crate) struct HistoryPage {
    #[prost(message, repeated, tag = 1)]
    pub publications: Vec<Publication>,
    #[prost(string, tag = 2)]
    pub epoch: String,
    #[prost(uint64, tag = 3)]
    pub offset: u64,
}

#[derive(PartialEq, Message, Serialize)]
pub(crate) struct RpcResult {
    #[prost(bytes = "vec", tag = 1)]
    #[serde(serialize_with = "raw_json", skip_serializing_if = "Vec::is_empty")]
    pub data: Vec<u8>,
}

#[derive(PartialEq, Message, Serialize)]
pub(crate) struct Refreshed {
    #[prost(string, tag = 1)]
    pub client: String,
    #[prost(bool, tag = 3)]
    pub expires: bool,
    #[prost(uint32, tag = 4)]
    pub ttl: u32,
}

#[derive(PartialEq, Message, Serialize)]
pub(crate) struct SubRefreshed {
    #[prost(bool, tag = 1)]
    pub expires: bool,
    #[prost(uint32, tag = 2)]
    pub ttl: u32,
}

#[derive(PartialEq, Message, Serialize)]
pub(crate) struct Empty {}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

/// Embeds the text of a JSON value.
fn raw_json<S: Serializer>(json: &[u8], to: S) -> Result<S::Ok, S::Error> {
    embed(str::from_utf8(json).map_err(S::Error::custom)?, to)
}
