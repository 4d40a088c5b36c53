//! Shows that the gateway has frozen or resumed a node.

use super::{ViewBuilder, causal_order::TermPhase};
use crate::cluster::{event_texts::EventText, pace::Urgency};

impl ViewBuilder {
    /// Marks the node as frozen or resumed, and adds the change to the cluster's events. Returns the event's text.
    pub(crate) fn set_frozen(&mut self, node: usize, frozen: bool, at_ms: i64) -> String {
        let statuses = self.nodes.iter().filter_map(|node| node.view.status.as_ref());
        let term = statuses.map(|status| status.term).max().unwrap_or(0);
        let tracked = &mut self.nodes[node];
        let led_term = tracked.liveness.led_term.take();
        let id = &tracked.view.id;
        let text = if !frozen {
            format!("{id} was resumed (SIGCONT).")
        } else if let Some(term) = led_term {
            format!("{id} was frozen (SIGSTOP) while leading term {term}.")
        } else if tracked.view.status.is_none() {
            format!("{id} was found frozen (SIGSTOP).")
        } else {
            format!("{id} was frozen (SIGSTOP).")
        };
        tracked.view.frozen = frozen;
        tracked.view.live &= !frozen;
        tracked.throttle.raise_urgency(Urgency::Immediate);
        let event = EventText {
            term,
            text: text.clone(),
            alarm: false,
        };
        self.add_step(
            Some(node),
            at_ms * 1_000,
            event,
            led_term.map(|_| TermPhase::LeaderLost),
        );
        self.update_cut();
        text
    }
}
