//! A Wiber node without its ports: it replicates the log, and writes, reads and delivers records. The executable runs a
//! [`Broker`]. Each port accesses the broker only through a [`Session`].
//!
//! `ARCHITECTURE.md` describes the path of a message through these modules.

// The async delivery task of a NATS consumer nests futures more deeply than the compiler's default limit allows.
#![recursion_limit = "256"]
#![allow(
    clippy::redundant_closure_for_method_calls,
    reason = "a method of `RaftState` does not fit a closure that takes any lifetime"
)]

mod agreement;
mod applied;
mod backups;
mod broker;
pub mod budget;
pub mod clock;
mod cluster;
mod cron;
pub mod delivery;
mod history;
mod index;
pub mod jetstream;
pub mod observe;
pub mod platform;
mod raft;
pub mod read;
mod refusal;
mod replica;
pub mod report;
pub mod rights;
mod rpc;
mod session;
mod timings;
mod upgrade;
mod upkeep;
pub mod write;

pub use wiber_state::{Committed, HISTOGRAM_BOUNDS_MS, Key, Kind, NameTotals, QueueTotals, StateLimits};

pub use self::{
    broker::{Broker, Joining, NotOpened, PeerOutcome, Start, consumers},
    cluster::{
        membership::discovery::ExpectedCluster,
        membership::operator::{ChangeError, Operator},
        new_cluster,
    },
    cron::CronError,
    refusal::{AccessError, GroupRefusal, Unavailable},
    replica::{Replica, leader::Leader},
    report::backup::BackupError,
    session::*,
    timings::Timings,
    upgrade::SwitchError,
    upkeep::cleaning::EraseError,
};
