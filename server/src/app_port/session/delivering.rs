//! Collects the frames to send on a socket: first the items in the session's mailbox, then the records of each
//! subscription in turn.

use std::{
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio_util::task::AbortOnDropHandle;

use super::{
    Session,
    subscribing::{OpenedBy, Source, Subscription},
};
use crate::app_port::{
    cursor::{Cursor, StopReason},
    mailbox::MailboxItem,
    refusal::{Refusal, UnsubscribeReason},
    rights::Right,
    user::User,
    wire::reply::{PushEvent, Reply, Repositioned},
};

/// Records that are ready are written together, up to this size.
const BATCH_BYTES: usize = 32 << 10;

impl Session {
    /// Returns at least one frame, or why the socket must close.
    pub(crate) fn poll_frames(
        self: &Arc<Self>,
        context: &mut Context<'_>,
    ) -> Poll<Result<Vec<Bytes>, Refusal>> {
        let (mut state, mut frames) = (self.state.lock(), Vec::new());
        for letter in self.mailbox.take(context.waker())? {
            match (letter, self.user()) {
                (MailboxItem::Frame(frame), _) => frames.push(frame),
                (MailboxItem::About(channel, frame), Some(user)) if user.may(Right::Subscribe, &channel) => {
                    frames.push(frame);
                }
                (MailboxItem::End(channel, ending), Some(user)) => {
                    self.end_subscription(&mut state, user, &channel, ending);
                }
                (MailboxItem::About(..) | MailboxItem::End(..), _) => {}
            }
        }
        let (mut place, mut bytes) = (0, 0);
        while let (Some(user), Some(subscription)) = (self.user(), state.subscriptions.get_mut(place)) {
            match self.poll_subscription(context, user, subscription) {
                Poll::Pending => place += 1,
                Poll::Ready(Ok(frame)) => {
                    bytes += frame.len();
                    frames.push(frame);
                }
                Poll::Ready(Err(StopReason::FirstRecord)) if subscription.opener == OpenedBy::Claim => {
                    subscription.source = self.reopen(subscription.listener.channel.clone());
                }
                Poll::Ready(Err(_)) => {
                    let channel = subscription.listener.channel.clone();
                    self.end_subscription(&mut state, user, &channel, UnsubscribeReason::Resubscribe);
                }
            }
            if bytes >= BATCH_BYTES {
                // Start the next batch with the next subscription, so that a long recovery does not starve the other
                // subscriptions.
                state.subscriptions.rotate_left(place + 1);
                break;
            }
        }
        if frames.is_empty() {
            Poll::Pending
        } else {
            Poll::Ready(Ok(frames))
        }
    }

    fn poll_subscription(
        &self,
        context: &mut Context<'_>,
        user: &User,
        subscription: &mut Subscription,
    ) -> Poll<Result<Bytes, StopReason>> {
        let codec = self.mailbox.codec;
        match &mut subscription.source {
            Source::Personal | Source::Lapsed => Poll::Pending,
            Source::Topic(cursor) => cursor.poll_frame(context, codec, &user.account),
            Source::Reopening(task) => Poll::Ready(match ready!(task.poll_unpin(context)) {
                Ok(Ok(Some(following))) if following.is_recovered => {
                    let position = Repositioned {
                        recoverable: true,
                        positioned: true,
                        epoch: following.epoch.to_string(),
                        offset: 0,
                    };
                    subscription.source = Source::Topic(Cursor::new(following));
                    Ok(codec.encode(&Reply::push(
                        &subscription.listener.channel,
                        PushEvent::Subscribe(position),
                    )))
                }
                // Report any other outcome as `StopReason::Loss`. That makes the client reconnect, and it then learns
                // the real reason.
                _ => Err(StopReason::Loss),
            }),
        }
    }

    fn reopen(self: &Arc<Self>, channel: Arc<str>) -> Source {
        let session = self.clone();
        Source::Reopening(AbortOnDropHandle::new(tokio::spawn(async move {
            let user = session.user().ok_or(Refusal::DENIED)?;
            session.port.store.follow(user, &channel, Some((0, ""))).await
        })))
    }
}
