//! A Wiber cluster node. `ARCHITECTURE.md` describes the path of a message through these modules.

#![allow(
    clippy::redundant_closure_for_method_calls,
    reason = "a method of `RaftState` does not fit a closure that takes any lifetime"
)]

mod backup;
pub mod broker;
mod cli;
pub mod clock;
mod consumer_groups;
mod consumer_summaries;
mod deliveries;
mod disk_space;
mod divergence;
mod history;
mod index;
mod leader_clock;
pub mod leadership;
pub mod line;
mod log_format;
pub mod membership;
pub mod memory_budget;
pub mod metrics;
pub mod nats;
pub mod new_cluster;
mod node;
pub mod output_budget;
pub mod peer;
mod peer_port;
pub mod platform;
mod program;
mod publish;
mod raft;
mod rates;
pub mod read;
pub mod rebuild;
mod repair;
pub mod replica;
mod rpc;
pub mod security;
mod shared_identity;
pub mod socket;
pub mod telemetry;
mod time;
pub mod timings;
mod trace;
mod upkeep;
mod watermark;

pub use program::main;
