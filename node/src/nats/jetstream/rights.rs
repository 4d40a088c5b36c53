//! Checks that a client may use a consumer, whoever has created it.

use wiber_broker::rights::{Rights, SubjectUse, TopicRight};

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
        rights
            .check_topic(TopicRight::Subscribe, stream)
            .map_err(|error| error.to_string())?;
        if !rights.depends_on_streams(SubjectUse::read(stream, None)) {
            return Ok(());
        }
        let Some(replica) = self.broker.replica() else {
            return Ok(());
        };
        let local = self.consumers.local(stream, name);
        let local = local.and_then(|local| local.with_state(|consumer| consumer.definition.clone()));
        let state = replica.state();
        let definition = local.or_else(|| Some(state.consumers.nats(stream, name)?.definition.clone()));
        let filters = definition
            .as_ref()
            .map_or(&[][..], |definition| &definition.filters);
        rights
            .check_filters(stream, filters, &state.streams)
            .map_err(|error| error.to_string())
    }
}
