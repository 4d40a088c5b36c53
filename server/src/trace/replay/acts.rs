//! The acts of a scene: what the scene did to the cluster, and what the nodes answered.
//!
//! The trace has no event for a cut, a kill or a read. The recorded frames show faults, but up to a second late, and so
//! after their consequences. Therefore a scene records its own acts, and a replay places them among the trace events.

use wiber_api::{
    stage::Hop,
    view::{NodeView, ProcessState},
};
use wiber_protocol::status::Fault;

use super::nodes::UNREPORTED_PID;

/// A step of a replay that the scene has recorded itself.
#[derive(Clone, Debug)]
pub(crate) struct Act {
    /// In cluster time. The act's causes have earlier times, and its consequences have later times.
    pub(crate) at_us: i64,
    pub(super) sentence: String,
    pub(super) explanation: &'static str,
    pub(super) effect: Option<Effect>,
    pub(super) hop: Option<Hop>,
    /// Whether the copying and committing of entries get steps, until the next act. Elections always get steps.
    pub(super) shows_replication: bool,
}

impl Act {
    pub(crate) fn new(at_us: i64, sentence: String, explanation: &'static str) -> Self {
        Self {
            at_us,
            sentence,
            explanation,
            effect: None,
            hop: None,
            shows_replication: false,
        }
    }

    pub(crate) fn with_effect(mut self, effect: Effect) -> Self {
        self.effect = Some(effect);
        self
    }

    pub(crate) fn with_hop(mut self, hop: Hop) -> Self {
        self.hop = Some(hop);
        self
    }

    pub(crate) fn showing_replication(mut self) -> Self {
        self.shows_replication = true;
        self
    }
}

/// The state into which an act puts links or a process. The state lasts until the scene's next effect.
#[derive(Clone, Debug)]
pub(crate) enum Effect {
    /// All link faults of the scene. A fault with the amount 0 is healed.
    Links(Vec<Fault>),
    /// The node's process has ended.
    Killed(String),
    /// The node has a new process.
    Started(String),
    /// The node's process is suspended.
    Frozen(String),
    /// The node's process is no longer suspended.
    Resumed(String),
}

impl Effect {
    /// Overwrites what `nodes` say about the links or the process. So an outdated frame cannot undo or repeat the act.
    pub(super) fn impose_on(&self, nodes: &mut [NodeView]) {
        for node in nodes {
            match self {
                Self::Links(faults) => impose_faults(node, faults),
                Self::Killed(id) if *id == node.id => {
                    node.live = false;
                    node.process = ProcessState::Stopped;
                }
                Self::Started(id) if *id == node.id && !node.process.is_running() => {
                    node.live = false;
                    node.process = ProcessState::Starting { pid: UNREPORTED_PID };
                }
                Self::Frozen(id) if *id == node.id => {
                    node.live = false;
                    node.frozen = true;
                }
                Self::Resumed(id) if *id == node.id => {
                    node.live = node.process.is_running();
                    node.frozen = false;
                }
                _ => {}
            }
            if let Self::Started(id) | Self::Resumed(id) = self {
                let has_returned = *id == node.id;
                clear_suspicions(node, |peer| has_returned || peer == id);
            }
        }
    }
}

fn impose_faults(node: &mut NodeView, faults: &[Fault]) {
    for fault in faults {
        if fault.node != node.id {
            continue;
        }
        if let Some(reported) = node.status.as_mut().and_then(|status| status.faults.as_mut()) {
            fault.clone().apply_to(&mut reported.injected);
        }
        if fault.amount == 0 {
            clear_suspicions(node, |peer| fault.to.as_deref() == Some(peer));
        }
    }
}

/// An outdated suspicion would draw a working link as silent.
fn clear_suspicions(node: &mut NodeView, is_reachable: impl Fn(&str) -> bool) {
    let peers = node.status.iter_mut().flat_map(|status| &mut status.peers);
    for peer in peers.filter(|peer| is_reachable(&peer.id)) {
        peer.suspicion = None;
    }
}
