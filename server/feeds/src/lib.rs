//! Lets all sockets and event streams share one read of each topic.
//!
//! A *feed* is one subscription at a node, with its recent records. A [`Reader`] is a position in a feed. The feed
//! never waits for a reader: one that falls too far behind reads from the log until it has caught up.
//!
//! Feeds of single topics share a few connections ([`Tails`]). A feed for a topic pattern or a key pattern needs its
//! own connection, because the node does not say which pattern a record has matched.
//!
//! Each connection [proves that it is current](wiber_client::witness), or its readers get a notice that they are stale.
//! This crate is apart from the gateway so that the simulation can run it.

mod access;
mod announcing;
mod budget;
mod event;
mod feed;
mod news;
mod reader;
mod recent;
mod room_news;

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;
use wiber_client::{
    Client, Detailed, Subscribe, Subscription, SubscriptionEvent,
    tails::{Tail, TailEvent, Tails, TopicEnd},
    witness::{NOT_CURRENT, Witness},
};

pub use self::{
    access::{AccessChange, LostAccess, SubscriptionAccess, Verdict},
    announcing::announce_messages,
    budget::{Budget, Charge, Permit},
    event::{Encoding, Event, Notice, REWOUND, Record},
    news::{NewsEvent, follow_news},
    reader::Reader,
    room_news::{NewsPage, RoomNews, RoomRows},
};
use self::{
    feed::{EndReason, Feed, TopicIncarnation},
    recent::RecentRecords,
};

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// For this long after a rewind, no client recovers. The SDKs connect again within 20 s.
const NO_RECOVERY_AFTER_REWIND: Duration = Duration::from_mins(2);
/// Maximum number of single-key readers that get a subscription of their own. For a few readers of a busy topic that is
/// cheaper, because the node filters out the other keys.
///
/// Further readers share one subscription to the whole topic. If the topic already has such a subscription, a new
/// reader always shares it.
const MAX_UNSHARED_KEY_READERS: usize = 64;

/// Identifies a shared subscription (a feed): `(topic or topic pattern, key pattern)`.
type FeedKey = (Arc<str>, Option<Arc<str>>);

/// How often the cluster was replaced and rewound. A reader's position holds only in the era in which it began.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Era {
    replacements: u64,
    rewinds: u64,
}

pub struct Feeds {
    pub tails: Tails,
    pub witness: Witness,
    client: Client,
    /// Changes only under the lock of `open`.
    era: watch::Sender<Era>,
    open: Mutex<BTreeMap<FeedKey, Weak<SubscribedFeed>>>,
    recent: Arc<RecentRecords>,
    lone_keys: Arc<Semaphore>,
}

/// A feed with its subscription, which ends when the last reader drops this value.
struct SubscribedFeed {
    feed: Arc<Feed>,
    name: FeedKey,
    all: Arc<Feeds>,
    _source: Source,
}

#[expect(dead_code, reason = "the fields act when they are dropped")]
enum Source {
    Tail(Tail),
    Task(AbortOnDropHandle<()>),
}

impl Drop for SubscribedFeed {
    fn drop(&mut self) {
        let mut open = self.all.open.lock();
        if open
            .get(&self.name)
            .is_some_and(|listed| listed.strong_count() == 0)
        {
            open.remove(&self.name);
        }
    }
}

impl Feeds {
    pub fn start(client: Client) -> Arc<Self> {
        let witness = Witness::start(&client);
        let feeds = Arc::new(Self {
            tails: Tails::new(&client, witness.clone()),
            witness: witness.clone(),
            client,
            era: watch::Sender::default(),
            open: Mutex::default(),
            recent: Arc::default(),
            lone_keys: Semaphore::new(MAX_UNSHARED_KEY_READERS).into(),
        });
        tokio::spawn(maintain_feeds(Arc::downgrade(&feeds), witness));
        feeds
    }

    /// Ends all readers, because the cluster was replaced by another one.
    pub fn end_readers(&self) {
        self.begin_era(|era| era.replacements += 1);
    }

    /// Returns whether older data folders were put back a short time ago. A client's saved position may then refer to
    /// records that no longer exist. The position does not show that, because the cluster's id and the epochs stay.
    pub fn was_just_rewound(&self) -> bool {
        (self.witness.rewinds().noticed_at).is_some_and(|at| at.elapsed() < NO_RECOVERY_AFTER_REWIND)
    }

    /// Returns the number of feeds, and the bytes of their recent records.
    pub fn size(&self) -> (usize, usize) {
        (self.open.lock().len(), self.recent.bytes())
    }

    /// Ends all feeds, and wakes their readers.
    fn begin_era(&self, change: impl FnOnce(&mut Era)) {
        let open = {
            let mut open = self.open.lock();
            self.era.send_modify(change);
            std::mem::take(&mut *open)
        };
        for subscribed in open.values().filter_map(Weak::upgrade) {
            subscribed.feed.end(EndReason::ClusterReplaced);
        }
    }

    fn era(&self) -> Era {
        *self.era.borrow()
    }

    fn await_end_of(&self, era: Era) -> impl Future<Output = ()> + Send + use<> {
        let mut current = self.era.subscribe();
        // An error means that the feeds are dropped, which ends the era too.
        async move { drop(current.wait_for(|current| *current != era).await) }
    }

    fn find(&self, name: &FeedKey) -> Option<Arc<SubscribedFeed>> {
        self.open.lock().get(name)?.upgrade()
    }

