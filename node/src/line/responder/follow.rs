//! Answers `SUBSCRIBE` commands that name no group.

use std::time::Duration;

use wiber_broker::{
    platform::runtime,
    read::{
        cursor::{Cursor, Next},
        fetch::FetchError,
        start::StartError,
    },
};
use wiber_protocol::line::{Reply, SubscribeStart};

use super::{Disconnected, Responder, Subscribed, steps::SubscribeStep};
use crate::line::subscription::{Form, Subscription};

impl Responder {
    /// Answers `SUBSCRIBE`: delivers records from the requested start on, in `RECORD` lines. The new subscription
    /// replaces an earlier `SUBSCRIBE` of the connection to the same topic or pattern.
    pub(super) async fn subscribe(&mut self, step: SubscribeStep) -> Result<(), Disconnected> {
        let Some(replica) = self.replica() else {
            return Ok(());
        };
        let key = (step.pattern, Form::Record);
        if !self.can_subscribe(&key) {
            return Ok(());
        }
        // Other starts may wait for the leader or the disk, which must not delay the earlier answers.
        if step.table || !matches!(step.start, SubscribeStart::Beginning | SubscribeStart::From(_)) {
            self.flush().await?;
        }
        let (topic, own) = (key.0.as_str(), &self.own_writes);
        let started = match step.start {
            SubscribeStart::From(offset) if step.table => {
                replica.follow_table(topic, Some(offset), own).await
            }
            _ if step.table => replica.follow_table(topic, None, own).await,
            start => replica.follow(topic, start, step.kept, own).await,
        };
        let cursor = match started {
            Ok(cursor) => cursor,
            Err(error) => {
                self.refuse_start(topic, error);
                return Ok(());
            }
        };
        let reply = match cursor.next() {
            Next::Offset(next) => Reply::Subscribed {
                topic,
                next_offset: Some(next),
            },
            Next::Table { first, last } => Reply::SubscribedTable {
                topic,
                next_offset: first,
                end: last,
            },
            Next::After(logical_time) => Reply::SubscribedAfter {
                pattern: topic,
                logical_time,
            },
        };
        reply.write(&mut self.out);
        self.start(key, cursor, step.order.filter(|_| !step.table));
        Ok(())
    }

    pub(super) fn start(&mut self, key: (String, Form), cursor: Cursor, order: Option<Duration>) {
        self.last_number += 1;
        let number = self.last_number;
        let subscription = Subscription {
            clients: self.clients.clone(),
            key: key.clone(),
            number,
            deliveries: self.pages.clone(),
        };
        let task = runtime::spawn(subscription.run(cursor, order)).abort_handle();
        self.subscriptions.insert(
            key,
            Subscribed {
                number,
                task,
                membership: None,
            },
        );
    }

    pub(super) fn refuse_start(&mut self, pattern: &str, error: StartError) {
        let reply = match error {
            StartError::Fetch(FetchError::OutOfRange { start, end }) => {
                Reply::OffsetOutOfRange { start, end }
            }
            StartError::Fetch(FetchError::Io(error)) => {
                tracing::error!(target: "storage", "cannot find the start position of a subscription to {pattern}: {error}");
                Reply::Refused {
                    text: &format!("cannot_read {error}"),
                }
            }
            StartError::Fetch(FetchError::Incomplete) | StartError::Behind(_) => Reply::Unavailable {
                reason: &error.to_string(),
            },
        };
        reply.write(&mut self.out);
    }
}
