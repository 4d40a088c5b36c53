//! Serves a user's subscription to one topic, or to all topics that match a pattern, and checks the user's rights.

use std::{ops::Deref, sync::Arc};

use wiber_protocol::line::{Keys, SubscribeCommand, SubscribeStart, add_access_index};
use wiber_state::Committed;

use super::{ReadError, Session};
use crate::{
    budget::output::Account,
    delivery::results_topic::ResultFeed,
    platform::pauses::yield_if_slice_used,
    read::{
        cursor::{Cursor, NextRead},
        render::{Page, Renderer},
    },
};

/// A subscription that has passed the rights check. It can still fail later, if its topic becomes a stream with
/// subjects that the user has no right to read.
pub struct AuthorizedSubscription {
    session: Session,
    pattern: String,
    /// The key or the pattern of keys that the subscription is limited to.
    keys: Option<Box<str>>,
    cursor: Cursor,
    results: Option<Box<ResultFeed>>,
}

impl Session {
    /// Starts a subscription. A subscription to only new records skips those that this session wrote earlier.
    ///
    /// With `--deletions`, [`AuthorizedSubscription::deleted_after`] reports records that were deleted before they
    /// were read.
    pub async fn follow(&self, request: &SubscribeCommand<'_>) -> Result<AuthorizedSubscription, ReadError> {
        let keys = request.keys.clone().filter(|keys| !keys.is_all());
        let (pattern, own) = (request.pattern, &self.memory.own_writes);
        self.rights.check_follow(pattern)?;
        let replica = self.local_replica().await?;
        let subjects: Option<Box<str>> = keys.as_ref().map(Keys::as_str).map(Into::into);
        self.check_keys(pattern, subjects.as_deref())?;
        let wants_stored = request.table || request.start != SubscribeStart::New;
        let results = subjects
            .as_deref()
            .and_then(|id| ResultFeed::new(&replica, pattern, id, wants_stored));
        let next_index = replica.state.read().next_index();
        let mut cursor = match request.start {
            SubscribeStart::From(offset) if request.table => {
                replica.follow_table(pattern, keys, Some(offset), own).await
            }
            _ if request.table => replica.follow_table(pattern, keys, None, own).await,
            start => replica.follow(pattern, keys, start, request.kept, own).await,
        }?;
        if request.deletions {
            // If the reader starts at the oldest stored record, report only deletions from now on. Records that were
            // deleted earlier are not a loss, because the reader asked only for what is still stored.
            cursor.report_deletions(if request.start == SubscribeStart::Beginning {
                next_index
            } else {
                0
            });
        }
        Ok(AuthorizedSubscription {
            results: results.map(Box::new),
            ..self.wrap_cursor(pattern, subjects, cursor)
        })
    }

    /// Subscribes to the new records of one topic, even if this node lags behind the cluster. The client may then also
    /// receive some older records. Use this for clients that cannot handle a refused subscription.
    pub async fn follow_even_if_behind(&self, topic: &str) -> Result<AuthorizedSubscription, ReadError> {
        self.rights.check_read(topic)?;
        self.await_start().await;
        let replica = self.local_replica().await?;
        self.check_keys(topic, None)?;
        Ok(self.wrap_cursor(
            topic,
            None,
            replica
                .follow_even_if_behind(topic, &self.memory.own_writes)
                .await,
        ))
    }

    fn wrap_cursor(&self, pattern: &str, keys: Option<Box<str>>, cursor: Cursor) -> AuthorizedSubscription {
        AuthorizedSubscription {
            session: self.clone(),
            pattern: pattern.to_owned(),
            keys,
            cursor,
            results: None,
        }
    }
}

impl AuthorizedSubscription {
    /// See [`Cursor::mark_unchanged`].
    pub fn mark_unchanged(&mut self) {
        self.cursor.mark_unchanged();
    }

    /// For a subscription to a pattern, checks whether unread records might have been deleted. If so, returns a Lamport
    /// time: the missing records are newer than this time.
    ///
    /// Call this after each read. Report a deletion to the client before sending it the records of that read.
    pub async fn deleted_after(&mut self) -> Option<u64> {
        self.cursor.deleted_after().await
    }

    /// Waits until there may be new records. Returns `None` if the node stops.
    pub async fn changed(&mut self) -> Option<()> {
        let Some(results) = &self.results else {
            return self.cursor.changed().await;
        };
        tokio::select! {
            biased;
            changed = self.cursor.changed() => changed,
            () = Box::pin(results.changed()) => Some(()),
        }
    }

    /// Returns the next page of lines, after waiting for space in the output's memory budget. Returns `None` when no
    /// records are left for now.
    ///
    /// Some subscriptions begin with the current value of each key. For those, an extra `None` follows the last of
    /// these values.
    pub async fn page(
        &mut self,
        renderer: &Renderer,
        account: &Arc<Account>,
    ) -> Result<Option<Page>, ReadError> {
        yield_if_slice_used().await;
        let _room = account.reserve_page().await;
        let is_live = !matches!(self.cursor.next_read(), NextRead::Table { .. });
        let mut page = self.cursor.page(renderer).await?;
        if let Some(results) = self.results.as_mut().filter(|_| is_live && page.is_none()) {
            page = Page::from_records(Box::pin(results.next()).await?.as_slice(), renderer);
        }
        self.session.check_keys(&self.pattern, self.keys.as_deref())?;
        if let Some(page) = &mut page
            && let Some(access_index) = self.session.access_index(&self.pattern)
        {
            add_access_index(Arc::make_mut(&mut page.lines), 0, access_index);
        }
        Ok(page)
    }

    /// Like [`Self::page`], but returns records instead of lines. An empty list means that no records are left for now.
    pub async fn records(&mut self, account: &Arc<Account>) -> Result<Vec<Committed>, ReadError> {
        yield_if_slice_used().await;
        let _room = account.reserve_page().await;
        let mut records = self.cursor.records().await?;
        if let Some(results) = self.results.as_mut().filter(|_| records.is_empty()) {
            records.extend(Box::pin(results.next()).await?);
        }
        self.session.check_keys(&self.pattern, self.keys.as_deref())?;
        Ok(records)
    }
}

/// It is safe to expose the cursor without a rights check: its public methods only report its position, and return no
/// records.
impl Deref for AuthorizedSubscription {
    type Target = Cursor;

    fn deref(&self) -> &Cursor {
        &self.cursor
    }
}
