//! Reports changes of all conversations, and removals of users, to a gateway. The reports cover all users, so a gateway
//! needs only one connection for them.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::timeout;
use wiber_protocol::{
    calls::Changes,
    conversation::MAX_AT_ONCE,
    people::{NewsPage, NewsPosition, REMOVALS_TOPIC},
};
use wiber_state::mutant::{self, Mutant};

use super::{removals, summaries::summaries};
use crate::{
    read::fetch::FetchError,
    replica::Replica,
    session::{AccessError, ReadError, Session},
};

/// How long a request waits for changes before it returns an empty page. The client's next request then checks again
/// that this node has caught up with the leader.
const MAX_NEWS_WAIT: Duration = Duration::from_secs(1);

impl Session {
    /// Returns the changes to conversations since the position `after`, and waits briefly if there are none. If `after`
    /// is `None`, returns only the current position.
    pub async fn news(&self, after: Option<NewsPosition>) -> Result<NewsPage, ReadError> {
        let changes = self.changes(after).await?;
        Ok(NewsPage {
            news: changes.news.into_iter().map(|(news, _)| news).collect(),
            lost: changes.lost,
            removals: changes.removals,
            next: changes.next,
        })
    }

    /// Like [`Self::news`], and also names new queues. `with_rows` describes the changed conversations.
    pub(crate) async fn changes_for_gateway(
        &self,
        after: Option<NewsPosition>,
        with_rows: bool,
    ) -> Result<Changes, ReadError> {
        let mut changes = self.changes(after).await?;
        let replica = self.broker.serving_replica().map_err(AccessError::from)?;
        {
            let state = replica.state.read();
            changes.news.retain(|(news, _)| !state.is_queue(&news.channel));
            changes.queues.retain(|topic| state.is_queue(topic));
            // Before log format 3, `apply` does not report new queues.
            if changes.lost || after.is_none() || replica.log_format.current() < 3 {
                changes.queues = state.queue_names();
            }
        }
        let names: BTreeSet<_> = changes.news.iter().map(|(news, _)| &*news.channel).collect();
        let topics: Vec<_> = names.into_iter().filter(|_| with_rows).map(Into::into).collect();
        if let Ok(rows) = summaries(&replica, &topics, &mut 0).await {
            changes.rows = rows;
            return Ok(changes);
        }
        // Load each row separately, so that an unreadable message removes only its own row from the news.
        for topic in topics.chunks(1) {
            match Box::pin(summaries(&replica, topic, &mut 0)).await {
                Ok(row) => changes.rows.extend(row),
                Err(error) => tracing::warn!("the news of {} have no row of the list: {error}", topic[0]),
            }
        }
        Ok(changes)
    }

    async fn changes(&self, after: Option<NewsPosition>) -> Result<Changes, ReadError> {
        self.rights.check_follow(">")?;
        let Some(after) = after else {
            let replica = self.strong_replica().await?;
            let removals = replica.state.read().topics.high_watermark(REMOVALS_TOPIC);
            let next = NewsPosition {
                log_index: replica.applied_index(),
                removals,
            };
            return Ok(Changes {
                next,
                ..Changes::default()
            });
        };
        let replica = self.confirmed_replica().await?;
        let mut changes = replica.watermarks.conversations.changed.subscribe();
        let found = page(&replica, after).await?;
        let is_empty =
            found.news.is_empty() && found.removals.is_empty() && found.queues.is_empty() && !found.lost;
        if is_empty && timeout(MAX_NEWS_WAIT, changes.changed()).await.is_ok() {
            return Ok(page(&replica, after).await?);
        }
        Ok(found)
    }
}

async fn page(replica: &Replica, after: NewsPosition) -> Result<Changes, FetchError> {
    let after_index = after
        .log_index
        .saturating_sub(mutant::is_broken(Mutant::NewsRepeated).into());
    let mut page = (replica.watermarks.conversations).page(after_index, replica.announced_index());
    let keys: Vec<_> = {
        let state = replica.await_complete_state().await?;
        let table = state.topics.get(REMOVALS_TOPIC).and_then(|topic| topic.table());
        let rows = table
            .into_iter()
            .flat_map(|table| table.starting_at(after.removals.saturating_add(1)));
        rows.filter_map(|row| Some((row.offset, row.key?.to_string())))
            .take(MAX_AT_ONCE)
            .collect()
    };
    page.next.removals = keys.last().map_or(after.removals, |(offset, _)| *offset);
    for (_, key) in keys {
        page.removals.push(removals::load(replica, key).await?.0);
    }
    Ok(page)
}
