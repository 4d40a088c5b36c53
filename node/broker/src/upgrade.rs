//! Brings a cluster to a newer log format.
//!
//! `apply` and the decoders know every format, because a node that catches up, a repair and a restore replay old entries.
//! The rest of the node knows only [`OLDEST_SERVED_FORMAT`] and later formats. So a leader switches an older log at
//! once, and a node serves clients and does its upkeep only after it has applied that switch. A new log is no different,
//! because it begins in format 1.
//!
//! Any further switch is the operator's decision, because older versions cannot read a newer format.

pub(crate) mod old_markers;

use std::{convert::Infallible, future::pending, sync::Arc, time::Duration};

use wiber_protocol::upkeep::{NEWEST_LOG_FORMAT, OLDEST_SERVED_FORMAT, Upkeep};

use crate::{
    refusal::Unavailable,
    replica::{Replica, leader::Leader},
    timings::COMMIT_TIMEOUT,
};

/// The pause before a leader tries the first switch again. It can commit only once a majority has answered it.
const RETRY_PAUSE: Duration = Duration::from_millis(5);
/// A node that has waited this long for the switch of an old log says so in its log.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// Why the log was not switched.
#[derive(Debug, thiserror::Error)]
pub enum SwitchError {
    #[error("this node does not lead with a majority: ask the leader that /members names")]
    NotLeading,
    /// Some member is not known to support the format. The text says why.
    #[error("{0}")]
    Blocked(String),
}

/// Switches an old or new log if this node leads. Returns when the node may serve.
pub(crate) async fn run(replica: Arc<Replica>) {
    let mut applied = replica.watermarks.watch_applied();
    let is_switched = applied.wait_for(|_| replica.log_format.current() >= OLDEST_SERVED_FORMAT);
    let before = replica.log.log().version();
    let is_old = matches!(replica.format_obstacle(), Some(Unavailable::OutOfService(_)));
    tokio::select! {
        biased;
        // The wait cannot fail, because the sender lives as long as the replica.
        switched = is_switched => drop(switched),
        () = switch_while_leading(&replica) => return,
        never = warn_of_waiting(&replica) => match never {},
    }
    if is_old {
        log_switch(before, replica.log_format.current());
    }
    replica.has_served_format.send_replace(true);
}

async fn warn_of_waiting(replica: &Replica) -> Infallible {
    tokio::time::sleep(WARN_AFTER).await;
    if let Some(Unavailable::OutOfService(reason)) = replica.format_obstacle() {
        tracing::warn!(target: "storage", "{reason}");
    }
    pending().await
}

fn log_switch(before: u32, format: u32) {
    tracing::info!(target: "storage", "switched from log format {before} to {format}: older versions can no longer open this cluster's data");
}

/// Returns when the engine stops.
async fn switch_while_leading(replica: &Replica) {
    while replica.await_leading().await {
        if let Err(error) = replica.commit_first_switch().await {
            tracing::debug!(target: "storage", "the log is not switched yet: {error}");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

impl Replica {
    /// Returns why this node cannot serve in its log's format, or `None` if it can.
    pub(crate) fn format_obstacle(&self) -> Option<Unavailable> {
        if *self.has_served_format.borrow() {
            return None;
        }
        let format = self.log.log().version();
        // A new log has only its first entry and one for each election, until its switch.
        let (last_term, last_index) = self.log.log().last().unwrap_or_default();
        Some(if last_index <= last_term || format >= OLDEST_SERVED_FORMAT {
            Unavailable::NotLoaded
        } else {
            Unavailable::OutOfService(format!(
                "the log has format {format}, and this node serves only format {OLDEST_SERVED_FORMAT} or later. An \
                 upgraded leader switches it by itself, so start all nodes with this version"
            ))
        })
    }

    /// Like [`Self::await_served_format`], but only for a moment, and only if there is a leader.
    pub(crate) async fn await_switch_by_leader(&self) {
        if !*self.has_served_format.borrow() && !matches!(self.leader(), Leader::Unknown) {
            // After the timeout, the client gets the usual refusal.
            drop(tokio::time::timeout(self.timings.read_index, self.await_served_format()).await);
        }
    }

    /// Waits until [`Self::format_obstacle`] is gone.
    pub(crate) async fn await_served_format(&self) {
        // The wait cannot fail, because the sender lives as long as the replica.
        drop(self.has_served_format.subscribe().wait_for(|has| *has).await);
    }

    /// Returns whether the log has nothing but its members. A node that is behind may wrongly think so.
    fn is_new(&self) -> bool {
        let state = self.state.read();
        state.record_count == 0 && state.clock_ms == 0 && !state.is_format_2()
    }

    /// Does not wait for a member that is down. That member must return with this version.
    async fn commit_first_switch(&self) -> Result<(), SwitchError> {
        let term = self.switching_term()?;
        let format = if self.is_new() {
            self.log_format.newest_of_known_members()
        } else {
            OLDEST_SERVED_FORMAT
        };
        self.commit_switch(term, format.max(OLDEST_SERVED_FORMAT)).await
    }

    /// Switches the cluster to the log format `wanted`, if every member accepts it. Returns `(old format, new format)`.
    pub async fn switch_format(&self, wanted: u32) -> Result<(u32, u32), SwitchError> {
        let _members = self.log_format.members_lock.lock().await;
        let term = self.switching_term()?;
        let before = self.log_format.current();
        if before < wanted {
            if let Some(obstacle) = self.log_format.blocking_member(wanted) {
                return Err(SwitchError::Blocked(obstacle.to_string()));
            }
            self.commit_switch(term, wanted.min(NEWEST_LOG_FORMAT)).await?;
            log_switch(before, self.log_format.current());
        }
        Ok((before, self.log_format.current()))
    }

    /// Returns the term, if this node leads and has applied every switch of earlier terms.
    fn switching_term(&self) -> Result<u64, SwitchError> {
        match self.leader() {
            Leader::Own { term } if self.log_format.has_applied_own_term(term) => Ok(term),
            _ => Err(SwitchError::NotLeading),
        }
    }

    async fn commit_switch(&self, term: u64, format: u32) -> Result<(), SwitchError> {
        let before = self.log_format.current();
        if before >= format {
            return Ok(());
        }
        // Format 1 stores no limits, so take them from this node's `cluster.yaml`. If the other members' files differ,
        // the leader corrects the limits when it next compares the files.
        let limits = if before == 1 {
            self.log_format.local.agreement.own_summary().limits
        } else {
            self.state.read().cluster_limits()
        };
        let committing = self.log_format.commit(Upkeep::Format(format, limits), term);
        if tokio::time::timeout(COMMIT_TIMEOUT, committing).await != Ok(true) {
            return Err(SwitchError::NotLeading);
        }
        Ok(())
    }
}
