//! Computes cluster time: one time for all nodes, with an error bound.
//!
//! - Each node computes cluster time from its monotonic clock, with an offset and a rate: its *clock model*. So cluster
//!   time does not jump when somebody sets the wall clock.
//! - Nodes send each other their clock models. A model is *steady* while its node promises to change it only slowly
//!   during the next [`crate::clock_model::LEASE_NS`].
//! - A node's *error bound* is the maximum difference between its cluster time and the steady clock models of a
//!   majority of nodes. Any two majorities have a node in common. So the cluster times of two nodes differ by at most
//!   the sum of their error bounds.
//! - Each node corrects its clock model towards the middle of the models that agree with it (Welch and Lynch, "A New
//!   Fault-Tolerant Algorithm for Clock Synchronization", 1988).
//! - Each node also corrects its clock model, very slowly, towards the time of day on which a majority of wall clocks
//!   agrees ([`crate::marzullo`]). A wall clock that contradicts the majority is reported and ignored.
//! - A restarted node does not know what it promised before. So it sends no clock model until all its old promises have
//!   expired.
//! - A node without a clock model adopts a steady one from a peer. If no peer has one, a single node starts cluster
//!   time: the first by name of the nodes that see a majority of wall clocks agree.
//! - Before a node changes to another cluster time, it tells its peers that its model is no longer steady, and waits
//!   until its promises have expired.
//! - Cluster time goes back only if a majority of nodes finds that it is ahead of the wall clocks.

use crate::{
    Interval, MS, Now, SECOND, VoterSets,
    clock_model::{Bound, ClockModel, LEASE_EXPIRY_WAIT_NS, Reading},
    peer::{Outcome, Peer},
};

mod bound;
mod news;
mod phase;
mod votes;
mod wall_clocks;

pub use self::news::{SyncEvent, format_duration};
use self::phase::Phase;
use wiber_protocol::probe::{AnnouncedCourse, ClockAnswer};

/// Maximum error of a correct wall clock. Two correct wall clocks differ by at most twice this value.
pub const TOLERANCE_NS: i64 = 500 * MS;
/// A node is synchronised only if its error bound is at most this value.
pub const MAX_SYNCHRONISED_BOUND_NS: i64 = 250 * MS;
/// If cluster time differs from the majority's wall clocks by more than this value, cluster time jumps to match them.
/// Smaller differences are corrected gradually.
pub(crate) const STEP_THRESHOLD_NS: i64 = SECOND;
/// A node abandons its current cluster time only if a reason to do so (`LeaveReason`) has lasted this long.
const LEAVE_DELAY_NS: i64 = SECOND;
/// How long a new cluster waits for the clocks of all nodes. Then cluster time starts without the missing ones.
const BOOTSTRAP_WAIT_NS: i64 = SECOND;
/// Maximum speed of the gradual correction that moves cluster time towards the majority's wall clocks, in nanoseconds
/// per second.
const MAX_SLEW_PPB: i64 = 10_000;
/// A small difference from the majority's wall clocks takes about this many seconds to correct.
const SLEW_TIME_S: i64 = 100;
/// Each update computes an error bound that is valid for this long. After that, the bound grows until the next update.
pub const BOUND_VALIDITY_NS: i64 = 300 * MS;
/// If two updates are further apart than this, the process was paused.
const PAUSE_THRESHOLD_NS: i64 = 3 * UPDATE_INTERVAL_NS;
/// Maximum time between two updates of cluster time.
pub const UPDATE_INTERVAL_NS: i64 = 100 * MS;

/// The identity of this node's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockIdentity {
    pub name: String,
    /// Identifies the machine that the node runs on, or 0 if unknown. Nodes on the same machine read the same clock.
    pub machine: u64,
    /// A random number that changes when the process restarts or when fault injection changes the clock's rate. Peers
    /// then discard their measurements of this clock.
    pub run: u64,
}

/// The state of the cluster's wall clocks at the last update.
#[derive(Clone, Debug, Default)]
pub struct WallClockView {
    /// The number of voters. 0 until the members are known.
    pub voters: usize,
    /// The number of voters whose clock has answered recently, this node included.
    pub heard: usize,
    /// The time of day according to a majority of wall clocks, as a range of offsets from this machine's wall clock.
    pub agreement: Option<Interval>,
    /// The wall clocks that contradict the majority, as `(peer index, clock offset)`. The index is `None` for this
    /// node.
    pub falsetickers: Vec<(Option<usize>, i64)>,
}

