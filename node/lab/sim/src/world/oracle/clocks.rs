//! Checks the clocks of the nodes:
//!
//! - The cluster times of two synchronised nodes differ by at most the sum of their error bounds.
//! - A node measures the offset between two clocks as a range, which must contain the true offset.
//! - Every message has a later Lamport time when it is received than when it is sent.

use wiber_broker::clock::Moment;
use wiber_protocol::status::{ClockStatus, ProbeState};

use super::Oracle;
use crate::{count::Count, world::World};

impl Oracle {
    /// Compares the cluster times that the nodes read at the same moment. Leaves out nodes that are not synchronised.
    pub fn check_cluster_times(&self, world: &World, moments: &[(String, Moment)]) {
        let synchronised = || moments.iter().filter(|(_, moment)| moment.synchronised);
        for (place, (who, one)) in synchronised().enumerate() {
            for (other, another) in synchronised().take(place) {
                world.count(Count::Comparable);
                let apart_us = one.corrected_us.abs_diff(another.corrected_us);
                let bounds_us = one.error_bound_us + another.error_bound_us;
                if apart_us > bounds_us {
                    world.fail(format!(
                        "the cluster times of {who} and {other} differ by {apart_us} µs, but their bounds are ± {} and ± {} µs",
                        one.error_bound_us, another.error_bound_us
                    ));
                }
            }
        }
    }

    /// Checks the node's measurements of its peers' clocks: each measured range must contain the true offset.
    pub fn check_clock_measurements(&self, world: &World, who: &str, clock: &ClockStatus) {
        for peer in &clock.peers {
            if peer.truth_checked > 0 {
                world.count(Count::TruthInBound);
            }
            if peer.truth_inside != peer.truth_checked {
                world.fail(format!(
                    "{who} measured {}'s clock, and {} of {} measurements do not contain the true offset",
                    peer.id,
                    peer.truth_checked - peer.truth_inside,
                    peer.truth_checked
                ));
            }
            if peer.state == ProbeState::False {
                world.count(Count::Outvoted);
            }
        }
    }

    /// Fails the simulation if the node `who` received a message no later than it was sent, by Lamport time.
    /// `violations` is the number of such messages.
    pub fn check_lamport_violations(&self, world: &World, who: &str, violations: u64) {
        world.count(Count::ReceivedLater);
        if violations > 0 {
            world.fail(format!(
                "{who} received {violations} messages at or before the Lamport time of their send"
            ));
        }
    }
}
