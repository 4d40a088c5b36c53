//! A sliding window of the unanswered appends to one follower.
//!
//! A large window has two costs: other requests to the follower queue behind the appends, and the appends are wasted if
//! the leader changes. So the window adapts to the link's speed, like a TCP window. It grows while answers arrive
//! quickly, and halves when an answer is late.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;
use wiber_protocol::rpc::Response;

use super::{APPEND_BYTES, types::LogId};
use crate::rpc::{
    APPEND_WINDOW,
    link::{Link, LinkError, Reply},
};

/// The smallest and the largest size of the window. While the unanswered appends fill the window, the next append
/// waits.
const MIN_BYTES: usize = 2 * APPEND_BYTES;
const MAX_BYTES: usize = APPEND_WINDOW * APPEND_BYTES;

pub(super) struct AppendWindow {
    unanswered: VecDeque<SentAppend>,
    bytes: usize,
    max_bytes: usize,
    /// When the follower last answered. An append's timeout begins only once the previous append is answered.
    answered_at: Instant,
    max_stall: Duration,
}

struct SentAppend {
    last: Option<LogId>,
    bytes: usize,
    at: Instant,
    reply: Reply,
}

pub(super) struct AnsweredAppend {
    /// The append's last entry, if it had entries.
    pub last: Option<LogId>,
    /// Whether the answer took more than half the timeout.
    pub is_late: bool,
    pub answer: Result<Response, LinkError>,
}

impl AppendWindow {
    pub(super) fn new(max_stall: Duration) -> Self {
        Self {
            unanswered: VecDeque::new(),
            bytes: 0,
            max_bytes: MIN_BYTES,
            answered_at: Instant::now(),
            max_stall,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.unanswered.len() < APPEND_WINDOW && self.bytes < self.max_bytes
    }

    pub(super) fn push(&mut self, last: Option<LogId>, bytes: usize, reply: Reply) {
        let at = Instant::now();
        self.bytes += bytes;
        self.unanswered.push_back(SentAppend {
            last,
            bytes,
            at,
            reply,
        });
    }

    /// Waits for the answer to the oldest append. Returns `None` if all are answered. Cancelling the wait loses nothing.
    pub(super) async fn next_answer(&mut self, link: &Link) -> Option<AnsweredAppend> {
        let oldest = self.unanswered.front_mut()?;
        let since = oldest.at.max(self.answered_at);
        let answer = link.await_response(&mut oldest.reply);
        let answer = link.await_unless_stalled(since, self.max_stall, answer).await;
        let SentAppend { last, bytes, at, .. } = self.unanswered.pop_front()?;
        self.answered_at = Instant::now();
        self.bytes -= bytes;
        let is_late = self.answered_at - at > self.max_stall / 2;
        let max_bytes = if is_late {
            self.max_bytes / 2
        } else {
            self.max_bytes + bytes
        };
        self.max_bytes = max_bytes.clamp(MIN_BYTES, MAX_BYTES);
        Some(AnsweredAppend {
            last,
            is_late,
            answer,
        })
    }
}
