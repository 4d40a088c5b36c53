//! Configures the types of the Raft engine for Wiber. Messages and files must not contain these types, because their
//! layout may change with the engine's version.

use std::fmt;

use bytes::Bytes;
use openraft::impls::leader_id_std::LeaderId;
use wiber_protocol::{entry::EntryKind, membership::Member, upkeep::Upkeep};
use wiber_state::Applied;

use super::{entry::LogEntry, snapshot_data::SnapshotData};

/// A log entry that the leader proposes. It has no index yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proposal {
    pub kind: EntryKind,
    pub payload: Bytes,
    /// The number of records in `payload`.
    pub records: u32,
    /// The entry's trace id, and whether its events are traced.
    pub trace: (u64, bool),
}

impl From<Upkeep> for Proposal {
    fn from(step: Upkeep) -> Self {
        Self {
            kind: EntryKind::Upkeep,
            payload: step.encode(),
            records: 0,
            trace: (0, false),
        }
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?}, {} records, {} bytes",
            self.kind,
            self.records,
            self.payload.len()
        )
    }
}

openraft::declare_raft_types!(
    /// Tells the Raft engine which types to use.
    pub(crate) TypeConfig:
        D = Proposal,
        R = Applied,
        NodeId = u64,
        Node = Member,
        Term = u64,
        LeaderId = LeaderId<u64, u64>,
        Entry = LogEntry,
        AsyncRuntime = crate::raft::EngineRuntime,
);

pub(super) type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub(super) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(super) type Payload = openraft::alias::PayloadOf<TypeConfig>;
pub(super) type Membership = openraft::Membership<u64, Member>;
pub(super) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(super) type Metrics = openraft::RaftMetrics<TypeConfig>;
pub(super) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub(super) type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;
