//! A clock model is a straight line that converts a node's monotonic clock to cluster time.
//!
//! Each node sends its model to its peers. The model's rate changes only slowly ([`MAX_RATE_CHANGE_PPB_PER_S`]), so a
//! peer's copy stays accurate for a while.

use crate::{Interval, MS, Now, SECOND, drift_offset_ns};

/// Maximum change of a clock model's rate within one second, in parts per 10⁹.
pub const MAX_RATE_CHANGE_PPB_PER_S: i64 = 20_000;
/// The more time has passed since the last update, the more the next update can change the clock's rate. This caps that
/// time, so that a long pause does not allow a sudden large change.
const MAX_STEERING_INTERVAL_NS: i64 = 250 * MS;
/// Cluster time runs at most this much faster or slower than a node's monotonic clock, in parts per 10⁹.
pub const MAX_MODEL_RATE_PPB: i64 = 2_000_000;
/// A clock model needs about this many seconds to correct a small error.
const CORRECTION_TIME_S: i64 = 2;
/// How fast the error bound grows while there are no clock updates, in parts per 10⁹. The bound stays valid, because
/// the cluster times of two nodes drift apart more slowly than this.
const BOUND_GROWTH_PPB: i64 = 8_000_000;

/// A straight line that converts a node's monotonic clock to cluster time, from `at_ns` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockModel {
    /// The monotonic time from which the model extrapolates.
    pub at_ns: i64,
    /// Cluster time minus the monotonic clock, at `at_ns`.
    pub ahead_ns: i64,
    /// The rate difference between cluster time and the monotonic clock, in parts per 10⁹. It is positive if cluster
    /// time runs faster.
    pub rate_ppb: i64,
}

impl ClockModel {
    /// Returns cluster time minus the monotonic clock, at monotonic time `mono_ns`.
    pub fn ahead_at(&self, mono_ns: i64) -> i64 {
        self.ahead_ns
            .saturating_add(drift_offset_ns(mono_ns - self.at_ns, self.rate_ppb))
    }

    pub fn cluster_at(&self, mono_ns: i64) -> i64 {
        mono_ns.saturating_add(self.ahead_at(mono_ns))
    }

    /// Changes the model's rate so that it gradually corrects `error_ns`, which is positive if the model is behind.
    /// `rate_ppb` is the rate to use when there is no error.
    pub fn steer(&mut self, now_ns: i64, error_ns: i64, rate_ppb: i64) {
        let span_ns = (now_ns - self.at_ns).clamp(0, MAX_STEERING_INTERVAL_NS);
        *self = Self {
            at_ns: now_ns,
            ahead_ns: self.ahead_at(now_ns),
            rate_ppb: self.rate_ppb,
        };
        let wanted_ppb = rate_ppb
            .saturating_add(correction_rate_ppb(error_ns))
            .clamp(-MAX_MODEL_RATE_PPB, MAX_MODEL_RATE_PPB);
        let most_ppb = drift_offset_ns(span_ns, MAX_RATE_CHANGE_PPB_PER_S);
        self.rate_ppb += (wanted_ppb - self.rate_ppb).clamp(-most_ppb, most_ppb);
    }
}

/// Returns the maximum difference, in nanoseconds, between a node's clock model and a copy that was sent `age_ns` ago.
pub fn max_divergence_ns(age_ns: i64) -> i64 {
    let rate_ppb = drift_offset_ns(
        age_ns.saturating_add(MAX_STEERING_INTERVAL_NS),
        MAX_RATE_CHANGE_PPB_PER_S,
    );
    drift_offset_ns(age_ns, rate_ppb)
}

/// Returns how much faster a model must run to correct an error without overshoot, in parts per 10⁹.
fn correction_rate_ppb(error_ns: i64) -> i64 {
    let proportional = error_ns.saturating_abs() / CORRECTION_TIME_S;
    // The rate can change only slowly, so a fast correction would overshoot. Limit the speed `v` like that of a car
    // that must stop within the distance `s`: v² = 2·a·s. Here `s` is the error, and the deceleration `a` is half of
    // [`MAX_RATE_CHANGE_PPB_PER_S`].
    let braking = (i128::from(error_ns.saturating_abs()) * i128::from(MAX_RATE_CHANGE_PPB_PER_S)).isqrt();
    let speed = proportional.min(i64::try_from(braking).unwrap_or(MAX_MODEL_RATE_PPB));
    speed.min(MAX_MODEL_RATE_PPB) * error_ns.signum()
}

/// A moment in cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Cluster time in nanoseconds since the Unix epoch.
    pub cluster_ns: i64,
    /// Maximum difference from the cluster time of a majority of nodes. `None` while this node is unsynchronised.
    pub bound_ns: Option<i64>,
}

/// The result of the latest clock update. Timestamps are computed from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    pub model: Option<ClockModel>,
    /// The error bound. `None` while unsynchronised.
    pub bound: Option<Bound>,
    /// The machine's clocks at the latest update. If a clock jumps after that, the error bound is no longer valid.
    pub updated: Now,
}

/// The error bound of cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bound {
    /// The error bound, in nanoseconds: this node's cluster time is at most this far from that of a majority of nodes.
    pub ns: i64,
    /// The error bound equals `ns` until this monotonic time. After that, it grows.
    pub until_ns: i64,
    /// After this monotonic time, the error bound is no longer valid.
    pub ends_ns: i64,
}

