//! Answers `REMOVE`, `REMOVED`, `RELAY` and `REFUSING`.

use std::sync::Arc;

use wiber_broker::{NotStored, ReadError, RelayListener, platform::runtime};
use wiber_protocol::{
    chat::people::{PeopleCommand, PeopleReply},
    gateway::Refusing,
};

use super::{Disconnected, Responder, Subscribed};
use crate::line::{
    pages::{Delivery, RecordFormat},
    refusals,
    subscription::Subscription,
};

/// The subscription name of a connection's listener. It contains spaces, so it cannot collide with a topic name.
const LISTENER_SUBSCRIPTION_NAME: &str = "presence and typing";

impl Responder<'_> {
    pub(super) async fn answer_people_command(&mut self, command: PeopleCommand) -> Result<(), Disconnected> {
        let session = self.session;
        let read = match command {
            PeopleCommand::Removed(people) => self
                .wait(session.removals(&people))
                .await?
                .map(PeopleReply::Removed),
            PeopleCommand::Listen => self.listen(),
            PeopleCommand::Relay(text) => session
                .relay(text)
                .map(|()| PeopleReply::Relaying)
                .map_err(Into::into),
            PeopleCommand::Remove(person) => {
                let removed = self.wait(session.remove_user(&person)).await?;
                self.write_people_reply(removed.map(|removal| PeopleReply::Removed(vec![removal])));
                return Ok(());
            }
        };
        self.write_people_reply(read.map_err(Into::into));
        Ok(())
    }

    pub(super) fn note_refusing(&mut self, Refusing(outage): Refusing) {
        match self.session.note_user_outage(outage) {
            Ok(()) => self.out.extend(Refusing::NOTED.bytes().chain(*b"\n")),
            Err(error) => refusals::write_access_error(error, &mut self.out),
        }
    }

    fn write_people_reply(&mut self, result: Result<PeopleReply, NotStored>) {
        match result {
            Ok(reply) => reply.write(&mut self.out),
            Err(error) => self.refuse_storing(error, "not_removed", "the removed users"),
        }
    }

    fn listen(&mut self) -> Result<PeopleReply, ReadError> {
        let (listener, key) = (
            self.session.listen_to_relay()?,
            (LISTENER_SUBSCRIPTION_NAME.to_owned(), RecordFormat::Record),
        );
        let subscription = self.next_subscription(key.clone());
        let subscribed = Subscribed {
            number: subscription.number,
            task: runtime::spawn(send_texts(listener, subscription)).abort_handle(),
            membership: None,
            sent: None,
        };
        self.subscriptions.insert(key, subscribed);
        Ok(PeopleReply::Relaying)
    }
}

async fn send_texts(mut listener: RelayListener, subscription: Subscription) -> Option<()> {
    loop {
        let reply = PeopleReply::Relayed(listener.next().await);
        let delivery = Delivery {
            key: subscription.key.clone(),
            number: subscription.number,
            page: Some(Arc::new(refusals::collect_bytes(|out| reply.write(out)))),
            on_send: None,
            last: false,
        };
        subscription.deliveries.send(delivery).await?;
    }
}
