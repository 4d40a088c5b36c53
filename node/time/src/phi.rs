//! The φ accrual failure detector (Hayashibara, Défago, Yared, Katayama, "The φ Accrual Failure Detector", 2004).
//!
//! φ grows while a peer does not answer. The higher φ is, the less likely the peer is only late: the probability is one
//! in ten at φ = 1, and one in a hundred million at φ = 8. It is computed from the delays of the peer's last answers.

use std::collections::VecDeque;

use crate::MS;

/// Maximum number of answers whose delays are stored.
pub const MAX_STORED_DELAYS: usize = 128;
/// The minimum number of answers for computing φ.
const MIN_ANSWERS: usize = 8;
/// The minimum standard deviation. Without it, a short load peak on an idle machine would look like a failure.
const MIN_STD_DEV_NS: i64 = 20 * MS;
/// Stored delays are capped at this many standard deviations. Otherwise, one long pause of the peer would distort the
/// statistics, and the detector would notice the next pause too late.
const MAX_DELAY_STD_DEVS: f64 = 4.0;
/// Maximum value of φ.
pub const MAX_PHI: f64 = 99.0;

/// The delays of one peer's last answers.
#[derive(Clone, Debug, Default)]
pub struct Phi {
    /// How late each answer was, in nanoseconds.
    late_ns: VecDeque<i64>,
    last_ns: Option<i64>,
    /// When this process last resumed from a pause, in nanoseconds. The next answer resets it to `None`.
    paused_until: Option<i64>,
}

impl Phi {
    /// Stores the delay of an answer that arrives at `now_ns`. It was expected `planned_ns` after the previous answer.
    pub fn record_answer(&mut self, now_ns: i64, planned_ns: i64) {
        let was_paused = self.paused_until.take().is_some();
        if let Some(last_ns) = self.last_ns.filter(|_| !was_paused) {
            let most_ns = round_ns(MAX_DELAY_STD_DEVS * self.mean_and_spread().1);
            if self.late_ns.len() == MAX_STORED_DELAYS {
                self.late_ns.pop_front();
            }
            let late_ns = now_ns - last_ns - planned_ns;
            self.late_ns.push_back(late_ns.clamp(-most_ns, most_ns));
        }
        self.last_ns = Some(now_ns);
    }

    /// Call this when this process resumes from a pause at `now_ns`. The peer's silence is then measured from `now_ns`.
    /// The delay of the peer's next answer is not stored, because the peer did not cause that delay.
    pub fn on_process_resumed(&mut self, now_ns: i64) {
        self.paused_until = Some(now_ns);
    }

    /// Returns the mean and the standard deviation of the answers' delays, in nanoseconds.
    #[allow(clippy::cast_precision_loss, reason = "delays are far below 2^53 ns")]
    fn mean_and_spread(&self) -> (f64, f64) {
        let count = self.late_ns.len().max(1) as f64;
        let mean = self.late_ns.iter().map(|late| *late as f64).sum::<f64>() / count;
        let variance = self
            .late_ns
            .iter()
            .map(|late| (*late as f64 - mean).powi(2))
            .sum::<f64>()
            / count;
        (mean, variance.sqrt().max(MIN_STD_DEV_NS as f64))
    }

    /// Returns φ at `now_ns`. The next answer is expected `planned_ns` after the last one.
    ///
    /// Returns `None` until enough delays are stored.
    pub fn phi_at(&self, now_ns: i64, planned_ns: i64) -> Option<f64> {
        self.phi_excluding_pause(now_ns, planned_ns, 0)
    }

