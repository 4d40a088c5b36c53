//! Finds the position at which a subscription starts.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use wiber_protocol::{
    line::{Keys, SubscribeStart},
    pattern::Pattern,
};

use super::{
    cursor::{Cursor, CursorKind, PatternCursor, TableRest, TopicCursor},
    fetch::{FetchError, LogPlace, may_have_expired},
    own_writes::OwnWrites,
};
use crate::replica::Replica;

/// How long a new subscription waits for this node to apply the records that are already committed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a subscription cannot start at the requested position.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Fetch(#[from] FetchError),
    /// The client wants to continue after this Lamport time, but this node has not applied the records up to that time
    /// yet.
    #[error("this node has not reached logical time {0} yet")]
    Behind(u64),
}

/// Where a subscription to new records starts.
struct NewRecordsStart {
    offset: u64,
    /// True if this node has not applied all committed entries yet. A subscription that starts at `offset` would then
    /// deliver the old records of those entries as if they were new.
    is_behind: bool,
}

impl Replica {
    /// Returns a cursor that follows one topic, or all topics that match a pattern.
    ///
    /// - `kept`: if true, a pattern's cursor skips records that retention has deleted, instead of failing.
    /// - `own`: the client's earlier writes, which a subscription to new records must skip.
    /// - `keys`: a key filter, which applies only to a single topic.
    pub(crate) async fn follow(
        self: &Arc<Self>,
        name: &str,
        keys: Option<Keys>,
        start: SubscribeStart,
        kept: bool,
        own: &OwnWrites,
    ) -> Result<Cursor, StartError> {
        if matches!(start, SubscribeStart::Since(_)) && self.is_behind().await {
            // Refuse `SubscribeStart::Since` while this node is behind. If the node has not applied the records up to
            // the requested time, the search stops at its newest record. The subscription would then deliver everything
            // that the node applies later, including records from before the requested time.
            return Err(FetchError::Incomplete.into());
        }
        let Some(pattern) = Pattern::new(name).ok().filter(|pattern| !pattern.is_literal()) else {
            let mut cursor = TopicCursor::new(
                self,
                name.to_owned(),
                keys,
                self.first_offset(name, start, own).await?,
            );
            if matches!(start, SubscribeStart::Beginning | SubscribeStart::Since(_)) {
                cursor.allow_skip_to_oldest();
            }
            return Ok(self.cursor(CursorKind::Topic(cursor)));
        };
        let place = match start {
            SubscribeStart::New => self.newest_place(&pattern, own).await,
            // An offset has no meaning for a pattern, so `From` starts at the beginning.
            SubscribeStart::Beginning | SubscribeStart::From(_) => self.place_of_start(&pattern).await,
            SubscribeStart::Since(corrected_us) => self.place_since(&pattern, corrected_us).await,
            SubscribeStart::After(lamport) if kept => self.place_after_or_oldest(&pattern, lamport).await,
            SubscribeStart::After(lamport) => self.place_after(&pattern, lamport).await,
        };
        Ok(self.cursor(CursorKind::Pattern(PatternCursor::new(self, pattern, place?))))
    }

    /// Returns a cursor that first delivers the topic's table (the newest record of each key), and then new records.
    /// `from` is the offset at which to resume a partly delivered table.
    pub(crate) async fn follow_table(
        self: &Arc<Self>,
        topic: &str,
        keys: Option<Keys>,
        from: Option<u64>,
        own: &OwnWrites,
    ) -> Result<Cursor, StartError> {
        // Wait until this node has applied the committed records, because the table must include them. `first_offset`
        // is called only because it performs this wait; the offset that it returns is ignored.
        self.await_caught_up().await;
        self.first_offset(topic, SubscribeStart::New, own).await?;
        let table = TableRest::select(self, topic, keys.as_ref(), from).await?;
        let cursor = TopicCursor::new(self, topic.to_owned(), keys, table.first).with_table(table);
        Ok(self.cursor(CursorKind::Topic(cursor)))
    }

    /// Returns a cursor over the new records of a topic. Succeeds even if this node is behind, but the cursor can then
    /// also return older records.
    pub(crate) async fn follow_even_if_behind(self: &Arc<Self>, topic: &str, own: &OwnWrites) -> Cursor {
        let next = self.new_records_start(topic, own).await.offset;
        self.cursor(CursorKind::Topic(TopicCursor::new(
            self,
            topic.to_owned(),
            None,
            next,
        )))
    }

    fn cursor(self: &Arc<Self>, of: CursorKind) -> Cursor {
        Cursor {
            replica: self.clone(),
            of,
        }
    }

