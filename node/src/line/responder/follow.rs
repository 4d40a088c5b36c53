//! Answers `SUBSCRIBE` commands that name no group, and finds the position at which a subscription starts.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use wiber_protocol::{
    line::{Reply, SubscribeStart},
    pattern::Pattern,
};

use super::{CATCH_UP_TIMEOUT, Disconnected, FirstNew, Responder};
use crate::{
    line::subscription::{Cursor, Form, PatternCursor, TableRest, TopicCursor},
    read::fetch::{FetchError, LogPlace, may_have_expired},
    replica::Replica,
};

/// The reason why a subscription cannot start at the requested position.
pub(super) enum Refusal {
    Fetch(FetchError),
    /// The client wants to continue after the Lamport time `logical_time`, which this node has not reached yet.
    Behind {
        logical_time: u64,
    },
}

impl From<FetchError> for Refusal {
    fn from(error: FetchError) -> Self {
        Self::Fetch(error)
    }
}

impl Responder {
    /// Starts a subscription to one topic, or to all topics that match a pattern.
    pub(super) async fn follow(
        &mut self,
        replica: Arc<Replica>,
        pattern: String,
        start: SubscribeStart,
        order: Option<Duration>,
        kept: bool,
    ) -> Result<(), Disconnected> {
        if matches!(start, SubscribeStart::Since(_)) && self.is_behind(&replica).await? {
            // The search would end at this node's newest record, and the older ones that follow would be delivered.
            self.refuse_start(&pattern, FetchError::Incomplete.into());
            return Ok(());
        }
        match Pattern::new(&pattern) {
            Ok(parts) if !parts.is_literal() => self.follow_pattern(replica, parts, start, order, kept).await,
            _ => self.follow_topic(replica, pattern, start, order).await,
        }
    }

    /// Waits a moment for the committed entries, and returns whether this node still lacks some. Without an answer of a
    /// majority, it knows of none.
    async fn is_behind(&mut self, replica: &Replica) -> Result<bool, Disconnected> {
        self.flush().await?;
        replica.await_caught_up().await;
        let Some(committed) = replica.start_index().await else {
            return Ok(false);
        };
        Ok(timeout(CATCH_UP_TIMEOUT, replica.await_applied(committed.index))
            .await
            .is_err())
    }

    async fn follow_topic(
        &mut self,
        replica: Arc<Replica>,
        topic: String,
        start: SubscribeStart,
        order: Option<Duration>,
    ) -> Result<(), Disconnected> {
        let next = match self.first_offset(&replica, &topic, start).await? {
            Ok(next) => next,
            Err(refusal) => {
                self.refuse_start(&topic, refusal);
                return Ok(());
            }
        };
        let reply = Reply::Subscribed {
            topic: &topic,
            next_offset: Some(next),
        };
        reply.write(&mut self.out);
        let mut cursor = TopicCursor::new(&replica, topic.clone(), next);
        if matches!(start, SubscribeStart::Beginning | SubscribeStart::Since(_)) {
            cursor.follow_start();
        }
        self.start(replica, (topic, Form::Record), Cursor::Topic(cursor), order);
        Ok(())
    }

    /// Starts a subscription that begins with the topic's table.
    pub(super) async fn follow_table(
        &mut self,
        replica: Arc<Replica>,
        topic: String,
        start: SubscribeStart,
    ) -> Result<(), Disconnected> {
        // The table must contain the records that a subscription to new records would leave out, so wait for them, too.
        self.await_caught_up(&replica).await?;
        if self.first_new(&replica, &topic).await?.is_behind {
            self.refuse_start(&topic, FetchError::Incomplete.into());
            return Ok(());
        }
        let from = match start {
            SubscribeStart::From(offset) => Some(offset),
            _ => None,
        };
        match TableRest::select(&replica, &topic, from).await {
            Ok(table) => {
                let reply = Reply::SubscribedTable {
                    topic: &topic,
                    next_offset: table.first,
                    end: table.last,
                };
                reply.write(&mut self.out);
                let mut cursor = TopicCursor::new(&replica, topic.clone(), table.first);
                cursor.table = Some(table);
                self.start(replica, (topic, Form::Record), Cursor::Topic(cursor), None);
            }
            Err(error) => self.refuse_start(&topic, error.into()),
        }
        Ok(())
    }

