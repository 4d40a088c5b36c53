//! Collects the events that an entry causes for core NATS subscribers: advisories, and the messages that streams
//! republish.

use wiber_protocol::record::Record;

use super::{LeaderAction, Streams, advisory::Advisory};
use crate::{AdvisoryKind, DeliveryGrant, Key, Kind, Topics};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamEvent {
    Advisory(Advisory),
    Stored {
        record: Box<Record>,
        offset: u64,
        /// The offset of the previous message of the subject, or 0.
        previous: u64,
    },
}

impl Streams {
    /// Emits an advisory (a NATS event notification), from log format 3 on. If a stream captures the advisory's
    /// subject, also adds a task for the leader to store the advisory in that stream.
    pub(crate) fn add_advisory(
        &mut self,
        kind: AdvisoryKind,
        consumer: &Key,
        grant: DeliveryGrant,
        reason: &str,
    ) {
        if consumer.kind != Kind::Nats {
            return;
        }
        let advisory = Advisory {
            kind,
            serial: self.next_serial(),
            consumer: consumer.clone(),
            grant,
            reason: reason.to_owned(),
        };
        let subject = advisory.subject();
        if let Some((_, stream)) = self.listeners.iter().find(|(wanted, _)| wanted.matches(&subject)) {
            self.add_leader_task(
                &stream.clone(),
                LeaderAction::Advisory(Box::new(advisory.clone())),
            );
        }
        self.news.push(StreamEvent::Advisory(advisory));
    }

    /// Queues a record for republishing to core NATS subscribers, if its stream has that setting. Called just before
    /// the record is stored.
    pub(crate) fn republish(&mut self, record: &Record, topics: &Topics) {
        if self
            .get(&record.topic)
            .is_some_and(|stream| stream.definition.rules.republishes)
            && record.extras().imported().is_none()
            && let Some(topic) = topics.get(&record.topic)
        {
            let previous = record
                .extras()
                .key
                .as_ref()
                .and_then(|key| topic.table()?.versions(key).next_back());
            self.news.push(StreamEvent::Stored {
                record: Box::new(record.clone()),
                offset: topic.high_watermark + 1,
                previous: previous.unwrap_or(0),
            });
        }
    }
}