    /// Waits briefly for this node to apply the committed entries, and returns true if it is still behind. Returns
    /// false if the commit position cannot be determined.
    async fn is_behind(&self) -> bool {
        self.await_caught_up().await;
        match self.subscription_read_index().await {
            Some(committed) => self.times_out_applying(committed.index).await,
            None => false,
        }
    }

    /// Waits up to `CATCH_UP_TIMEOUT` for this node to apply the entry `index`. Returns true on a timeout.
    async fn times_out_applying(&self, index: u64) -> bool {
        timeout(CATCH_UP_TIMEOUT, self.await_applied(index))
            .await
            .is_err()
    }

    /// Returns the log position after the last committed entry, where a subscription to new records starts. If no
    /// majority answers in time, returns the position after the last entry that this node has applied.
    async fn newest_place(&self, pattern: &Pattern, own: &OwnWrites) -> Result<LogPlace, FetchError> {
        let next_index = || self.state.read().next_index();
        // Read the log's end now, before the waits below. The subscription must not skip the entries that are committed
        // during those waits.
        let known = next_index();
        let Some(old) = self.subscription_read_index().await else {
            own.await_messages(self, |topic| pattern.includes(topic)).await;
            return self.place_before(next_index()).await;
        };
        // Refuse if this node is behind, because the records that it still lacks would be delivered as new.
        if self.times_out_applying(old.index).await {
            return Err(FetchError::Incomplete);
        }
        self.place_before(next_index().min(old.index + 1).max(known))
            .await
    }

    /// Like [`Self::newest_place`], for one topic.
    async fn new_records_start(&self, topic: &str, own: &OwnWrites) -> NewRecordsStart {
        let created_index = || Some(self.state.read().topics.get(topic)?.created_index);
        let next_offset = || self.state.read().topics.next_offset(topic);
        let (created_before, known) = (created_index(), next_offset());
        let Some(old) = self.subscription_read_index().await else {
            own.await_messages(self, |written| written == topic).await;
            return NewRecordsStart {
                offset: next_offset(),
                is_behind: false,
            };
        };
        let is_behind = self.times_out_applying(old.index).await;
        let known = if created_index() == created_before {
            known
        } else {
            1
        };
        // Ignore a read error here. The subscription will hit the same error and report it.
        let offset = self
            .first_offset_after_index(topic, known, old.index)
            .await
            .unwrap_or(known);
        NewRecordsStart { offset, is_behind }
    }

    /// Returns the first offset to deliver to a reader of `topic` that requests `start`.
    pub(crate) async fn first_offset(
        &self,
        topic: &str,
        start: SubscribeStart,
        own: &OwnWrites,
    ) -> Result<u64, StartError> {
        let next = match start {
            SubscribeStart::New => match self.new_records_start(topic, own).await {
                NewRecordsStart { is_behind: true, .. } => return Err(FetchError::Incomplete.into()),
                NewRecordsStart { offset, .. } => offset,
            },
            SubscribeStart::Beginning => 0,
            SubscribeStart::From(from) => from.max(1),
            SubscribeStart::Since(corrected_us) => self.first_offset_since(topic, corrected_us).await?,
            SubscribeStart::After(lamport) => first_after(self, topic, lamport).await?,
        };
        let state = self.state.read();
        let log_start = state.topics.log_start_offset(topic);
        if next < log_start && matches!(start, SubscribeStart::From(_) | SubscribeStart::After(_)) {
            let end = state.topics.high_watermark(topic);
            return Err(FetchError::OutOfRange {
                start: log_start,
                end,
            }
            .into());
        }
        Ok(next.max(log_start))
    }
}

/// Returns the offset of the first record of `topic` after the Lamport time `lamport`.
///
/// Waits until this node has applied all records up to that time. Fails with [`StartError::Behind`] if this takes longer
/// than [`CATCH_UP_TIMEOUT`].
async fn first_after(replica: &Replica, topic: &str, lamport: u64) -> Result<u64, StartError> {
    let reached = timeout(CATCH_UP_TIMEOUT, replica.await_lamport(lamport)).await;
    if reached.is_err() {
        return Err(StartError::Behind(lamport));
    }
    let next = replica.first_offset_after_lamport(topic, lamport).await?;
    let state = replica.state.read();
    // Return an error if retention may have deleted records that the client has not received yet.
    if let Some((topic, expired)) = state.topics.get(topic).zip(state.upkeep.ages.expired)
        && next == topic.log_start_offset
        && lamport < expired.lamport
        && may_have_expired(topic, expired)
    {
        return Err(FetchError::OutOfRange {
            start: next,
            end: topic.high_watermark,
        }
        .into());
    }
    Ok(next)
}
