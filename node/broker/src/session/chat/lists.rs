//! Lists and watches a person's conversations. A list has only the topics that the session's user may read.

use std::time::Duration;

use tokio::time::sleep;
use wiber_protocol::{
    chat::{
        calls::Summary,
        conversation::{ConversationPage, side_of},
        list_lines::ConversationQuery,
    },
    line::Consistency,
};

use super::{summaries, walk::Walk};
use crate::applied::patterns::{PatternWatch, Scope};
use crate::session::{AccessError, ReadError, Session};

/// A watch collects changes for this long before it rebuilds its list. So a busy conversation causes at most 20 rebuilds per
/// second.
const WATCH_PAUSE: Duration = Duration::from_millis(50);

/// A watch on a person's conversations. It holds one page of the list, and updates the page when a conversation
/// changes.
pub struct ConversationWatch {
    session: Session,
    query: ConversationQuery,
    changes: PatternWatch,
    /// The newest page.
    pub page: ConversationPage,
}

impl ConversationWatch {
    /// Waits until [`Self::page`] has changed.
    pub async fn changed(&mut self) -> Result<(), ReadError> {
        self.query.consistency = Consistency::Local;
        loop {
            // The wait cannot fail, because `changes` holds the sender.
            drop(self.changes.changed.changed().await);
            sleep(WATCH_PAUSE).await;
            self.changes.take_first_match();
            let page = Box::pin(self.session.conversations(&self.query)).await?;
            if (&page.conversations, &page.next_after) != (&self.page.conversations, &self.page.next_after) {
                self.page = page;
                return Ok(());
            }
        }
    }
}

impl Session {
    /// Lists a person's conversations, and watches them for changes. The watch starts before the list is read, so that
    /// no change in between is missed.
    pub async fn watch_conversations(
        &self,
        query: ConversationQuery,
    ) -> Result<ConversationWatch, ReadError> {
        let replica = self.broker.serving_replica().map_err(AccessError::from)?;
        let scope = Scope::Person(query.person.as_str().into());
        let changes = replica.watermarks.watch_patterns(vec![(scope, ">".to_owned())]);
        let page = self.conversations(&query).await?;
        Ok(ConversationWatch {
            session: self.clone(),
            query,
            changes,
            page,
        })
    }

    /// Returns one page of a person's conversations, newest first.
    pub async fn conversations(&self, query: &ConversationQuery) -> Result<ConversationPage, ReadError> {
        let is_own = |topic: &str| side_of(topic, &query.person).is_some();
        let replica = self.replica_at_consistency(query.consistency, is_own).await?;
        let mut page = ConversationPage::empty(query.consistency);
        let topics;
        (topics, page.next_after) = if let Some(topic) = &query.topic {
            self.check_reader(topic)?;
            (vec![topic.as_str().into()], None)
        } else {
            let mut walk = Walk::new(self, &replica, &query.person, None);
            if query.rooms {
                walk.add_rooms().await;
            }
            walk.page(query).await
        };
        page.conversations = summaries::rows_of(&replica, &query.person, &topics, &mut 0).await?;
        if let Some(topic) = query
            .topic
            .as_deref()
            .filter(|_| query.rooms && page.conversations.is_empty())
        {
            // Two people who have no message yet still have a row if the person blocks the other.
            let blocks = replica.state.read().rooms.blocks_in(topic);
            let empty = Summary {
                topic: topic.into(),
                high_watermark: 0,
                read: [0; 2],
                unread: [0; 2],
                blocks,
                last: None,
            };
            page.conversations
                .extend(empty.for_person(&query.person).filter(|row| row.blocked));
        }
        Ok(page)
    }
}
