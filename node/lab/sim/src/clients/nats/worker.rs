//! Pulls the messages of a consumer. Acknowledges most messages, nacks some, and leaves some unanswered.

use serde_json::json;
use tokio::time::sleep;

use super::{Consumer, NANOS_PER_MS, Program};
use crate::{clients::TIMEOUT, say};

impl Program {
    pub(crate) async fn work(mut self, consumer: Consumer) {
        // A worker that stays with one node pauses only briefly, so that it almost always has a pull waiting there.
        let longest_pause_ms = if self.home.is_some() { 10 } else { 400 };
        loop {
            sleep(self.dice.duration_between(0, longest_pause_ms)).await;
            self.pull(consumer, self.dice.between(1, 12), 100).await;
        }
    }

    /// Sends one pull request, waits until the pull ends, and then answers the received messages. `careless` is the
    /// share of messages that are not acknowledged, in thousandths.
    pub(crate) async fn pull(&mut self, consumer: Consumer, batch: u64, careless: u64) -> Option<()> {
        let mut conn = self.connection().await;
        let (stream, name, world) = (consumer.stream(), consumer.name(), self.world());
        let request = json!({ "batch": batch, "expires": self.dice.pick(&[20, 100, 150]) * NANOS_PER_MS });
        let (subject, asked_us) = (
            format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}"),
            world.now_us(),
        );
        let sid = conn.send(&subject, "", &request.to_string()).await?;
        let mut held = Vec::new();
        for _ in 0..batch {
            let received = conn.next(TIMEOUT).await?;
            let Some(delivered) = received.to_delivery(stream) else {
                break;
            };
            say!(world, self.name, "{name} through {}: {delivered:?}", conn.node);
            self.oracle()
                .check_nats_delivery(world, &conn.node, name, &delivered, asked_us);
            self.clients.count_operation();
            held.push((delivered.sequence, received.reply));
        }
        conn.unsubscribe(sid).await?;
        for (sequence, subject) in held.into_iter().filter(|_| consumer != Consumer::Unacknowledged) {
            if !self.dice.permille(careless) {
                let answer = conn.request(&subject, "", "+ACK").await?;
                if answer.status().is_none() {
                    say!(world, self.name, "{name}: acknowledged {sequence}");
                    self.oracle().record_nats_confirmed_ack(world, name, sequence);
                }
            } else if self.dice.permille(500) {
                conn.request(&subject, "", "-NAK").await?;
            }
        }
        self.conn = Some(conn);
        Some(())
    }
}
