//! Scrolls up through a conversation from which nothing is deleted, as a user's page and the dashboard do.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use wiber_client::{Read, ReadFrom};
use wiber_protocol::chat::calls::{Request, Response, Start};

use super::Watched;
use crate::{count::Count, topic_names::CONVERSATIONS, world::oracle::chat::Verdict};

const DEADLINE: Duration = Duration::from_secs(3);
const TOPIC: &str = CONVERSATIONS[0];

/// The offsets and ids of a page, oldest first, and whether it says that there are no older messages.
type OlderPage = (Vec<(u64, String)>, bool);

impl Watched {
    pub(super) async fn page_backwards(self: Arc<Self>) {
        while !self.program.clients.is_winding_down() {
            sleep(self.program.dice.duration_between(500, 8_000)).await;
            if let Err(text) = self.scroll_up().await {
                self.program.fail(&format!("while paging backwards, {text}"));
            }
        }
    }

    /// Each page can come from another node, and by either of the two ways.
    async fn scroll_up(&self) -> Verdict {
        let (dice, oracle) = (&self.program.dice, self.program.oracle());
        let mut before = oracle.with_chat(|chat| chat.talk(TOPIC).newest()) + 1;
        while before > 1 {
            let limit = dice.between(1, 9);
            let page = if dice.permille(500) {
                self.load_as_user(before, limit).await
            } else {
                self.load_as_dashboard(before, limit).await
            };
            let Some((messages, is_oldest)) = page else {
                sleep(DEADLINE).await;
                continue;
            };
            self.await_oracle().await;
            let first = before.saturating_sub(limit).max(1);
            if !messages.iter().map(|(offset, _)| *offset).eq(first..before) || is_oldest != (first == 1) {
                return Err(format!(
                    "the {limit} messages before {before} are {messages:?}, oldest: {is_oldest}"
                ));
            }
            for (offset, id) in &messages {
                oracle.with_chat(|chat| chat.talk(TOPIC).check_delivered(offset - 1, *offset, id))?;
            }
            self.program.world().count(Count::GatewayOlderPage);
            before = first;
        }
        Ok(())
    }

    async fn load_as_user(&self, before: u64, limit: u64) -> Option<OlderPage> {
        let call = Request::History {
            caller: wiber_protocol::chat::calls::Caller {
                person: "reader".to_owned(),
                is_granted: true,
            },
            topic: TOPIC.to_owned(),
            start: Start::Before(before),
            epoch: String::new(),
            limit,
        };
        let page = self
            .gateway
            .client
            .call(call, Instant::now() + DEADLINE, &mut 0, Response::history)
            .await
            .ok()?;
        let messages = page.messages.into_iter().map(|of| (of.offset, of.id));
        Some((messages.collect(), !page.may_have_more))
    }

    async fn load_as_dashboard(&self, before: u64, limit: u64) -> Option<OlderPage> {
        let read = Read::new(TOPIC, ReadFrom::Last).limit(limit).before(before);
        let page = self.gateway.client.read_page(&read).await.ok()?;
        let is_oldest = page
            .records
            .first()
            .is_none_or(|first| first.offset == page.log_start_offset);
        Some((
            page.records.into_iter().map(|of| (of.offset, of.id)).collect(),
            is_oldest,
        ))
    }
}
