//! A simulated program that publishes messages with the client library and checks every result. It publishes single
//! messages, and several messages in order.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use wiber_client::{Message, OrderedPublisher, PublishError, Published};

use super::Program;
use crate::{
    clients::{TOPICS, publisher::random_body},
    count::Count,
    say,
    world::oracle::{AckedPosition, Headers, IdSource, Publish},
};

/// Each ordered publish has fewer messages than this.
const BATCH_LIMIT: u64 = 12;
/// Maximum number of attempts to publish a message. The program retries only if the last result is unknown.
const MAX_ATTEMPTS: usize = 3;

impl Program {
    pub(super) async fn publish(self) {
        let mut made = 0;
        let topic = self.dice.pick(&TOPICS);
        let mut ordered = self.client.publish_in_order(topic).ok();
        while !self.clients.is_winding_down() {
            tokio::time::sleep(self.dice.duration_between(5, 300)).await;
            match &mut ordered {
                Some(ordered) if self.dice.permille(400) => {
                    self.publish_several(topic, ordered, &mut made).await;
                }
                _ => self.publish_one(&mut made).await,
            }
        }
        self.clients.busy.fetch_sub(1, Relaxed);
    }

    fn next_message_id(&self, made: &mut u64) -> String {
        *made += 1;
        self.oracle().make_id(&self.name, *made)
    }

    /// Returns the headers for a message. Most messages get no headers, and the rest get a single header that contains
    /// `key`.
    fn headers(&self, key: &str) -> Vec<(String, String)> {
        let has_one = self.dice.permille(300);
        has_one
            .then(|| ("of".to_owned(), format!("{key} %")))
            .into_iter()
            .collect()
    }

    async fn publish_one(&self, made: &mut u64) {
        let (key, topic) = (self.next_message_id(made), self.dice.pick(&TOPICS));
        let ids = self.dice.pick(&[IdSource::FirstWord, IdSource::Library]);
        let headers = self.headers(&key);
        let body = random_body(&self.dice, &key, true);
        let deadline_ms = self.dice.pick(&[200, 2_000, 10_000]);
        let mut publish =
            wiber_client::Publish::new(topic, body.clone()).deadline(Duration::from_millis(deadline_ms));
        for (name, value) in &headers {
            publish = publish.header(name, value);
        }
        if ids == IdSource::FirstWord {
            publish = publish.id(&key);
        }
        let expect = self.dice.permille(300).then(|| {
            let known = self.oracle().high_watermark(topic);
            known + self.dice.between(0, 2)
        });
        if let Some(expect) = expect {
            publish = publish.expect(expect);
        }
        self.register_publish(Publish {
            topic: topic.to_owned(),
            body,
            headers: Headers::These(headers),
            ids,
        });
        let mut may_be_stored = false;
        for _ in 0..MAX_ATTEMPTS {
            let sent = self.client.send(&publish).await;
            say!(self.world(), self.name, "{key}: {sent:?}");
            self.clients.cluster.run_oracle_checks();
            match sent {
                Err(PublishError::OffsetMismatch { end }) if expect.is_none_or(|expect| expect == end) => {
                    self.fail(&format!("{key} expected the topic to end at {expect:?} and was refused although it ends at {end}"));
                }
                Err(PublishError::Unknown(_)) => may_be_stored = true,
                // This attempt did not store the message, but an earlier attempt might have.
                Err(
                    PublishError::OffsetMismatch { .. }
                    | PublishError::Unavailable(_)
                    | PublishError::IdExpired { .. },
                ) if may_be_stored => return,
                sent => {
                    let wants = matches!(sent, Ok(Published { offset: Some(_), .. }) | Err(_));
                    if !wants {
                        self.fail(&format!("{key} was acknowledged without an offset"));
                    }
                    return self.report_publish_result(topic, &key, sent);
                }
            }
            // Do not retry: the client library would give the message a new id, so it could be stored twice.
            if ids == IdSource::Library {
                return;
            }
        }
    }

    /// Publishes several messages to `topic` with the library's ordered publisher, and checks the results.
    async fn publish_several(&self, topic: &str, ordered: &mut OrderedPublisher, made: &mut u64) {
        let mut messages = Vec::new();
        for _ in 0..self.dice.between(1, BATCH_LIMIT) {
            let key = self.next_message_id(made);
            let text = format!("{key} {}", "m".repeat(self.dice.index(100) + 1));
            let headers = self.headers(&key);
            self.register_publish(Publish {
                topic: topic.to_owned(),
                body: text.clone().into_bytes(),
                headers: Headers::These(headers.clone()),
                ids: IdSource::FirstWord,
            });
            messages.push(Message {
                id: key,
                text,
                headers,
            });
        }
        let patience_ms = self.dice.pick(&[300, 3_000, 10_000]);
        let results = ordered
            .publish(&messages, Duration::from_millis(patience_ms))
            .await;
        self.clients.cluster.run_oracle_checks();
        let mut stored = Vec::new();
        for (message, result) in messages.into_iter().zip(results) {
            let key = message.id;
            say!(self.world(), self.name, "{key} in order: {result:?}");
            match result {
                Err(PublishError::Unknown(_)) => {}
                result => {
                    let is_stored = result.is_ok();
                    self.report_publish_result(topic, &key, result);
                    if is_stored {
                        stored.push(key);
                    }
                }
            }
        }
        self.oracle().check_publish_order(self.world(), &stored);
    }

    /// Reports the result of a publish to the oracle, which checks it.
    pub(super) fn report_publish_result(
        &self,
        topic: &str,
        key: &str,
        sent: Result<Published, PublishError>,
    ) {
        match sent {
            Ok(published) => {
                let told = AckedPosition {
                    offset: published.offset,
                    logical_time: published.logical_time,
                };
                self.world().count(Count::LibraryPublished);
                self.oracle()
                    .check_acknowledgement(self.world(), key, told, &self.name);
            }
            Err(PublishError::OffsetMismatch { .. } | PublishError::Unavailable(_)) => {
                self.oracle().record_refusal(self.world(), key, &self.name);
            }
            Err(PublishError::IdExpired { id }) if self.oracle().ids_may_expire() => {
                self.oracle()
                    .record_expired_id(self.world(), topic, &id, &self.name);
                self.oracle().record_refusal(self.world(), key, &self.name);
            }
            Err(error) => self.fail(&format!("{key}: {error}")),
        }
    }
}
