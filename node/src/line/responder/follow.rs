//! Answers `SUB`, and `SUBSCRIBE` commands that name no group.

use std::{sync::Arc, time::Duration};

use wiber_broker::{AuthorizedSubscription, platform::runtime, read::cursor::NextRead};
use wiber_protocol::line::{Reply, SubscribeCommand};

use super::{Disconnected, Responder, Subscribed};
use crate::line::{
    pages::RecordFormat,
    subscription::{Sent, Subscription},
};

impl Responder<'_> {
    /// Answers `SUBSCRIBE`: delivers records as `RECORD` lines, beginning at the requested position. If this connection
    /// has already used `SUBSCRIBE` for the same topic or pattern, the new subscription replaces the old one.
    pub(super) async fn subscribe(&mut self, command: &SubscribeCommand<'_>) -> Result<(), Disconnected> {
        let (topic, key) = (
            command.pattern,
            (command.pattern.to_owned(), RecordFormat::Record),
        );
        if !self.can_subscribe(&key) {
            return Ok(());
        }
        match self.wait(self.session.follow(command)).await? {
            Ok(following) => {
                let reply = match following.next_read() {
                    NextRead::Offset(next) => Reply::Subscribed {
                        topic,
                        next_offset: Some(next),
                    },
                    NextRead::Table { first, last } => Reply::SubscribedTable {
                        topic,
                        next_offset: first,
                        end: last,
                    },
                    NextRead::After(logical_time) => Reply::SubscribedAfter {
                        pattern: topic,
                        logical_time,
                    },
                };
                reply.write(&mut self.out);
                self.spawn_subscription(key, following, command.order.filter(|_| !command.table));
            }
            Err(error) => self.refuse_read(&error, topic),
        }
        Ok(())
    }

    /// Answers `SUB`: delivers new records in `MSG` lines of nine fields.
    pub(super) async fn sub(&mut self, topic: &str) -> Result<(), Disconnected> {
        let key = (topic.to_owned(), RecordFormat::Msg);
        if !self.can_subscribe(&key) {
            return Ok(());
        }
        match self.wait(self.session.follow_even_if_behind(topic)).await? {
            Ok(following) => {
                let next_offset = None;
                Reply::Subscribed { topic, next_offset }.write(&mut self.out);
                if !self.subscriptions.contains_key(&key) {
                    self.spawn_subscription(key, following, None);
                }
            }
            Err(error) => self.refuse_read(&error, topic),
        }
        Ok(())
    }

    fn spawn_subscription(
        &mut self,
        key: (String, RecordFormat),
        following: AuthorizedSubscription,
        order: Option<Duration>,
    ) {
        let (subscription, sent) = (self.next_subscription(key.clone()), Arc::<Sent>::default());
        let subscribed = Subscribed {
            number: subscription.number,
            sent: order.is_none().then(|| sent.clone()),
            task: runtime::spawn(subscription.run(following, order, sent)).abort_handle(),
            membership: None,
        };
        self.subscriptions.insert(key, subscribed);
    }

    pub(super) fn next_subscription(&mut self, key: (String, RecordFormat)) -> Subscription {
        self.last_number += 1;
        Subscription {
            clients: self.clients.clone(),
            key,
            number: self.last_number,
            deliveries: self.pages.clone(),
        }
    }
}
