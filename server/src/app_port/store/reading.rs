//! Follows topics, and reads history and lists, for a user.

use tokio::time::{Instant, sleep_until};
use wiber_client::{
    Consistency, ConversationPage, ConversationQuery, Read, ReadError, ReadFrom, ReadPage, RecordLine,
    Subscribe, SubscribeStart, tails::EndError,
};
use wiber_protocol::{
    conversation::{Conversation, MAX_CONVERSATIONS},
    gateway::{GatewayCommand, GatewayReply},
};

use super::Store;
use crate::{
    app_port::{
        limits::{RefusingRateLimit, WaitingRateLimit},
        position::{Absence, Epoch, StoredOffsets},
        refusal::Refusal,
        rights::{PERSONAL_PREFIX, Right},
        user::User,
        warnings::warn_once,
    },
    feeds::Reader,
};

/// A page of history has at most `PAGE_RECORDS` records and `PAGE_BYTES` bytes. Python's SDK accepts no frame above 1 MiB.
const PAGE_RECORDS: u64 = 300;
const PAGE_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenedBy {
    Client,
    /// The subscription was opened because the `channels` claim of the user's token lists the channel. An SDK can
    /// reopen it only by reconnecting.
    Claim,
}

/// Where a subscription gets its records: a reader that delivers a topic's records after `offset`.
pub(crate) struct Following {
    pub reader: Reader,
    pub epoch: Epoch,
    pub offset: u64,
    /// The topic's first stored offset. All records below it are deleted, including any that the client has already
    /// received.
    pub start: u64,
    /// The reader has caught up when it has delivered this offset.
    pub end: u64,
    pub is_recovered: bool,
}

/// The position at which a page of history starts.
#[derive(Clone, Copy)]
pub(crate) enum Start {
    Oldest,
    Newest,
    After(u64),
    Before(u64),
}

pub(crate) struct HistoryPage {
    /// Oldest first.
    pub records: Vec<RecordLine>,
    pub epoch: String,
    pub high_watermark: u64,
    /// `false` if the next page in the same direction would be empty.
    pub may_have_more: bool,
}

impl Store {
    /// Starts reading a channel after the client's `saved` offset and epoch. Without a saved position, starts at the
    /// channel's end. Returns `None` for the user's personal channel, which is not a topic.
    pub(crate) async fn follow(
        &self,
        user: &User,
        channel: &str,
        saved: Option<(u64, &str)>,
        opener: OpenedBy,
    ) -> Result<Option<Following>, Refusal> {
        match opener {
            OpenedBy::Client => user.try_consume(RefusingRateLimit::Reads)?,
            // A token with more channels than one burst of reads could otherwise never connect.
            OpenedBy::Claim => user.account.overdraw_reads(Instant::now()),
        }
        self.check_right(user, Right::Subscribe, channel).await?;
        if channel.starts_with(PERSONAL_PREFIX) {
            return Ok(None);
        }
        let saved = match saved {
            Some((offset @ 1.., epoch)) => Some((offset, self.resolve_epoch(user, channel, epoch).await?)),
            other => other.map(|_| (0, String::new())),
        };
        let recovered = |extent: &StoredOffsets| {
            let (offset, epoch) = saved.as_ref()?;
            extent.can_resume_from(*offset, epoch).then_some(*offset)
        };
        let newest = Read::new(channel, ReadFrom::Last);
        let mut extent = self.stored_offsets(channel).await?;
        if saved.is_some() && recovered(&extent).is_none() {
            // Confirm with a strong read before reporting lost records, because a single node may just be behind.
            self.read(user, newest.clone().limit(0), Consistency::Strong)
                .await?;
            extent = self.stored_offsets(channel).await?;
        }
        let resumed = recovered(&extent)
            .filter(|offset| *offset == extent.high_watermark || self.may_recover(user, channel));
        let offset = resumed.unwrap_or(extent.high_watermark);
        let mut end = offset;
        if offset < extent.high_watermark {
            // Look up the newest record that still exists. Do not use the high watermark: if that record has expired,
            // the client would wait for it forever.
            let page = self.read(user, newest.limit(1), Consistency::Local).await?;
            end = match page.records.last() {
                _ if page.high_watermark < extent.high_watermark => extent.high_watermark,
                last => last.map_or(offset, |last| offset.max(last.offset)),
            };
        }
        let reader = self
            .messages
            .metered(user.connection.clone())
            .reader(&Subscribe::new(channel).start(SubscribeStart::From(offset + 1)));
        Ok(Some(Following {
            reader: reader.map_err(|error| self.rejection_refusal(&error))?,
            is_recovered: resumed.is_some(),
            start: extent.log_start_offset,
            epoch: extent.epoch,
            offset,
            end,
        }))
    }

