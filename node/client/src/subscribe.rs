//! Subscriptions deliver committed records without losses or repeats, even across failovers.
//!
//! The client keeps its position: an offset for one topic, or a Lamport time for a pattern of topics. After a lost
//! connection or an unexpected record, the client reconnects and continues at this position. It also does so if its node
//! does not receive the newest records while another node does.
//!
//! If the consumer is slow, the client stops reading from the connection, and the node waits. So no record is dropped,
//! and the memory stays bounded.

mod order;
mod position;
mod task;

use std::{sync::Arc, time::Duration};

use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;
use wiber_protocol::{
    command::Command,
    line::{Keys, LineError, RecordDetails, SubscribeCommand, SubscribeStart},
    pattern::Pattern,
};

use self::{
    order::ReorderBuffer,
    position::Position,
    task::{Audited, SubscriptionTask},
};
use crate::{Client, Detailed, Inner, Meter, Restart, detailed::Queued, origin::Origin, witness::Witness};

/// Maximum number of events that wait for the consumer. When this many wait, the subscription stops receiving.
const MAX_WAITING_EVENTS: usize = 64;

/// The topics to subscribe to, and the position to start at.
///
/// ```no_run
/// # async fn example(client: &wiber_client::Client) -> Result<(), wiber_client::LineError> {
/// use wiber_client::{Subscribe, SubscribeStart, SubscriptionEvent};
///
/// let orders = Subscribe::new("orders.>").start(SubscribeStart::Beginning);
/// let mut subscription = client.subscribe_to(&orders)?;
/// loop {
///     if let SubscriptionEvent::Record(record) = subscription.next().await {
///         println!("{} {}: {}", record.topic, record.offset, record.text);
///     }
/// }
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribe {
    pattern: String,
    start: SubscribeStart,
    order: Option<Duration>,
    table: bool,
    deletions: bool,
    keys: Option<Result<Keys, LineError>>,
}

impl Subscribe {
    /// Subscribes to a topic or to a pattern of topics; see [`wiber_protocol::pattern`]. A pattern includes topics that
    /// are created later. Unless [`Self::start`] sets another position, the subscription starts with the next record
    /// published.
    pub fn new(pattern: impl Into<String>) -> Self {
        Self {
            pattern: pattern.into(),
            start: SubscribeStart::New,
            order: None,
            table: false,
            deletions: false,
            keys: None,
        }
    }

    /// Sets the position to start at. [`SubscribeStart::From`] needs a single topic, not a pattern.
    #[must_use]
    pub fn start(mut self, start: SubscribeStart) -> Self {
        self.start = start;
        self
    }

    /// Delivers the records in the order of their publication: by cluster time, then Lamport time, then node.
    ///
    /// The client holds each record back for up to `hold` (1 ms to 60 s), because earlier records may still arrive. A
    /// record that arrives too late for its place is delivered at once, with [`RecordDetails::late`] set.
    ///
    /// The client holds back at most 65,536 records and 64 MiB. Beyond that, it delivers the earliest records sooner.
    /// If the connection is lost, the client keeps the records that it holds back.
    #[must_use]
    pub fn order(mut self, hold: Duration) -> Self {
        self.order = Some(hold);
        self
    }

    /// Delivers the current value of each key, then reports [`Detailed::Live`], and then delivers every new record.
    /// Read with [`Subscription::next_detailed`], and apply each record to your copy of the table. After a failover, a
    /// key can be delivered again or deleted before the table is complete.
    ///
    /// Needs a single topic. With [`SubscribeStart::From`], the table contains only the keys that changed at or after
    /// that offset. Other start positions and [`Self::order`] are not allowed.
    #[must_use]
    pub fn table(mut self) -> Self {
        self.table = true;
        self
    }

