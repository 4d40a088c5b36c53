//! Gives the acts of a scene their places in cluster time, which orders the nodes' trace events.
//!
//! The gateway does not take part in clock synchronisation. It bounds cluster time by round trips to the nodes
//! (Cristian, 1989). After taking a timestamp, it waits until that time has passed on every node, like the commit wait
//! of Spanner (Corbett et al., 2012, section 4.1.2).

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The longest wait after a timestamp. With slower round trips, an act can be told after its first consequences.
const MAX_WAIT: Duration = Duration::from_millis(50);

/// Bounds for the cluster time at which a run began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bounds {
    earliest_us: i64,
    latest_us: i64,
}

impl Bounds {
    /// A node has read `cluster_us` between `asked` and `answered`, which count from the start of the run.
    pub(super) fn of_round_trip(asked: Duration, cluster_us: i64, answered: Duration) -> Self {
        Self {
            earliest_us: cluster_us - micros(answered),
            latest_us: cluster_us - micros(asked),
        }
    }

    /// Combines two measurements of one node's clock.
    pub(super) fn intersect(self, other: Self) -> Self {
        Self {
            earliest_us: self.earliest_us.max(other.earliest_us),
            latest_us: self.latest_us.min(other.latest_us),
        }
    }

    /// Returns bounds that hold for the clocks of two nodes.
    pub(super) fn span(self, other: Self) -> Self {
        Self {
            earliest_us: self.earliest_us.min(other.earliest_us),
            latest_us: self.latest_us.max(other.latest_us),
        }
    }

    pub(super) fn middle_us(self) -> i64 {
        self.earliest_us.midpoint(self.latest_us)
    }

    /// Returns a cluster time after all events before this call, and before all events after it.
    pub(super) async fn timestamp_us(self, began: Instant) -> i64 {
        let at_us = self.latest_us + micros(began.elapsed());
        let uncertainty = Duration::from_micros(self.latest_us.abs_diff(self.earliest_us));
        sleep(uncertainty.min(MAX_WAIT)).await;
        at_us
    }
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).expect("a scene takes less than a minute")
}
