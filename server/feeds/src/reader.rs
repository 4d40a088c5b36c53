//! One client's subscription. The reader finds its start position and joins a *feed*: a subscription at the nodes that
//! several clients share. It leaves the feed if the feed can no longer serve it.

mod alone;
mod failures;
mod paging;
mod seated;
mod wanted;

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::{FutureExt as _, Stream, future::BoxFuture};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use wiber_client::{
    LineError, Restart, Subscribe, SubscribeStart, SubscriptionEvent,
    tails::{EndError, TopicEnd},
};

use self::{
    alone::UnsharedReader,
    failures::Failures,
    seated::FeedReader,
    wanted::{ReaderSpec, Sharing},
};
use super::{
    Feeds,
    budget::Budget,
    event::{Event, REWOUND},
    feed::EndReason,
};

/// The wait before a reader asks for its topic's end again. The wait is longer when many clients are connected.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const LONGEST_RETRY_INTERVAL: Duration = Duration::from_secs(4);

/// A stream of a subscription's events. The stream ends only when the cluster is replaced. A reader that is not polled
/// does not delay other readers.
pub struct Reader {
    wanted: ReaderSpec,
    phase: Phase,
    cluster: Option<Arc<str>>,
    end: Option<TopicEnd>,
    /// The subscription, if `wanted` cannot describe it because it is never shared.
    unshareable: Option<Box<Subscribe>>,
    failures: Failures,
}

enum Phase {
    /// Starts at this offset when it is first polled. Asks for the topic's end then, unless it is known.
    Unpolled(u64),
    /// Waits for the topic's end. The result is `None` if the cluster is replaced meanwhile.
    Opening(
        SubscribeStart,
        BoxFuture<'static, Option<Result<TopicEnd, EndError>>>,
    ),
    Seated(FeedReader),
    Alone(Box<UnsharedReader>),
    Ended,
}

impl Reader {
    /// Creates the reader at once, even if no node answers. The reader's buffered records count towards the memory
    /// budget of `connection`.
    pub fn new(
        feeds: Arc<Feeds>,
        connection: Arc<dyn Budget>,
        subscribe: &Subscribe,
    ) -> Result<Self, LineError> {
        let (wanted, start) = ReaderSpec::new(feeds, connection, subscribe)?;
        let phase = match (wanted.sharing, start) {
            (Sharing::Topic, SubscribeStart::From(offset)) => Phase::Unpolled(offset),
            (Sharing::Topic, SubscribeStart::New | SubscribeStart::Beginning) => {
                opening_phase(&wanted, start, false)
            }
            _ => Phase::Alone(UnsharedReader::new(
                &wanted,
                subscribe,
                start == SubscribeStart::New,
            )?),
        };
        Ok(Self {
            unshareable: (wanted.sharing == Sharing::Never).then(|| Box::new(subscribe.clone())),
            failures: Failures::default(),
            wanted,
            phase,
            cluster: None,
            end: None,
        })
    }

    /// Spares a new reader that starts at an offset the request for its topic's end, which needs a majority of the
    /// nodes. The caller has just got `end` from an up-to-date node.
    pub fn use_known_end(&mut self, end: TopicEnd) {
        if matches!(self.phase, Phase::Unpolled(_)) {
            self.end = Some(end);
        }
    }

    /// Notes that the start is a position that a client has saved. Just after a rewind, the reader then begins again,
    /// like those that were connected.
    pub fn note_resumed(&mut self) {
        if self.wanted.feeds.was_just_rewound() {
            self.wanted.era.rewinds = 0;
        }
    }

    /// Returns the id of the cluster that this reader's positions belong to. The id is available from the first
    /// `Connected` event on.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// Returns the topic's end as it was when the reader started, or when the topic's offsets last restarted at 1.
    /// `None` for a pattern, and for a reader that does not share its subscription with others.
    pub fn topic_end(&self) -> Option<&TopicEnd> {
        self.end.as_ref()
    }

