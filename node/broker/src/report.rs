//! What a node tells about itself: its status, Raft events, its log and backups.

pub(crate) mod backup;
pub(crate) mod log_page;
pub(crate) mod raft_events;
pub mod slowness;
pub mod status;
