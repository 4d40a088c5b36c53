//! The server for other nodes: accepts their connections and answers their requests.

pub mod appends;
mod full_disk;
pub mod handlers;
pub mod server;
