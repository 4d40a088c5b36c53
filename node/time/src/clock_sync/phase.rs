//! Decides when this node starts to use a clock model, and when it leaves the model. A clock model converts the node's
//! monotonic time to cluster time.

use super::{
    BOOTSTRAP_WAIT_NS, ClockSync, LEAVE_DELAY_NS, MAX_SLEW_PPB, MAX_SYNCHRONISED_BOUND_NS, Now, SLEW_TIME_S,
    STEP_THRESHOLD_NS, SyncEvent, news::format_duration,
};
use crate::{
    Interval, MS,
    clock_model::{ClockModel, LEASE_EXPIRY_WAIT_NS, MAX_MODEL_RATE_PPB},
    marzullo::agreement,
};

/// Differences up to this size between two clock models are ignored.
const SAME_MODEL_TOLERANCE_NS: i64 = MS;

/// The phase of this node's cluster time.
#[derive(Clone, Debug)]
pub(super) enum Phase {
    /// The node cannot compute cluster time, because it has no clock model: it has just started, or has given up its
    /// model.
    Waiting {
        /// The monotonic time at which a majority of wall clocks began to agree. Not set while peers could still be
        /// relying on this node's old clock model.
        agreed_ns: Option<i64>,
    },
    /// The node computes cluster time from a clock model. Its peers are allowed to rely on that model.
    Steady {
        model: ClockModel,
        /// Why the node should leave its clock model, and since when (monotonic time). `None` if it should keep the
        /// model.
        leave_reason: Option<(LeaveReason, i64)>,
    },
    /// The node stops using its clock model at `until_ns`. Until then, the model must not change, because peers could
    /// still be relying on it.
    Leaving {
        model: ClockModel,
        leave_reason: LeaveReason,
        until_ns: i64,
    },
}

/// A reason for a node to stop using its clock model, from which it computes cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaveReason {
    /// Cluster time is `by_ns` behind the wall clocks of a majority.
    Behind { by_ns: i64 },
    /// Cluster time is `by_ns` ahead of the wall clocks of a majority.
    Ahead { by_ns: i64 },
    /// This node's cluster time differs by up to `by_ns` from the cluster time of a majority.
    OffMajority { by_ns: i64 },
}

impl LeaveReason {
    fn is_ahead(self) -> bool {
        matches!(self, Self::Ahead { .. })
    }
}

impl Phase {
    pub(super) fn model(&self) -> Option<&ClockModel> {
        match self {
            Self::Waiting { .. } => None,
            Self::Steady { model, .. } | Self::Leaving { model, .. } => Some(model),
        }
    }

    /// Returns why the node is unsynchronised in this phase. Returns `None` for the steady phase.
    pub(super) fn unsynchronised_reason(&self) -> Option<String> {
        Some(match self {
            Self::Waiting { .. } => "waiting for a node to start cluster time".to_owned(),
            Self::Steady { .. } => return None,
            Self::Leaving { leave_reason, .. } => match *leave_reason {
                LeaveReason::Behind { by_ns } => {
                    format!(
                        "cluster time is about to be set ahead by {}",
                        format_duration(by_ns)
                    )
                }
                LeaveReason::Ahead { by_ns } => {
                    format!(
                        "cluster time is about to be set back by {}",
                        format_duration(by_ns)
                    )
                }
                LeaveReason::OffMajority { by_ns } => format!(
                    "about to adopt the majority's cluster time, which is {} away",
                    format_duration(by_ns)
                ),
            },
        })
    }
}

impl ClockSync {
    /// Updates the phase. In the steady phase, also corrects the clock model.
    pub(super) fn advance_phase(&mut self, now: &Now) {
        self.phase = match std::mem::replace(&mut self.phase, Phase::Waiting { agreed_ns: None }) {
            Phase::Waiting { agreed_ns } => self.advance_waiting(now, agreed_ns),
            Phase::Steady { model, leave_reason } => self.advance_steady(now, model, leave_reason),
            Phase::Leaving { until_ns, .. } if until_ns <= now.mono_ns => self.advance_waiting(now, None),
            leaving @ Phase::Leaving { .. } => leaving,
        };
    }

    fn advance_waiting(&mut self, now: &Now, agreed_ns: Option<i64>) -> Phase {
        if self.may_have_promised(now.mono_ns) {
            return Phase::Waiting { agreed_ns };
        }
        if let Some((ahead_ns, rate_ppb)) = self.model_to_adopt(now) {
            return self.start_model(now, ahead_ns, rate_ppb);
        }
        let Some(agreed) = self.view.agreement.filter(|_| self.is_voter()) else {
            return Phase::Waiting { agreed_ns: None };
        };
        let agreed_ns = agreed_ns.unwrap_or(now.mono_ns);
        let is_whole = self.view.heard == self.view.voters || now.mono_ns - agreed_ns >= BOOTSTRAP_WAIT_NS;
        let is_first = !self.peers.iter().any(|peer| {
            let may_found = peer.newest_answer().is_some_and(|heard| heard.answer.may_found);
            peer.votes.is_voter() && peer.is_fresh(now.mono_ns) && may_found && peer.name < self.own.name
        });
        if !is_whole || !is_first {
            return Phase::Waiting {
                agreed_ns: Some(agreed_ns),
            };
        }
        self.news.push(SyncEvent::Started {
            ahead_ns: agreed.middle(),
        });
        self.start_model(
            now,
            now.wall_ahead_ns().saturating_add(agreed.middle()),
            self.mean_rate_ppb(now.mono_ns),
        )
    }

