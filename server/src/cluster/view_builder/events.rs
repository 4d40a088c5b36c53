//! Adds cluster events to the dashboard's list "What happened".

use std::time::Duration;

use tokio::time::Instant;
use wiber_api::view::{ClusterEvent, MAX_CLUSTER_EVENTS};
use wiber_protocol::{
    event::{EventKind, TraceEvent},
    status::NodeStatus,
};

use super::{ViewBuilder, causal_order::TermPhase};
use crate::cluster::{
    clock_events,
    event_texts::{self, EventContext, EventText, GatewayAction},
    fault_events,
    pace::Urgency,
};

/// For this long after a frozen or silent node resumes, its warnings and its loss of cluster time are not listed. Both
/// are expected then: the node briefly has no cluster time, and its late answers look like a slow network.
const RESUME_GRACE_PERIOD: Duration = Duration::from_secs(3);

impl ViewBuilder {
    /// Adds the cluster event for `action` and returns its text.
    pub(crate) fn record_action(&mut self, node: usize, action: &GatewayAction, at_ms: i64) -> String {
        let led_term = match action {
            GatewayAction::Ended { .. } | GatewayAction::Silent { .. } => {
                self.nodes[node].liveness.led_term.take()
            }
            _ => None,
        };
        let event_text = self.event_context().describe(node, action, led_term);
        let text = event_text.text.clone();
        self.add_step(
            Some(node),
            at_ms * 1_000,
            event_text,
            led_term.map(|_| TermPhase::LeaderLost),
        );
        text
    }

    /// Adds a node's role changes that are older than its buffered trace to the list of cluster events.
    pub(crate) fn add_earlier_role_events(&mut self, node: usize, events: &[TraceEvent]) {
        for event in events {
            if self.nodes[node].advance_trace(event) {
                self.list_trace_event(node, event);
            }
        }
    }

    pub(super) fn list_trace_event(&mut self, node: usize, event: &TraceEvent) {
        let Some(text) = event_texts::event_from_trace(event) else {
            return;
        };
        let step = match (event.kind, &event.detail) {
            (EventKind::Role, Some(detail)) if detail.starts_with("asks") => Some(TermPhase::Asks),
            (EventKind::Role, Some(detail)) if detail.starts_with("leads") => Some(TermPhase::Leads),
            _ => None,
        };
        // The event is listed by cluster time, because the node's own clock may be wrong.
        self.add_step(Some(node), event.corrected_us, text, step);
    }

    /// Lists what has changed between the node's previous status and `status`.
    pub(super) fn add_status_events(
        &mut self,
        node: usize,
        mut status: NodeStatus,
        at_ms: i64,
        now: Instant,
    ) {
        let before = self.nodes[node].listed.take();
        if let Some(before) = before.as_ref().filter(|before| before.pid == status.pid) {
            if !self.nodes[node].view.live {
                self.woke_at = Some(now);
            }
            if self.woke_at.is_some_and(|at| now < at + RESUME_GRACE_PERIOD) {
                status.warnings.clone_from(&before.warnings);
                if status.clock.state != before.clock.state {
                    status.clock.clone_from(&before.clock);
                }
            }
        }
        self.add_change_events(node, before.as_ref(), &status, at_ms);
        self.nodes[node].listed = Some(status);
    }

    fn add_change_events(
        &mut self,
        node: usize,
        before: Option<&NodeStatus>,
        status: &NodeStatus,
        at_ms: i64,
    ) {
        let others = self.other_live_statuses(node);
        let faults = fault_events::fault_events_between(before, status);
        let texts = event_texts::events_from_status(before, status, &others);
        let clock_texts = clock_events::clock_events_between(before, status, &others);
        let jump = clock_events::lamport_jump_event(before, status);
        if before.is_some_and(|before| before.term > status.term) {
            self.causal_order.forget();
        }
        if let Some(text) = jump {
            self.add_event(Some(node), at_ms.saturating_sub_unsigned(status.uptime_ms), text);
        }
        for text in faults.into_iter().chain(texts) {
            self.add_event(Some(node), at_ms, text);
        }
        for (about, text) in clock_texts {
            let about = self.nodes.iter().position(|node| node.view.id == about);
            self.add_event(about, at_ms, text);
        }
    }

    /// Returns the status of every connected node except `node`. For each node, this is the last status that was turned
    /// into cluster events.
    fn other_live_statuses(&self, node: usize) -> Vec<&NodeStatus> {
        let others = self.nodes.iter().enumerate().filter(|(place, _)| *place != node);
        others
            .filter(|(_, other)| other.view.live)
            .filter_map(|(_, other)| other.listed.as_ref())
            .collect()
    }

    pub(super) fn event_context(&self) -> EventContext<'_> {
        EventContext {
            nodes: self.nodes.iter().map(|node| &node.view).collect(),
        }
    }

    pub(super) fn add_event(&mut self, node: Option<usize>, at_ms: i64, event_text: EventText) {
        self.add_step(node, at_ms.saturating_mul(1_000), event_text, None);
    }

    /// Adds an event to the list. If `step` gives the event's phase within its Raft term, the event is sorted after its
    /// causes and before its effects.
    pub(super) fn add_step(
        &mut self,
        node: Option<usize>,
        at_us: i64,
        event_text: EventText,
        step: Option<TermPhase>,
    ) {
        let EventText { term, text, alarm } = event_text;
        let node = node.map(|node| &self.nodes[node].view);
        let cluster = node.and_then(|node| node.status.as_ref()?.cluster_id);
        let event = ClusterEvent {
            seq: self.next_event_seq,
            at_ms: at_us.div_euclid(1_000),
            order: step.map_or(at_us, |step| {
                self.causal_order.assign_sort_key(cluster, (term, step), at_us)
            }),
            node: node.map(|node| node.id.clone()),
            term,
            text,
            alarm,
        };
        self.next_event_seq += 1;
        self.trace_throttle.raise_urgency(Urgency::Progress);
        if self.cluster_events.len() == MAX_CLUSTER_EVENTS {
            self.cluster_events.remove(0);
        }
        self.cluster_events.push(event);
    }
}