    fn use_own_subscription(&mut self, start: SubscribeStart, is_connected: bool) {
        if self.wanted.sharing == Sharing::Topic {
            (self.wanted.sharing, self.end) = (Sharing::Never, None);
        }
        let alone = UnsharedReader::new(&self.wanted, &self.wanted.subscribe(start), false);
        let mut alone = alone.expect("the subscription was checked, and the start fits its kind");
        alone.hides_connection = is_connected;
        self.phase = Phase::Alone(alone);
    }

    /// Remembers which cluster the client library is connected to. If the cluster has changed, ends the reader and
    /// returns false.
    fn check_same_cluster(&mut self) -> bool {
        let now = self.wanted.feeds.tails.cluster();
        if self.cluster.is_some() && self.cluster != now {
            self.phase = Phase::Ended;
            return false;
        }
        self.cluster = now;
        true
    }

    fn open(&mut self, start: SubscribeStart, end: TopicEnd) -> Option<Event> {
        if !self.check_same_cluster() {
            return None;
        }
        let ReaderSpec { feeds, name, .. } = &self.wanted;
        let is_current = self.cluster() == Some(&end.cluster);
        let Some(subscribed) = is_current.then(|| feeds.topic_feed(&name.0, &end)).flatten() else {
            self.phase = opening_phase(&self.wanted, start, true);
            return None;
        };
        let (from, to) = match start {
            SubscribeStart::From(offset) => (offset.max(1), offset.max(end.log_start_offset)),
            SubscribeStart::New => (end.next_offset, end.next_offset),
            _ => (end.log_start_offset, end.log_start_offset),
        };
        self.phase = Phase::Seated(FeedReader::new(subscribed, &self.wanted, to, end.next_offset));
        self.end = Some(end);
        self.failures.clear();
        (from < to).then(|| SubscriptionEvent::Skipped { from: Some(from), to }.into())
    }

    fn leave_feed(&mut self, ending: EndReason, position: u64, is_connected: bool) -> Option<Event> {
        match ending {
            EndReason::ClusterReplaced => self.phase = Phase::Ended,
            EndReason::Dissolved => self.use_own_subscription(self.wanted.start_at(position), is_connected),
            EndReason::Restarted => {
                if self.wanted.sharing == Sharing::Topic {
                    self.phase = opening_phase(&self.wanted, SubscribeStart::From(1), false);
                } else {
                    self.use_own_subscription(SubscribeStart::From(1), false);
                }
                return Some(Event::restart(1, Restart::Topic.to_string()));
            }
        }
        None
    }

    /// Begins again after the cluster was rewound. A topic is read from its start. A pattern gets the new history's
    /// records, because it may cover the whole log.
    fn restart_after_rewind(&mut self) -> Event {
        let is_pattern = (self.unshareable.as_ref())
            .map_or(self.wanted.sharing == Sharing::Topics, |own| own.is_pattern());
        let (start, to) = if is_pattern {
            (
                SubscribeStart::Since(self.wanted.feeds.witness.rewinds().before_us),
                0,
            )
        } else {
            (SubscribeStart::From(1), 1)
        };
        match &self.unshareable {
            Some(own) => {
                let alone = UnsharedReader::new(&self.wanted, &own.as_ref().clone().start(start), false);
                self.phase = alone.map_or(Phase::Ended, Phase::Alone);
            }
            None if self.wanted.sharing == Sharing::Topic => {
                self.phase = opening_phase(&self.wanted, start, false);
            }
            None => self.use_own_subscription(start, false),
        }
        Event::restart(to, REWOUND.to_owned())
    }

    /// Handles an event of the reader's own subscription. Returns the event if the client must see it, or `None` if it
    /// only changes the reader's state.
    fn handle_own_event(&mut self, event: Event, is_hidden: bool) -> Option<Event> {
        let Event::Notice(notice) = &event else {
            return Some(event);
        };
        if !matches!(notice.event, SubscriptionEvent::Disconnected { .. }) {
            self.failures.clear();
        }
        match notice.event {
            SubscriptionEvent::Disconnected { ref reason } if !notice.is_stale => {
                Some(self.failures.add(reason.clone()))
            }
            SubscriptionEvent::Disconnected { .. } | SubscriptionEvent::Lagging { .. } => Some(event),
            _ if !self.check_same_cluster() => None,
            // The node has resolved the start time to an offset, so the reader can now join the topic's shared feed.
            SubscriptionEvent::Connected { next_offset, .. } if self.wanted.sharing == Sharing::Topic => {
                self.phase = opening_phase(&self.wanted, SubscribeStart::From(next_offset), false);
                None
            }
            SubscriptionEvent::Connected { .. } | SubscriptionEvent::ConnectedAfter { .. } if is_hidden => {
                None
            }
            _ => Some(event),
        }
    }