    /// Returns the running feed `name`. If there is none, creates it with `start`.
    fn find_or_start(
        self: &Arc<Self>,
        name: FeedKey,
        start: impl FnOnce() -> Option<(Arc<Feed>, Source)>,
    ) -> Option<Arc<SubscribedFeed>> {
        // Declare `listed` before the guard, so that it is dropped after the guard. Dropping a feed takes the same
        // lock.
        let listed;
        let mut open = self.open.lock();
        listed = open.get(&name).and_then(Weak::upgrade);
        if listed.as_ref().is_some_and(|listed| !listed.feed.has_ended()) {
            return listed;
        }
        let (feed, source) = start()?;
        let subscribed = Arc::new(SubscribedFeed {
            feed,
            name: name.clone(),
            all: self.clone(),
            _source: source,
        });
        open.insert(name, Arc::downgrade(&subscribed));
        Some(subscribed)
    }

    /// Returns the subscription that all readers of a topic share. Returns `None` if the topic has been deleted and
    /// created again since `end` was looked up.
    fn topic_feed(self: &Arc<Self>, topic: &Arc<str>, end: &TopicEnd) -> Option<Arc<SubscribedFeed>> {
        loop {
            let subscribed = self.find_or_start((topic.clone(), None), || {
                let feed = Feed::new(TopicIncarnation::from_topic_end(end), end.next_offset, None);
                let (filled, recent) = (feed.clone(), self.recent.clone());
                let tail = self.tails.follow(topic.clone(), end, move |event| match event {
                    TailEvent::Record(record) => recent.add(&filled, record.offset, record),
                    TailEvent::Connected {
                        node,
                        next_offset,
                        log_index,
                    } => filled.connect(node, next_offset, log_index),
                    TailEvent::Disconnected(reason) => filled.disconnect(reason),
                    TailEvent::Stale(is_stale) => filled.set_stale(is_stale),
                    TailEvent::Ended(restart) => filled.end(EndReason::from_restart(restart.as_ref())),
                });
                Some((feed, Source::Tail(tail)))
            })?;
            match subscribed.feed.outdated_by(end) {
                Some(ending) => subscribed.feed.end(ending),
                None => {
                    return (!subscribed.feed.incarnation().is_later_than(end.origin)).then_some(subscribed);
                }
            }
        }
    }

    /// Returns the subscription that all readers of a pattern share (its feed). If there is none yet, starts one at
    /// `position`, which the calling reader has already reached on `node`.
    fn pattern_feed(
        self: &Arc<Self>,
        name: FeedKey,
        subscribe: &Subscribe,
        position: u64,
        node: Arc<str>,
    ) -> Option<Arc<SubscribedFeed>> {
        let by_offset = name.1.is_some();
        self.find_or_start(name, || {
            let feed = Feed::new(
                TopicIncarnation::in_cluster(self.tails.cluster()?),
                position,
                Some(node),
            );
            let subscription =
                (self
                    .client
                    .subscribe_audited(&subscribe.clone().deletions(), &self.witness, true))
                .ok()?;
            let task = tokio::spawn(fill_pattern_feed(
                feed.clone(),
                subscription,
                by_offset,
                self.recent.clone(),
            ));
            Some((feed, Source::Task(AbortOnDropHandle::new(task))))
        })
    }
}

/// Drops old records, and makes all readers begin again when the cluster is rewound.
async fn maintain_feeds(feeds: Weak<Feeds>, witness: Witness) {
    let mut rewinds = 0;
    loop {
        tokio::select! {
            biased;
            () = witness.await_rewind(rewinds) => rewinds = witness.rewinds().count,
            () = sleep(SWEEP_INTERVAL) => {}
        }
        let Some(feeds) = feeds.upgrade() else { return };
        if feeds.era().rewinds != rewinds {
            feeds.begin_era(|era| era.rewinds = rewinds);
        }
        feeds.recent.trim(Instant::now());
    }
}

/// Adds the records of `subscription` to `feed`, the buffer that all readers of the same pattern share.
async fn fill_pattern_feed(
    feed: Arc<Feed>,
    mut subscription: Subscription,
    by_offset: bool,
    recent: Arc<RecentRecords>,
) {
    loop {
        match subscription.next_detailed().await {
            Detailed::Record(record) => recent.add(
                &feed,
                if by_offset {
                    record.offset
                } else {
                    record.logical_time
                },
                record,
            ),
            Detailed::Other(
                SubscriptionEvent::Connected { node, .. } | SubscriptionEvent::ConnectedAfter { node, .. },
            ) => {
                feed.set_stale(false);
                feed.connect(node.into(), 0, 0);
            }
            Detailed::Other(SubscriptionEvent::Disconnected { reason }) if reason == NOT_CURRENT => {
                feed.set_stale(true);
            }
            Detailed::Other(SubscriptionEvent::Disconnected { reason }) => feed.disconnect(reason.into()),
            Detailed::Other(SubscriptionEvent::Skipped { from, to }) if from == Some(to) => {
                feed.record_deletion();
            }
            // The node has skipped deleted records. Which of them a reader has missed depends on its position, so the
            // shared feed cannot report them. End the feed, so that each reader opens its own subscription at the node.
            Detailed::Other(SubscriptionEvent::Skipped { .. }) => {
                return feed.end(EndReason::from_restart(subscription.restart()));
            }
            Detailed::Other(_) | Detailed::Live => {}
        }
    }
}
