//! Derives the cluster's retention and limits from the `cluster.yaml` files of all members.
//!
//! Each machine has its own copy of the file. If the leader used only its own copy, a node with a stale, shorter
//! retention would delete records as soon as it became leader.
//!
//! So every node asks the other members for a summary of their files (`upkeep/agreement.rs`), and applies the same
//! [`rule`] to the answers. The leader writes the result to the log. It omits any setting that the current log format
//! cannot store.

mod differences;
pub(crate) mod rule;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use wiber_protocol::{config::FileSummary, ids::RaftId, membership::Membership, rpc::Response};

pub(crate) use self::differences::Comparison;
use self::rule::MemberConfig;

/// If a member's last report of its `cluster.yaml` is older than this, the member counts as not answering.
const ANSWER_LIFETIME: Duration = Duration::from_secs(5);

/// The summary of a `cluster.yaml` file, and the summary's checksum.
#[derive(Clone)]
struct ChecksummedSummary(Arc<FileSummary>, u32);

impl ChecksummedSummary {
    fn new(summary: Arc<FileSummary>) -> Self {
        let checksum = summary.checksum();
        Self(summary, checksum)
    }
}

/// The last answer of a member.
struct NewestAnswer {
    at: Instant,
    file: ChecksummedSummary,
    /// Whether the member's `cluster.yaml` set a longer retention than this node's did when the answer arrived. If so,
    /// the member's settings are still taken into account after the member stops answering.
    kept_more: bool,
}

/// The summary of this node's `cluster.yaml`, and the summaries that the other members have reported of theirs.
pub(crate) struct ConfigAgreement {
    own: Mutex<ChecksummedSummary>,
    heard: Mutex<BTreeMap<RaftId, NewestAnswer>>,
    /// The `limits.max_message` that is in force. Every publish reads it.
    max_message_bytes: AtomicU64,
    /// Whether this node founded its cluster from the log of an earlier cluster, for example after a restore.
    pub(crate) continues_log: bool,
    /// The result of the last comparison of the members' `cluster.yaml` files.
    pub(crate) comparison: Mutex<Arc<Comparison>>,
}

impl ConfigAgreement {
    pub(crate) fn new(own: FileSummary, continues_log: bool) -> Self {
        Self {
            continues_log,
            max_message_bytes: own.policy.max_message_bytes.into(),
            own: Mutex::new(ChecksummedSummary::new(own.into())),
            heard: Mutex::default(),
            comparison: Mutex::default(),
        }
    }

    pub(crate) fn own_summary(&self) -> Arc<FileSummary> {
        self.own.lock().0.clone()
    }

    pub(crate) fn set_own_summary(&self, own: FileSummary) {
        *self.own.lock() = ChecksummedSummary::new(own.into());
    }

    pub(crate) fn max_message_bytes(&self) -> usize {
        usize::try_from(self.max_message_bytes.load(Relaxed)).unwrap_or(usize::MAX)
    }

    pub(crate) fn set_max_message_bytes(&self, bytes: u64) {
        self.max_message_bytes.store(bytes, Relaxed);
    }

    /// Answers a member's request for this node's `cluster.yaml` summary. `known` is the checksum of the summary that
    /// the member already has. If it still matches, the answer omits the summary.
    pub(crate) fn answer_config_request(&self, known: Option<u32>) -> Response {
        let ChecksummedSummary(summary, checksum) = self.own.lock().clone();
        Response::Configuration((known != Some(checksum)).then_some(summary))
    }

    /// Returns the latest summary of `cluster.yaml` that `member` has reported, and the summary's checksum.
    pub(crate) fn last_summary_of(&self, member: RaftId) -> Option<(Arc<FileSummary>, u32)> {
        let ChecksummedSummary(summary, checksum) = self.heard.lock().get(&member)?.file.clone();
        Some((summary, checksum))
    }

    /// Records a member's answer about its `cluster.yaml`. `file` is `(summary, checksum)`.
    pub(crate) fn record_answer(&self, member: RaftId, file: (Arc<FileSummary>, u32)) {
        let own = self.own_summary().policy;
        let (summary, checksum) = file;
        let heard = NewestAnswer {
            at: Instant::now(),
            kept_more: rule::longer_retention(own, summary.policy) != own,
            file: ChecksummedSummary(summary, checksum),
        };
        self.heard.lock().insert(member, heard);
    }

    /// Returns the `MemberConfig` of each member, and deletes the stored answers of former members. `own` is this
    /// node's Raft id.
    pub(crate) fn member_configs(
        &self,
        membership: &Membership,
        own: RaftId,
    ) -> BTreeMap<RaftId, MemberConfig> {
        let (own_file, mut heard) = (self.own_summary(), self.heard.lock());
        heard.retain(|id, _| membership.members.contains_key(id));
        let voice = |id: RaftId| {
            if id == own {
                return MemberConfig::Says(own_file.clone());
            }
            let Some(heard) = heard.get(&id) else {
                return MemberConfig::Silent;
            };
            if heard.at.elapsed() < ANSWER_LIFETIME {
                MemberConfig::Says(heard.file.0.clone())
            } else if heard.kept_more {
                MemberConfig::KeptMore(heard.file.0.clone())
            } else {
                MemberConfig::Silent
            }
        };
        membership.members.keys().map(|id| (*id, voice(*id))).collect()
    }
}