    /// Returns `(peer index, offset)` for each other voter whose clock model is steady. The offset is the voter's
    /// cluster time minus this node's monotonic time.
    fn steady_models(&self, now_ns: i64) -> Vec<(usize, Interval)> {
        let voters = self
            .peers
            .iter()
            .enumerate()
            .filter(|(_, peer)| peer.votes.is_voter());
        voters
            .filter_map(|(place, peer)| Some((place, peer.steady_model(now_ns)?)))
            .collect()
    }

    /// Chooses the clock model that most peers use, for this node to adopt. Returns `(how far its cluster time is ahead
    /// of this node's monotonic clock in ns, its rate in ppb)`.
    ///
    /// Returns `None` unless a majority of voters uses the model, or it is within [`STEP_THRESHOLD_NS`] of the
    /// majority's wall clocks. This node would soon have to give up any other model.
    fn model_to_adopt(&self, now: &Now) -> Option<(i64, i64)> {
        let steady = self.steady_models(now.mono_ns);
        let wide: Vec<Interval> = steady
            .iter()
            .map(|(_, ahead)| ahead.widened(SAME_MODEL_TOLERANCE_NS))
            .collect();
        let (found, _) = agreement(&wide)?;
        let having: Vec<usize> = steady
            .iter()
            .zip(&wide)
            .filter(|(_, ahead)| ahead.overlaps(found))
            .map(|((place, _), _)| *place)
            .collect();
        let is_majority = self.is_majority(|of| of.is_some_and(|place| having.contains(&place)));
        let is_right = self.view.agreement.is_some_and(|agreed| {
            let wall_ns = now.wall_ahead_ns().saturating_add(agreed.middle());
            wall_ns.saturating_sub(found.middle()).saturating_abs() <= STEP_THRESHOLD_NS
        });
        let rates: Vec<i64> = having
            .iter()
            .filter_map(|place| self.peers[*place].model_rate_ppb())
            .collect();
        (is_majority || is_right).then(|| (found.middle(), mean(&rates)))
    }

    /// Starts to use a clock model whose cluster time is now `ahead_ns` ahead of the monotonic clock.
    fn start_model(&mut self, now: &Now, ahead_ns: i64, rate_ppb: i64) -> Phase {
        if let Some(before) = &self.last_model {
            let by_ns = ahead_ns.saturating_sub(before.ahead_at(now.mono_ns));
            if by_ns.saturating_abs() > SAME_MODEL_TOLERANCE_NS {
                self.cluster_steps += 1;
                self.news.push(SyncEvent::ClusterSet { by_ns });
            }
        }
        Phase::Steady {
            model: ClockModel {
                at_ns: now.mono_ns,
                ahead_ns,
                rate_ppb: rate_ppb.clamp(-MAX_MODEL_RATE_PPB, MAX_MODEL_RATE_PPB),
            },
            leave_reason: None,
        }
    }

    fn advance_steady(
        &mut self,
        now: &Now,
        mut model: ClockModel,
        leave_reason: Option<(LeaveReason, i64)>,
    ) -> Phase {
        let wall_lead_ns = self.view.agreement.map(|agreed| {
            let wall_ns = now.wall_ahead_ns().saturating_add(agreed.middle());
            wall_ns.saturating_sub(model.ahead_at(now.mono_ns))
        });
        let leave_reason = self
            .reason_to_leave(&model, wall_lead_ns, now.mono_ns)
            .map(|new| {
                // A reason to give up the clock model takes effect only after `LEAVE_DELAY_NS`. Restart that delay when
                // the reason changes to or from `Ahead`. Otherwise, after hours of `Ahead`, the next reason would take
                // effect at once.
                let before = leave_reason.filter(|(old, _)| old.is_ahead() == new.is_ahead());
                (new, before.map_or(now.mono_ns, |(_, since_ns)| since_ns))
            });
        if let Some((leave_reason, since_ns)) = leave_reason
            && now.mono_ns - since_ns >= LEAVE_DELAY_NS
            && (!leave_reason.is_ahead() || self.majority_would_restart(now.mono_ns))
        {
            return Phase::Leaving {
                model,
                leave_reason,
                until_ns: now.mono_ns + LEASE_EXPIRY_WAIT_NS,
            };
        }
        let follow_ppb = wall_lead_ns.map_or(0, |lead_ns| {
            (lead_ns / SLEW_TIME_S).clamp(-MAX_SLEW_PPB, MAX_SLEW_PPB)
        });
        let rate_ppb = self.mean_rate_ppb(now.mono_ns).saturating_add(follow_ppb);
        let error_ns = self.correction_to_middle_ns(&model, now.mono_ns);
        model.steer(now.mono_ns, error_ns, rate_ppb);
        Phase::Steady { model, leave_reason }
    }

