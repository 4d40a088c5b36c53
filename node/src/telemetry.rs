//! What a node reports about itself: the admin port, the status, Raft events, and log output.

pub mod admin;
mod log_page;
pub mod logging;
pub mod raft_events;
pub mod slowness;
pub mod status;
