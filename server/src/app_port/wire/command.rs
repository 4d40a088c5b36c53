//! The commands that a client sends. The types omit the fields that the gateway does not need, and both parsers skip
//! those fields.

use std::collections::BTreeMap;

use prost::Message;
use serde::{Deserialize, Deserializer};
use wiber_protocol::chat::raw::RawJson;

/// A command with an id and one request. A client answers a ping with an empty command, without id or request.
#[derive(PartialEq, Message, Deserialize)]
#[serde(default)]
pub(crate) struct Command {
    #[prost(uint32, tag = 1)]
    pub id: u32,
    #[prost(message, optional, tag = 4)]
    pub connect: Option<Connect>,
    #[prost(message, optional, tag = 5)]
    pub subscribe: Option<Subscribe>,
    #[prost(message, optional, tag = 6)]
    pub unsubscribe: Option<ChannelRequest>,
    #[prost(message, optional, tag = 7)]
    pub publish: Option<Publish>,
    #[prost(message, optional, tag = 8)]
    pub presence: Option<ChannelRequest>,
    #[prost(message, optional, tag = 9)]
    pub presence_stats: Option<ChannelRequest>,
    #[prost(message, optional, tag = 10)]
    pub history: Option<History>,
    #[prost(message, optional, tag = 11)]
    pub ping: Option<Ignored>,
    #[prost(message, optional, tag = 12)]
    pub send: Option<Ignored>,
    #[prost(message, optional, tag = 13)]
    pub rpc: Option<Rpc>,
    #[prost(message, optional, tag = 14)]
    pub refresh: Option<Refresh>,
    #[prost(message, optional, tag = 15)]
    pub sub_refresh: Option<SubRefresh>,
}

pub(crate) enum Request {
    Connect(Connect),
    Subscribe(Subscribe),
    Unsubscribe(ChannelRequest),
    Publish(Publish),
    Presence(ChannelRequest),
    PresenceStats(ChannelRequest),
    History(History),
    Rpc(Rpc),
    Refresh(Refresh),
    SubRefresh(SubRefresh),
    Ping,
    /// A message to the server, for which Wiber has no use. Only the SDK for Java gives it an id and awaits an answer.
    Send,
}

impl Command {
    /// Returns the command's request, or `None` for a pong.
    pub(crate) fn into_request(self) -> Option<Request> {
        (self.connect.map(Request::Connect))
            .or(self.subscribe.map(Request::Subscribe))
            .or(self.unsubscribe.map(Request::Unsubscribe))
            .or(self.publish.map(Request::Publish))
            .or(self.presence.map(Request::Presence))
            .or(self.presence_stats.map(Request::PresenceStats))
            .or(self.history.map(Request::History))
            .or(self.rpc.map(Request::Rpc))
            .or(self.refresh.map(Request::Refresh))
            .or(self.sub_refresh.map(Request::SubRefresh))
            .or(self.ping.map(|_| Request::Ping))
            .or(self.send.map(|_| Request::Send))
    }
}

#[derive(PartialEq, Message, Deserialize)]
#[serde(default)]
pub(crate) struct Connect {
    #[prost(string, tag = 1)]
    pub token: String,
    /// The client's saved position in each channel that its token names in the field `channels`.
    #[prost(btree_map = "string, message", tag = 3)]
    pub subs: BTreeMap<String, Subscribe>,
    /// The SDK's language, unless the application has chosen a name.
    #[prost(string, tag = 4)]
    pub name: String,
}

#[derive(PartialEq, Message, Deserialize)]
#[serde(default)]
pub(crate) struct Subscribe {
    #[prost(string, tag = 1)]
    pub channel: String,
    #[prost(string, tag = 2)]
    pub token: String,
    #[prost(bool, tag = 3)]
    pub recover: bool,
    #[prost(string, tag = 6)]
    pub epoch: String,
    #[prost(uint64, tag = 7)]
    pub offset: u64,
    #[prost(bool, tag = 11)]
    pub join_leave: bool,
    #[prost(message, optional, tag = 13)]
    #[serde(rename = "tf")]
    pub filter: Option<Ignored>,
    #[prost(int64, tag = 14)]
    pub flag: i64,
    /// The type of the subscription. 0 means a stream, and other numbers mean the protocol's map and poll
    /// subscriptions.
    #[prost(int32, tag = 15)]
    #[serde(rename = "type")]
    pub kind: i32,
}

#[derive(PartialEq, Message, Deserialize)]
#[serde(default)]
pub(crate) struct ChannelRequest {
    #[prost(string, tag = 1)]
    pub channel: String,
}

#[derive(PartialEq, Message, Deserialize)]
#[serde(default)]
pub(crate) struct Publish {
    #[prost(string, tag = 1)]
    pub channel: String,
    #[prost(bytes = "vec", tag = 2)]
    #[serde(deserialize_with = "raw_json")]
    pub data: Vec<u8>,
    #[prost(int32, tag = 3)]
    #[serde(rename = "type")]
    pub kind: i32,
    #[prost(string, tag = 4)]
    pub key: String,
}

#[derive(PartialEq, Message, Deserialize)]
#[serde(default)]
pub(crate) struct History {
    #[prost(string, tag = 1)]
    pub channel: String,
    /// Maximum number of records to return. With 0, the answer contains only the position. A negative number requests a
    /// full page.
    #[prost(int32, tag = 7)]
    pub limit: i32,
    #[prost(message, optional, tag = 8)]
    pub since: Option<StreamPosition>,
    #[prost(bool, tag = 9)]
    pub reverse: bool,
}

#[derive(PartialEq, Message, Deserialize)]
#[serde(default)]
pub(crate) struct StreamPosition {
    #[prost(uint64, tag = 1)]
    pub offset: u64,
    #[prost(string, tag = 2)]
    pub epoch: String,
}

#[derive(PartialEq, Message, Deserialize)]
#[serde(default)]
pub(crate) struct Rpc {
    #[prost(bytes = "vec", tag = 1)]
    #[serde(deserialize_with = "raw_json")]
    pub data: Vec<u8>,
    #[prost(string, tag = 2)]
    pub method: String,
}

#[derive(PartialEq, Message, Deserialize)]
#[serde(default)]
pub(crate) struct Refresh {
    #[prost(string, tag = 1)]
    pub token: String,
}

#[derive(PartialEq, Message, Deserialize)]
#[serde(default)]
pub(crate) struct SubRefresh {
    #[prost(string, tag = 1)]
    pub channel: String,
    #[prost(string, tag = 2)]
    pub token: String,
}

/// A message whose fields do not matter.
#[derive(PartialEq, Message, Deserialize)]
#[serde(default)]
pub(crate) struct Ignored {}

/// Deserialises any JSON value into its raw text.
pub(crate) fn raw_json<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    Ok(RawJson::deserialize(from)?.into_text().into())
}
