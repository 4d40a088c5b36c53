//! A clock that counts only the time when this process is running.
//!
//! While a machine is overloaded or suspended, the process gets no processor time and receives no messages. The node
//! must not mistake this gap for silence of the other nodes, so this clock stops during the gap.
//!
//! A task calls [`RunningTime::beat`] at regular intervals. If a call comes late, the clock stops shortly after the
//! time for which the call was planned.

use std::time::Duration;

use parking_lot::Mutex;

use super::ticks::TICK;

/// A call of `beat` may be this late and still count as punctual, because timers always fire a little late.
const TOLERANCE_US: u64 = 20_000;
/// For this long after a stall, `beat` is called twice in each [`TICK`], so that less of a further stall is missed.
const ALERT_US: u64 = 10_000_000;

/// A clock that stands still while this process gets no processor time.
#[derive(Debug, Default)]
pub(crate) struct RunningTime(Mutex<LastBeat>);

#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_field_names, reason = "the names end in their unit")]
struct LastBeat {
    /// When [`RunningTime::beat`] was last called, by the monotonic clock.
    at_us: u64,
    /// How long the process had been running when [`RunningTime::beat`] was last called.
    ran_us: u64,
    /// The monotonic time until which the calls are more frequent.
    alert_until_us: u64,
}

/// The start of a time measurement, as the readings of two clocks in microseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StartTime {
    /// The reading of the monotonic clock at this moment.
    pub at_us: u64,
    /// The reading of [`RunningTime`] at this moment.
    ran_us: u64,
}

/// The time since a [`StartTime`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Elapsed {
    /// The part of the elapsed time when this process was running and could receive messages.
    pub ran: Duration,
    /// The part of the elapsed time when this process was not running. It must not count as a peer's silence.
    pub starved: Duration,
}

impl LastBeat {
    fn interval(self) -> Duration {
        if self.at_us < self.alert_until_us {
            TICK / 2
        } else {
            TICK
        }
    }

    /// Returns the monotonic time at which the clock stops without a further beat.
    fn stop_us(self) -> u64 {
        self.at_us + u64::from(self.interval().subsec_micros()) + TOLERANCE_US
    }

    fn ran_us(self, now_us: u64) -> u64 {
        self.ran_us + now_us.min(self.stop_us()).saturating_sub(self.at_us)
    }
}

impl RunningTime {
    /// Creates a clock that reads 0 at the monotonic time `now_us`.
    pub(crate) fn new(now_us: u64) -> Self {
        Self(Mutex::new(LastBeat {
            at_us: now_us,
            ..LastBeat::default()
        }))
    }

    /// Records that the process is running at the monotonic time `now_us`. Returns the longest allowed time until
    /// the next call.
    pub(crate) fn beat(&self, now_us: u64) -> Duration {
        let mut beat = self.0.lock();
        *beat = LastBeat {
            at_us: now_us,
            ran_us: beat.ran_us(now_us),
            alert_until_us: if now_us > beat.stop_us() {
                now_us + ALERT_US
            } else {
                beat.alert_until_us
            },
        };
        beat.interval()
    }

    /// Returns how long the process has run until `now_us`, in microseconds.
    pub(crate) fn running_us_at(&self, now_us: u64) -> u64 {
        self.0.lock().ran_us(now_us)
    }

    /// Returns a `StartTime` for `now_us`. Pass it to [`Self::since`] to measure the elapsed time.
    pub(crate) fn mark(&self, now_us: u64) -> StartTime {
        StartTime {
            at_us: now_us,
            ran_us: self.running_us_at(now_us),
        }
    }

    pub(crate) fn since(&self, mark: StartTime, now_us: u64) -> Elapsed {
        let ran_us = self.running_us_at(now_us).saturating_sub(mark.ran_us);
        let all_us = now_us.saturating_sub(mark.at_us);
        Elapsed {
            ran: Duration::from_micros(ran_us),
            starved: Duration::from_micros(all_us.saturating_sub(ran_us)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000;

    #[test]
    fn a_punctual_process_runs_all_the_time() {
        let time = RunningTime::new(7_000 * MS);
        for beat in 1..=10 {
            assert_eq!(time.beat((7_000 + beat * 104) * MS), TICK);
        }
        assert_eq!(time.running_us_at(8_050 * MS), 1_050 * MS);
    }

    #[test]
    fn a_suspended_process_does_not_count_the_time_before_its_next_beat() {
        let time = RunningTime::new(0);
        time.beat(50 * MS);
        // The process was suspended for a minute. The clock must exclude that minute whether another task reads it
        // before or after the next `beat`.
        assert_eq!(time.running_us_at(60_000 * MS), 170 * MS);
        time.beat(60_000 * MS);
        assert_eq!(time.running_us_at(60_010 * MS), 180 * MS);
    }

    /// The leader's heartbeats arrive every 100 ms, but this process reads none for half a second.
    #[test]
    fn a_follower_that_did_not_run_has_little_silence_to_complain_about() {
        let time = RunningTime::new(0);
        time.beat(50 * MS);
        let heard = time.mark(60 * MS);
        time.beat(560 * MS);
        let silence = time.since(heard, 570 * MS);
        assert_eq!(silence.ran, Duration::from_millis(120));
        assert_eq!(silence.starved, Duration::from_millis(390));
    }

    /// The clock must still advance a little. Otherwise, a follower on a permanently overloaded machine would never
    /// start an election.
    #[test]
    fn the_time_of_a_starved_process_goes_on_slowly() {
        let time = RunningTime::new(0);
        for beat in 1..=10 {
            time.beat(beat * 500 * MS);
        }
        assert_eq!(time.running_us_at(5_000 * MS), 750 * MS);
    }
}