/// The clock synchronisation of one node: its cluster time and its measurements of the peers' clocks.
#[derive(Clone, Debug)]
pub struct ClockSync {
    own: ClockIdentity,
    votes: VoterSets,
    peers: Vec<Peer>,
    phase: Phase,
    view: WallClockView,
    reading: Reading,
    /// The latest clock model, kept even after the node stops using it. The node compares its next model with this one to
    /// detect a jump of cluster time.
    last_model: Option<ClockModel>,
    /// Why this node is not synchronised.
    reason: Option<String>,
    last: Option<Now>,
    /// The monotonic time of this process's first update.
    started_ns: Option<i64>,
    clock_steps: u64,
    cluster_steps: u64,
    news: Vec<SyncEvent>,
}

impl ClockSync {
    /// Returns how many nodes run on this machine, by their last answers. This node is one of them.
    pub fn nodes_on_own_machine(&self) -> usize {
        1 + self
            .peers
            .iter()
            .filter(|peer| peer.runs_on(self.own.machine))
            .count()
    }

    /// Creates the state of a node that does not know its peers yet.
    pub fn new(own: ClockIdentity) -> Self {
        Self {
            own,
            votes: VoterSets::default(),
            peers: Vec::new(),
            phase: Phase::Waiting { agreed_ns: None },
            view: WallClockView::default(),
            reading: Reading::default(),
            last_model: None,
            reason: None,
            last: None,
            started_ns: None,
            clock_steps: 0,
            cluster_steps: 0,
            news: Vec::new(),
        }
    }

    /// Updates the cluster's membership. `votes` is the voter sets that contain this node. `peers` gives each peer's
    /// name and voter sets. Peers that were already members keep their measurements.
    pub fn set_peers(&mut self, votes: VoterSets, peers: impl IntoIterator<Item = (String, VoterSets)>) {
        let named: Vec<(Option<String>, i64)> = std::mem::take(&mut self.view.falsetickers)
            .into_iter()
            .map(|(of, off_ns)| (of.map(|place| self.peers[place].name.clone()), off_ns))
            .collect();
        self.votes = votes;
        let mut before = std::mem::take(&mut self.peers);
        for (name, votes) in peers {
            let known = before.iter().position(|peer| peer.name == name);
            let mut peer = match known {
                Some(place) => before.swap_remove(place),
                None => Peer::new(name),
            };
            peer.votes = votes;
            self.peers.push(peer);
        }
        // The peers have new indexes, so update the list of nodes with wrong wall clocks (`falsetickers`), which refers
        // to them by index.
        let place_of = |name: &String| self.peers.iter().position(|peer| peer.name == *name);
        self.view.falsetickers = named
            .into_iter()
            .filter_map(|(name, off_ns)| match name {
                None => Some((None, off_ns)),
                Some(name) => Some((Some(place_of(&name)?), off_ns)),
            })
            .collect();
    }

    /// Returns the index of the peer whose unanswered probe has this nonce.
    pub fn peer_by_nonce(&self, nonce: u64) -> Option<usize> {
        self.peers.iter().position(|peer| peer.is_probe_pending(nonce))
    }

    pub fn peers(&self) -> &[Peer] {
        &self.peers
    }

    pub fn identity(&self) -> &ClockIdentity {
        &self.own
    }

    pub fn view(&self) -> &WallClockView {
        &self.view
    }

    /// Returns the clock model and the error bound for timestamps, as of the last update.
    pub fn reading(&self) -> Reading {
        self.reading
    }

    pub fn last_unsynchronised_reason(&self) -> Option<&str> {
        self.reason.as_deref()
    }

    pub fn clock_steps(&self) -> u64 {
        self.clock_steps
    }

    pub fn cluster_steps(&self) -> u64 {
        self.cluster_steps
    }

    /// Returns the clock events since the last call.
    pub fn take_events(&mut self) -> Vec<SyncEvent> {
        std::mem::take(&mut self.news)
    }

    /// Returns when the caller must next probe a peer or call [`Self::update_cluster_time`].
    pub fn due_ns(&self, now_ns: i64) -> i64 {
        let probe_ns = self.peers.iter().map(Peer::due_ns).min().unwrap_or(i64::MAX);
        probe_ns.clamp(now_ns, now_ns.saturating_add(UPDATE_INTERVAL_NS))
    }

    /// Returns the peers to probe now. The caller reports each probe to [`Self::on_probe_sent`].
    pub fn peers_to_probe(&self, now_ns: i64) -> Vec<usize> {
        (0..self.peers.len())
            .filter(|place| self.peers[*place].due_ns() <= now_ns)
            .collect()
    }

    /// Must be called when a probe is sent to `peer`.
    pub fn on_probe_sent(&mut self, peer: usize, nonce: u64, now_ns: i64) {
        self.peers[peer].on_probe_sent(nonce, now_ns);
    }

