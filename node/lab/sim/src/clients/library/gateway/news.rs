//! Checks that the news name every message once and in order, or report that they are stale or lost.

use std::sync::Arc;

use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};
use wiber_feeds::{NewsEvent, follow_news};
use wiber_protocol::chat::{calls::Changes, people::NewsKind};

use super::{CHECK_INTERVAL, Duty, Ends, Watched};
use crate::{count::Count, say, topic_names::CONVERSATIONS, world::oracle::chat::Verdict};

impl Watched {
    pub(super) async fn follow_news(self: Arc<Self>) {
        let (tell, events) = mpsc::unbounded_channel();
        let (client, witness) = (&self.gateway.client, &self.gateway.feeds.witness);
        // The receiver lives as long as the future that sends.
        let following = follow_news(
            client,
            witness,
            || true,
            |_| Vec::new(),
            |event| drop(tell.send(event)),
        );
        tokio::select! {
            biased;
            () = following => {}
            verdict = self.check_news(events) => if let Err(text) = verdict {
                self.program.fail(&format!("in the news, {text}"));
            },
        }
        self.end_task();
    }

    async fn check_news(&self, mut events: mpsc::UnboundedReceiver<NewsEvent>) -> Verdict {
        // Before the first page, the gateway admits no users.
        let (mut duty, mut told) = (Duty::new(), None);
        loop {
            match timeout(CHECK_INTERVAL, events.recv()).await {
                Ok(Some(NewsEvent::Page(page))) => {
                    self.await_oracle().await;
                    told = Some(self.check_page(told, &page)?);
                }
                Ok(Some(NewsEvent::Stale(is_stale))) => {
                    say!(self.program.world(), "news", "stale: {is_stale}");
                    duty.since = (!is_stale).then(Instant::now);
                }
                _ => {}
            }
            if duty.check(self, "the news", &told.unwrap_or_default()) {
                return Ok(());
            }
        }
    }

    /// Returns the newest offsets that the users know of after `page`. At the start and after a loss, they list them.
    fn check_page(&self, told: Option<Ends>, page: &Changes) -> Result<Ends, String> {
        self.program.oracle().with_chat(|chat| {
            let at_end = CONVERSATIONS.map(|name| chat.talk(name).newest_at(page.next.log_index));
            let Some(mut told) = told.filter(|_| !page.lost) else {
                return Ok(at_end);
            };
            for (news, _) in page
                .news
                .iter()
                .filter(|(news, _)| news.kind == NewsKind::Message)
            {
                let at = CONVERSATIONS.iter().position(|name| *name == news.channel);
                let last = &mut told[at.ok_or("an unknown conversation has changed")?];
                chat.talk(&news.channel).check_announced(*last, news.offset)?;
                *last = news.offset;
                self.program.world().count(Count::GatewayNews);
            }
            let is_whole = told.iter().zip(at_end).all(|(told, end)| *told >= end);
            is_whole
                .then_some(told)
                .ok_or_else(|| format!("a page ends at {told:?} instead of {at_end:?}"))
        })
    }
}
