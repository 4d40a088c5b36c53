//! The node's access to cluster time, the time that all nodes of a cluster share. `wiber_time` computes cluster time.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::{Mutex, RwLock};
use wiber_protocol::status::{ClockFault, ClockStatus, InjectedFault};
use wiber_state::mutant::{self, Mutant};
use wiber_time::{
    ClockSync, US,
    clock_model::Reading,
    clock_sync::{ClockIdentity, MAX_SYNCHRONISED_BOUND_NS},
};

use crate::clock::{Clock, FalseClock};

/// One moment, given both by this machine's wall clock and in cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// The time of the machine's wall clock, in microseconds since the Unix epoch.
    pub ts_us: i64,
    /// The estimate of cluster time, in microseconds since the Unix epoch.
    pub corrected_us: i64,
    /// The maximum error of the estimate, in microseconds. Valid only if `synchronised`.
    pub error_bound_us: u64,
    pub synchronised: bool,
}

/// The clock of a node: the machine's clock, cluster time, and the faults injected for tests.
pub struct ClusterClock {
    clock: Arc<dyn Clock>,
    /// Injects faults into `clock`. `None` if faults cannot be injected.
    false_clock: Option<Arc<FalseClock>>,
    /// Whether the admin port may inject faults (`--allow-faults`).
    faults_allowed: AtomicBool,
    clock_sync: Mutex<ClockSync>,
    reading: RwLock<Reading>,
    /// The latest synchronised cluster time that [`Self::moment`] has returned, in nanoseconds. `moment` uses it as a
    /// lower bound, so that cluster time does not go backwards.
    latest_returned_ns: AtomicI64,
}

/// Why a fault was not injected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FaultError {
    #[error("fault injection is off: start the node with --allow-faults")]
    NotAllowed,
    #[error("{0}")]
    Invalid(String),
}

impl ClusterClock {
    /// Returns how many nodes of the cluster run on this machine.
    pub fn nodes_on_own_machine(&self) -> usize {
        self.clock_sync.lock().nodes_on_own_machine()
    }

    /// Creates the clock of a node that has not measured any other clock yet.
    pub fn new(clock: Arc<dyn Clock>, own: ClockIdentity) -> Self {
        Self {
            clock,
            false_clock: None,
            faults_allowed: false.into(),
            clock_sync: Mutex::new(ClockSync::new(own)),
            reading: RwLock::default(),
            latest_returned_ns: AtomicI64::new(i64::MIN),
        }
    }

    /// Creates the clock of a node that measures no other clocks. Its cluster time is never synchronised.
    pub fn standalone(clock: Arc<dyn Clock>) -> Arc<Self> {
        let own = ClockIdentity {
            name: String::new(),
            machine: 0,
            run: 0,
        };
        Arc::new(Self::new(clock, own))
    }

    /// Adds fault injection. `false_clock` must be the clock that was given to [`Self::new`]. The admin port may inject
    /// faults only if `faults_allowed` is true.
    #[must_use]
    pub fn with_faults(self, false_clock: Arc<FalseClock>, faults_allowed: bool) -> Self {
        Self {
            false_clock: Some(false_clock),
            faults_allowed: faults_allowed.into(),
            ..self
        }
    }

    pub(crate) fn allow_faults(&self) {
        self.faults_allowed.store(true, Relaxed);
    }

    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    /// Returns the current time. While synchronised, cluster time never goes backwards, unless it is explicitly set to
    /// an earlier time.
    pub fn moment(&self) -> Moment {
        // Copy the conversion parameters before reading the clocks. In this order, if the thread is delayed between the
        // two steps, the result is less exact but still correct.
        let reading = *self.reading.read();
        let (wall_ns, mono_ns) = (self.clock.wall_ns(), self.clock.monotonic_ns());
        let stamp = reading.at(wall_ns, mono_ns);
        let latest_ns = match stamp.bound_ns {
            Some(_) => self.latest_returned_ns.fetch_max(stamp.cluster_ns, Relaxed),
            None => i64::MIN,
        };
        let held_back_ns = latest_ns.saturating_sub(stamp.cluster_ns).max(0);
        let bound_ns = stamp
            .bound_ns
            .map(|bound_ns| bound_ns.saturating_add(held_back_ns))
            .filter(|bound_ns| *bound_ns <= MAX_SYNCHRONISED_BOUND_NS);
        let Some(bound_ns) = bound_ns else {
            return Moment {
                ts_us: wall_ns.div_euclid(US),
                corrected_us: stamp.cluster_ns.div_euclid(US),
                error_bound_us: 0,
                synchronised: false,
            };
        };
        let bound_ns = if mutant::is_broken(Mutant::BoundTooSmall) {
            bound_ns / 10
        } else {
            bound_ns
        };
        Moment {
            ts_us: wall_ns.div_euclid(US),
            corrected_us: stamp.cluster_ns.max(latest_ns).div_euclid(US),
            // Add 2 µs to the error bound. The estimate and the bound are both rounded down, and each can lose up to 1
            // µs.
            error_bound_us: u64::try_from(bound_ns / US + 2).unwrap_or(u64::MAX),
            synchronised: true,
        }
    }

