//! The server for other nodes: accepts their connections and answers their requests.

mod answers;
pub(crate) mod appends;
mod full_disk;
pub(crate) mod handlers;
pub(crate) mod server;