    /// Returns whether the user may get records from before the subscription.
    fn may_recover(&self, user: &User, channel: &str) -> bool {
        let has_right = user.may(Right::History, channel);
        if !has_right && !self.recovery_needs_history {
            warn_once(
                "recovery",
                format_args!(
                    "a user without the right `hst` has recovered earlier messages, and could read a channel's whole past \
                     in that way; --app-recovery-needs-history prevents it"
                ),
            );
        }
        has_right || !self.recovery_needs_history
    }

    /// Returns the topic's epoch if `epoch` is from the time before the topic, and holds for it. Otherwise returns
    /// `epoch`.
    async fn resolve_epoch(&self, user: &User, topic: &str, epoch: &str) -> Result<String, Refusal> {
        let Some((cluster, absence)) = Absence::parse(epoch) else {
            return Ok(epoch.to_owned());
        };
        let turn = self.acquire_read_permit(Consistency::Strong).await?;
        let reply = Box::pin(
            self.client
                .ask_as_gateway(&GatewayCommand::Deletions(topic.to_owned())),
        )
        .await;
        drop(turn);
        let Some(GatewayReply::Deletions(deletions)) =
            reply.map_err(|error| self.read_error_refusal(&error))?
        else {
            return Ok(epoch.to_owned());
        };
        let StoredOffsets {
            epoch: current,
            at_ms: now_ms,
            ..
        } = self.stored_offsets(topic).await?;
        if current.created_index() != deletions.created {
            return Err(Refusal::UNAVAILABLE);
        }
        let mut holds = absence.is_ended_by(&deletions, now_ms, now_ms);
        if !holds && deletions.created.is_some() && deletions.count == 0 {
            // The client may have been away for long. The oldest record then shows that the topic is old enough.
            let oldest = Read::new(topic, ReadFrom::Since(0)).limit(1);
            let page = self.read(user, oldest, Consistency::Strong).await?;
            holds = page
                .records
                .iter()
                .any(|first| absence.is_ended_by(&deletions, first.corrected_us / 1_000, now_ms));
        }
        Ok(if holds && *current.cluster == *cluster {
            current.to_string()
        } else {
            epoch.to_owned()
        })
    }

    /// Reads a page of history. Fails if the offset in `start` comes from another `epoch` than the topic's current one.
    /// An empty `epoch` skips this check.
    pub(crate) async fn history(
        &self,
        user: &User,
        channel: &str,
        start: Start,
        epoch: &str,
        limit: u64,
    ) -> Result<HistoryPage, Refusal> {
        self.authorize(user, RefusingRateLimit::Reads, Right::History, channel)
            .await?;
        let read = Read::new(channel, ReadFrom::Last)
            .limit(limit.min(PAGE_RECORDS))
            .max_bytes(PAGE_BYTES);
        let read = match start {
            _ if limit == 0 => read,
            Start::Newest => read,
            Start::Before(offset) => read.before(offset.max(1)),
            Start::Oldest => read.from(ReadFrom::Since(0)),
            Start::After(offset) => read.from(ReadFrom::Offset(offset.saturating_add(1))),
        };
        let is_of_empty_channel = |current: &Epoch| {
            current.created_index().is_none() && epoch.split('_').next() == Some(&current.cluster)
        };
        let epoch = self.resolve_epoch(user, channel, epoch).await?;
        let has_start = |page: &ReadPage, current: &Epoch| match start {
            Start::After(offset) if offset > page.high_watermark => false,
            Start::After(1..) | Start::Before(1..) => {
                epoch.is_empty() || epoch == current.to_string() || is_of_empty_channel(current)
            }
            _ => true,
        };
        let (page, current) = self.read_current(user, channel, read, has_start).await?;
        let may_have_more = match start {
            _ if limit == 0 => page.log_start_offset <= page.high_watermark,
            Start::Newest | Start::Before(_) => page
                .records
                .first()
                .is_some_and(|first| first.offset > page.log_start_offset),
            Start::Oldest | Start::After(_) => page.next_offset <= page.high_watermark,
        };
        Ok(HistoryPage {
            records: page.records,
            epoch: current.to_string(),
            high_watermark: page.high_watermark,
            may_have_more,
        })
    }

    /// Lists the user's conversations, without those that the user may not subscribe to.
    pub(crate) async fn conversations(
        &self,
        user: &User,
        after: Option<String>,
        limit: u64,
    ) -> Result<ConversationPage, Refusal> {
        let queues = self.queues.lock().clone();
        let is_visible =
            |row: &Conversation| user.may(Right::Subscribe, &row.topic) && !queues.contains(&row.topic);
        let mut page = self.list(user, after, limit).await?;
        // The cursor `next_after` names the topic of the page's last row. To avoid revealing a topic that the user must
        // not see, extend the page until it ends with a visible row.
        while page.next_after.is_some() && !page.conversations.last().is_some_and(is_visible) {
            page.conversations.retain(is_visible);
            let mut next = self
                .list(user, page.next_after.clone(), MAX_CONVERSATIONS)
                .await?;
            if let Some(place) = next.conversations.iter().position(is_visible) {
                next = self.list(user, page.next_after, place as u64 + 1).await?;
            }
            page.conversations.append(&mut next.conversations);
            page.next_after = next.next_after;
        }
        page.conversations.retain(is_visible);
        for row in &mut page.conversations {
            row.last.take_if(|_| !user.may(Right::History, &row.topic));
        }
        Ok(page)
    }

