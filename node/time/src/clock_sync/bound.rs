//! Computes the error bound of cluster time, and whether this node is synchronised.

use super::{
    BOUND_VALIDITY_NS, ClockSync, MAX_SYNCHRONISED_BOUND_NS, Now, WallClockView, format_duration,
    votes::PeerDistance,
};
use crate::clock_model::{Bound, ClockModel, LEASE_NS, Reading};

impl ClockSync {
    /// Updates the clock model and the error bound that the next timestamps use.
    pub(super) fn update_reading(&mut self, now: &Now) {
        let model = self.phase.model().copied();
        self.last_model = model.or(self.last_model);
        self.reading = Reading {
            model,
            bound: None,
            updated: *now,
        };
        self.reason = self.unsynchronised_reason(now);
        let (Some(model), None) = (model, &self.reason) else {
            return;
        };
        let later_ns = now.mono_ns + BOUND_VALIDITY_NS;
        let Some(bound) = self.quorum_bound(&model, now.mono_ns, later_ns) else {
            let voters = self.view.voters;
            self.reason = Some(format!(
                "no majority of the {voters} nodes has a steady cluster time"
            ));
            return;
        };
        if bound.ns > MAX_SYNCHRONISED_BOUND_NS {
            let apart = format_duration(bound.ns);
            self.reason = Some(format!("cluster time differs by {apart} from a majority's"));
            return;
        }
        self.reading.bound = Some(Bound {
            ends_ns: bound.ends_ns.min(now.mono_ns + LEASE_NS),
            ..bound
        });
    }

    /// Returns why this node is unsynchronised, if it is. Does not check the size of the error bound.
    fn unsynchronised_reason(&self, now: &Now) -> Option<String> {
        let WallClockView { voters, heard, .. } = self.view;
        if voters == 0 {
            return Some("the cluster's members are not known yet".to_owned());
        }
        if !self.is_majority(|of| of.is_none_or(|place| self.peers[place].is_fresh(now.mono_ns))) {
            return Some(format!("hears {heard} of {voters} clocks"));
        }
        if self.view.agreement.is_none() {
            return Some(format!("no {} of {voters} clocks agree", voters / 2 + 1));
        }
        self.phase.unsynchronised_reason()
    }

    /// Returns the error bound of `model` from `from_ns` to `until_ns`. Throughout that time, a majority of the voters
    /// has a cluster time within this distance of the model's.
    pub(super) fn quorum_bound(&self, model: &ClockModel, from_ns: i64, until_ns: i64) -> Option<Bound> {
        let reach = |place: usize, at_ns: i64| {
            let ahead_ns = model.ahead_at(at_ns);
            Some(
                self.peers[place]
                    .steady_model(at_ns)?
                    .shifted(-ahead_ns)
                    .max_abs(),
            )
        };
        let others = (0..self.peers.len()).filter_map(|place| {
            // The difference is largest at `from_ns` or at `until_ns`, so check only these two times.
            let reach_ns = reach(place, from_ns)?.max(reach(place, until_ns)?);
            let ends_ns = self.peers[place].expires_ns()?;
            Some(PeerDistance {
                of: Some(place),
                reach_ns,
                ends_ns,
            })
        });
        let own = PeerDistance {
            of: None,
            reach_ns: 0,
            ends_ns: i64::MAX,
        };
        let bound = self.majority_within(others.chain([own]).collect())?;
        Some(Bound { until_ns, ..bound })
    }
}