    /// Returns the `clock` part of `/status`, without the Lamport time.
    pub fn status(&self) -> ClockStatus {
        let status = {
            let clock_sync = self.clock_sync.lock();
            clock_sync.status(&self.clock.now())
        };
        ClockStatus {
            injected: self.injected_fault(),
            faults_allowed: self.faults_allowed.load(Relaxed) && self.false_clock.is_some(),
            ..status
        }
    }

    /// Returns how strongly the node `peer` is suspected to have failed (the failure detector's φ). Returns `None` if
    /// `peer` is unknown, or if φ cannot be computed yet.
    ///
    /// `starved` is how long this process has been paused since the last message from `peer`. That time does not count
    /// as the peer's silence.
    pub fn suspicion(&self, peer: &str, starved: Duration) -> Option<f64> {
        let clock_sync = self.clock_sync.lock();
        let peer = clock_sync.peers().iter().find(|known| known.name == peer)?;
        let starved_ns = i64::try_from(starved.as_nanos()).unwrap_or(i64::MAX);
        peer.suspicion_excluding_pause(self.clock.monotonic_ns(), starved_ns)
    }

    pub fn injected_fault(&self) -> Option<InjectedFault> {
        self.false_clock.as_ref()?.injected_fault()
    }

    /// Injects a fault into this node's clock.
    ///
    /// `run` must be a new random number. If the fault changes the clock's rate, `run` becomes the clock's new id,
    /// which makes the other nodes restart their measurements of this clock.
    pub fn inject(&self, fault: ClockFault, run: u64) -> Result<InjectedFault, FaultError> {
        let false_clock = self
            .false_clock
            .as_ref()
            .filter(|_| self.faults_allowed.load(Relaxed));
        let false_clock = false_clock.ok_or(FaultError::NotAllowed)?;
        fault.check().map_err(FaultError::Invalid)?;
        self.with_clock_sync(|clock_sync| {
            if false_clock.inject(fault) {
                clock_sync.on_rate_changed(run);
            }
        });
        Ok(false_clock.injected_fault().unwrap_or_default())
    }

    /// Calls `work` with the [`ClockSync`]. Afterwards, [`Self::moment`] uses the updated clock model.
    pub(crate) fn with_clock_sync<T>(&self, work: impl FnOnce(&mut ClockSync) -> T) -> T {
        let mut clock_sync = self.clock_sync.lock();
        let steps = clock_sync.cluster_steps();
        let result = work(&mut clock_sync);
        *self.reading.write() = clock_sync.reading();
        if clock_sync.cluster_steps() != steps {
            // Cluster time was explicitly set, possibly to an earlier time. Reset the lower bound, so that
            // [`Self::moment`] can return the new time.
            self.latest_returned_ns.store(i64::MIN, Relaxed);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;

    fn own_identity() -> ClockIdentity {
        ClockIdentity {
            name: "n1".to_owned(),
            machine: 1,
            run: 1,
        }
    }

    #[test]
    fn without_cluster_time_the_estimate_is_the_machines_clock() {
        let clock = ClusterClock::new(Arc::new(ManualClock::new(77)), own_identity());
        let moment = clock.moment();
        assert_eq!(
            (moment.ts_us, moment.corrected_us, moment.synchronised),
            (77, 77, false)
        );
    }

    #[test]
    fn a_single_node_is_a_majority() {
        let manual = Arc::new(ManualClock::new(1_000_000));
        let clock = ClusterClock::new(manual.clone(), own_identity());
        clock.with_clock_sync(|clock_sync| {
            clock_sync.set_peers(true.into(), []);
            clock_sync.update_cluster_time(&manual.now());
        });
        assert!(
            !clock.moment().synchronised,
            "an earlier run may have announced another clock model"
        );
        manual.advance_us(2_000_000);
        clock.with_clock_sync(|clock_sync| clock_sync.update_cluster_time(&manual.now()));
        let moment = clock.moment();
        assert_eq!((moment.corrected_us, moment.synchronised), (3_000_000, true));
        assert!(moment.error_bound_us <= 2);
        // Setting the wall clock back makes the node unsynchronised until its next update of cluster time. Cluster time
        // then continues without a jump.
        manual.set_wall_us(0);
        manual.advance_us(1_000);
        assert!(!clock.moment().synchronised);
        clock.with_clock_sync(|clock_sync| clock_sync.update_cluster_time(&manual.now()));
        let moment = clock.moment();
        assert_eq!((moment.ts_us, moment.corrected_us), (1_000, 3_001_000));
        assert!(moment.synchronised);
    }

    #[test]
    fn faults_are_refused_if_not_allowed_or_invalid() {
        let manual: Arc<dyn Clock> = Arc::new(ManualClock::new(0));
        let false_clock = Arc::new(FalseClock::new(manual));
        let clock = |allowed| {
            ClusterClock::new(false_clock.clone(), own_identity()).with_faults(false_clock.clone(), allowed)
        };
        let fault = |skew_ms| ClockFault {
            skew_ms: Some(skew_ms),
            drift_ppm: None,
        };
        assert_eq!(clock(false).inject(fault(1.0), 2), Err(FaultError::NotAllowed));
        assert!(matches!(
            clock(true).inject(fault(f64::INFINITY), 2),
            Err(FaultError::Invalid(_))
        ));
        let done = clock(true).inject(fault(250.0), 2).unwrap();
        assert!((done.offset_ms - 250.0).abs() < 1e-9);
    }
}
