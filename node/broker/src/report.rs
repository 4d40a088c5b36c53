//! Reports about this node: its status, its Raft events, its log and its backups.

pub(crate) mod backup;
pub(crate) mod log_page;
pub(crate) mod raft_events;
pub mod slowness;
pub mod status;
