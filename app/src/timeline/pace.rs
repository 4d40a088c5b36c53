//! Decides when the live diagram is redrawn. Pure: the caller passes the time.
//!
//! Single events are drawn at once. Under steady load, every drawing replaces the whole picture, which nobody can read
//! more than twice a second. Drawing more often would only take CPU time from the cluster.

use std::collections::VecDeque;

use wiber_protocol::event::TraceEvent;

use super::{filter::Filter, trace::EventId};

/// The time between two drawings under steady load, in milliseconds.
const STEADY_REDRAW_INTERVAL_MS: f64 = 500.0;
/// The number of additional drawings that need not wait after a quiet period.
const BURST_REDRAWS: f64 = 6.0;
/// The diagram is redrawn once more this many microseconds after the last visible event. By then, unanswered messages
/// count as lost and the band of heartbeats is due, so that drawing shows both.
const FINAL_REDRAW_DELAY_US: i64 = 1_100_000;

/// A rate limit by the generic cell rate algorithm.
#[derive(Clone, Copy, Debug, Default)]
pub struct RateLimit {
    /// When the next drawing would be due at the steady rate.
    due_ms: f64,
}

impl RateLimit {
    /// Reserves the next drawing, and returns how many milliseconds it has to wait.
    pub fn reserve(&mut self, now_ms: f64) -> f64 {
        let wait_ms = (self.due_ms - BURST_REDRAWS * STEADY_REDRAW_INTERVAL_MS - now_ms).max(0.0);
        self.due_ms = self.due_ms.max(now_ms) + STEADY_REDRAW_INTERVAL_MS;
        wait_ms
    }
}

/// Returns a value that changes whenever new events require a redraw. Hidden events, such as heartbeats, change the
/// value only once: when they have gone on for `FINAL_REDRAW_DELAY_US` after the last visible event.
pub fn redraw_key(arrived: &VecDeque<TraceEvent>, filter: &Filter) -> Option<(EventId, bool)> {
    let last = arrived.iter().rfind(|event| filter.allows(event))?;
    let is_settled = arrived.back()?.corrected_us - last.corrected_us > FINAL_REDRAW_DELAY_US;
    Some((EventId::from_event(last), is_settled))
}

#[cfg(test)]
mod tests {
    use super::{super::marks::rounded, *};

    #[test]
    fn a_burst_is_drawn_at_once_and_steady_load_twice_a_second() {
        let (mut pace, mut now_ms) = (RateLimit::default(), 0.0);
        let times = [(); 9].map(|()| {
            now_ms += pace.reserve(now_ms);
            rounded(now_ms)
        });
        assert_eq!(times, [0, 0, 0, 0, 0, 0, 0, 500, 1_000]);
        assert_eq!(rounded(pace.reserve(2_000.0)), 0);
    }
}
