//! Checks that a client may use a consumer, whoever has created it.

use wiber_broker::rights::{Rights, TopicRight};

use super::JetStream;

impl JetStream {
    /// Returns the text of the refusal if the client must not make the node send answers or deliveries to `subject`.
    pub(in crate::nats) fn check_destination(&self, rights: &Rights, subject: &str) -> Result<(), String> {
        if matches!(rights, Rights::All) || (subject.starts_with("_INBOX.") && rights.may_direct_to(subject))
        {
            return Ok(());
        }
        rights
            .check_topic(TopicRight::Publish, subject)
            .map_err(|error| error.to_string())?;
        self.routes().storing(subject).map_or(Ok(()), |stream| {
            rights
                .check_topic(TopicRight::Publish, &stream.name)
                .map_err(|error| error.to_string())
        })
    }

    /// Returns the text of the refusal if the client must not read all that the consumer `name` delivers. A consumer
    /// that this node does not know could deliver any subject.
    pub(super) fn check_consumer(&self, rights: &Rights, stream: &str, name: &str) -> Result<(), String> {
        let checked = self.broker.session(rights.clone()).check_consumer(stream, name);
        checked.map_err(|error| error.to_string())
    }
}
