//! Decides when the live diagram is redrawn. Reads no clock: the caller passes the time.
//!
//! Isolated events are drawn at once. Under steady load, each redraw replaces the whole picture, and nobody can read
//! more than two pictures a second. Redrawing more often would only take CPU time from the cluster.

use std::collections::VecDeque;

use wiber_protocol::event::TraceEvent;

use super::{filter::Filter, trace::EventId};

/// The time between two drawings under steady load, in milliseconds.
const STEADY_REDRAW_INTERVAL_MS: f64 = 500.0;
/// After a quiet period, this many extra redraws can run without waiting.
const BURST_REDRAWS: f64 = 6.0;
/// The diagram is redrawn one last time this many microseconds after the last visible event. That redraw shows the
/// unanswered messages as lost, and adds the band for heartbeats.
const FINAL_REDRAW_DELAY_US: i64 = 1_100_000;

/// Limits the rate of redraws, using the generic cell rate algorithm (GCRA).
#[derive(Clone, Copy, Debug, Default)]
pub struct RateLimit {
    /// When the next drawing would be due at the steady rate.
    due_ms: f64,
}

impl RateLimit {
    /// Schedules the next redraw, and returns how many milliseconds the caller must wait for it.
    pub fn reserve(&mut self, now_ms: f64) -> f64 {
        let wait_ms = (self.due_ms - BURST_REDRAWS * STEADY_REDRAW_INTERVAL_MS - now_ms).max(0.0);
        self.due_ms = self.due_ms.max(now_ms) + STEADY_REDRAW_INTERVAL_MS;
        wait_ms
    }
}

/// Returns a value that changes whenever the diagram must be redrawn.
///
/// Each new visible event changes it. After the last visible event, hidden events such as heartbeats cause only one
/// more change, once `FINAL_REDRAW_DELAY_US` has passed.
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
