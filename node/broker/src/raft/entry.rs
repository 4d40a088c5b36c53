//! A log entry for the Raft engine. It is encoded only once, and the same bytes go to the disk and to all followers.

use std::{fmt, io};

use openraft::entry::{RaftEntry, RaftPayload};
use openraft::vote::RaftLeaderId;
use wiber_protocol::{
    entry::{Entry, EntryKind},
    ids::GroupId,
    membership,
};

use super::{
    convert,
    types::{LogId, Membership, Payload, Proposal},
};

type EngineLeaderId = <openraft::impls::leader_id_std::LeaderId<u64, u64> as RaftLeaderId>::Committed;

/// A log entry. Clones share the encoded bytes.
#[derive(Clone, Debug)]
pub(crate) struct LogEntry {
    pub log_id: LogId,
    pub payload: Payload,
    /// The encoded entry. `None` until the entry is first appended.
    encoded: Option<Entry>,
}

impl LogEntry {
    /// Returns the encoded entry. Encodes the entry only if its bytes are not stored yet.
    pub(crate) fn encode(&self) -> Entry {
        if let Some(encoded) = &self.encoded {
            return encoded.clone();
        }
        let log_id = convert::from_log_id(&self.log_id);
        match &self.payload {
            Payload::Blank => Entry::encode(GroupId(0), log_id, EntryKind::Blank, (0, false), &[]),
            Payload::Normal(proposal) => Entry::encode(
                GroupId(0),
                log_id,
                proposal.kind,
                proposal.trace,
                &proposal.payload,
            ),
            Payload::Membership(membership) => {
                let bytes = convert::from_membership(membership).encode();
                Entry::encode(GroupId(0), log_id, EntryKind::Membership, (0, false), &bytes)
            }
        }
    }

    /// Returns whether the entry holds its encoded bytes. This is true for every entry that was read from the log.
    pub(crate) fn is_encoded(&self) -> bool {
        self.encoded.is_some()
    }

    /// Encodes the entry and stores its bytes for later calls of [`Self::encode`].
    #[must_use]
    pub(crate) fn into_encoded(mut self) -> Self {
        self.encoded = Some(self.encode());
        self
    }

    /// Decodes an entry that was stored or received.
    pub(crate) fn from_encoded(entry: Entry) -> io::Result<Self> {
        let bad = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        let payload = match entry.kind {
            EntryKind::Blank => Payload::Blank,
            EntryKind::Records => {
                let payload = entry.payload();
                let records = wiber_protocol::record::Batch::count(payload.clone()).map_err(bad)?;
                Payload::Normal(Proposal {
                    kind: entry.kind,
                    payload,
                    records: u32::try_from(records).unwrap_or(u32::MAX),
                    trace: (entry.trace_id, entry.traced),
                })
            }
            EntryKind::Cut | EntryKind::Upkeep => Payload::Normal(Proposal {
                kind: entry.kind,
                payload: entry.payload(),
                records: 0,
                trace: (entry.trace_id, entry.traced),
            }),
            EntryKind::Membership => {
                let membership = membership::Membership::decode(entry.payload()).map_err(bad)?;
                Payload::Membership(convert::to_engine_membership(&membership)?)
            }
        };
        Ok(Self {
            log_id: convert::to_engine_log_id(entry.log_id),
            payload,
            encoded: Some(entry),
        })
    }

    /// Returns the number of records in the entry, or 0 if the entry is not a batch of records.
    pub(crate) fn record_count(&self) -> u32 {
        match &self.payload {
            Payload::Normal(proposal) => proposal.records,
            Payload::Blank | Payload::Membership(_) => 0,
        }
    }
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.log_id, self.payload)
    }
}

impl RaftEntry for LogEntry {
    type CommittedLeaderId = EngineLeaderId;
    type Payload = Payload;

    fn new(log_id: LogId, payload: Payload) -> Self {
        Self {
            log_id,
            payload,
            encoded: None,
        }
    }

    fn log_id_parts(&self) -> (&EngineLeaderId, u64) {
        (self.log_id.committed_leader_id(), self.log_id.index())
    }

    fn get_membership(&self) -> Option<Membership> {
        self.payload.get_membership()
    }
}
