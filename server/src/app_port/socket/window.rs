//! Limits how far the records on a socket run ahead of what the client has received.
//!
//! A proxy takes megabytes from the gateway at once, and passes them on at the speed of the client's link. An answer
//! would wait behind them all. So the gateway puts pings between its frames. A client answers each ping, in order, and
//! that pong confirms all earlier frames.
//!
//! The *window* is the number of bytes that may be unconfirmed. It follows what the client has received in the last
//! [`TARGET_DELAY`]. So it doubles with each round trip on a fast link, and an answer waits about that long on a slow one.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

const TARGET_DELAY: Duration = Duration::from_secs(1);
const MIN_WINDOW_BYTES: usize = 16 << 10;
const MAX_WINDOW_BYTES: usize = 2 << 20;
/// A ping follows this much output. It is less than the smallest window, so a full window always awaits a pong.
const BYTES_PER_PING: usize = MIN_WINDOW_BYTES / 2;
/// A client that leaves its first ping unanswered for this long has no window until it answers one.
const FIRST_PONG_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time, a later ping counts as answered, so that a client that has skipped a ping does not stall.
const PONG_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pongs {
    Awaited,
    Seen,
    /// The client seems to ignore pings. Only TCP slows its records down.
    Missing,
}

struct Ping {
    sent_at: Instant,
    /// The output between the previous ping and this one.
    bytes: usize,
}

pub(super) struct Window {
    pongs: Pongs,
    /// Oldest first.
    unanswered: VecDeque<Ping>,
    unconfirmed_bytes: usize,
    bytes_since_ping: usize,
    /// What the client had received within [`TARGET_DELAY`] at `measured_at`.
    recent_bytes: usize,
    measured_at: Instant,
}

impl Window {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            pongs: Pongs::Awaited,
            unanswered: VecDeque::new(),
            unconfirmed_bytes: 0,
            bytes_since_ping: 0,
            recent_bytes: 0,
            measured_at: now,
        }
    }

    pub(super) fn add_output(&mut self, bytes: usize) {
        self.unconfirmed_bytes += bytes;
        self.bytes_since_ping += bytes;
    }

    pub(super) fn needs_ping(&self) -> bool {
        self.pongs != Pongs::Missing && self.bytes_since_ping >= BYTES_PER_PING
    }

    /// Returns whether the first ping must precede a frame. Behind a large frame on a slow link, its pong would be late.
    pub(super) fn needs_ping_before(&self, frame_bytes: usize) -> bool {
        self.pongs == Pongs::Awaited && self.unanswered.is_empty() && frame_bytes >= BYTES_PER_PING
    }

    pub(super) fn add_ping(&mut self, now: Instant) {
        self.unanswered.push_back(Ping {
            sent_at: now,
            bytes: std::mem::take(&mut self.bytes_since_ping),
        });
    }

    /// Returns whether a ping was waiting for this pong.
    pub(super) fn add_pong(&mut self, now: Instant) -> bool {
        self.pongs = Pongs::Seen;
        let Some(ping) = self.unanswered.pop_front() else {
            return false;
        };
        self.unconfirmed_bytes -= ping.bytes;
        // Late pongs can arrive together, and must not look like a fast link.
        let round_trip = (now - ping.sent_at).max(TARGET_DELAY);
        self.recent_bytes = self.recent_bytes_at(now) + share_of_target(ping.bytes, round_trip);
        self.measured_at = now;
        true
    }

    fn recent_bytes_at(&self, now: Instant) -> usize {
        share_of_target(self.recent_bytes, TARGET_DELAY + (now - self.measured_at))
    }

    /// Returns how many bytes of records may be sent now.
    pub(super) fn room_bytes(&mut self, now: Instant) -> usize {
        while self.pong_deadline().is_some_and(|deadline| deadline <= now)
            && let Some(ping) = self.unanswered.pop_front()
        {
            self.unconfirmed_bytes -= ping.bytes;
            if self.pongs == Pongs::Awaited {
                self.pongs = Pongs::Missing;
            }
        }
        if self.pongs == Pongs::Missing {
            return usize::MAX;
        }
        let window_bytes = (MIN_WINDOW_BYTES + self.recent_bytes_at(now)).min(MAX_WINDOW_BYTES);
        window_bytes.saturating_sub(self.unconfirmed_bytes)
    }

    /// Returns when the window stops waiting for the next pong.
    pub(super) fn pong_deadline(&self) -> Option<Instant> {
        let timeout = match self.pongs {
            Pongs::Awaited | Pongs::Missing => FIRST_PONG_TIMEOUT,
            Pongs::Seen => PONG_TIMEOUT,
        };
        self.unanswered.front().map(|ping| ping.sent_at + timeout)
    }
}

