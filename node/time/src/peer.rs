//! The measurements of one peer's clock.

use std::collections::VecDeque;

use wiber_protocol::probe::{AnnouncedCourse, ClockAnswer};

use crate::{
    Interval, MAX_RATE_PPB, MS, Now, SECOND,
    clock_model::{self, LEASE_NS},
    drift::Drift,
    drift_offset_ns,
    filter::{Filter, Sample},
    phi::Phi,
};

/// The short probe interval that is used after the start and after a clock jump, to get a new measurement quickly.
const QUICK_PROBE_INTERVAL_NS: i64 = 25 * MS;
/// At the start and after a clock jump, this many probes are sent [`QUICK_PROBE_INTERVAL_NS`] apart. Then the interval doubles with
/// each probe, up to [`MAX_PROBE_INTERVAL_NS`].
const QUICK_PROBES: u32 = 16;
/// Maximum time between two probes.
pub const MAX_PROBE_INTERVAL_NS: i64 = 200 * MS;
/// Minimum time between two log messages about the discarded measurements of the same peer.
const LOG_INTERVAL_NS: i64 = 10 * SECOND;
/// Maximum number of unanswered probes that are stored for a peer. The oldest ones are dropped first.
const MAX_PENDING: usize = 32;

/// A probe without an answer.
#[derive(Clone, Copy, Debug)]
struct PendingProbe {
    nonce: u64,
    sent_ns: i64,
    /// The time between this probe and the next one.
    next_after_ns: i64,
}

/// The newest answer of a peer.
#[derive(Clone, Copy, Debug)]
pub struct NewestAnswer {
    pub answer: ClockAnswer,
    /// When this node sent the probe, by its monotonic clock.
    pub asked_ns: i64,
    /// When the answer arrived, by this node's monotonic clock.
    pub at_ns: i64,
    next_after_ns: i64,
}

/// Why all measurements of a peer were discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscardReason {
    /// The peer's process restarted, or fault injection changed its clock rate.
    NewRun,
    /// The answer contradicts the earlier ones: one of the two monotonic clocks jumped or stopped.
    Jump,
    /// The rate of one of the two clocks changed suddenly.
    NewRate,
}

/// The result of processing an answer to a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Taken,
    Discarded(DiscardReason),
    /// The answer matches no pending probe, or its timestamps contradict each other.
    Refused,
}

/// A peer's clock.
#[derive(Clone, Debug)]
pub struct Peer {
    pub name: String,
    /// The voter sets that contain the peer. There are two sets during a membership change.
    pub votes: VoterSets,
    pending: VecDeque<PendingProbe>,
    sent_ns: i64,
    /// Answers to probes sent before this time are ignored.
    ignored_before_ns: i64,
    /// The time of the last log message about discarded measurements.
    logged_ns: Option<i64>,
    due_ns: i64,
    interval_ns: i64,
    quick_probes_left: u32,
    filter: Filter,
    drift: Drift,
    phi: Phi,
    heard: Option<NewestAnswer>,
    pub counted: ProbeCounters,
}

/// The counters of a peer's probes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProbeCounters {
    pub sent: u64,
    pub answered: u64,
    pub refused: u64,
    pub restarts: u64,
    pub truth_checked: u64,
    pub truth_inside: u64,
}

impl Peer {
    pub fn new(name: String) -> Self {
        Self {
            name,
            votes: VoterSets::default(),
            sent_ns: i64::MIN,
            ignored_before_ns: i64::MIN,
            logged_ns: None,
            pending: VecDeque::new(),
            due_ns: i64::MIN,
            interval_ns: QUICK_PROBE_INTERVAL_NS,
            quick_probes_left: QUICK_PROBES,
            filter: Filter::default(),
            drift: Drift::default(),
            phi: Phi::default(),
            heard: None,
            counted: ProbeCounters::default(),
        }
    }

    /// Returns when the next probe is due.
    pub fn due_ns(&self) -> i64 {
        self.due_ns
    }

