//! Reports changes of all conversations, and removals of users, to a gateway. The reports cover all users, so a gateway
//! needs only one connection for them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::time::timeout;
use wiber_protocol::chat::{
    calls::Changes,
    conversation::{MAX_AT_ONCE, people_of},
    people::{NewsPosition, REMOVALS_TOPIC},
    rooms::RoomChange,
};
use wiber_state::mutant::{self, Mutant};

use super::{
    removals,
    summaries::{WantedLine, counts, last_lines},
};
use crate::{
    platform::pauses::yield_if_slice_used,
    read::fetch::FetchError,
    replica::Replica,
    session::{AccessError, ReadError, Session},
};

/// How long a request waits for changes before it returns an empty page. The client's next request then checks again
/// that this node has caught up with the leader.
const MAX_NEWS_WAIT: Duration = Duration::from_secs(1);

impl Session {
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
            changes.has_rooms = !state.rooms.is_empty();
            changes.queues.retain(|topic| state.is_queue(topic));
            if changes.lost || after.is_none() {
                changes.queues = state.queue_names();
            }
        }
        if with_rows {
            Box::pin(add_rows(&replica, &mut changes)).await?;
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
        let is_empty = found.news.is_empty()
            && found.events.is_empty()
            && found.labels.events.is_empty()
            && found.removals.is_empty()
            && found.queues.is_empty()
            && !found.lost;
        if is_empty && timeout(MAX_NEWS_WAIT, changes.changed()).await.is_ok() {
            return Ok(page(&replica, after).await?);
        }
        Ok(found)
    }
}

/// Describes the conversations and the rooms that have changed.
async fn add_rows(replica: &Replica, changes: &mut Changes) -> Result<(), FetchError> {
    let (of_conversations, of_rooms): (Vec<_>, Vec<_>) = changes
        .news
        .iter()
        .map(|(news, _)| news)
        .partition(|news| people_of(&news.channel).is_some());
    let conversations = of_conversations.iter().map(|news| news.channel.as_str().into());
    let blocks = (changes.events.iter()).filter(|event| matches!(event.change, RoomChange::Block { .. }));
    let (labelled_conversations, labelled_rooms): (Vec<_>, Vec<_>) = changes
        .labels
        .events
        .iter()
        .partition(|event| people_of(&event.topic).is_some());
    let names: BTreeSet<Arc<str>> = conversations
        .chain(blocks.map(|event| event.topic.clone()))
        .chain(labelled_conversations.iter().map(|event| event.topic.clone()))
        .collect();
    let mut wanted = Vec::new();
    let mut labels = Vec::new();
    for name in &names {
        match counts(replica, name, &mut 0).await {
            Ok(found) => wanted.extend(found.map(|(row, last)| {
                let end = row.high_watermark;
                changes.rows.push(row);
                labels.extend(replica.state.read().rooms.label(name, last));
                WantedLine {
                    topic: name,
                    offset: last.unwrap_or(0),
                    end,
                }
            })),
            Err(error) => tracing::warn!("the news of {name} have no row of the list: {error}"),
        }
        yield_if_slice_used().await;
    }
    // A room may have later messages than its last event here. They must stay hidden, because the gateway has yet to
    // learn who was removed before them.
    let mut ends: BTreeMap<Arc<str>, u64> = changes
        .events
        .iter()
        .map(|event| (event.topic.clone(), event.end))
        .collect();
    let shrunk = of_rooms
        .iter()
        .map(|news| (news.channel.as_str().into(), news.offset));
    let labelled = labelled_rooms
        .iter()
        .map(|event| (event.topic.clone(), event.end));
    for (name, offset) in shrunk.chain(labelled) {
        let end = ends.entry(name).or_default();
        *end = offset.max(*end);
    }
    for (name, &end) in &ends {
        yield_if_slice_used().await;
        let state = replica.await_complete_state().await?;
        let is_same = state
            .topics
            .get(name)
            .is_some_and(|topic| topic.created_index <= changes.next.log_index);
        if let Some((room, last)) = state.room_summary(name, 0, end).filter(|_| is_same) {
            changes.rooms.push(room);
            labels.extend(state.rooms.label(name, last));
            wanted.push(WantedLine {
                topic: name,
                offset: last.unwrap_or(0),
                end,
            });
        }
    }
    labels.sort_unstable_by(|one, other| one.topic.cmp(&other.topic));
    changes.labels.chats = labels;
    let mut lines = match last_lines(replica, &wanted, &mut 0).await {
        Ok(lines) => lines.into_iter().map(Some).collect(),
        // Load each line separately, so that an unreadable message removes only its own row from the news.
        Err(_) => Vec::new(),
    };
    for one in wanted[lines.len()..].chunks(1) {
        let loaded = Box::pin(last_lines(replica, one, &mut 0)).await;
        let loaded = loaded.inspect_err(|error| {
            tracing::warn!("the news of {} have no row of the list: {error}", one[0].topic);
        });
        lines.push(loaded.ok().and_then(|mut line| line.pop()));
    }
    let mut lines = lines.into_iter();
    let mut fill = |last: &mut _| lines.next().flatten().map(|line| *last = line).is_some();
    changes.rows.retain_mut(|row| fill(&mut row.last));
    changes.rooms.retain_mut(|room| fill(&mut room.last));
    Ok(())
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