    /// Delivers only the records with this key, including tombstones. Needs a single topic. With [`Self::table`], the
    /// subscription begins with the key's current value.
    ///
    /// Records with other keys do not slow the subscription down. But if some are deleted while the connection is lost,
    /// [`SubscriptionEvent::Skipped`] reports them too.
    #[must_use]
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.keys = Some(Ok(Keys::One(key.into())));
        self
    }

    /// Like [`Self::key`], for the keys that match a pattern such as `acme.>`. It replaces an earlier key.
    #[must_use]
    pub fn keys(mut self, pattern: &str) -> Self {
        self.keys = Some(Keys::matching(pattern));
        self
    }

    /// Makes a pattern subscription also report when a purge, a topic deletion or a topic's own limits have removed
    /// unread records.
    ///
    /// The report is a [`SubscriptionEvent::Skipped`] whose `from` and `to` are the same Lamport time. It means that
    /// some records after that time can be missing. The rest are still delivered.
    ///
    /// A subscription to a single topic always reports its losses.
    #[must_use]
    pub fn deletions(mut self) -> Self {
        self.deletions = true;
        self
    }

    /// Validates the subscription, and returns its topics, keys and start, so that it can share a stream of records
    /// with other subscriptions.
    ///
    /// Returns `None` for a table or an ordered subscription. These cannot share, because they deliver a different
    /// sequence of records.
    #[doc(hidden)]
    pub fn shareable(&self) -> Result<Option<(Pattern, Option<Keys>, SubscribeStart)>, LineError> {
        let (pattern, keys) = self.parse()?;
        Ok((!self.table && self.order.is_none()).then_some((pattern, keys, self.start)))
    }

    /// Returns whether the subscription is to a pattern of topics.
    #[doc(hidden)]
    pub fn is_pattern(&self) -> bool {
        Pattern::new(&self.pattern).is_ok_and(|pattern| !pattern.is_literal())
    }

    /// Checks the subscription, and parses its patterns.
    fn parse(&self) -> Result<(Pattern, Option<Keys>), LineError> {
        let keys = self.keys.clone().transpose()?;
        let subscribe = SubscribeCommand {
            order: self.order,
            table: self.table,
            keys: keys.clone(),
            ..SubscribeCommand::new(&self.pattern, self.start)
        };
        Command::Subscribe(subscribe).write(&mut Vec::new())?;
        let pattern = Pattern::new(&self.pattern).map_err(|_| LineError::Usage("a pattern"))?;
        Ok((pattern, keys))
    }
}

/// An event of a [`Subscription`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubscriptionEvent {
    /// Connected to `node`, which delivers the topic's records from `next_offset` on.
    Connected {
        /// The id of the connected node.
        node: String,
        /// The offset of the next record that the node delivers.
        next_offset: u64,
    },
    /// Connected to `node`, for a subscription to a pattern. The node delivers all matching records whose Lamport time
    /// is higher than `logical_time`.
    ConnectedAfter {
        /// The id of the connected node.
        node: String,
        /// Delivery starts after this Lamport time.
        logical_time: u64,
    },
    /// The next record of the subscription.
    Record(Box<RecordDetails>),
    /// The consumer is behind the newest committed record, but still receives every record.
    Lagging {
        /// The number of records that the consumer is behind.
        records: u64,
    },
    /// Retention deleted records before the subscription received them. `from` and `to` are offsets for a topic, and
    /// Lamport times for a pattern.
    ///
    /// This event also reports a restart: the cluster was replaced, or the topic's offsets started at 1 again. See
    /// [`Subscription::restart`].
    Skipped {
        /// For a topic, the first missed offset. For a pattern, the Lamport time before the gap. `None` if the
        /// subscription had no position yet, or after a [`Restart`].
        from: Option<u64>,
        /// The position after the gap, where the subscription continues. A pattern subscription might first deliver
        /// some older records, from topics that keep their records longer than the cluster's default.
        to: u64,
    },
    /// The connection was lost or could not be opened, or another node has newer records. The subscription reconnects by
    /// itself, and then reports `Connected` or `ConnectedAfter`. Before that, it may report `Skipped` or another
    /// `Disconnected`, and an ordered subscription may deliver records that it held back.
    Disconnected {
        /// The node's name, and why the connection failed.
        reason: String,
    },
}

/// A running subscription. Dropping it ends the subscription.
#[derive(Debug)]
pub struct Subscription {
    events: mpsc::Receiver<Queued<SubscriptionEvent>>,
    restart: Option<Restart>,
    denial: watch::Receiver<Option<String>>,
    _task: AbortOnDropHandle<()>,
}

