//! Faults that are injected on purpose, to see how a cluster copes with them.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// What a fault breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum FaultKind {
    /// Nothing from `node` arrives at `to`.
    Cut,
    /// Everything from `node` arrives at `to` later by `amount` milliseconds.
    Delay,
    /// Of the packets from `node` to `to`, `amount` percent are lost.
    Loss,
    /// Each flush takes `amount` milliseconds longer.
    Disk,
    /// The clock is `amount` milliseconds ahead.
    Clock,
    /// The process is suspended with SIGSTOP.
    Freeze,
}

impl FaultKind {
    pub fn is_of_link(self) -> bool {
        matches!(self, Self::Cut | Self::Delay | Self::Loss)
    }

    /// Returns the valid values of [`Fault::amount`].
    pub fn amounts(self) -> RangeInclusive<i32> {
        match self {
            Self::Cut | Self::Freeze => 0..=1,
            Self::Delay | Self::Disk => 0..=5_000,
            Self::Loss => 0..=90,
            Self::Clock => -864_000_000..=864_000_000,
        }
    }
}

/// A fault of a node, or of one direction of a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Fault {
    pub kind: FaultKind,
    /// The name of the node. For a link, the sender.
    pub node: String,
    /// For a link, the name of the receiver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The size of the fault, in milliseconds or percent, depending on its kind. `cut` and `freeze` have no size, and
    /// use 1. The value 0 ends the fault.
    pub amount: i32,
}

impl Fault {
    pub fn new(kind: FaultKind, node: &str, to: Option<&str>, amount: i32) -> Self {
        Self {
            kind,
            node: node.to_owned(),
            to: to.map(str::to_owned),
            amount,
        }
    }

    /// Returns the request that heals this fault.
    #[must_use]
    pub fn healed(&self) -> Self {
        Self {
            amount: 0,
            ..self.clone()
        }
    }

    /// Returns whether this fault replaces `other`. It does if `kind`, `node` and `to` are equal, whatever the amounts.
    pub fn replaces(&self, other: &Self) -> bool {
        self.kind == other.kind && self.node == other.node && self.to == other.to
    }

    /// Replaces the matching fault in `faults` with this one, or appends this one if none matches. An amount of 0 only
    /// removes the matching fault.
    pub fn apply_to(self, faults: &mut Vec<Self>) {
        faults.retain(|known| !self.replaces(known));
        faults.extend((self.amount != 0).then_some(self));
    }

    /// Checks that `amount` is in range and that `to` is valid. A link fault needs another node in `to`, and any other
    /// fault must omit `to`.
    pub fn check(&self) -> Result<(), String> {
        let (least, most) = self.kind.amounts().into_inner();
        if !(least..=most).contains(&self.amount) {
            return Err(format!(
                "`amount` must be from {least} to {most}, not {}",
                self.amount
            ));
        }
        match (self.kind.is_of_link(), &self.to) {
            (true, Some(to)) if *to != self.node => Ok(()),
            (true, _) => Err("`to` must name another node".to_owned()),
            (false, Some(_)) => Err("`to` is only for `cut`, `delay` and `loss`".to_owned()),
            (false, None) => Ok(()),
        }
    }
}

/// The environment variable that carries a random key from `wiber up` to its gateway and nodes. The key allows
/// switching on fault injection later.
pub const FAULTS_KEY_VARIABLE: &str = "WIBER_FAULTS_KEY";

/// The faults of a node that runs with `--allow-faults`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FaultStatus {
    /// The faults of the node's disk and outgoing links. An injected clock error is in `clock.injected`.
    pub injected: Vec<Fault>,
    /// The interval of heartbeats, which decides how much delay the cluster tolerates.
    pub heartbeat_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_needs_a_valid_amount_and_a_fitting_receiver() {
        let is_valid = |kind, to, amount| Fault::new(kind, "n1", to, amount).check().is_ok();
        assert!(is_valid(FaultKind::Loss, Some("n2"), 90) && is_valid(FaultKind::Clock, None, -5));
        assert!(!is_valid(FaultKind::Loss, Some("n2"), 91) && !is_valid(FaultKind::Disk, None, -5));
        assert!(!is_valid(FaultKind::Cut, None, 1) && !is_valid(FaultKind::Cut, Some("n1"), 1));
        assert!(!is_valid(FaultKind::Disk, Some("n2"), 1));
    }
}