    /// Like [`Self::phi_at`], but does not blame the peer for time in which this process was not running. `starved_ns`
    /// is that time since the peer's last answer, including the pauses reported to `on_process_resumed`.
    #[allow(
        clippy::cast_precision_loss,
        reason = "a deviation of less than a microsecond does not matter"
    )]
    pub fn phi_excluding_pause(&self, now_ns: i64, planned_ns: i64, starved_ns: i64) -> Option<f64> {
        let last_ns = self.last_ns.filter(|_| self.late_ns.len() >= MIN_ANSWERS)?;
        let since_ns = last_ns
            .saturating_add(starved_ns)
            .max(self.paused_until.unwrap_or(last_ns));
        let (mean, spread) = self.mean_and_spread();
        let late = (now_ns.saturating_sub(since_ns).max(0) - planned_ns) as f64 - mean;
        Some(negative_log_of_tail(late / spread))
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

#[allow(clippy::cast_possible_truncation, reason = "the value is far below 2^63 ns")]
fn round_ns(ns: f64) -> i64 {
    ns.round() as i64
}

/// Returns `-log10` of the probability that a standard normal value is above `z`.
fn negative_log_of_tail(z: f64) -> f64 {
    if z <= 0.0 {
        // The answer is not later than usual.
        return 0.0;
    }
    // Laplace's continued fraction for the tail of the normal distribution. With 200 terms, φ is exact to a thousandth
    // if `z` is at least 0.3. For a smaller `z`, φ is too low, but it is below 0.5 anyway. The code adds logarithms,
    // because the probability itself could be too small for an `f64`.
    let ratio = (1..=200).rev().fold(z, |rest, k| z + f64::from(k) / rest);
    let density = z * z / 2.0 + (2.0 * std::f64::consts::PI).sqrt().ln();
    ((density + ratio.ln()) / std::f64::consts::LN_10).clamp(0.0, MAX_PHI)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_regular_answers(every_ns: i64, count: i64) -> Phi {
        let mut phi = Phi::default();
        for k in 0..count {
            phi.record_answer(k * every_ns, every_ns);
        }
        phi
    }

    #[test]
    fn phi_is_unknown_after_a_few_answers() {
        assert_eq!(
            with_regular_answers(200 * MS, 5).phi_at(9_000 * MS, 200 * MS),
            None
        );
    }

    #[test]
    fn phi_grows_with_silence_and_falls_with_an_answer() {
        let mut phi = with_regular_answers(200 * MS, 50);
        let last = 49 * 200 * MS;
        let at = |phi: &Phi, silent_ms: i64| phi.phi_at(last + silent_ms * MS, 200 * MS).unwrap();
        assert!(at(&phi, 150) < 0.01);
        assert!(at(&phi, 215) < 1.0);
        assert!((1.0..4.0).contains(&at(&phi, 260)), "{}", at(&phi, 260));
        assert!(at(&phi, 340) > 8.0, "{}", at(&phi, 340));
        assert!((at(&phi, 60_000) - MAX_PHI).abs() < 1e-9);
        phi.record_answer(last + 5_000 * MS, 200 * MS);
        assert!(phi.phi_at(last + 5_100 * MS, 200 * MS).unwrap() < 0.01);
    }

    /// Regression: after one pause of the peer, the detector noticed the next pause half a second too late.
    #[test]
    fn one_pause_does_not_hide_the_next() {
        let mut phi = with_regular_answers(200 * MS, 30);
        let thawed = 29 * 200 * MS + 2_000 * MS;
        phi.record_answer(thawed, 200 * MS);
        for k in 1..=10 {
            phi.record_answer(thawed + k * 200 * MS, 200 * MS);
        }
        let last = thawed + 10 * 200 * MS;
        assert!(phi.phi_at(last + 370 * MS, 200 * MS).unwrap() > 8.0);
    }

    #[test]
    fn after_a_pause_of_this_process_silence_counts_from_its_end() {
        let mut phi = with_regular_answers(200 * MS, 30);
        let thawed = 60_000 * MS;
        phi.on_process_resumed(thawed);
        assert!(phi.phi_at(thawed + 150 * MS, 200 * MS).unwrap() < 0.01);
        assert!(phi.phi_at(thawed + 340 * MS, 200 * MS).unwrap() > 8.0);
        let paused = thawed - 29 * 200 * MS;
        assert!(
            phi.phi_excluding_pause(thawed + 340 * MS, 200 * MS, paused)
                .unwrap()
                > 8.0
        );
        assert!(
            phi.phi_excluding_pause(thawed + 340 * MS, 200 * MS, paused + 200 * MS)
                .unwrap()
                < 0.01
        );
        phi.record_answer(thawed + 10 * MS, 200 * MS);
        phi.record_answer(thawed + 210 * MS, 200 * MS);
        assert_eq!(phi.late_ns, [0; 30]);
    }

    #[test]
    fn a_peer_that_is_often_late_is_suspected_later() {
        let mut late = Phi::default();
        for k in 0..100 {
            late.record_answer(k * 200 * MS + (k % 4) * 60 * MS, 200 * MS);
        }
        let last = 99 * 200 * MS + 3 * 60 * MS;
        let silent = last + 340 * MS;
        assert!(late.phi_at(silent, 200 * MS).unwrap() < 4.0);
        assert!(
            with_regular_answers(200 * MS, 50)
                .phi_at(49 * 200 * MS + 340 * MS, 200 * MS)
                .unwrap()
                > 8.0
        );
    }

    #[test]
    fn the_tail_probability_is_close_to_the_normal_distribution() {
        for (z, phi) in [(1.0, 0.799), (2.0, 1.643), (3.0, 2.870), (5.0, 6.54)] {
            assert!(
                (negative_log_of_tail(z) - phi).abs() < 0.5,
                "{z}: {}",
                negative_log_of_tail(z)
            );
        }
    }
}
