//! Reports and changes the injected faults of the links and the disk.

use wiber_protocol::status::{Fault, FaultStatus};

use super::{StatusBoard, millis};
use crate::clock::FaultError;

impl StatusBoard {
    pub(crate) fn allow_faults(&self) {
        if let Some(faults) = &self.faults {
            faults.allow();
            self.local.cluster_clock.allow_faults();
            self.notify_changed();
        }
    }

    pub(super) fn fault_status(&self) -> Option<FaultStatus> {
        Some(FaultStatus {
            injected: self
                .faults
                .as_ref()
                .filter(|faults| faults.are_allowed())?
                .injected_faults(),
            heartbeat_ms: millis(self.local.timings.heartbeat),
        })
    }

    pub(super) fn change_fault(&self, fault: Fault) -> Result<Vec<Fault>, FaultError> {
        let faults = self
            .faults
            .as_ref()
            .filter(|faults| faults.are_allowed())
            .ok_or(FaultError::NotAllowed)?;
        let own = &self.local.member.name;
        if fault.node != *own {
            return Err(FaultError::Invalid(format!(
                "`node` must be {own}, the name of this node"
            )));
        }
        let (_, members) = self.voters();
        let mut known = members.iter().map(|(member, _)| member).chain(&self.configured);
        // Refuse to inject a fault on the link to an unknown node. Allow healing (`amount == 0`), so that a fault on
        // the link to a removed node can still be cleared.
        if let Some(to) = &fault.to
            && fault.amount != 0
            && !known.any(|member| member.name == *to)
        {
            return Err(FaultError::Invalid(format!("this node knows no node {to:?}")));
        }
        faults.set(fault.clone()).map_err(FaultError::Invalid)?;
        let Fault { kind, to, amount, .. } = fault;
        if amount == 0 {
            tracing::info!(target: "node", ?kind, to, "healed an injected fault");
        } else {
            tracing::warn!(target: "node", ?kind, to, amount, "injected a fault");
        }
        self.notify_changed();
        Ok(faults.injected_faults())
    }
}
