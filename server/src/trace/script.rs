//! Writes traces for tests.

use serde_json::json;
use wiber_protocol::event::{EventKind, TraceEvent};

#[derive(Default)]
pub(super) struct Script {
    pub(super) events: Vec<TraceEvent>,
}

impl Script {
    /// Adds an event of term 2.
    pub(super) fn add(&mut self, node: &str, at_us: i64, kind: EventKind) -> &mut TraceEvent {
        let event = json!({
            "node": node, "seq": self.events.len() + 1, "epoch": 1, "lamport": 0,
            "ts_us": at_us, "corrected_us": at_us, "kind": kind, "term": 2,
        });
        self.events.push(serde_json::from_value(event).unwrap());
        self.events.last_mut().unwrap()
    }
}