    pub fn interval_ns(&self) -> i64 {
        self.interval_ns
    }

    pub fn newest_answer(&self) -> Option<&NewestAnswer> {
        self.heard.as_ref()
    }

    /// Stores a probe that is sent now, and sets the time of the next one.
    pub fn on_probe_sent(&mut self, nonce: u64, now_ns: i64) {
        if self.quick_probes_left > 0 {
            self.quick_probes_left -= 1;
            self.interval_ns = QUICK_PROBE_INTERVAL_NS;
        } else {
            self.interval_ns = (self.interval_ns * 2).min(MAX_PROBE_INTERVAL_NS);
        }
        self.sent_ns = now_ns;
        self.due_ns = now_ns.saturating_add(self.interval_ns);
        if self.pending.len() == MAX_PENDING {
            self.pending.pop_front();
        }
        self.pending.push_back(PendingProbe {
            nonce,
            sent_ns: now_ns,
            next_after_ns: self.interval_ns,
        });
        self.counted.sent += 1;
    }

    /// Processes an answer that arrived at `received_ns`.
    pub fn handle_answer(&mut self, nonce: u64, answer: ClockAnswer, received_ns: i64) -> Outcome {
        let Some(place) = self.pending.iter().position(|pending| pending.nonce == nonce) else {
            self.counted.refused += 1;
            return Outcome::Refused;
        };
        let asked = self.pending[place];
        // Remove this probe and all older ones. Answers to the older ones would be out of date.
        self.pending.drain(..=place);
        let Ok(sample) =
            Sample::from_timestamps(asked.sent_ns, answer.received_ns, answer.sent_ns, received_ns)
        else {
            self.counted.refused += 1;
            return Outcome::Refused;
        };
        self.counted.answered += 1;
        let is_new_run = self.heard.is_some_and(|heard| heard.answer.run != answer.run);
        if is_new_run {
            self.discard_measurements();
        }
        let planned_ns = self
            .heard
            .map_or(asked.next_after_ns, |heard| heard.next_after_ns);
        self.phi.record_answer(received_ns, planned_ns);
        self.heard = Some(NewestAnswer {
            answer,
            asked_ns: asked.sent_ns,
            at_ns: received_ns,
            next_after_ns: asked.next_after_ns,
        });
        let restart = if is_new_run {
            self.filter.push(sample, self.drift.rate_ppb());
            Some(DiscardReason::NewRun)
        } else {
            self.add_sample(sample)
        };
        match restart {
            Some(restart) => {
                self.counted.restarts += 1;
                Outcome::Discarded(restart)
            }
            None => Outcome::Taken,
        }
    }

    fn add_sample(&mut self, sample: Sample) -> Option<DiscardReason> {
        self.drift.drop_samples_before(sample.at_ns);
        if !self.filter.push(sample, self.drift.rate_ppb()) {
            self.drift.clear();
            self.probe_quickly();
            return Some(DiscardReason::Jump);
        }
        let best = *self.filter.best(sample.at_ns, self.drift.rate_ppb())?;
        if self.drift.push(best) {
            return None;
        }
        // Drop the older samples, because they could have been measured at the old rate.
        self.drift.clear();
        self.drift.push(sample);
        self.filter.clear();
        self.filter.push(sample, self.drift.rate_ppb());
        self.probe_quickly();
        Some(DiscardReason::NewRate)
    }

    /// Discards all measurements of the peer's clock.
    pub fn discard_measurements(&mut self) {
        self.filter.clear();
        self.drift.clear();
        self.phi.clear();
        self.heard = None;
        self.probe_quickly();
    }

    fn probe_quickly(&mut self) {
        self.quick_probes_left = QUICK_PROBES;
        // Keep at least `QUICK_PROBE_INTERVAL_NS` between two probes, even if clocks jump repeatedly.
        self.due_ns = self
            .due_ns
            .min(self.sent_ns.saturating_add(QUICK_PROBE_INTERVAL_NS));
    }

