//! The client-facing side of NATS consumers: pulls and push subscriptions, their timers and status messages, and the
//! format of a delivery. The broker decides what is delivered, and calls this module through [`NatsPort`] and
//! [`Receivers`].

mod outgoing;
mod pull;
mod pulls;
mod receivers;
mod request;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use wiber_broker::{
    Session,
    consumers::{NatsPort, Receivers},
};

pub(super) use self::{receivers::WaitingPulls, request::PullRequest};
use super::JetStream;
use crate::nats::op::Message;

/// Maximum number of waiting pulls of all consumers on this node. Further ones are refused.
pub(super) const MAX_PULLS: usize = 100_000;

impl NatsPort for JetStream {
    fn receivers(self: Arc<Self>) -> Box<dyn Receivers> {
        Box::new(WaitingPulls::new(self))
    }

    fn is_behind(&self) -> bool {
        self.node.standing.is_behind()
    }

    fn advise(&self, subject: &str, body: &[u8]) {
        self.hub.router.lock().send_to_subscribers(&Message {
            subject,
            reply: "",
            header_bytes: 0,
            body,
        });
    }

    fn republish(&self, subject: &str, header_bytes: usize, message: &[u8]) {
        self.answer(subject, header_bytes, message);
    }

    fn streams_changed(&self) {
        self.update_routes();
    }

    fn set_leading(&self, leads: bool) {
        if std::mem::replace(&mut self.hub.router.lock().is_leader, leads) != leads {
            self.hub.subscribed.notify_waiters();
        }
    }
}

/// Handles a client's flow-control confirmation. `rest` is the end of its subject, `<stream>.<consumer>.<number>`.
pub(super) fn resume_flow(rest: &str, session: &Session) {
    if let [stream, name, number] = rest.split('.').collect::<Vec<_>>()[..]
        && let (Ok(Some(consumer)), Ok(number)) = (session.consumer(stream, name), number.parse())
    {
        WaitingPulls::confirm_flow_control(&consumer, number);
    }
}