    async fn follow_pattern(
        &mut self,
        replica: Arc<Replica>,
        pattern: Pattern,
        start: SubscribeStart,
        order: Option<Duration>,
        kept: bool,
    ) -> Result<(), Disconnected> {
        self.flush().await?;
        let place = match start {
            SubscribeStart::New => self.newest_place(&replica, &pattern).await,
            // `From` cannot occur here, because the parser accepts an offset only for a single topic.
            SubscribeStart::Beginning | SubscribeStart::From(_) => replica.place_of_start(&pattern).await,
            SubscribeStart::Since(corrected_us) => replica.place_since(&pattern, corrected_us).await,
            SubscribeStart::After(lamport) if kept => replica.place_of_kept(&pattern, lamport).await,
            SubscribeStart::After(lamport) => replica.place_after(&pattern, lamport).await,
        };
        let place = match place {
            Ok(place) => place,
            Err(error) => {
                self.refuse_start(pattern.as_str(), error.into());
                return Ok(());
            }
        };
        let reply = Reply::SubscribedAfter {
            pattern: pattern.as_str(),
            logical_time: place.lamport,
        };
        reply.write(&mut self.out);
        let key = (pattern.as_str().to_owned(), Form::Record);
        let cursor = PatternCursor::new(&replica, pattern, place);
        self.start(replica, key, Cursor::Pattern(cursor), order);
        Ok(())
    }

    /// Returns the log position after the last committed entry, where a subscription to new records starts. If no
    /// majority answers in time, returns the position after the last entry that this node has applied.
    async fn newest_place(&self, replica: &Replica, pattern: &Pattern) -> Result<LogPlace, FetchError> {
        // Read this before the waits below, so that entries that are committed during the waits are not skipped.
        let known = replica.state.read().next_index();
        let Some(old) = replica.start_index().await else {
            // Wait until this node has applied the client's own earlier messages, so that they do not count as new.
            self.await_all_own_writes(replica, |topic| pattern.matches(topic))
                .await;
            let next = replica.state.read().next_index();
            return replica.place_before(next).await;
        };
        // The records that this node still lacks would count as new.
        if timeout(CATCH_UP_TIMEOUT, replica.await_applied(old.index))
            .await
            .is_err()
        {
            return Err(FetchError::Incomplete);
        }
        let next = replica.state.read().next_index().min(old.index + 1);
        replica.place_before(next.max(known)).await
    }

    /// Returns the first offset to deliver for a subscription to `topic` that requests `start`.
    pub(super) async fn first_offset(
        &mut self,
        replica: &Replica,
        topic: &str,
        start: SubscribeStart,
    ) -> Result<Result<u64, Refusal>, Disconnected> {
        let next = match start {
            SubscribeStart::New => match self.first_new(replica, topic).await? {
                FirstNew { is_behind: true, .. } => return Ok(Err(FetchError::Incomplete.into())),
                FirstNew { offset, .. } => offset,
            },
            SubscribeStart::Beginning => replica.state.read().topics.log_start_offset(topic),
            SubscribeStart::From(from) => from.max(1),
            SubscribeStart::Since(corrected_us) => match replica.first_since(topic, corrected_us).await {
                Ok(next) => next,
                Err(error) => return Ok(Err(error.into())),
            },
            SubscribeStart::After(lamport) => {
                self.flush().await?;
                match first_after(replica, topic, lamport).await {
                    Ok(next) => next,
                    Err(refusal) => return Ok(Err(refusal)),
                }
            }
        };
        let state = replica.state.read();
        let log_start = state.topics.log_start_offset(topic);
        if next < log_start && matches!(start, SubscribeStart::From(_) | SubscribeStart::After(_)) {
            let end = state.topics.high_watermark(topic);
            return Ok(Err(FetchError::OutOfRange {
                start: log_start,
                end,
            }
            .into()));
        }
        Ok(Ok(next.max(log_start)))
    }

    pub(super) fn refuse_start(&mut self, pattern: &str, refusal: Refusal) {
        match refusal {
            Refusal::Fetch(FetchError::OutOfRange { start, end }) => {
                Reply::OffsetOutOfRange { start, end }.write(&mut self.out);
            }
            Refusal::Fetch(FetchError::Io(error)) => {
                tracing::error!(target: "storage", "cannot find the start position of a subscription to {pattern}: {error}");
                let text = format!("cannot_read {error}");
                Reply::Refused { text: &text }.write(&mut self.out);
            }
            Refusal::Fetch(error @ FetchError::Incomplete) => {
                Reply::Unavailable {
                    reason: &error.to_string(),
                }
                .write(&mut self.out);
            }
            Refusal::Behind { logical_time } => {
                let reason = format!("this node has not reached logical time {logical_time} yet");
                Reply::Unavailable { reason: &reason }.write(&mut self.out);
            }
        }
    }
}

/// Returns the offset of the first record of `topic` after the Lamport time `lamport`.
///
/// Waits until this node has applied all records up to that time. Fails with [`Refusal::Behind`] if this takes longer
/// than [`CATCH_UP_TIMEOUT`].
async fn first_after(replica: &Replica, topic: &str, lamport: u64) -> Result<u64, Refusal> {
    let reached = timeout(CATCH_UP_TIMEOUT, replica.await_lamport(lamport)).await;
    if reached.is_err() {
        return Err(Refusal::Behind {
            logical_time: lamport,
        });
    }
    let next = replica.first_after(topic, lamport).await?;
    let state = replica.state.read();
    // Return an error if retention may have deleted records that the client has not received yet.
    if let Some((topic, expired)) = state.topics.get(topic).zip(state.ages.expired)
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