    /// Returns the answer to a probe that arrived at `received_ns`.
    pub fn answer_probe(&self, received_ns: i64, now: &Now) -> ClockAnswer {
        ClockAnswer {
            machine: self.own.machine,
            run: self.own.run,
            received_ns: received_ns.min(now.mono_ns),
            sent_ns: now.mono_ns,
            wall_ahead_ns: now.wall_ahead_ns(),
            reading_ns: u32::try_from(now.reading_ns).unwrap_or(u32::MAX),
            course: self.phase.model().map(|model| AnnouncedCourse {
                ahead_ns: model.ahead_at(now.mono_ns),
                rate_ppb: i32::try_from(model.rate_ppb).unwrap_or(0),
                is_steady: matches!(self.phase, Phase::Steady { .. }),
            }),
            is_synchronised: self
                .reading
                .bound
                .is_some_and(|bound| now.mono_ns <= bound.ends_ns),
            may_found: self.would_start_cluster_time(now.mono_ns),
            injected_ns: Some(now.injected_ns),
        }
    }

    /// Processes an answer from `peer`. The answer arrived at `received_ns`, shortly before `now`.
    pub fn handle_answer(
        &mut self,
        peer: usize,
        nonce: u64,
        answer: ClockAnswer,
        received_ns: i64,
        now: &Now,
    ) -> Outcome {
        let machine = self.own.machine;
        let peer = &mut self.peers[peer];
        let outcome = peer.handle_answer(nonce, answer, received_ns);
        if let Outcome::Discarded(restart) = outcome
            && peer.should_log(now.mono_ns)
        {
            let name = peer.name.clone();
            self.news.push(SyncEvent::Discarded(name, restart));
        }
        if outcome != Outcome::Refused {
            peer.check_against_true_offset(now, machine);
        }
        outcome
    }

    /// Discards all measurements, because fault injection changed the rate of this node's clock. `run` is a new id for
    /// the clock. When the peers see it, they discard their measurements too.
    pub fn on_rate_changed(&mut self, run: u64) {
        self.own.run = run;
        // Clear the error bound, because it is not valid at the new rate.
        self.reading.bound = None;
        self.peers.iter_mut().for_each(Peer::discard_measurements);
    }

    /// Compares all clocks and updates cluster time. The caller runs this at least every [`UPDATE_INTERVAL_NS`] and
    /// after each answer.
    pub fn update_cluster_time(&mut self, now: &Now) {
        self.started_ns.get_or_insert(now.mono_ns);
        self.detect_clock_step(now);
        let before = self.view.falsetickers.clone();
        self.view = self.compare_wall_clocks(now);
        self.report_falsetickers(&before);
        let was_synchronised = self.reading.bound.is_some();
        self.advance_phase(now);
        self.update_reading(now);
        match (was_synchronised, self.reading.bound) {
            (false, Some(bound)) => self.news.push(SyncEvent::Synchronised { bound_ns: bound.ns }),
            (true, None) => self.news.push(SyncEvent::Unsynchronised {
                reason: self.reason.clone().unwrap_or_default(),
            }),
            _ => {}
        }
        self.last = Some(*now);
    }

    fn detect_clock_step(&mut self, now: &Now) {
        let Some(last) = self.last else { return };
        if now.mono_ns - last.mono_ns > PAUSE_THRESHOLD_NS {
            self.peers
                .iter_mut()
                .for_each(|peer| peer.on_process_resumed(now.mono_ns));
        }
        let by_ns = now.wall_ahead_ns() - last.wall_ahead_ns();
        if !now.is_in_step_with(&last) {
            // A jump of the wall clock can also mean that the machine was suspended. Answers from before a suspension
            // are out of date, so ignore all earlier answers.
            self.peers
                .iter_mut()
                .for_each(|peer| peer.ignore_earlier_answers(now.mono_ns));
            self.clock_steps += 1;
            self.news.push(SyncEvent::ClockSet { by_ns });
        }
    }

    /// Returns the name of the peer with the index `place`, or this node's name for `None`.
    pub fn name_of(&self, place: Option<usize>) -> String {
        place
            .and_then(|place| self.peers.get(place))
            .map_or_else(|| self.own.name.clone(), |peer| peer.name.clone())
    }

    /// Returns whether peers could still be relying on what this node promised about its clock before it restarted.
    /// That is so for `LEASE_EXPIRY_WAIT_NS` after the process starts.
    fn may_have_promised(&self, now_ns: i64) -> bool {
        let since_ns = self.started_ns.map_or(0, |started_ns| now_ns - started_ns);
        since_ns < LEASE_EXPIRY_WAIT_NS
    }
}
