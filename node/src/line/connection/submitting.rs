//! Collects the messages that a client publishes, and submits them to the leader in batches.

use std::sync::Arc;

use wiber_broker::{Route, Write, clock::Moment, write::Stamper};
use wiber_protocol::{event::EventKind, record::Record};

use super::{
    super::{
        named::Named,
        responder::{PublishStep, Step},
    },
    Reader,
};

/// A batch is submitted when it reaches this number of records or bytes.
const SUBMISSION_RECORDS: usize = 512;
const SUBMISSION_BYTES: usize = 256 << 10;

impl Reader {
    /// Creates a record with the current time and adds it to the next batch.
    pub(super) fn publish(&mut self, topic: &str, make: impl FnOnce(&Stamper, &Moment, Arc<str>) -> Record) {
        if *self.topic != *topic {
            self.topic = topic.into();
        }
        let stamper = self.clients.broker.stamper();
        let moment = self.moment.get_or_insert_with(|| stamper.moment());
        let record = make(stamper, moment, Arc::clone(&self.topic));
        if self.clients.broker.trace().allow_local(EventKind::Publish) {
            self.clients.broker.trace().local(EventKind::Publish, 0, |event| {
                event.records = Some(1);
                event.topic = Some(topic.to_owned());
                event.detail = Some(format!("{} {}", record.topic, record.id));
            });
        }
        self.waiting_bytes += record.size_bytes();
        self.waiting.push(record);
    }

    pub(super) async fn submit_if_full(&mut self) -> Option<()> {
        if self.waiting.len() >= SUBMISSION_RECORDS || self.waiting_bytes >= SUBMISSION_BYTES {
            self.submit().await
        } else {
            Some(())
        }
    }

    /// Submits the collected messages, then gives the next command's `step` to the responder.
    pub(super) async fn step(&mut self, step: Step) -> Option<()> {
        self.submit().await?;
        self.steps.send(step).await.ok()
    }

    /// Submits the collected messages. The responder answers the client when the results are known.
    pub(super) async fn submit(&mut self) -> Option<()> {
        if self.waiting.is_empty() {
            return Some(());
        }
        let bytes = std::mem::take(&mut self.waiting_bytes);
        self.moment = None;
        let broker = &self.clients.broker;
        let memory = Some(broker.input().for_publishes(bytes).await?);
        // If the client does not read its answers, the responder's queue fills up, and the node stops reading from the
        // client.
        let place = self.steps.reserve().await.ok()?;
        let records = std::mem::take(&mut self.waiting);
        let (named, is_followed) = (Named::of(&records), broker.trace().follow_submission());
        let pending = broker
            .submit(
                Write {
                    records,
                    memory,
                    is_followed,
                    is_patient: false,
                },
                Route::Known,
            )
            .await;
        place.send(Step::Publish(PublishStep {
            named,
            pending,
            is_followed,
        }));
        Some(())
    }
}
