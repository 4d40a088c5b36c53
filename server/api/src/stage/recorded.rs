//! Adds to a picture what a recording knows about its entries. It has no message bodies.

use std::collections::VecDeque;

use wiber_protocol::event::{EventKind, TraceEvent};

use super::{Fate, Link, Picture, links::hops_under_way};
use crate::{node_state::NodeState, recording::Caption};

impl Picture {
    /// Names the topic of each entry whose publisher got an answer in `trace`.
    pub fn add_topics(&mut self, trace: &VecDeque<TraceEvent>) {
        for cell in self.cells_mut().filter(|cell| cell.records == 1) {
            let is_it = |event: &&TraceEvent| {
                (event.kind, event.log_index, event.term) == (EventKind::Apply, Some(cell.index), cell.term)
            };
            let lamports = trace.iter().rfind(is_it).and_then(|event| event.record_lamports);
            let is_answer = |event: &&TraceEvent| {
                event.kind == EventKind::Deliver && lamports.is_some() && event.record_lamports == lamports
            };
            if let Some(topic) = trace
                .iter()
                .rfind(is_answer)
                .and_then(|event| event.topic.clone())
            {
                (cell.head, cell.text) = (topic, "1 message".to_owned());
            }
        }
    }

    /// Adds what only the simulator knows: the client's messages, what is really on each disk, and the cut links.
    pub fn add_lesson(&mut self, caption: &Caption) {
        for log in &caption.logs {
            let Some(row) = self.rows.iter_mut().find(|row| row.node == log.node) else {
                continue;
            };
            for slot in &mut row.slots {
                let Some(cell) = slot.as_mut().filter(|cell| cell.records > 0) else {
                    continue;
                };
                let mut held = log.messages.iter().filter(|message| message.index == cell.index);
                if let Some(message) = held.next() {
                    cell.head = String::from(if message.skipped { "duplicate" } else { "client" });
                    cell.text = held.fold(message.label.clone(), |all, next| all + ", " + &next.label);
                    cell.is_on_disk = message.on_disk;
                } else if row.is_outdated {
                    // The node has lost the entry with its memory.
                    *slot = None;
                }
            }
            for other in &log.cut_from {
                self.links.retain(|link| !link.joins(&log.node, other));
                self.links.push(Link {
                    ends: [log.node.clone(), other.clone()],
                    label: "cut".to_owned(),
                    is_broken: true,
                    is_injected: true,
                });
            }
        }
        // A node that breaks a rule can call an entry committed although the leader has another one in its place.
        let leader = self.rows.iter().find(|row| row.state == NodeState::Leader);
        let led: Vec<_> = leader
            .iter()
            .flat_map(|row| row.cells())
            .map(|cell| (cell.index, cell.term))
            .collect();
        for cell in self.cells_mut() {
            if led
                .iter()
                .any(|(index, term)| *index == cell.index && *term > cell.term)
            {
                cell.fate = Fate::Doomed;
            }
        }
        self.hops = hops_under_way(self);
    }
}
