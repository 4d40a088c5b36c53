//! Answers `ORIGIN` from the state of this node.

use wiber_protocol::line::OriginLine;

use super::Responder;

impl Responder {
    pub(super) fn origin(&mut self, topic: &str) {
        let Some(replica) = self.replica() else { return };
        let now_us = self.clients.broker.stamper().moment().corrected_us;
        let state = replica.state();
        let line = OriginLine {
            created_index: state.topics.get(topic).map(|topic| topic.created_index),
            applied_index: state.next_index().saturating_sub(1),
            now_us,
        };
        line.write(&mut self.out);
    }
}