    /// Advances the reader by one step. Returns the resulting event, or `None` if the step produced no event for the
    /// client.
    fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<Option<Event>> {
        match &mut self.phase {
            Phase::Unpolled(offset) => {
                let start = SubscribeStart::From(*offset);
                match self.end.take() {
                    Some(end) => return Poll::Ready(self.open(start, end)),
                    None => self.phase = opening_phase(&self.wanted, start, false),
                }
            }
            Phase::Opening(start, asking) => {
                self.failures.begin_attempt();
                let (start, Poll::Ready(answer)) = (*start, asking.poll_unpin(context)) else {
                    return self.failures.poll_stale(context).map(|()| Some(Event::stale()));
                };
                match answer {
                    Some(Ok(end)) => return Poll::Ready(self.open(start, end)),
                    Some(Err(EndError::Unavailable(reason))) => {
                        self.phase = opening_phase(&self.wanted, start, true);
                        return Poll::Ready(Some(self.failures.add(reason)));
                    }
                    Some(Err(EndError::Refused(_))) => self.use_own_subscription(start, false),
                    None => self.phase = Phase::Ended,
                }
            }
            Phase::Seated(seated) => {
                let next = ready!(seated.poll_next(&self.wanted, context));
                let (position, is_connected) = (seated.seat.position, seated.seat.is_connected);
                return Poll::Ready(
                    next.map_or_else(|ending| self.leave_feed(ending, position, is_connected), Some),
                );
            }
            Phase::Alone(alone) => match alone.poll_next(&self.wanted, context) {
                Poll::Ready(Some(event)) => {
                    let is_hidden = std::mem::take(&mut alone.hides_connection);
                    return Poll::Ready(self.handle_own_event(event, is_hidden));
                }
                Poll::Ready(None) => self.phase = Phase::Ended,
                Poll::Pending => match alone.try_join_feed(&self.wanted, self.cluster.as_deref()) {
                    Some(seated) => self.phase = Phase::Seated(seated),
                    None => return Poll::Pending,
                },
            },
            Phase::Ended => {}
        }
        Poll::Ready(None)
    }
}

impl Stream for Reader {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Event>> {
        loop {
            let (own, now) = (self.wanted.era, self.wanted.feeds.era());
            if now.replacements != own.replacements {
                self.phase = Phase::Ended;
            } else if now != own {
                self.wanted.era = now;
                return Poll::Ready(Some(self.restart_after_rewind()));
            }
            if matches!(self.phase, Phase::Ended) {
                return Poll::Ready(None);
            }
            if let Some(event) = ready!(self.poll_step(context)) {
                if let Event::Record(record) = &event {
                    (self.wanted.feeds.witness).note_seen(self.cluster(), own.rewinds, record.log_index);
                }
                return Poll::Ready(Some(event));
            }
        }
    }
}

fn opening_phase(wanted: &ReaderSpec, start: SubscribeStart, is_retry: bool) -> Phase {
    let (feeds, topic) = (wanted.feeds.clone(), wanted.name.0.clone());
    let pause =
        is_retry.then(|| LONGEST_RETRY_INTERVAL.min(RETRY_INTERVAL * wanted.connection.backoff_factor()));
    let recreated = feeds.await_end_of(wanted.era);
    let asking = async move {
        if let Some(pause) = pause {
            sleep(pause).await;
        }
        feeds.tails.end_of(&topic).await
    };
    // Request the topic's end in a separate task, so that a reader that is not polled does not block the requests of
    // other readers.
    let asking = AbortOnDropHandle::new(tokio::spawn(asking));
    let answer = async {
        tokio::select! {
            biased;
            () = recreated => None,
            end = asking => end.ok(),
        }
    };
    Phase::Opening(start, answer.boxed())
}