impl Reading {
    /// Converts a reading of the machine's clocks to cluster time.
    pub fn at(&self, wall_ns: i64, mono_ns: i64) -> Stamp {
        let now = Now {
            mono_ns,
            wall_ns,
            ..Now::default()
        };
        let Some(model) = &self.model else {
            return Stamp {
                cluster_ns: wall_ns,
                bound_ns: None,
            };
        };
        let standing = self
            .bound
            .filter(|bound| mono_ns <= bound.ends_ns && now.is_in_step_with(&self.updated));
        Stamp {
            cluster_ns: model.cluster_at(mono_ns),
            bound_ns: standing.map(|bound| {
                let unwatched_ns = (mono_ns - bound.until_ns).max(0);
                bound
                    .ns
                    .saturating_add(drift_offset_ns(unwatched_ns, BOUND_GROWTH_PPB))
            }),
        }
    }
}

/// Returns how far a peer's cluster time is ahead of this node's monotonic clock.
///
/// `offset` is how far the peer's monotonic clock is ahead of this node's. `ahead_ns` and `rate_ppb` describe the
/// peer's clock model. `age` is the time since the peer sent that model.
pub fn peer_cluster_offset(offset: Interval, ahead_ns: i64, rate_ppb: i64, age: Interval) -> Interval {
    let moved = [
        drift_offset_ns(age.lo, rate_ppb),
        drift_offset_ns(age.hi, rate_ppb),
    ];
    let run = Interval::new(moved[0].min(moved[1]), moved[0].max(moved[1]));
    Interval::new(
        offset.lo.saturating_add(ahead_ns).saturating_add(run.lo),
        offset.hi.saturating_add(ahead_ns).saturating_add(run.hi),
    )
    .widened(max_divergence_ns(age.hi))
}

/// For this long after a node has sent its clock model, the receiver is allowed to rely on it. The sender promises to
/// change its model only slowly during this time.
pub const LEASE_NS: i64 = wiber_protocol::probe::LEASE_MS * MS;
/// A node waits this long before it switches to a very different clock model, so that no peer still uses its old model.
/// The wait is 1 % longer than [`LEASE_NS`], because a peer's clock can run slower.
pub const LEASE_EXPIRY_WAIT_NS: i64 = LEASE_NS + LEASE_NS / 100;
const _: () = assert!(LEASE_NS < 60 * SECOND);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::US;

    /// Simulates how a model corrects an error. Returns the error that remains after every 0.1 s.
    fn simulate_correction(
        mut model: ClockModel,
        start_error_ns: i64,
        rate_ppb: i64,
        seconds: i64,
    ) -> Vec<i64> {
        let target_at = |mono_ns: i64| model.ahead_ns + start_error_ns + drift_offset_ns(mono_ns, rate_ppb);
        let ahead = |mono_ns: i64| target_at(mono_ns);
        let mut errors = Vec::new();
        let targets: Vec<i64> = (1..=seconds * 10).map(|k| ahead(k * SECOND / 10)).collect();
        for (k, target) in (1..).zip(targets) {
            let now_ns = k * SECOND / 10;
            let error_ns = target - model.ahead_at(now_ns);
            errors.push(error_ns);
            model.steer(now_ns, error_ns, rate_ppb);
        }
        errors
    }

    const FLAT_MODEL: ClockModel = ClockModel {
        at_ns: 0,
        ahead_ns: 0,
        rate_ppb: 0,
    };

    #[test]
    fn an_error_is_corrected_without_overshoot() {
        for start_ns in [10 * US, 300 * US, 10 * MS, -10 * MS] {
            let errors = simulate_correction(FLAT_MODEL, start_ns, 0, 120);
            let past = errors
                .iter()
                .map(|error| -error * start_ns.signum())
                .max()
                .unwrap_or(0);
            assert!(past < start_ns.abs() / 10 + US, "{start_ns} overshoots by {past}");
            assert!(
                errors.last().unwrap().abs() < US,
                "{start_ns} ends at {:?}",
                errors.last()
            );
        }
    }

    #[test]
    fn a_drift_is_followed() {
        let errors = simulate_correction(FLAT_MODEL, 0, 30_000, 20);
        assert!(errors.iter().all(|error| error.abs() < 100 * US), "{errors:?}");
        assert!(errors.last().unwrap().abs() < US);
    }

    #[test]
    fn a_model_stays_within_the_bend_bound_of_its_announced_line() {
        let mut model = FLAT_MODEL;
        let mut wild = 1;
        let mut announced = (0, model);
        for k in 1..2_000_i64 {
            let now_ns = k * 70 * MS;
            wild = if k % 37 == 0 { -wild } else { wild };
            model.steer(now_ns, wild * SECOND, 0);
            let (at_ns, line) = announced;
            let off_ns = model.ahead_at(now_ns) - line.ahead_at(now_ns);
            assert!(
                off_ns.abs() <= max_divergence_ns(now_ns - at_ns),
                "{off_ns} after {}",
                now_ns - at_ns
            );
            if k % 41 == 0 {
                announced = (now_ns, model);
            }
        }
    }

    #[test]
    fn a_bound_that_is_not_renewed_grows_and_ends() {
        let reading = Reading {
            model: Some(FLAT_MODEL),
            bound: Some(Bound {
                ns: 10 * US,
                until_ns: SECOND,
                ends_ns: 4 * SECOND,
            }),
            updated: Now::default(),
        };
        let bound = |mono_ns| reading.at(mono_ns, mono_ns).bound_ns;
        assert_eq!(
            reading.at(3 * SECOND, SECOND).bound_ns,
            None,
            "one of the clocks was set or stopped"
        );
        assert_eq!(bound(SECOND), Some(10 * US));
        assert_eq!(bound(2 * SECOND), Some(10 * US + 8 * MS));
        assert_eq!(bound(4 * SECOND + 1), None);
        assert_eq!(
            Reading::default().at(77, 5),
            Stamp {
                cluster_ns: 77,
                bound_ns: None
            }
        );
    }
}
