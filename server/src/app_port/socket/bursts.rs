//! Decides whether a socket's pushes wait for further ones, to share a write. Does no I/O and reads no clock.
//!
//! Most of a write's cost is fixed. When everybody in a room answers one message, each socket gets a push for each answer.
//! So a socket that has just written several times waits a moment before each further write. Waiting is harmful if the next
//! push depends on this one, so after a wait in vain many writes go without one.

use std::time::Duration;

use tokio::time::Instant;

/// In a burst, a socket writes once in this time.
const WAIT: Duration = Duration::from_millis(10);
/// A burst begins after this many writes of pushes, each within [`WAIT`] of the one before.
const FREE_WRITES: u16 = 4;
/// Replaces [`FREE_WRITES`] after a wait that has gathered nothing.
const FREE_WRITES_AFTER_MISS: u16 = 256;

pub(super) struct Bursts {
    written_at: Instant,
    free_writes: u16,
}

impl Bursts {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            written_at: now,
            free_writes: FREE_WRITES,
        }
    }

    /// Notes that a command is running or answered. Its answer does not wait, nor do the pushes that follow from it.
    pub(super) fn note_command(&mut self) {
        self.free_writes = self.free_writes.max(FREE_WRITES);
    }

    /// Returns until when a write of pushes waits, or `None` if it is made now.
    pub(super) fn deadline(&mut self, now: Instant) -> Option<Instant> {
        let until = std::mem::replace(&mut self.written_at, now) + WAIT;
        if now >= until {
            self.free_writes = FREE_WRITES;
        }
        let has_to_wait = self.free_writes == 0;
        self.free_writes = self.free_writes.saturating_sub(1);
        has_to_wait.then_some(until)
    }

    /// Notes the end of a wait, and whether further pushes have arrived during it.
    pub(super) fn end_wait(&mut self, has_gathered: bool, now: Instant) {
        self.written_at = now;
        if !has_gathered {
            self.free_writes = FREE_WRITES_AFTER_MISS;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUSHES: u32 = 1_000;

    /// Returns the number of writes and of waits for pushes that arrive `gap` apart. If `is_closed_loop`, each push arrives
    /// `gap` after the write of the one before.
    fn writes_and_waits(gap: Duration, is_closed_loop: bool) -> (u32, u32) {
        let mut now = Instant::now();
        let mut bursts = Bursts::new(now);
        let mut pushes = 0;
        let mut writes = 0;
        let mut waits = 0;
        while pushes < PUSHES {
            now += gap;
            pushes += 1;
            writes += 1;
            let Some(until) = bursts.deadline(now) else {
                continue;
            };
            waits += 1;
            let before = pushes;
            while !is_closed_loop && now + gap <= until {
                now += gap;
                pushes += 1;
            }
            now = until;
            bursts.end_wait(pushes > before, now);
        }
        (writes, waits)
    }

    #[test]
    fn a_burst_takes_one_write_for_each_wait() {
        assert_eq!(writes_and_waits(WAIT / 10, false), (104, 100));
    }

    #[test]
    fn single_pushes_never_wait() {
        assert_eq!(writes_and_waits(WAIT * 2, false), (PUSHES, 0));
    }

    #[test]
    fn pushes_rarely_wait_if_each_depends_on_the_one_before() {
        assert_eq!(writes_and_waits(WAIT / 10, true), (PUSHES, 4));
    }
}
