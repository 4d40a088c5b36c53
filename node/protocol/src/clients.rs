//! The documents `/clients`, `/nats/tail` and `/nats/request` of the admin port.

use serde::{Deserialize, Serialize};

/// A node lists at most `MAX_LISTED_CLIENTS` connections of each kind, and at most `MAX_LISTED_SUBSCRIPTIONS`
/// subscriptions per connection.
pub const MAX_LISTED_CLIENTS: usize = 200;
pub const MAX_LISTED_SUBSCRIPTIONS: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeClients {
    pub node: String,
    /// Cluster time, in Unix milliseconds.
    pub at_ms: i64,
    /// The number of connections, including unlisted ones.
    pub count: u64,
    /// The connections with the largest backlog and the most messages.
    pub clients: Vec<ConnectedClient>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ConnectedClient {
    /// `line`, `nats` or `websocket`.
    pub port: String,
    pub address: String,
    pub user: Option<String>,
    /// The name that a NATS client has given itself.
    pub name: Option<String>,
    pub since_ms: i64,
    pub subscriptions: Vec<String>,
    pub subscription_count: u64,
    /// The number of messages and acknowledgements that the client has sent.
    pub sent: u64,
    pub received: u64,
    /// The number of bytes that wait to be sent to the client.
    pub backlog_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NatsTail {
    /// A number of the caller's choice. Requests with the same number and pattern continue one subscription.
    pub session: u64,
    pub pattern: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NatsRequest {
    pub subject: String,
    pub text: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NatsMessages {
    pub messages: Vec<NatsMessage>,
    /// Whether messages might be missing, because the subscription has only just begun or has skipped some.
    pub has_gap: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NatsMessage {
    pub subject: String,
    pub headers: String,
    /// The start of the body.
    pub text: String,
    pub bytes: u64,
}
