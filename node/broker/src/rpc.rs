//! The connections to other nodes. Each node opens one connection to each peer and sends its requests on it,
//! pipelined, as frames of [`wiber_protocol::rpc`]. Answers are matched to requests by id.

pub(crate) mod addresses;
pub(crate) mod frames;
pub(crate) mod inbound;
pub(crate) mod link;
pub(crate) mod links;
pub(crate) mod local_node;
pub(crate) mod names;
pub(crate) mod peer_formats;
pub(crate) mod shared_identity;

/// Maximum number of unanswered appends from a leader to one peer. On the receiving side, it also limits how many
/// appends from one connection the engine stores at the same time.
pub(crate) const APPEND_WINDOW: usize = 64;
