//! Collects the frames to send on a socket: first the items in the session's mailbox, then the records of each
//! subscription in turn.

use std::task::{Context, Poll};

use bytes::Bytes;

use super::{Session, subscribing::Source};
use crate::app_port::{
    mailbox::MailboxItem,
    refusal::{Refusal, UnsubscribeReason},
};

/// Records that are ready are written together, up to this size.
const BATCH_BYTES: usize = 32 << 10;

impl Session {
    /// Returns at least one frame, or why the socket must close.
    pub(crate) fn poll_frames(&self, context: &mut Context<'_>) -> Poll<Result<Vec<Bytes>, Refusal>> {
        let (mut state, mut frames) = (self.state.lock(), Vec::new());
        for letter in self.mailbox.take(context.waker())? {
            match (letter, self.user()) {
                (MailboxItem::Frame(frame), _) => frames.push(frame),
                (MailboxItem::News(news), Some(user)) => {
                    frames.extend(news.for_user(user).map(|push| self.mailbox.codec.encode(&push)));
                }
                (MailboxItem::End(channel, ending), Some(user)) => {
                    self.end_subscription(&mut state, user, &channel, ending);
                }
                (MailboxItem::News(_) | MailboxItem::End(..), _) => {}
            }
        }
        let (mut place, mut bytes) = (0, 0);
        while let (Some(user), Some(subscription)) = (self.user(), state.subscriptions.get_mut(place)) {
            let next = match &mut subscription.source {
                Source::Personal | Source::Lapsed => Poll::Pending,
                Source::Topic(cursor) => cursor.poll_frame(context, self.mailbox.codec, &user.account),
            };
            match next {
                Poll::Pending => place += 1,
                Poll::Ready(Some(frame)) => {
                    bytes += frame.len();
                    frames.push(frame);
                }
                Poll::Ready(None) => {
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
}
