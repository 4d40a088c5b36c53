//! A reader that has its own subscription instead of a shared feed. A reader of a pattern uses its own subscription
//! until it reaches the end of the log.

use std::{
    sync::Arc,
    task::{Context, Poll, ready},
};

use async_stream::stream;
use futures_util::{StreamExt as _, stream::BoxStream};
use wiber_client::{Detailed, LineError, Restart, Subscribe, SubscriptionEvent, witness::NOT_CURRENT};

use super::{
    seated::FeedReader,
    wanted::{ReaderSpec, Sharing},
};
use crate::event::{Event, Record};

pub(super) struct UnsharedReader {
    events: BoxStream<'static, Event>,
    /// Whether to hide the first `Connected` event, because the client was already connected.
    pub hides_connection: bool,
    /// The name of the connected node, and the subscription's position. `None` while disconnected.
    place: Option<(Arc<str>, u64)>,
    /// Whether the reader may start a shared feed. A feed reads at full speed, so it must not begin far from the end.
    is_near_end: bool,
    /// The time when this reader was created. Receiving a record published after this time means that the reader has
    /// almost caught up, and can switch to a shared feed. A wrong clock is harmless: it only moves that switch earlier
    /// or later.
    began_us: i64,
}

impl UnsharedReader {
    pub(super) fn new(
        wanted: &ReaderSpec,
        subscribe: &Subscribe,
        is_near_end: bool,
    ) -> Result<Box<Self>, LineError> {
        let mut subscription = (wanted.client()).subscribe_audited(
            &subscribe.clone().deletions(),
            &wanted.feeds.witness,
            is_near_end,
        )?;
        let events = stream! {
            loop {
                yield match (subscription.next_detailed().await, subscription.restart().cloned()) {
                    // The cluster was replaced, so end the reader. `Feeds::end_readers` usually does that, but the gateway does
                    // not detect a new cluster while a node of the old one still runs.
                    (_, Some(Restart::Cluster { .. })) => return,
                    (Detailed::Record(record), _) => Event::Record(Record::new(record, None)),
                    (Detailed::Live, _) => Event::Live,
                    (Detailed::Other(SubscriptionEvent::Disconnected { reason }), _) if reason == NOT_CURRENT => Event::stale(),
                    (Detailed::Other(SubscriptionEvent::Skipped { to, .. }), Some(restart)) => Event::restart(to, restart.to_string()),
                    (Detailed::Other(event), _) => event.into(),
                };
            }
        };
        Ok(Box::new(Self {
            events: events.take_until(wanted.feeds.await_end_of(wanted.era)).boxed(),
            hides_connection: false,
            place: None,
            is_near_end,
            began_us: wanted.feeds.witness.now_us(),
        }))
    }

    /// Returns `None` when the cluster is replaced.
    pub(super) fn poll_next(
        &mut self,
        wanted: &ReaderSpec,
        context: &mut Context<'_>,
    ) -> Poll<Option<Event>> {
        let event = ready!(self.events.poll_next_unpin(context));
        match (&event, &mut self.place) {
            (Some(Event::Record(record)), Some((_, position))) => {
                *position = 1 + if wanted.sharing == Sharing::Topics {
                    record.logical_time
                } else {
                    record.offset
                };
                self.is_near_end |= record.corrected_us >= self.began_us;
            }
            (Some(Event::Notice(notice)), place) => match &notice.event {
                SubscriptionEvent::Connected { node, next_offset } => {
                    *place = Some((node.as_str().into(), *next_offset));
                }
                SubscriptionEvent::ConnectedAfter { node, logical_time } => {
                    *place = Some((node.as_str().into(), logical_time.saturating_add(1)));
                }
                // `from == to` means that some matching records were deleted, but the subscription continues. Do not
                // start a shared feed at this position, because the feed would report the same deletion again.
                SubscriptionEvent::Skipped { from, to } if *from == Some(*to) => self.is_near_end = false,
                SubscriptionEvent::Skipped { .. } => (*place, self.is_near_end) = (None, false),
                SubscriptionEvent::Disconnected { .. } => *place = None,
                SubscriptionEvent::Lagging { .. } | SubscriptionEvent::Record(_) => {}
            },
            _ => {}
        }
        Poll::Ready(event)
    }

    /// Switches this reader to the feed that all readers of its pattern share, if it has caught up with that feed.
    /// Returns the new reader.
    pub(super) fn try_join_feed(&self, wanted: &ReaderSpec, cluster: Option<&str>) -> Option<FeedReader> {
        let is_pattern = matches!(wanted.sharing, Sharing::Keys | Sharing::Topics);
        let (node, position) = self.place.clone().filter(|_| is_pattern)?;
        let subscribed = if self.is_near_end {
            let subscribe = wanted.subscribe(wanted.start_at(position));
            wanted
                .feeds
                .pattern_feed(wanted.name.clone(), &subscribe, position, node)?
        } else {
            wanted.feeds.find(&wanted.name)?
        };
        subscribed.feed.is_caught_up_at(cluster, position).then(|| {
            let mut seated = FeedReader::new(subscribed, wanted, position, position);
            seated.seat.is_connected = true;
            seated
        })
    }
}
