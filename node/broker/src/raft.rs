//! The Raft engine (`openraft`) and its connection to the log, the state and the network. No other module uses the
//! engine's types.

mod adopting;
mod append_window;
mod candidacy;
mod commit_notices;
mod convert;
mod entry;
mod founding;
mod handle;
mod log_store;
mod log_trace;
mod network;
mod proposing;
mod requests;
mod runtime;
mod snapshot_data;
mod state;
mod state_machine;
#[cfg(test)]
mod suite;
mod types;

use std::{sync::Arc, time::Duration};

use openraft::{Config, ConfigError, SnapshotPolicy};

use crate::timings::Timings;

pub(crate) use adopting::adopt_snapshot;
pub(crate) use candidacy::{Candidacy, ElectionCause};
pub(crate) use founding::{append_founding_entry, write_founding_entry};
pub(crate) use handle::{EngineError, Raft};
pub(crate) use log_store::{APPEND_BYTES, LogStore, term_of_vote};
pub(crate) use network::{Network, PeerCheck};
pub(crate) use proposing::{ProposalOutcome, Proposed};
pub(crate) use requests::DecodedAppend;
pub(crate) use runtime::EngineRuntime;
pub(crate) use state::{EngineStopped, MembershipId, RaftState};
pub(crate) use state_machine::StateMachine;
pub(crate) use types::Proposal;

/// Returns the engine's settings. They turn off the engine's automatic snapshots and log purges, because retention
/// decides when to snapshot and purge.
pub(crate) fn config(timings: &Timings) -> Result<Arc<Config>, ConfigError> {
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let config = Config {
        cluster_name: "wiber".to_owned(),
        heartbeat_interval: ms(timings.heartbeat),
        election_timeout_min: ms(timings.election_timeout_min),
        election_timeout_max: ms(timings.election_timeout_max),
        enable_heartbeat: false,
        enable_pre_vote: Some(true),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: 512,
        max_append_entries: Some(4096),
        install_snapshot_timeout: 10_000,
        enable_leader_restore: Some(false),
        ..Config::default()
    };
    config.validate().map(Arc::new)
}

/// Maximum number of batches that the leader has proposed and not applied yet.
pub(crate) const BATCHES_IN_FLIGHT: usize = 4;