    /// Ignores the answers to all probes sent before `now_ns`. Call it after one of this machine's clocks was set or
    /// stopped.
    pub fn ignore_earlier_answers(&mut self, now_ns: i64) {
        self.ignored_before_ns = now_ns;
        self.probe_quickly();
    }

    /// Rate-limits the log message about discarded measurements: returns true at most once every `LOG_INTERVAL_NS`.
    pub fn should_log(&mut self, now_ns: i64) -> bool {
        let should_log = self
            .logged_ns
            .is_none_or(|logged_ns| now_ns - logged_ns >= LOG_INTERVAL_NS);
        if should_log {
            self.logged_ns = Some(now_ns);
        }
        should_log
    }

    /// Returns whether the probe with this nonce is still without an answer.
    pub fn is_probe_pending(&self, nonce: u64) -> bool {
        self.pending.iter().any(|pending| pending.nonce == nonce)
    }

    /// Returns whether the last answer is recent enough to rely on.
    pub fn is_fresh(&self, now_ns: i64) -> bool {
        self.expires_ns().is_some_and(|expires_ns| now_ns <= expires_ns)
    }

    /// Returns the time until which the peer's last answer is valid.
    pub fn expires_ns(&self) -> Option<i64> {
        let asked_ns = self.heard?.asked_ns;
        Some(if asked_ns < self.ignored_before_ns {
            i64::MIN
        } else {
            asked_ns.saturating_add(LEASE_NS)
        })
    }

    /// Returns the peer's monotonic clock minus this node's monotonic clock.
    pub fn offset(&self, now_ns: i64) -> Option<Interval> {
        let rate_ppb = self.drift.rate_ppb();
        let best = self.filter.best(now_ns, rate_ppb)?;
        Some(best.offset_at(now_ns, rate_ppb))
    }

    /// Returns the peer's wall clock minus this node's wall clock.
    pub fn wall_offset(&self, now: &Now) -> Option<Interval> {
        let answer = self.heard?.answer;
        let reading_ns = i64::from(answer.reading_ns).saturating_add(now.reading_ns);
        let apart_ns = answer.wall_ahead_ns.saturating_sub(now.wall_ahead_ns());
        Some(self.offset(now.mono_ns)?.shifted(apart_ns).widened(reading_ns))
    }

    /// Returns the peer's cluster time minus this node's monotonic time. Returns `None` unless the peer has recently
    /// promised that its cluster time will run steadily.
    pub fn steady_model(&self, now_ns: i64) -> Option<Interval> {
        let heard = self.heard.filter(|_| self.is_fresh(now_ns))?;
        let AnnouncedCourse {
            ahead_ns, rate_ppb, ..
        } = heard.answer.course.filter(|model| model.is_steady)?;
        let rate_ppb = i64::from(rate_ppb);
        let age = Interval::new((now_ns - heard.at_ns).max(0), (now_ns - heard.asked_ns).max(0));
        // This node measured the answer's age with its own clock, which can run faster or slower than the peer's. So
        // the age can be slightly wrong. Widen the result to cover this error.
        let mistaken_ns = drift_offset_ns(drift_offset_ns(age.hi, MAX_RATE_PPB), rate_ppb).abs();
        Some(
            clock_model::peer_cluster_offset(self.offset(now_ns)?, ahead_ns, rate_ppb, age)
                .widened(mistaken_ns + 1),
        )
    }

    /// Returns how much faster the peer's cluster time runs than this node's monotonic clock, in parts per 10⁹.
    pub fn model_rate_ppb(&self) -> Option<i64> {
        let model = self.heard?.answer.course?;
        Some(i64::from(model.rate_ppb).saturating_add(self.slope_ppb().unwrap_or(0)))
    }

    /// Returns how much faster the peer's monotonic clock runs than this node's, in parts per 10⁹.
    pub fn slope_ppb(&self) -> Option<i64> {
        self.drift.slope_ppb()
    }