/// Returns how many of `bytes`, spread over `period`, fall into one [`TARGET_DELAY`]. The period must be at least that long.
fn share_of_target(bytes: usize, period: Duration) -> usize {
    let share = bytes as u128 * TARGET_DELAY.as_micros() / period.as_micros();
    share.try_into().expect("a share is at most the whole")
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD_BYTES: usize = 250;

    /// Sends records while the window has room. Returns their bytes, once for each ping.
    fn fill(window: &mut Window, now: Instant) -> Vec<usize> {
        let mut pinged = Vec::new();
        while window.room_bytes(now) > 0 {
            window.add_output(RECORD_BYTES);
            if window.needs_ping() {
                pinged.push(window.bytes_since_ping);
                window.add_ping(now);
            }
        }
        pinged
    }

    /// Sends an endless backlog for a minute, through a proxy with an endless buffer. Returns the percentage of the
    /// link that was used, and the longest wait in the proxy.
    fn recover(bytes_per_s: u64, round_trip: Duration) -> (u64, Duration) {
        let start = Instant::now();
        let mut window = Window::new(start);
        let mut pongs = VecDeque::new();
        let mut now = start;
        let mut link_free_at = start;
        let mut longest_wait = Duration::ZERO;
        let mut received_bytes = 0;
        while now < start + Duration::from_mins(1) {
            for bytes in fill(&mut window, now) {
                link_free_at =
                    link_free_at.max(now) + Duration::from_micros(bytes as u64 * 1_000_000 / bytes_per_s);
                longest_wait = longest_wait.max(link_free_at - now);
                pongs.push_back((link_free_at + round_trip, bytes as u64));
            }
            let (pong_at, bytes) = pongs.pop_front().expect("a full window awaits a pong");
            now = pong_at;
            received_bytes += bytes;
            assert!(window.add_pong(now));
        }
        (100 * received_bytes / (60 * bytes_per_s), longest_wait)
    }

    #[test]
    fn a_recovery_fills_the_link_and_leaves_an_answer_a_short_wait() {
        for bytes_per_s in [10_000, 50_000, 1_000_000, 5_000_000] {
            for round_trip_ms in [1, 100, 300] {
                let (percent, wait) = recover(bytes_per_s, Duration::from_millis(round_trip_ms));
                let case = format!("{bytes_per_s} B/s, {round_trip_ms} ms: {percent} %, {wait:?}");
                assert!(percent >= 90, "{case}");
                assert!(wait < Duration::from_secs(3), "{case}");
            }
        }
    }

    #[test]
    fn a_client_that_ignores_pings_has_no_window_until_it_answers_one() {
        let start = Instant::now();
        let mut window = Window::new(start);
        fill(&mut window, start);
        let later = window.pong_deadline().unwrap();
        assert_eq!(later - start, FIRST_PONG_TIMEOUT);
        assert_eq!(window.room_bytes(later), usize::MAX);
        window.add_output(MAX_WINDOW_BYTES);
        assert!(!window.needs_ping());
        window.add_pong(later);
        assert_eq!(window.room_bytes(later), 0);
        assert!(window.needs_ping());
    }

    #[test]
    fn a_skipped_ping_stalls_a_client_only_once() {
        let start = Instant::now();
        let mut window = Window::new(start);
        for _ in 0..2 {
            window.add_output(MAX_WINDOW_BYTES);
            window.add_ping(start);
        }
        window.add_pong(start);
        assert_eq!(window.room_bytes(start), 0);
        assert!((1..MAX_WINDOW_BYTES).contains(&window.room_bytes(start + PONG_TIMEOUT)));
        assert!(!window.add_pong(start + PONG_TIMEOUT));
    }
}
