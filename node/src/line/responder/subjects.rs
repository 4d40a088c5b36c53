//! Checks a client's reads against the subjects to which its rights limit it.
//!
//! A node that has a stream's records also has its definition. So a check just before records are sent needs no leader.

use wiber_broker::rights::SubjectUse;
use wiber_protocol::line::Reply;

use super::{Disconnected, Responder, Step};

impl Responder {
    /// Returns the text of the refusal if the client must not read `key` of `topic`. `None` stands for all records.
    pub(super) fn check_read(&self, topic: &str, key: Option<&str>) -> Result<(), String> {
        let used = SubjectUse::read(topic, key);
        if !self.rights.depends_on_streams(used) {
            return Ok(());
        }
        let replica = self.clients.broker.replica();
        replica.map_or(Ok(()), |replica| {
            self.rights
                .check_subjects(used, &replica.state().streams)
                .map_err(|error| error.to_string())
        })
    }

    /// Replaces a forbidden subscription by its refusal.
    pub(super) fn unless_forbidden(&self, step: Step) -> Step {
        let checked = match &step {
            Step::Sub { topic } => self.check_read(topic, None),
            Step::Subscribe(subscribe) => self.check_read(&subscribe.pattern, None),
            _ => Ok(()),
        };
        checked.map_or_else(|text| Step::line(Reply::Refused { text: &text }), |()| step)
    }

    /// Ends the connection if a stream was defined that forbids a running subscription. The client learns the reason when
    /// it subscribes again.
    pub(super) fn check_running(&self, pattern: &str) -> Result<(), Disconnected> {
        self.check_read(pattern, None).map_err(|text| {
            tracing::info!(target: "publish", "closed a connection that is subscribed to {pattern}: {text}");
            Disconnected
        })
    }
}
