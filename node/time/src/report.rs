//! Builds the `clock` part of a node's status document.

use wiber_protocol::status::{ClockPeer, ClockState, ClockStatus, Falseticker, OffsetRange, ProbeState};

use crate::{
    ClockSync, Interval, Now,
    clock_sync::{STEP_THRESHOLD_NS, TOLERANCE_NS, format_duration},
    peer::Peer,
};

impl ClockSync {
    /// Returns the clock status, without the logical clock and the injected faults.
    pub fn status(&self, now: &Now) -> ClockStatus {
        let stamp = self.reading().at(now.wall_ns, now.mono_ns);
        let own_ns = now.wall_ns.saturating_sub(stamp.cluster_ns);
        let is_synchronised = stamp.bound_ns.is_some();
        ClockStatus {
            offset_ms: is_synchronised.then(|| ns_to_ms(own_ns)),
            error_bound_ms: stamp.bound_ns.map(ns_to_ms),
            drift_ppm: self.drift_ppb(now.mono_ns).map(ppb_to_ppm),
            state: if is_synchronised {
                ClockState::Synchronised
            } else {
                ClockState::Unsynchronised
            },
            reason: self.status_reason(now, is_synchronised, own_ns),
            cluster_us: self.reading().model.map(|_| stamp.cluster_ns / 1_000),
            falsetickers: self.falsetickers(),
            tolerance_ms: ns_to_ms(TOLERANCE_NS),
            agreement: self.view().agreement.map(|agreed| OffsetRange {
                from_ms: ns_to_ms(agreed.lo),
                to_ms: ns_to_ms(agreed.hi),
            }),
            peers: (0..self.peers().len())
                .map(|place| self.peer_status(place, now))
                .collect(),
            clock_steps: self.clock_steps(),
            cluster_steps: self.cluster_steps(),
            ..ClockStatus::default()
        }
    }

    fn falsetickers(&self) -> Vec<Falseticker> {
        let view = self.view();
        let named = view.falsetickers.iter().map(|(place, off_ns)| Falseticker {
            id: self.name_of(*place),
            off_ms: ns_to_ms(*off_ns),
            reason: format!(
                "{} {} the clocks of the majority, which agree to ± {}",
                format_duration(off_ns.saturating_abs()),
                if *off_ns < 0 { "behind" } else { "ahead of" },
                format_duration(TOLERANCE_NS)
            ),
        });
        named.collect()
    }

    /// Returns why cluster time is not synchronised, or why it is ahead of the wall clocks.
    fn status_reason(&self, now: &Now, is_synchronised: bool, own_ns: i64) -> Option<String> {
        if let Some(reason) = self.last_unsynchronised_reason() {
            return Some(reason.to_owned());
        }
        if !now.is_in_step_with(&self.reading().updated) {
            let reason = if now.injected_ns == self.reading().updated.injected_ns {
                "this machine's clock was just set, or the machine slept"
            } else {
                "its clock has just jumped"
            };
            return Some(reason.to_owned());
        }
        if !is_synchronised {
            return Some("has not heard a majority for a moment".to_owned());
        }
        self.ahead_warning(own_ns)
    }

    /// Returns a warning if cluster time is far ahead of the wall clocks. The cluster sets its time back once a
    /// majority of the nodes has detected the problem. Nodes of older releases never detect it, so they can block the
    /// correction.
    fn ahead_warning(&self, own_ns: i64) -> Option<String> {
        let wall_lead_ns = own_ns.saturating_add(self.view().agreement?.middle());
        (wall_lead_ns < -STEP_THRESHOLD_NS).then(|| {
            format!(
                "cluster time is {} ahead of the clocks that agree; it is set back when a majority of the nodes finds this",
                format_duration(wall_lead_ns.saturating_abs())
            )
        })
    }

    fn peer_status(&self, place: usize, now: &Now) -> ClockPeer {
        let peer = &self.peers()[place];
        let offset = peer.wall_offset(now);
        let counted = peer.counted;
        ClockPeer {
            id: peer.name.clone(),
            state: self.probe_state(place, now),
            offset_ms: offset.map(|offset| ns_to_ms(offset.middle())),
            error_bound_ms: offset.map(|offset| ns_to_ms(offset.radius())),
            cluster_offset_ms: self.cluster_offset(peer, now).map(|away| ns_to_ms(away.middle())),
            delay_ms: peer.delay_ns(now.mono_ns).map(ns_to_ms),
            drift_ppm: peer.slope_ppb().map(ppb_to_ppm),
            drift_bound_ppm: peer.slope_ppb().map(|_| ppb_to_ppm(peer.rate_ppb().radius())),
            age_ms: peer.newest_answer().map(|heard| {
                let age_ns = now.mono_ns - heard.at_ns;
                u64::try_from(age_ns / crate::MS).unwrap_or(0)
            }),
            interval_ms: u64::try_from(peer.interval_ns() / crate::MS).unwrap_or(0),
            sent: counted.sent,
            answered: counted.answered,
            refused: counted.refused,
            restarts: counted.restarts,
            suspicion: peer.suspicion(now.mono_ns),
            truth_ms: peer.true_offset_ns(now, self.identity().machine).map(ns_to_ms),
            truth_checked: counted.truth_checked,
            truth_inside: counted.truth_inside,
        }
    }

    fn cluster_offset(&self, peer: &Peer, now: &Now) -> Option<Interval> {
        let model = self.reading().model?;
        Some(
            peer.steady_model(now.mono_ns)?
                .shifted(-model.ahead_at(now.mono_ns)),
        )
    }

    fn probe_state(&self, place: usize, now: &Now) -> ProbeState {
        let peer = &self.peers()[place];
        if peer.newest_answer().is_none() {
            ProbeState::Unknown
        } else if !peer.is_fresh(now.mono_ns) {
            ProbeState::Silent
        } else if self
            .view()
            .falsetickers
            .iter()
            .any(|(named, _)| *named == Some(place))
        {
            ProbeState::False
        } else {
            ProbeState::Good
        }
    }
}

#[allow(
    clippy::cast_precision_loss,
    reason = "the value is displayed, so lost nanoseconds do not matter"
)]
fn ns_to_ms(ns: i64) -> f64 {
    ns as f64 / 1e6
}

#[allow(clippy::cast_precision_loss, reason = "rates are far below 2^53")]
fn ppb_to_ppm(ppb: i64) -> f64 {
    ppb as f64 / 1e3
}
