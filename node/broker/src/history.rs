//! Compares the committed log of this node with those of the other members.
//!
//! The problem: a data folder that was restored from an old copy has forgotten entries and votes. Two restored nodes
//! can elect a leader, and commit new entries at indexes where a third node has already committed different entries.
//! The Raft engine never notices this, because it assumes that committed entries are the same everywhere. Log ids do
//! not reveal it either: both logs can have an entry with the same term and index but different contents.
//!
//! The method: [`crate::cluster::divergence::monitor`] asks each member for a hash over its committed log, once for
//! each connection and then regularly. No Raft message is sent to the member until its answer arrives. If the logs
//! differ, the two nodes exchange no Raft messages at all, so neither overwrites the other's entries. [`standing`] then
//! decides which side of the conflict stays in service: only the side that a majority supports.
//!
//! Retention can delete entries that another node still needs to compare. [`deleted`] keeps fingerprints of the deleted
//! entries for that purpose.

mod answer;
pub(crate) mod compare;
pub(crate) mod deleted;
pub(crate) mod standing;

use std::{collections::BTreeMap, io, sync::Arc};

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use wiber_protocol::ids::{LogId, RaftId};
use wiber_state::mutant::{self, Mutant};
use wiber_storage::Mark;

use self::{deleted::DeletedEntries, standing::MajorityVerdict};
use crate::{
    platform::runtime,
    raft::{LogStore, PeerCheck},
    rpc::{
        link::{Link, LinkError, PeerProcessState},
        names::Names,
    },
};

/// The result of the last comparison with one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Comparison {
    /// The [`Connected::number`] of the connection that was used for the comparison. A new connection needs a new
    /// comparison.
    pub(crate) connection: u64,
    /// The last entry that the member had committed.
    pub(crate) committed: Option<LogId>,
    pub(crate) agreement: LogAgreement,
}

/// Whether two committed logs are the same, up to the lower of the two commit indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogAgreement {
    /// The logs are the same up to the entry `up_to`. `None` if they have no common entry that could be compared.
    Same { up_to: Option<u64> },
    /// The logs differ. `from` is the first entry that is known to differ.
    Differs { from: u64 },
}

/// The results of comparing this node's committed log with those of the other members.
pub(crate) struct Histories {
    pub(crate) log: LogStore,
    pub(crate) deleted: Arc<DeletedEntries>,
    pub(crate) names: Arc<Names>,
    pub(crate) compared: watch::Sender<BTreeMap<RaftId, Comparison>>,
    /// The newest entry that a leader has reported as committed, and the id of the leader that reported it.
    pub(crate) reported: Mutex<Option<(LogId, RaftId)>>,
    /// The outcome of the current conflict between committed logs. `None` if there is no conflict.
    pub(crate) conclusion: RwLock<Option<ConflictOutcome>>,
    /// The mark that was last read alone, and the last purged entry at that time. An idle node is asked for the same
    /// mark several times a second.
    last_mark: Mutex<Option<(Mark, Option<u64>)>>,
}

/// The outcome of a conflict between the members' committed logs: whether this node stays in service, and a message for
/// the operator.
pub(crate) struct ConflictOutcome {
    pub(crate) standing: MajorityVerdict,
    /// The message for the operator. It says how the logs differ, which data only this node has, and what to do.
    pub(crate) text: String,
}

impl ConflictOutcome {
    pub(crate) fn is_outvoted(&self) -> bool {
        matches!(self.standing, MajorityVerdict::Outvoted(_))
    }
}

impl Histories {
    pub(crate) fn new(log: LogStore, deleted: DeletedEntries, names: Arc<Names>) -> Self {
        Self {
            log,
            deleted: Arc::new(deleted),
            names,
            compared: watch::Sender::new(BTreeMap::new()),
            reported: Mutex::new(None),
            conclusion: RwLock::default(),
            last_mark: Mutex::default(),
        }
    }

    /// Returns a warning if some members have a conflicting log but this node stays in service.
    pub(crate) fn warning(&self) -> Option<String> {
        let conclusion = self.conclusion.read();
        let goes_on =
            |conclusion: &&ConflictOutcome| matches!(conclusion.standing, MajorityVerdict::Supported(_));
        conclusion
            .as_ref()
            .filter(goes_on)
            .map(|conclusion| conclusion.text.clone())
    }

    /// Decides whether Raft messages can be sent to `peer`: `Some(Ok)` allows them, and `Some(Err)` refuses them.
    /// Returns `None` if the logs were not compared on the link's current connection yet.
    fn send_permission(&self, link: &Link, peer: RaftId) -> Option<Result<(), LinkError>> {
        let Some(connected) = link.connected() else {
            return self.refusal(peer).map(|reason| Err(link.refused(reason)));
        };
        let found = self.compared.borrow().get(&peer).copied();
        let found = found.filter(|found| found.connection == connected.number)?;
        let reason = self.reason_not_to_lead(&found, peer);
        Some(reason.map_or(Ok(()), |reason| Err(link.refused(reason))))
    }

    /// Returns the reason why this node must not act as the leader of `peer`, if any: the logs are in conflict, or
    /// `peer` has committed an entry that this node lacks.
    fn reason_not_to_lead(&self, found: &Comparison, peer: RaftId) -> Option<String> {
        if let Some(reason) = self.refusal(peer) {
            return Some(reason);
        }
        let ahead = found.committed.filter(|committed| !self.log.has(*committed))?;
        Some(self.missing_entry_text(ahead, peer))
    }

