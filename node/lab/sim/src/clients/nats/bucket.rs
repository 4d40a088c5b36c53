//! Reads the keys of a bucket with `DIRECT.GET` and with `STREAM.MSG.GET`. Writes them with and without
//! compare-and-set.

use std::sync::atomic::Ordering::Relaxed;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde_json::json;
use tokio::time::sleep;

use super::{BUCKET, KEYS, Program};
use crate::{count::Count, say, world::oracle::StreamMessage};

/// The `JetStream` error codes for a subject without a message, and for a failed compare-and-set.
const NO_MESSAGE: u64 = 10_037;
const WRONG_SEQUENCE: u64 = 10_071;

impl Program {
    pub(super) async fn use_bucket(mut self) {
        while !self.clients.is_winding_down() {
            sleep(self.dice.duration_between(20, 300)).await;
            let key = self.dice.pick(&KEYS);
            let Some(revision) = self.get(key).await else {
                continue;
            };
            if self.dice.permille(600) {
                sleep(self.dice.duration_between(0, 200)).await;
                self.put(key, self.dice.permille(700).then_some(revision)).await;
            }
        }
        self.clients.busy.fetch_sub(1, Relaxed);
    }

    /// Returns the key's revision, or 0 if it has no value.
    async fn get(&mut self, key: &str) -> Option<u64> {
        let mut conn = self.connection().await;
        let floor = self.oracle().nats_floor(key, u64::MAX);
        let found = if self.dice.permille(500) {
            let answer = conn
                .request(&format!("$JS.API.DIRECT.GET.{BUCKET}.{key}"), "", "")
                .await?;
            match answer.status() {
                Some(404) => None,
                _ => Some((answer.numeric_header("Nats-Sequence")?, answer.body)),
            }
        } else {
            let request = json!({ "last_by_subj": key }).to_string();
            let answer = conn
                .request(&format!("$JS.API.STREAM.MSG.GET.{BUCKET}"), "", &request)
                .await?
                .json();
            if answer["error"]["err_code"] == NO_MESSAGE {
                None
            } else {
                let body = BASE64.decode(answer["message"]["data"].as_str()?).ok()?;
                Some((
                    answer["message"]["seq"].as_u64()?,
                    String::from_utf8_lossy(&body).into_owned(),
                ))
            }
        };
        let (world, revision) = (self.world(), found.as_ref().map_or(0, |(revision, _)| *revision));
        say!(world, self.name, "{key} through {}: {found:?}", conn.node);
        self.oracle()
            .check_nats_strong_read(world, &conn.node, key, floor, revision);
        if let Some((_, body)) = found {
            let message = StreamMessage {
                stream: BUCKET,
                subject: key.to_owned(),
                body,
            };
            self.oracle()
                .record_nats_claim(world, &conn.node, &message, Some(revision));
        }
        self.clients.count_operation();
        self.conn = Some(conn);
        Some(revision)
    }

    /// Sends a new value, without retries. If `expected` is set, the node must store the value only if the key has that
    /// revision.
    async fn put(&mut self, key: &str, expected: Option<u64>) -> Option<()> {
        let mut conn = self.connection().await;
        let (message, floor) = (self.message(BUCKET, key), self.oracle().nats_floor(key, u64::MAX));
        let header = expected.map(|revision| format!("Nats-Expected-Last-Subject-Sequence: {revision}"));
        let answer = conn
            .request(key, &header.unwrap_or_default(), &message.body)
            .await?
            .json();
        let (world, oracle) = (self.world(), self.oracle());
        say!(
            world,
            self.name,
            "{message:?} after {expected:?} through {}: {answer}",
            conn.node
        );
        if answer["error"]["err_code"] == WRONG_SEQUENCE {
            world.count(Count::NatsCasRefused);
            let actual = answer["error"]["description"]
                .as_str()?
                .rsplit(' ')
                .next()?
                .parse()
                .ok()?;
            oracle.check_nats_strong_read(
                world,
                &conn.node,
                key,
                floor.max(expected.map_or(u64::MAX, |old| old + 1)),
                actual,
            );
            oracle.record_nats_claim(world, &conn.node, &message, None);
        } else {
            let revision = answer["seq"].as_u64().filter(|revision| *revision > 0)?;
            if expected.is_some() {
                world.count(Count::NatsCasStored);
            }
            oracle.check_nats_strong_read(world, &conn.node, key, floor + 1, revision);
            oracle.record_nats_claim(world, &conn.node, &message, Some(revision));
        }
        self.clients.count_operation();
        self.conn = Some(conn);
        Some(())
    }
}
