//! Answers `CONVERSATIONS` and `MARK`.

use std::sync::Arc;

use wiber_broker::{ConversationWatch, NotStored, platform::runtime};
use wiber_protocol::{
    chat::list_lines::{ConversationCommand, ConversationQuery, ConversationReply},
    line::{LineError, Reply},
};

use super::{Disconnected, Responder, Subscribed};
use crate::line::{
    pages::{Delivery, RecordFormat},
    refusals,
    subscription::Subscription,
};

/// The subscription name of a connection's single conversation watch. It contains spaces, so it cannot collide with a topic
/// name.
const WATCH_SUBSCRIPTION_NAME: &str = "a person's conversations";

impl Responder<'_> {
    pub(super) async fn answer_conversation_command(
        &mut self,
        command: ConversationCommand,
    ) -> Result<(), Disconnected> {
        match command {
            ConversationCommand::List(query) => match self.wait(self.session.conversations(&query)).await? {
                Ok(page) => ConversationReply::Page(page).write(&mut self.out),
                Err(error) => self.refuse_read(&error, WATCH_SUBSCRIPTION_NAME),
            },
            ConversationCommand::Watch(query) => self.watch_conversations(query).await?,
            ConversationCommand::Mark(marks) => match self.wait(self.session.mark_read(&marks)).await? {
                Ok(offsets) => ConversationReply::Marked(offsets).write(&mut self.out),
                Err(error) => self.refuse_storing(error, "not_marked", "the read markers"),
            },
        }
        Ok(())
    }

    /// Tells the client why its request was not stored. `code` is the error code to use for a refusal. `subject` is the
    /// name to mention if a read failed.
    pub(super) fn refuse_storing(&mut self, error: NotStored, code: &str, subject: &str) {
        match error {
            NotStored::Read(error) => self.refuse_read(&error, subject),
            NotStored::NoParticipant => LineError::NOT_A_PARTICIPANT.write(&mut self.out),
            NotStored::Unconfirmed => Reply::TimeoutWaitingCommit.write(&mut self.out),
            NotStored::NoMemory(reason) => refusals::write_memory_refusal(&reason, &mut self.out),
            NotStored::Refused(_) | NotStored::NoRoom | NotStored::AtLimit(_) => {
                let text = &format!("{code} {error}");
                Reply::Refused { text }.write(&mut self.out);
            }
        }
    }

    async fn watch_conversations(&mut self, query: ConversationQuery) -> Result<(), Disconnected> {
        match self.wait(self.session.watch_conversations(query)).await? {
            Ok(watch) => {
                ConversationReply::Page(watch.page.clone()).write(&mut self.out);
                let key = (WATCH_SUBSCRIPTION_NAME.to_owned(), RecordFormat::Record);
                let subscription = self.next_subscription(key.clone());
                let subscribed = Subscribed {
                    number: subscription.number,
                    task: runtime::spawn(send_changes(watch, subscription)).abort_handle(),
                    membership: None,
                    sent: None,
                };
                self.subscriptions.insert(key, subscribed);
            }
            Err(error) => self.refuse_read(&error, WATCH_SUBSCRIPTION_NAME),
        }
        Ok(())
    }
}

/// Sends the page of conversations each time that it changes. If this node can no longer list the conversations, the
/// connection ends, so that the client tries another node.
async fn send_changes(mut watch: ConversationWatch, subscription: Subscription) {
    loop {
        let page = match watch.changed().await {
            Ok(()) => Some(refusals::collect_bytes(|out| {
                ConversationReply::Changed(watch.page.clone()).write(out);
            })),
            Err(error) => {
                tracing::warn!("closed a connection that watches conversations: {error}");
                None
            }
        };
        let last = page.is_none();
        let delivery = Delivery {
            key: subscription.key.clone(),
            number: subscription.number,
            page: page.map(Arc::new),
            on_send: None,
            last,
        };
        if subscription.deliveries.send(delivery).await.is_none() || last {
            return;
        }
    }
}