    pub(crate) fn missing_entry_text(&self, entry: LogId, member: RaftId) -> String {
        let (name, index) = (self.names.name_of(member), entry.index);
        format!("{name} has committed log entry {index}, which this node lacks")
    }

    /// Returns whether this node is allowed to become the leader. It must have all committed entries, and its log must
    /// not conflict with that of the majority.
    pub(crate) fn may_lead(&self) -> bool {
        let conclusion = self.conclusion.read();
        !conclusion.as_ref().is_some_and(ConflictOutcome::is_outvoted) && self.missing().is_none()
    }

    /// Returns whether to deny the vote to a candidate whose log ends at `last`. The vote is denied in two cases:
    ///
    /// - The candidate lacks an entry that is known to be committed.
    /// - This node has lost entries that it had acknowledged, and the candidate might not have all of them.
    pub(crate) fn should_deny_vote(&self, last: Option<LogId>) -> bool {
        self.known_committed().map(|(entry, _)| entry) > last || self.log.lost_entries_bound().is_above(last)
    }

    /// Records a conflict: an append from `peer` contradicts this node's committed entry at the index `from`. Returns
    /// false if a conflict with `peer` was already known.
    pub(crate) fn record_conflict(&self, peer: RaftId, from: u64) -> bool {
        let agreement = LogAgreement::Differs { from };
        self.compared.send_if_modified(|compared| {
            let found = compared.entry(peer).or_insert(Comparison {
                connection: 0,
                committed: None,
                agreement: LogAgreement::Same { up_to: None },
            });
            let is_new = !matches!(found.agreement, LogAgreement::Differs { .. });
            if is_new {
                found.agreement = agreement;
            }
            is_new
        })
    }

    /// Stores the last committed entry that `leader` has reported.
    pub(crate) fn record_leader_commit(&self, committed: Option<LogId>, leader: RaftId) {
        let mut reported = self.reported.lock();
        *reported = committed.map(|entry| (entry, leader)).max(*reported);
    }

    /// Call this before retention deletes the log up to the index `last`. It saves fingerprints of the log, so that
    /// other nodes can still compare their logs with it.
    pub(crate) async fn prepare_deletion(&self, last: u64) -> io::Result<()> {
        let (log, deleted) = (self.log.log().clone(), self.deleted.clone());
        runtime::blocking(move || deleted.save_marks(&log, last)).await?
    }

    /// Returns the newest entry that any member is known to have committed, as `(log id, member's id)`. Ignores members
    /// whose committed log conflicts with this node's.
    pub(crate) fn known_committed(&self) -> Option<(LogId, RaftId)> {
        if mutant::is_broken(Mutant::HistoriesNotCompared) {
            return None;
        }
        let compared = self.compared.borrow();
        let same = compared
            .iter()
            .filter(|(_, found)| matches!(found.agreement, LogAgreement::Same { .. }));
        let newest = same.filter_map(|(id, found)| Some((found.committed?, *id))).max();
        newest.max(*self.reported.lock())
    }
}

impl PeerCheck for Histories {
    /// Waits until the logs are compared on the current connection. Returns an error if they differ, or if the peer has
    /// committed an entry that this node lacks.
    async fn admit(&self, link: &Link, peer: RaftId) -> Result<(), LinkError> {
        if let Some(decided) = self.send_permission(link, peer) {
            return decided;
        }
        let mut presence = link.presence();
        let mut compared = self.compared.subscribe();
        loop {
            // Mark the current values of both watch channels as seen before the check, so that any later change wakes
            // this task.
            let is_refused = *presence.borrow_and_update() == PeerProcessState::Refused;
            compared.mark_unchanged();
            if let Some(decided) = self.send_permission(link, peer) {
                return decided;
            }
            if is_refused {
                return Err(LinkError::NotConnected(self.names.name_of(peer)));
            }
            tokio::select! {
                biased;
                // The senders live as long as this node and the link, so the waits cannot fail.
                _ = compared.changed() => {}
                _ = presence.changed() => {}
            }
        }
    }

    /// Returns why this node must not exchange Raft messages with `peer`, or `None` if it can.
    ///
    /// A node whose committed log conflicts with the majority's refuses all peers. Any other node refuses only the
    /// peers whose logs conflict with its own.
    ///
    /// So while neither of two conflicting logs has a majority, both sides can still reach the undecided members, whose
    /// logs fit both. The side that those members follow wins.
    fn refusal(&self, peer: RaftId) -> Option<String> {
        if let Some(conclusion) = &*self.conclusion.read()
            && conclusion.is_outvoted()
        {
            return Some(conclusion.text.clone());
        }
        match self.compared.borrow().get(&peer)?.agreement {
            LogAgreement::Differs { from } => Some(format!(
                "the committed logs of the two nodes differ from entry {from} on"
            )),
            LogAgreement::Same { .. } => None,
        }
    }

    /// Returns an error text if this node lacks a committed entry, or might have lost a committed entry. The node must
    /// not lead then, because it would overwrite the entry on other nodes. This check matters only after data loss.
    /// Normally, Raft's election rules already prevent the election of a node that lacks committed entries.
    fn missing(&self) -> Option<String> {
        if self.log.first_possibly_lost_index().is_some() {
            return Some("this node may have lost the last entries of its log".to_owned());
        }
        let (entry, member) = self.known_committed()?;
        (!self.log.has(entry)).then(|| self.missing_entry_text(entry, member))
    }
}

/// Returns true, unless a mutant has switched the comparison of histories off.
pub(crate) fn can_compare() -> bool {
    !mutant::is_broken(Mutant::HistoriesNotCompared)
}