    pub fn rate_ppb(&self) -> Interval {
        self.drift.rate_ppb()
    }

    /// Returns the round trip time of the probe with the best measurement.
    pub fn delay_ns(&self, now_ns: i64) -> Option<i64> {
        Some(self.filter.best(now_ns, self.drift.rate_ppb())?.delay_ns)
    }

    /// Tells the failure detector that a pause of this process has ended. This process received no answers during the
    /// pause, so without this call the detector would suspect the peer.
    pub fn on_process_resumed(&mut self, now_ns: i64) {
        self.phi.on_process_resumed(now_ns);
    }

    /// Returns φ, the suspicion that the peer has failed.
    pub fn suspicion(&self, now_ns: i64) -> Option<f64> {
        self.phi.phi_at(now_ns, self.heard?.next_after_ns)
    }

    /// Returns φ, the failure detector's suspicion of the peer, without blaming the peer for pauses of this process.
    /// `starved_ns` is the total length of those pauses since the peer's last message.
    pub fn suspicion_excluding_pause(&self, now_ns: i64, starved_ns: i64) -> Option<f64> {
        self.phi
            .phi_excluding_pause(now_ns, self.heard?.next_after_ns, starved_ns)
    }

    /// Returns whether the peer's last answer came from `machine`. 0 stands for an unknown machine.
    pub(crate) fn runs_on(&self, machine: u64) -> bool {
        machine != 0 && self.heard.is_some_and(|heard| heard.answer.machine == machine)
    }

    /// Returns the exact offset of the peer's wall clock from this node's wall clock. Returns `None` unless both nodes
    /// run on the same machine. There they read the same clock, so the offset comes only from injected faults.
    pub fn true_offset_ns(&self, now: &Now, machine: u64) -> Option<i64> {
        let answer = self.heard?.answer;
        let same = self.runs_on(machine);
        Some(
            answer
                .injected_ns
                .filter(|_| same)?
                .saturating_sub(now.injected_ns),
        )
    }

    /// Compares the measured offset of the wall clocks with the true offset, and counts the measurement as correct or
    /// wrong. Does nothing if the true offset is unknown.
    ///
    /// Tolerates a small error, because injected drift keeps changing the true offset after the measurement.
    pub fn check_against_true_offset(&mut self, now: &Now, machine: u64) {
        let (Some(truth_ns), Some(offset), Some(heard)) = (
            self.true_offset_ns(now, machine),
            self.wall_offset(now),
            self.heard,
        ) else {
            return;
        };
        let slack_ns = drift_offset_ns(now.mono_ns - heard.asked_ns, MAX_RATE_PPB) + 1;
        self.counted.truth_checked += 1;
        self.counted.truth_inside += u64::from(offset.widened(slack_ns).contains(truth_ns));
    }
}

/// The voter sets that contain a node, one bit for each set. During a membership change there are two sets: the old
/// voters and the new voters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VoterSets(u8);

/// Maximum number of voter sets.
pub(crate) const MAX_SETS: usize = 8;

impl VoterSets {
    /// Builds the value from one flag per voter set. A flag is true if that set contains the node.
    pub fn from_memberships(is_in: impl IntoIterator<Item = bool>) -> Self {
        let flags = is_in.into_iter().take(MAX_SETS).enumerate();
        Self(flags.fold(0, |votes, (set, is_in)| votes | (u8::from(is_in) << set)))
    }

    pub fn is_voter(self) -> bool {
        self.0 != 0
    }

    pub(crate) fn is_in(self, set: usize) -> bool {
        self.0 >> set & 1 == 1
    }
}

/// `true` means that the node is a voter. This assumes a single set of voters, which holds except during a membership
/// change.
impl From<bool> for VoterSets {
    fn from(is_voter: bool) -> Self {
        Self::from_memberships([is_voter])
    }
}
