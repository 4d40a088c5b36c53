//! Publishes bursts of messages to a stream, and repeats each message under its id until it is acknowledged.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::sleep;

use super::Program;
use crate::{count::Count, say, world::oracle::StreamMessage};

/// The error of `JetStream` for a full disk.
const DISK_FULL: u64 = 10_077;

/// The messages of a burst that are not acknowledged yet.
pub(crate) struct Burst {
    messages: Vec<StreamMessage>,
    /// The stream's floor (the highest sequence that any client had seen) before the burst was first sent.
    floor: u64,
    /// Whether a node has refused one of the messages because of a full disk.
    pub has_met_full_disk: bool,
}

impl Burst {
    pub(crate) fn is_stored(&self) -> bool {
        self.messages.is_empty()
    }
}

impl Program {
    pub(super) async fn publish(mut self, stream: &'static str) {
        while !self.clients.is_winding_down() {
            sleep(self.dice.duration_between(20, 400)).await;
            let mut burst = self.burst(stream, self.dice.between(1, 4));
            while !burst.is_stored() {
                self.send_burst_once(&mut burst).await;
            }
            if self.dice.permille(300) {
                self.stream_state(stream).await;
            }
        }
        self.clients.busy.fetch_sub(1, Relaxed);
    }

    pub(crate) fn burst(&mut self, stream: &'static str, messages: u64) -> Burst {
        let subject = |number| format!("{}.{number}", stream.to_lowercase());
        Burst {
            messages: (0..messages)
                .map(|number| self.message(stream, &subject(number)))
                .collect(),
            floor: self.oracle().nats_floor(stream, u64::MAX),
            has_met_full_disk: false,
        }
    }

    /// Sends the messages once, without waiting between them. Removes those that are acknowledged.
    pub(crate) async fn send_burst_once(&mut self, burst: &mut Burst) -> Option<()> {
        let mut conn = self.connection().await;
        let mut sent = Vec::new();
        for message in &burst.messages {
            let id = format!("Nats-Msg-Id: {}", message.body);
            sent.push((
                conn.send(&message.subject, &id, &message.body).await?,
                message.clone(),
            ));
        }
        // Sometimes use a very short timeout, so that the client resends messages that are still in flight.
        let patience = Duration::from_millis(self.dice.pick(&[2, 500, 500, 500, 2_000, 2_000]));
        let mut previous = 0;
        for _ in 0..sent.len() {
            let answer = conn.next(patience).await?;
            conn.unsubscribe(answer.sid).await?;
            let (_, message) = sent.iter().find(|(sid, _)| *sid == answer.sid)?;
            let (world, json) = (self.world(), answer.json());
            say!(world, self.name, "{} through {}: {json}", message.body, conn.node);
            burst.has_met_full_disk |= json["error"]["err_code"] == DISK_FULL;
            let Some(sequence) = json["seq"].as_u64().filter(|sequence| *sequence > 0) else {
                continue;
            };
            if sequence <= burst.floor {
                world.fail(format!(
                    "{message:?} has the sequence {sequence}, but {} was known before it was sent",
                    burst.floor
                ));
            }
            if json["duplicate"] == true {
                world.count(Count::NatsDuplicate);
            } else if std::mem::replace(&mut previous, sequence) >= sequence {
                world.fail(format!(
                    "{message:?} is stored before an earlier message of its connection"
                ));
            }
            self.oracle()
                .record_nats_claim(world, &conn.node, message, Some(sequence));
            self.clients.count_operation();
            burst.messages.retain(|open| open != message);
        }
        self.conn = burst.is_stored().then_some(conn);
        Some(())
    }
}