    fn reason_to_leave(
        &self,
        model: &ClockModel,
        wall_lead_ns: Option<i64>,
        now_ns: i64,
    ) -> Option<LeaveReason> {
        if let Some(by_ns) = wall_lead_ns.filter(|lead_ns| *lead_ns > STEP_THRESHOLD_NS) {
            return Some(LeaveReason::Behind { by_ns });
        }
        // Check `OffMajority` before `Ahead`. If a majority has already set its cluster time back, this node must
        // follow that majority.
        if let Some(bound) = self.quorum_bound(model, now_ns, now_ns)
            && bound.ns > MAX_SYNCHRONISED_BOUND_NS
        {
            return Some(LeaveReason::OffMajority { by_ns: bound.ns });
        }
        let by_ns = wall_lead_ns?.saturating_neg();
        (by_ns > STEP_THRESHOLD_NS).then_some(LeaveReason::Ahead { by_ns })
    }

    /// Returns whether a majority of the voters, counting this node, is willing to reset the cluster time to the wall
    /// clocks. Only such a reset can move cluster time back.
    ///
    /// Nodes of older releases are never willing. If they are the majority, a reset is pointless, because this node
    /// would adopt their cluster time again.
    fn majority_would_restart(&self, now_ns: i64) -> bool {
        self.is_majority(|of| {
            of.is_none_or(|place| {
                let peer = &self.peers[place];
                peer.is_fresh(now_ns) && peer.newest_answer().is_some_and(|heard| heard.answer.may_found)
            })
        })
    }

    /// Returns whether this node would restart the cluster time from the wall clocks. Only a voter would, and only if
    /// it has no cluster time, or one that is ahead of the wall clocks.
    pub(super) fn would_start_cluster_time(&self, now_ns: i64) -> bool {
        let has_no_right_time = match &self.phase {
            Phase::Waiting { .. } => true,
            Phase::Steady { leave_reason, .. } => leave_reason
                .is_some_and(|(reason, since_ns)| reason.is_ahead() && now_ns - since_ns >= LEAVE_DELAY_NS),
            Phase::Leaving { leave_reason, .. } => leave_reason.is_ahead(),
        };
        has_no_right_time && self.is_voter() && self.view.agreement.is_some()
    }

    /// Returns the correction in nanoseconds that moves `model` to the middle of the voters' clock models. Ignores
    /// models that are far away.
    fn correction_to_middle_ns(&self, model: &ClockModel, now_ns: i64) -> i64 {
        let own_ns = model.ahead_at(now_ns);
        let near = self.near_models(own_ns, now_ns).map(|(_, away)| away.middle());
        let all: Vec<i64> = near.chain(self.is_voter().then_some(0)).collect();
        match (all.iter().min(), all.iter().max()) {
            (Some(least), Some(most)) => least.midpoint(*most),
            _ => 0,
        }
    }

    fn near_models(&self, own_ns: i64, now_ns: i64) -> impl Iterator<Item = (usize, Interval)> {
        self.steady_models(now_ns)
            .into_iter()
            .map(move |(place, ahead)| (place, ahead.shifted(-own_ns)))
            .filter(|(_, away)| away.max_abs() <= MAX_SYNCHRONISED_BOUND_NS)
    }

    /// Returns how much faster the voters' clocks run on average than this node's clock, in parts per 10⁹. Ignores
    /// voters with a different cluster time.
    fn mean_rate_ppb(&self, now_ns: i64) -> i64 {
        let own_ns = self.model_ahead_ns(now_ns);
        let counts = |place: usize| match own_ns {
            Some(own_ns) => self.near_models(own_ns, now_ns).any(|(near, _)| near == place),
            None => self.peers[place].is_fresh(now_ns),
        };
        let slopes = (0..self.peers.len())
            .filter(|place| self.peers[*place].votes.is_voter() && counts(*place))
            .filter_map(|place| self.peers[place].slope_ppb());
        let all: Vec<i64> = slopes.chain(self.is_voter().then_some(0)).collect();
        mean(&all)
    }

    fn model_ahead_ns(&self, now_ns: i64) -> Option<i64> {
        Some(self.reading.model?.ahead_at(now_ns))
    }

    /// Returns how much faster this node's clock runs than the voters' clocks on average, in parts per 10⁹. Returns
    /// `None` before the first measurement, unless there is only one voter.
    pub(crate) fn drift_ppb(&self, now_ns: i64) -> Option<i64> {
        let measured = self.peers.iter().any(|peer| peer.slope_ppb().is_some());
        (measured || self.view.voters == 1).then(|| -self.mean_rate_ppb(now_ns))
    }
}

fn mean(all: &[i64]) -> i64 {
    let count = i64::try_from(all.len()).unwrap_or(1).max(1);
    all.iter().sum::<i64>() / count
}