    async fn list(
        &self,
        user: &User,
        after: Option<String>,
        limit: u64,
    ) -> Result<ConversationPage, Refusal> {
        user.try_consume(RefusingRateLimit::Reads)?;
        let mut query = ConversationQuery::new(user.name());
        (query.after, query.limit) = (after, limit.clamp(1, MAX_CONVERSATIONS));
        if query.after.is_some() && query.place().is_none() {
            return Err(Refusal::bad_request(
                "`after` is the `next_after` of the previous page",
            ));
        }
        let turn = self.acquire_read_permit(Consistency::Strong).await?;
        let page = Box::pin(self.client.conversations(&query))
            .await
            .map_err(|error| self.read_error_refusal(&error))?;
        drop(turn);
        // Charge the user's rate limit three records per conversation: its last message and its two read markers.
        throttle_records(user, vec![0; 3 * page.conversations.len()]).await;
        Ok(page)
    }

    pub(super) async fn stored_offsets(&self, topic: &str) -> Result<StoredOffsets, Refusal> {
        match Box::pin(self.messages.topic_end(topic)).await {
            Ok(end) => Ok(StoredOffsets::from(&end)),
            Err(EndError::Refused(reason)) => Err(self.rejection_refusal(&reason)),
            Err(error) => Err(self.read_error_refusal(&ReadError::Unavailable(error.to_string()))),
        }
    }

    /// Reads an up-to-date page, with a cheap local read if possible.
    ///
    /// A strong read, shared between concurrent users, first gets the topic's offset range. If the locally read page is
    /// behind that range, or fails `has_start`, it is read again with a strong read.
    ///
    /// `has_start` checks that the topic still has the client's position. The position counts as lost only if the
    /// strong read fails this check too.
    async fn read_current(
        &self,
        user: &User,
        topic: &str,
        read: Read,
        has_start: impl Fn(&ReadPage, &Epoch) -> bool,
    ) -> Result<(ReadPage, Epoch), Refusal> {
        let belongs = |page: &ReadPage, epoch: &Epoch| {
            page.records.first().is_none_or(|first| {
                epoch
                    .created_index()
                    .is_some_and(|origin| origin <= first.log_index)
            })
        };
        let extent = self.stored_offsets(topic).await?;
        match self.read(user, read.clone(), Consistency::Local).await {
            Ok(page)
                if page.high_watermark >= extent.high_watermark
                    && page.log_start_offset >= extent.log_start_offset
                    && belongs(&page, &extent.epoch)
                    && has_start(&page, &extent.epoch) =>
            {
                return Ok((page, extent.epoch));
            }
            Err(refusal) if refusal != Refusal::UNRECOVERABLE => return Err(refusal),
            _ => {}
        }
        let page = self.read(user, read, Consistency::Strong).await?;
        let epoch = self.stored_offsets(topic).await?.epoch;
        if !has_start(&page, &epoch) {
            return Err(Refusal::UNRECOVERABLE);
        }
        // The page and the epoch come from two requests, and the topic may have been replaced in between. So check that
        // they match.
        belongs(&page, &epoch)
            .then_some((page, epoch))
            .ok_or(Refusal::UNAVAILABLE)
    }

    async fn read(&self, user: &User, read: Read, consistency: Consistency) -> Result<ReadPage, Refusal> {
        let turn = self.acquire_read_permit(consistency).await?;
        let client = self.client.metered(user.connection.clone());
        let page = Box::pin(client.read_page(&read.consistency(consistency)))
            .await
            .map_err(|error| self.read_error_refusal(&error))?;
        drop(turn);
        let sizes: Vec<_> = page.records.iter().map(size_of_body).collect();
        let _held = user.connection.charge(sizes.iter().sum());
        throttle_records(user, sizes).await;
        Ok(page)
    }
}

pub(crate) fn size_of_body(record: &RecordLine) -> usize {
    record.data.as_ref().unwrap_or(&record.text).len()
}

/// Charges records of these sizes to the user's rate limit, and waits until the limit allows them.
pub(super) async fn throttle_records(user: &User, sizes: Vec<usize>) {
    let now = Instant::now();
    if let Some(until) = sizes
        .into_iter()
        .filter_map(|bytes| user.account.spend(WaitingRateLimit::Records, bytes, now))
        .max()
    {
        sleep_until(until).await;
    }
}
