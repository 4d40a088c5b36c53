//! The injected faults of a node, and their descriptions. The Cluster page, the fault studio and the gateway use them.

use wiber_protocol::status::{ClockStatus, Fault, FaultKind, InjectedFault};

use crate::{
    view::{NodeView, ProcessState},
    words::{NBSP, ahead_or_behind},
};

/// Returns whether the node accepts injected link and disk faults, according to its last status.
pub fn accepts_faults(node: &NodeView) -> bool {
    node.status.as_ref().is_some_and(|status| status.faults.is_some())
}

/// Returns all faults that are injected into the node. They disappear when the node's process ends.
pub fn faults_of(node: &NodeView) -> Vec<Fault> {
    let mut faults = Vec::new();
    if node.frozen {
        faults.push(Fault::new(FaultKind::Freeze, &node.id, None, 1));
    }
    if let (Some(status), ProcessState::Running { pid, .. }) = (&node.status, &node.process)
        && status.pid == *pid
    {
        if let Some(status) = &status.faults {
            faults.extend_from_slice(&status.injected);
        }
        if let Some(clock) = status.clock.injected {
            #[allow(clippy::cast_possible_truncation, reason = "ten days of milliseconds fit")]
            let amount = clock.offset_ms.abs().ceil().copysign(clock.offset_ms) as i32;
            Fault::new(FaultKind::Clock, &node.id, None, amount).apply_to(&mut faults);
        }
    }
    faults
}

/// Describes a fault or its end as a clause: `n2 → n3 is cut`.
pub fn describe(fault: &Fault) -> String {
    let amount = fault.amount;
    let state = match (fault.kind, amount) {
        (FaultKind::Cut, 0) => " is no longer cut",
        (FaultKind::Cut, _) => " is cut",
        (FaultKind::Delay, 0) => " is no longer delayed",
        (FaultKind::Delay, _) => &format!(" is delayed by {amount}{NBSP}ms"),
        (FaultKind::Loss, 0) => " no longer loses packets",
        (FaultKind::Loss, _) => &format!(" loses {amount}{NBSP}% of its packets"),
        (FaultKind::Disk, 0) => "’s disk is no longer slowed",
        (FaultKind::Disk, _) => &format!("’s flushes take {amount}{NBSP}ms longer"),
        (FaultKind::Clock, 0) => "’s clock is right again",
        (FaultKind::Clock, _) => &format!("’s clock is {}", ahead_or_behind(amount.into())),
        (FaultKind::Freeze, 0) => " runs again",
        (FaultKind::Freeze, _) => " is frozen",
    };
    match &fault.to {
        Some(to) => format!("{}{NBSP}→{NBSP}{to}{state}", fault.node),
        None => format!("{}{state}", fault.node),
    }
}

/// Returns the clock fault that is injected into the node; `None` if there is none or if all its values are zero.
pub fn clock_fault(clock: &ClockStatus) -> Option<InjectedFault> {
    clock.injected.filter(|fault| {
        [fault.skew_ms, fault.drift_ppm, fault.offset_ms]
            .iter()
            .any(|part| *part != 0.0)
    })
}
