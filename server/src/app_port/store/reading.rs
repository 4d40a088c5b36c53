//! Follows topics, and reads history and other pages, for a user.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout},
};
use wiber_client::{RecordDetails, Subscribe, SubscribeStart};
use wiber_feeds::Reader;
use wiber_protocol::chat::{
    calls::{Caller, Epoch, HistoryPage, Opened, Position, Request, Response, Start},
    rooms::Access,
};

use super::{Store, caller, refused_by_cluster};
use crate::{
    app_figures::Cause,
    app_port::{
        limits::{RefusingRateLimit, WaitingRateLimit},
        refusal::Refusal,
        rights::Right,
        user::User,
    },
};

/// A page is refused if it waits this long for the user's own earlier pages. The SDK would time out before the answer.
const MAX_WAIT_FOR_OWN_PAGES: Duration = Duration::from_secs(2);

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
    /// The user's access after the log entry `log_index`.
    pub access: Access,
    pub log_index: u64,
    /// See [`crate::people::People::news_index`].
    pub news_index: watch::Receiver<u64>,
    pub epoch: Epoch,
    pub offset: u64,
    /// The topic's first stored offset. All records below it are deleted, including any that the client has already
    /// received.
    pub start: u64,
    /// The reader has caught up when it has delivered this offset.
    pub end: u64,
    /// The topic's last offset at the start. The records after `end` up to it are gone or hidden.
    pub high_watermark: u64,
    pub is_recovered: bool,
}

impl Store {
    /// Starts reading a channel after the client's `saved` offset and epoch. Without a saved position, starts at the
    /// channel's end.
    pub(crate) async fn follow(
        &self,
        user: &User,
        channel: &str,
        saved: Option<(u64, &str)>,
        opener: OpenedBy,
    ) -> Result<Following, Refusal> {
        charge_subscription(user, opener)?;
        let caller = caller(user, Right::Subscribe, channel)?;
        let position = saved.map(|(offset, epoch)| Position {
            offset,
            epoch: epoch.to_owned(),
        });
        let extent = self.open(channel, (caller, Right::Subscribe), position).await?;
        let resumed = (saved.map(|(offset, _)| offset)).filter(|offset| {
            extent.can_resume
                && (*offset == 0 || !self.messages.feeds.was_just_rewound())
                && (*offset == extent.high_watermark || self.may_recover(user, channel, extent.access))
        });
        let offset = resumed.unwrap_or(extent.high_watermark);
        // Not the high watermark: if that record has expired, the client would wait for it forever.
        let end = offset.max(extent.newest);
        let reader = self
            .messages
            .metered(user.connection.clone())
            .reader(&Subscribe::new(channel).start(SubscribeStart::From(offset + 1)));
        Ok(Following {
            reader: reader.map_err(|error| self.log_and_refuse(&error, refused_by_cluster()))?,
            access: extent.access,
            log_index: extent.log_index,
            news_index: self.people.news_index(),
            is_recovered: resumed.is_some(),
            start: extent.log_start_offset,
            high_watermark: extent.high_watermark,
            epoch: extent.epoch,
            offset,
            end,
        })
    }

    /// Returns whether the user may get records from before the subscription.
    fn may_recover(&self, user: &User, channel: &str, access: Access) -> bool {
        !self.policy.recovery_needs_history || user.may_with(access, Right::History, channel)
    }

    pub(super) async fn open(
        &self,
        topic: &str,
        (caller, right): (Caller, Right),
        saved: Option<Position>,
    ) -> Result<Opened, Refusal> {
        let call = Request::Open {
            topic: topic.to_owned(),
            caller,
            right,
            saved,
        };
        self.request(call, Instant::now(), &mut 0, Response::opened).await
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
        user.try_consume(RefusingRateLimit::Reads)?;
        let caller = caller(user, Right::History, channel)?;
        let (topic, epoch) = (channel.to_owned(), epoch.to_owned());
        self.request_page(
            user,
            Request::History {
                topic,
                caller,
                start,
                epoch,
                limit,
            },
            Response::history,
        )
        .await
    }

    /// Makes a request that reads the log, and lets the user wait until their rate allows for its cost.
    pub(super) async fn request_page<T>(
        &self,
        user: &User,
        request: Request,
        pick: impl FnOnce(Response) -> Option<T>,
    ) -> Result<T, Refusal> {
        let began = Instant::now();
        let turn = timeout(MAX_WAIT_FOR_OWN_PAGES, user.account.page_turns.acquire()).await;
        let _turn =
            turn.map_err(|_| Refusal::too_fast(Cause::Reads, "a user's earlier pages are still being read"))?;
        let mut cost = 0;
        let page = self.request(request, began, &mut cost, pick).await?;
        if let Some(until) = user.account.spend_cost(cost, Instant::now()) {
            let _held = user.connection.charge(wiber_protocol::chat::calls::PAGE_BYTES);
            sleep_until(until).await;
        }
        Ok(page)
    }
}

pub(super) fn charge_subscription(user: &User, opener: OpenedBy) -> Result<(), Refusal> {
    match opener {
        OpenedBy::Client => user.account.try_subscribe(Instant::now())?,
        // A token with more channels than one burst of reads could otherwise never connect.
        OpenedBy::Claim => user.account.overdraw_reads(Instant::now()),
    }
    Ok(())
}

pub(crate) fn size_of_body(record: &RecordDetails) -> usize {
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
