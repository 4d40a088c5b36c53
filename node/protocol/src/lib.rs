//! Formats and protocols of Wiber: the configuration, the client line protocol, the node-to-node frames, the encoding
//! of log entries and records, and the status documents of a node.
//!
//! The crate does no I/O and has no async code. It also compiles to `wasm32`, so the dashboard decodes documents with
//! the same types that the node encodes them with.

pub mod address;
pub mod census;
pub mod chat;
pub mod clients;
pub mod codec;
pub mod command;
pub mod config;
#[cfg(feature = "dead-topic")]
pub mod dead_topic;
pub mod denial;
pub mod entry;
pub mod error_kinds;
pub mod event;
pub mod group_events;
pub mod group_op;
pub mod group_report;
pub mod ids;
pub mod job;
pub mod job_op;
pub mod jobs;
pub mod lanes;
pub mod life;
pub mod line;
pub mod lock;
pub mod log_page;
pub mod members;
pub mod membership;
pub mod overview;
pub mod pattern;
pub mod position;
pub mod probe;
pub mod progress;
pub mod quantity;
pub mod queue_list;
pub mod record;
pub mod reorder;
pub mod restore;
pub mod revocation;
pub mod rpc;
pub mod schedule;
pub mod settings;
pub mod status;
pub mod stream_op;
pub mod text;
pub mod topic_op;
pub mod upkeep;
pub mod work;
pub mod work_op;

/// The version of Wiber's programs, which is the workspace's version. This crate has a version of its own.
pub const VERSION: &str = "0.7.0";

/// Returns what `--version` prints after the name of a program, such as `0.7.0 (05014e4e)`.
pub fn version_line(commit: &str) -> String {
    format!("{VERSION} ({commit})")
}

pub use self::{line::gateway, stream_op::import};
