//! Reports changes of all conversations, and removals of users, to a gateway. The reports cover all users, so a gateway
//! needs only one connection for them.

use std::time::Duration;

use tokio::time::timeout;
use wiber_protocol::{
    conversation::MAX_AT_ONCE,
    people::{NewsPage, NewsPosition, REMOVALS_TOPIC},
};

use super::removals;
use crate::{
    read::fetch::FetchError,
    replica::Replica,
    session::{ReadError, Session},
};

/// How long a request waits for changes before it returns an empty page. The client's next request then checks again
/// that this node has caught up with the leader.
const MAX_NEWS_WAIT: Duration = Duration::from_secs(1);

impl Session {
    /// Returns the changes to conversations since the position `after`, and waits briefly if there are none. If `after`
    /// is `None`, returns only the current position.
    pub async fn news(&self, after: Option<NewsPosition>) -> Result<NewsPage, ReadError> {
        self.rights.check_follow(">")?;
        let Some(after) = after else {
            let replica = self.strong_replica().await?;
            let removals = replica.state.read().topics.high_watermark(REMOVALS_TOPIC);
            let next = NewsPosition {
                log_index: replica.applied_index(),
                removals,
            };
            return Ok(NewsPage {
                next,
                ..NewsPage::default()
            });
        };
        let replica = self.confirmed_replica().await?;
        let mut changes = replica.watermarks.conversations.changed.subscribe();
        let found = page(&replica, after).await?;
        let is_empty = found.news.is_empty() && found.removals.is_empty() && !found.lost;
        if is_empty && timeout(MAX_NEWS_WAIT, changes.changed()).await.is_ok() {
            return Ok(page(&replica, after).await?);
        }
        Ok(found)
    }
}

async fn page(replica: &Replica, after: NewsPosition) -> Result<NewsPage, FetchError> {
    // End the page at the last entry that was announced to watchers. The state may have applied later entries, but
    // their conversation changes are not recorded yet, so the page would skip them. If nothing was announced yet, use
    // the state's index.
    let (loaded, announced) = (
        replica.applied_index(),
        *replica.watermarks.watch_applied().borrow(),
    );
    let applied = if announced == 0 { loaded } else { announced };
    let mut page = replica.watermarks.conversations.page(after.log_index, applied);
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
