//! Switches a new cluster's log to the newest format. Also updates the settings in the log whenever the members'
//! `cluster.yaml` files agree on different values.

use std::{net::IpAddr, sync::Arc, time::Duration};

use crate::{
    replica::{Replica, leader::Leader},
    write::log_format::{Release, Switch, SwitchCause},
};

/// How often the limits are checked.
const PERIOD: Duration = Duration::from_secs(1);

/// For this long after its start, a node with a new log checks the log's format often: every `FOUNDING_PERIOD`. That
/// lets a new cluster switch to the newest format almost at once.
const FOUNDING_PHASE_DURATION: Duration = Duration::from_secs(5);

const FOUNDING_PERIOD: Duration = Duration::from_millis(10);

/// While this node leads, commits the settings that the members' `cluster.yaml` files agree on, if they differ from the
/// settings in the log. Also logs a warning for each cluster limit that is nearly reached. Runs forever.
pub(crate) async fn run(replica: Arc<Replica>) {
    let format = &replica.log_format;
    let mut warned = Vec::new();
    loop {
        let is_founding = format.is_new() && replica.started.elapsed() < FOUNDING_PHASE_DURATION;
        replica
            .await_period(if is_founding { FOUNDING_PERIOD } else { PERIOD })
            .await;
        let warnings = format.warnings();
        for (_, warning) in warnings.iter().filter(|(name, _)| !warned.contains(name)) {
            tracing::warn!(target: "node", "{warning}");
        }
        warned = warnings.into_iter().map(|(name, _)| name).collect();
        let Leader::Own { term } = replica.leader() else {
            continue;
        };
        if !format.has_applied_own_term(term) {
            continue;
        }
        let (wanted, cause) = format.minimum_required_format();
        if format.current() < wanted {
            format.switch(term, wanted, &cause).await;
        } else {
            replica.commit_agreed(term).await;
        }
    }
}

/// Why an operator's command to switch the log format failed.
#[derive(Debug, thiserror::Error)]
pub enum SwitchError {
    #[error("this node does not lead with a majority: ask the leader that /members names")]
    NotLeading,
    /// Some member is not known to support the format. The text says why.
    #[error("{0}")]
    Blocked(String),
    #[error("a gateway of {0} at {1} serves users: upgrade it, and try again six seconds later")]
    OldGateway(Release, IpAddr),
}

impl Replica {
    /// Fails if a gateway of an earlier release prevents a switch to the log format `wanted`.
    pub(crate) async fn check_old_gateways(&self, wanted: u32) -> Result<(), SwitchError> {
        let formats = self.log_format.current() + 1..=wanted;
        let found = self
            .log_format
            .old_gateways
            .find_blocking(self.started, formats)
            .await;
        found.map_or(Ok(()), |(release, address)| {
            Err(SwitchError::OldGateway(release, address))
        })
    }

    /// Switches the cluster to the log format `wanted`. `command` names the operator's command that asked for the
    /// switch. Returns `(old format, new format)`.
    pub async fn switch_format(&self, wanted: u32, command: &'static str) -> Result<(u32, u32), SwitchError> {
        let Leader::Own { term } = self.leader() else {
            return Err(SwitchError::NotLeading);
        };
        let (format, before) = (&self.log_format, self.log_format.current());
        match format.switch(term, wanted, &SwitchCause::Operator(command)).await {
            Switch::Done => Ok((before, format.current())),
            Switch::Blocked => Err(SwitchError::Blocked(
                format
                    .blocking_member(wanted)
                    .map_or_else(|| "try again".to_owned(), |obstacle| obstacle.to_string()),
            )),
            Switch::Undecided => Err(SwitchError::NotLeading),
        }
    }
}
