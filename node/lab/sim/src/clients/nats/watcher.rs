//! Watches a bucket with an ordered consumer. Checks that the node sends no heartbeat while an update is still
//! undelivered.

use std::{collections::BTreeMap, time::Duration};

use serde_json::json;

use super::{BUCKET, KEYS, NANOS_PER_MS, Program};
use crate::{count::Count, say};

const HEARTBEAT_MS: u64 = 100;
/// The longest that an update may stay undelivered while heartbeats keep arriving. `docs/reference/nats.md` promises
/// two seconds.
const MAX_STALENESS_US: u64 = 2_000_000 + 2 * HEARTBEAT_MS * 1_000;
/// The watcher disconnects from a node that has sent nothing for this long.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// The id of the inbox for the deliveries. Requests have higher ids.
const DELIVERY_INBOX_ID: u64 = 0;

impl Program {
    pub(crate) async fn watch(mut self) {
        loop {
            self.watch_once().await;
        }
    }

    async fn watch_once(&mut self) -> Option<()> {
        let mut conn = self.connection().await;
        let config = json!({
            "deliver_subject": conn.inbox(DELIVERY_INBOX_ID),
            "deliver_policy": "last_per_subject",
            "filter_subject": "$KV.b.>",
            "ack_policy": "none",
            "mem_storage": true,
            "flow_control": true,
            "idle_heartbeat": HEARTBEAT_MS * NANOS_PER_MS,
        });
        conn.api(
            &format!("CONSUMER.CREATE.{BUCKET}"),
            &json!({ "stream_name": BUCKET, "config": config }),
        )
        .await?;
        conn.subscribe(DELIVERY_INBOX_ID).await?;
        let (world, node) = (self.world(), conn.node.clone());
        let (mut seen, mut last, mut heard_us) = (BTreeMap::new(), (0, 0), world.now_us());
        while self.home.is_some() || !self.dice.permille(20) {
            let received = conn.next(SILENCE_TIMEOUT).await?;
            // Check a heartbeat only if it arrives on time after the previous message. A late heartbeat can be
            // outdated, because the node's process might have been paused.
            let is_punctual =
                world.now_us() - std::mem::replace(&mut heard_us, world.now_us()) < 2 * HEARTBEAT_MS * 1_000;
            if let Some(update) = received.to_delivery(BUCKET) {
                say!(world, self.name, "watches {update:?} through {node}");
                if update.number != last.0 + 1 || update.sequence <= last.1 {
                    world.fail(format!(
                        "{node} sent a watcher {update:?} after the delivery and the sequence {last:?}"
                    ));
                }
                last = (update.number, update.sequence);
                self.oracle()
                    .record_nats_claim(world, &node, &update.message, Some(update.sequence));
                seen.insert(update.message.subject, update.sequence);
            } else if received.status() == Some(100) && is_punctual {
                world.count(Count::NatsHeartbeat);
                for key in KEYS {
                    let known = self
                        .oracle()
                        .nats_floor(key, heard_us.saturating_sub(MAX_STALENESS_US));
                    if seen.get(key).copied().unwrap_or(0) < known {
                        world.fail(format!(
                            "{node} sent a watcher a heartbeat instead of revision {known} of {key}"
                        ));
                    }
                }
            }
        }
        Some(())
    }
}
