//! Turns the events of a topic into frames for one subscription. All subscriptions of the topic share one reader, and
//! each has its own cursor. A cursor stops at any event that would make the client's position invalid.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture};
use tokio::time::{Instant, Sleep, sleep_until};
use wiber_client::{SubscriptionEvent, tails::TopicEnd};
use wiber_feeds::{Encoding, Event, Record, SubscriptionAccess, Verdict};
use wiber_protocol::{chat::calls::Origin, line::OriginLine};

use super::{
    limits::{Account, WaitingRateLimit},
    publication::publication,
    store::{Following, size_of_body},
    wire::{
        Codec,
        reply::{PushEvent, Reply},
    },
};

/// While a client catches up on missed records, each rate-limit pause is lengthened by this much, so that several
/// records can be written at once.
const PAUSE_STEP: Duration = Duration::from_millis(5);

/// Why a cursor stops.
pub(super) enum Stop {
    /// Records were deleted before the client got them, a person's messages were erased, the topic or the cluster was
    /// replaced, or the cluster was rewound.
    LostPosition,
    /// The gateway cannot show that it has the topic's newest records.
    Stale,
    /// The user has lost the access, or it is unknown.
    Access,
}

pub(super) struct Cursor {
    following: Following,
    /// A pause in sending the messages that the client has missed, so that the user's rate limit is kept.
    pause: Option<Pin<Box<Sleep>>>,
    /// A record of a room, and the wait for the news that decide whether the user may get it.
    held: Option<(Arc<Record>, BoxFuture<'static, ()>)>,
}

impl Cursor {
    pub(super) fn new(mut following: Following) -> Box<Self> {
        let origin = OriginLine {
            created_index: following.epoch.created_index(),
            // The node has applied at least this entry.
            applied_index: match following.epoch.origin {
                Origin::Created(index) => index,
                Origin::Absent(absence) => absence.log_index,
            },
            now_us: 0,
        };
        following.reader.use_known_end(TopicEnd {
            log_start_offset: following.start,
            // All earlier records come from the log, because the gateway's copies may be of records that are gone.
            next_offset: following.high_watermark + 1,
            origin,
            cluster: following.epoch.cluster.clone(),
        });
        Box::new(Self {
            following,
            pause: None,
            held: None,
        })
    }

    pub(super) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
        codec: Codec,
        (account, access): (&Account, &SubscriptionAccess),
    ) -> Poll<Result<Bytes, Stop>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        let record = loop {
            if let Some((_, waiting)) = &mut self.held {
                ready!(waiting.poll_unpin(context));
            }
            let record = match self.held.take() {
                Some((record, _)) => record,
                None => ready!(self.poll_record(context))?,
            };
            match access.judge(&record, || *self.following.news_index.borrow()) {
                Verdict::Deliver => break record,
                Verdict::Skip => {}
                Verdict::Reload => return Poll::Ready(Err(Stop::LostPosition)),
                Verdict::End(_) => return Poll::Ready(Err(Stop::Access)),
                Verdict::Wait(needed) => {
                    let mut news_index = self.following.news_index.clone();
                    // The wait cannot fail, because the socket keeps the port, and with it the sender.
                    let waiting = async move { drop(news_index.wait_for(|index| *index >= needed).await) };
                    self.held = Some((record, waiting.boxed()));
                }
            }
        };
        if record.offset <= self.following.end {
            let until = account.spend(WaitingRateLimit::Records, size_of_body(&record), Instant::now());
            self.pause = until.map(|until| Box::pin(sleep_until(until + PAUSE_STEP)));
        }
        let encoding = match codec {
            Codec::Json => Encoding::AppJson,
            Codec::Protobuf => Encoding::AppProtobuf,
        };
        Poll::Ready(Ok(record.encoded(encoding, |record| {
            codec.encode(&Reply::push(
                &record.topic,
                PushEvent::Pub(publication(codec, record)),
            ))
        })))
    }

    fn poll_record(&mut self, context: &mut Context<'_>) -> Poll<Result<Arc<Record>, Stop>> {
        let record = loop {
            match ready!(self.following.reader.poll_next_unpin(context)) {
                Some(Event::Record(record)) => break record,
                Some(Event::Notice(notice)) if notice.is_stale => return Poll::Ready(Err(Stop::Stale)),
                Some(Event::Notice(notice))
                    if !matches!(notice.event, SubscriptionEvent::Skipped { .. }) && !self.is_replaced() => {}
                Some(Event::Live) => {}
                Some(Event::Notice(_)) | None => return Poll::Ready(Err(Stop::LostPosition)),
            }
        };
        let (origin, log_index) = (&mut self.following.epoch.origin, record.log_index);
        match *origin {
            // The topic's first record: any topic that is created after it is another one.
            Origin::Absent(absence) if absence.log_index < log_index => *origin = Origin::Created(log_index),
            Origin::Created(index) if index <= log_index => {}
            _ => return Poll::Ready(Err(Stop::LostPosition)),
        }
        Poll::Ready(Ok(record))
    }

    /// Returns whether the topic that the client was following has been replaced by a newer topic of the same name.
    fn is_replaced(&self) -> bool {
        let Following { reader, epoch, .. } = &self.following;
        reader.topic_end().is_some_and(|end| {
            end.cluster != epoch.cluster
                || epoch
                    .created_index()
                    .is_some_and(|index| end.origin.created_index > Some(index))
        })
    }
}