impl Subscription {
    pub(crate) fn open(
        client: &Arc<Inner>,
        subscribe: &Subscribe,
        meter: Option<Arc<dyn Meter>>,
        audited: Option<Box<Audited>>,
    ) -> Result<Self, LineError> {
        let (pattern, keys) = subscribe.parse()?;
        let (events, receiver) = mpsc::channel(MAX_WAITING_EVENTS);
        let (tell_denial, denial) = watch::channel(None);
        let task = SubscriptionTask {
            denial: tell_denial,
            client: Arc::clone(client),
            position: Position::new(pattern.is_literal(), subscribe.start),
            origin: Origin::new(!pattern.is_literal()),
            unconfirmed: None,
            pending_restart: None,
            is_table: subscribe.table,
            deletions: subscribe.deletions && !pattern.is_literal(),
            pattern,
            keys,
            order: subscribe
                .order
                .map(|hold| ReorderBuffer::new(hold, meter.clone())),
            table_end: subscribe.table.then_some(0),
            audited,
            events,
            meter,
        };
        let task = AbortOnDropHandle::new(tokio::spawn(task.run()));
        Ok(Self {
            events: receiver,
            restart: None,
            denial,
            _task: task,
        })
    }

    /// Returns why the last attempt to subscribe was denied: the user lacks an access right, the node is too old, or
    /// the password or certificate check failed at every reachable node. Call this after
    /// [`SubscriptionEvent::Disconnected`].
    ///
    /// The subscription retries until it is dropped, but cannot succeed until an operator fixes the cause on the nodes.
    pub fn denial(&self) -> Option<String> {
        self.denial.borrow().clone()
    }

    /// Returns the cause of the restart, if the last event was a [`SubscriptionEvent::Skipped`] that reports a restart.
    /// Earlier positions are then invalid, and records that you received might no longer exist.
    ///
    /// If the topic's offsets started at 1 again, the subscription delivers the topic from its start. If the cluster
    /// was replaced, the subscription delivers the records that it has not received yet. With [`Subscribe::table`],
    /// clear your copy of the table, because all values are delivered again.
    pub fn restart(&self) -> Option<&Restart> {
        self.restart.as_ref()
    }

    /// Waits for the next event. Cancel safe: no event is lost if the future is dropped, as in a `select!`.
    pub async fn next(&mut self) -> SubscriptionEvent {
        loop {
            match self.next_detailed().await {
                Detailed::Record(record) => return SubscriptionEvent::Record(record),
                Detailed::Other(event) => return event,
                Detailed::Live => {}
            }
        }
    }

    /// Like [`Self::next`], but also reports each record's key, and when the table's current values have all been
    /// delivered.
    pub async fn next_detailed(&mut self) -> Detailed<SubscriptionEvent> {
        match self.events.recv().await {
            Some((event, restart, _)) => {
                self.restart = restart;
                event
            }
            // The task has ended. This happens only when the runtime shuts down.
            None => std::future::pending().await,
        }
    }
}

impl Client {
    /// Subscribes to a topic or a pattern of topics. Returns at once and connects in the background.
    ///
    /// # Errors
    /// If the subscription is invalid: a wrong name or pattern, or a pattern with keys or with an offset as its start.
    pub fn subscribe_to(&self, subscribe: &Subscribe) -> Result<Subscription, LineError> {
        Subscription::open(&self.inner, subscribe, self.meter.clone(), None)
    }

    /// Like [`Self::subscribe_to`], and reports `Disconnected` with [`crate::witness::NOT_CURRENT`] while the subscription
    /// is stale. Unless its start `is_near_end`, it may take any time to catch up.
    #[doc(hidden)]
    pub fn subscribe_audited(
        &self,
        subscribe: &Subscribe,
        witness: &Witness,
        is_near_end: bool,
    ) -> Result<Subscription, LineError> {
        Subscription::open(
            &self.inner,
            subscribe,
            self.meter.clone(),
            Some(Audited::new(witness, !is_near_end)),
        )
    }

    /// Subscribes to `topic`. Starts at the offset `from`, or with the next record published if `from` is `None`.
    /// Returns at once and connects in the background.
    ///
    /// # Errors
    /// If `topic` is not a valid topic name.
    pub fn subscribe(&self, topic: &str, from: Option<u64>) -> Result<Subscription, LineError> {
        let start = from.map_or(SubscribeStart::New, SubscribeStart::From);
        self.subscribe_to(&Subscribe::new(topic).start(start))
    }
}
