//! Turns the events of a topic into frames for one subscription. All subscriptions of the topic share one reader, and
//! each has its own cursor. A cursor stops at any event that would make the client's position invalid.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::StreamExt as _;
use tokio::time::{Instant, Sleep, sleep_until};
use wiber_client::{SubscriptionEvent, tails::TopicEnd};
use wiber_feeds::{Encoding, Event};
use wiber_protocol::{calls::Origin, line::OriginLine};

use super::{
    limits::{Account, WaitingRateLimit},
    payload::publication,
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
    /// Records were deleted before the client got them, the topic or the cluster was replaced, or the cluster was rewound.
    LostPosition,
    /// The gateway cannot show that it has the topic's newest records.
    Stale,
}

pub(super) struct Cursor {
    following: Following,
    /// A pause in sending the messages that the client has missed, so that the user's rate limit is kept.
    pause: Option<Pin<Box<Sleep>>>,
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
            next_offset: following.end + 1,
            origin,
            cluster: following.epoch.cluster.clone(),
        });
        Box::new(Self {
            following,
            pause: None,
        })
    }

    pub(super) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
        codec: Codec,
        account: &Account,
    ) -> Poll<Result<Bytes, Stop>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        let record = loop {
            match ready!(self.following.reader.poll_next_unpin(context)) {
                _ if self.following.topic.is_closed() => return Poll::Ready(Err(Stop::LostPosition)),
                Some(Event::Record(record)) => break record,
                Some(Event::Notice(notice)) if notice.is_stale => return Poll::Ready(Err(Stop::Stale)),
                Some(Event::Notice(notice))
                    if !matches!(notice.event, SubscriptionEvent::Skipped { .. }) && !self.is_replaced() => {}
                Some(Event::Live) => {}
                Some(Event::Notice(_)) | None => return Poll::Ready(Err(Stop::LostPosition)),
            }
        };
        let (origin, log_index) = (&mut self.following.epoch.origin, record.line.log_index);
        match *origin {
            // The topic's first record: any topic that is created after it is another one.
            Origin::Absent(absence) if absence.log_index < log_index => *origin = Origin::Created(log_index),
            Origin::Created(index) if index <= log_index => {}
            _ => return Poll::Ready(Err(Stop::LostPosition)),
        }
        if record.line.offset <= self.following.end {
            let until = account.spend(
                WaitingRateLimit::Records,
                size_of_body(&record.line),
                Instant::now(),
            );
            self.pause = until.map(|until| Box::pin(sleep_until(until + PAUSE_STEP)));
        }
        let encoding = match codec {
            Codec::Json => Encoding::AppJson,
            Codec::Protobuf => Encoding::AppProtobuf,
        };
        Poll::Ready(Ok(record.encoded(encoding, |record| {
            codec.encode(&Reply::push(
                &record.line.topic,
                PushEvent::Pub(publication(codec, &record.line)),
            ))
        })))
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
