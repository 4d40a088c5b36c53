//! Collects the frames to send on a socket: first the items in the session's mailbox, then the records of each
//! woken subscription in turn.

use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use super::{
    Session,
    subscribing::{Source, Subscription},
};
use crate::app_port::{
    cursor::Stop,
    mailbox::MailboxItem,
    refusal::{Refusal, UnsubscribeReason},
};

/// Records that are ready are written together, up to this size.
const BATCH_BYTES: usize = 32 << 10;

impl Session {
    /// Returns the frames that are ready, or why the socket must close. Wakes `task` when there may be more.
    ///
    /// Takes records until they reach `room_bytes`. The caller must call again when it has more room.
    pub(crate) fn take_frames(&self, task: &Waker, room_bytes: usize) -> Result<Vec<Bytes>, Refusal> {
        let (mut state, mut frames) = (self.state.lock(), Vec::new());
        for letter in self.mailbox.take(task)? {
            match (letter, self.user()) {
                (MailboxItem::Frame(frame), _) => frames.push(frame),
                (MailboxItem::News(news), Some(user)) => {
                    frames.extend(news.encode(user, self.mailbox.codec));
                }
                (MailboxItem::Review(channel), Some(user)) => {
                    self.review(&mut state, user, &channel);
                    task.wake_by_ref();
                }
                (MailboxItem::News(_) | MailboxItem::Review(_), _) => {}
            }
        }
        let Some(user) = self.user().filter(|_| room_bytes > 0) else {
            return Ok(frames);
        };
        let mut bytes = 0;
        for (channel, waker) in self.woken_channels.take(task) {
            let Some(Subscription {
                source: Source::Topic(cursor),
                listener,
                ..
            }) = state.find(&channel)
            else {
                continue;
            };
            let context = &mut Context::from_waker(&waker);
            while let Poll::Ready(next) = cursor.poll_frame(
                context,
                self.mailbox.codec,
                (&user.account, &listener.recipient.access),
            ) {
                let frame = match next {
                    Ok(frame) => frame,
                    Err(Stop::LostPosition) => {
                        self.end_subscription(&mut state, user, &channel, UnsubscribeReason::Resubscribe);
                        task.wake_by_ref();
                        break;
                    }
                    // The mailbox gets a `Review` with every change of the access.
                    Err(Stop::Access) => break,
                    Err(Stop::Stale) => {
                        self.mailbox.close(Refusal::NOT_CURRENT);
                        break;
                    }
                };
                bytes += frame.len();
                frames.push(frame);
                if bytes >= BATCH_BYTES.min(room_bytes) {
                    // Continue after the other woken subscriptions, so that a long recovery does not starve them.
                    waker.wake_by_ref();
                    return Ok(frames);
                }
            }
        }
        Ok(frames)
    }
}
