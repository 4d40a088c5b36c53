//! The task that probes the other nodes' clocks, answers their probes, and updates cluster time.

use std::{sync::Arc, time::Duration};

use rand::Rng;
use tokio::time::{Instant, timeout_at};
use wiber_protocol::{
    event::EventKind,
    membership::Member,
    probe::{Probe, ProbeHead, name_crc},
};
use wiber_time::{
    ClockSync, MS, Now, SECOND, SyncEvent, VoterSets,
    clock_sync::ClockIdentity,
    peer::{MAX_PROBE_INTERVAL_NS, Outcome},
};

use crate::{
    clock::{ClusterClock, TICK},
    observe::trace::Trace,
    platform::{
        probe_socket::{ProbeSocket, ReceivedDatagram},
        runtime,
    },
    replica::ReplicaCell,
    rpc::shared_identity::SharedIdentity,
};

/// The interval at which the node logs the offsets of all clocks.
const LOG_INTERVAL_NS: i64 = 60 * SECOND;
/// An update or a probe waits for the node's next [`TICK`] if that delays it by at most this time.
const MAX_TICK_DELAY: Duration = Duration::from_millis(3);
/// A member's new address is probed after at most this time.
const REVIEW_PERIOD: Duration = Duration::from_millis(500);

/// The voter sets that each node belongs to: first this node's, then the other members'. During a membership change
/// there are two sets, the old voters and the new ones.
pub(crate) type Voters = (VoterSets, Vec<(Member, VoterSets)>);

/// The parts of the node that the time task uses.
pub(crate) struct Clocks {
    /// Supplies the node's ticks, once the node is in a cluster.
    pub replica: ReplicaCell,
    pub name: String,
    pub cluster_clock: Arc<ClusterClock>,
    pub socket: Arc<dyn ProbeSocket>,
    pub identity: SharedIdentity,
    pub trace: Trace,
    /// Returns the current members and their voter sets.
    pub voters: Box<dyn Fn() -> Voters + Send + Sync>,
    /// Called when the clock status has changed.
    pub changed: Box<dyn Fn() + Send + Sync>,
}

/// Measures clocks and answers probes. Never returns.
pub(crate) async fn run(clocks: Clocks) {
    let mut task = ClockSyncTask {
        members: Vec::new(),
        voters: None,
        reviewed: None,
        own_crc: name_crc(&clocks.name),
        update_at: Instant::now(),
        injected_ns: clocks.cluster_clock.clock().injected_ns(),
        log_due_ns: clocks.cluster_clock.clock().monotonic_ns() + LOG_INTERVAL_NS,
        clocks,
    };
    loop {
        if Instant::now() >= task.update_at {
            task.update();
            task.update_at = task.next_update();
        }
        let socket = task.clocks.socket.clone();
        if let Ok(received) = timeout_at(task.update_at, socket.receive()).await {
            task.receive(&received);
        }
    }
}

struct ClockSyncTask {
    clocks: Clocks,
    /// The other nodes, in the same order as the peers in [`ClockSync`].
    members: Vec<Member>,
    voters: Option<Voters>,
    /// The index of the membership at the last [`Self::review`], and when the next review is due.
    reviewed: Option<(u64, Instant)>,
    own_crc: u32,
    update_at: Instant,
    /// The total shift of the wall clock caused by injected faults, as of the last update of cluster time.
    injected_ns: i64,
    log_due_ns: i64,
}

impl ClockSyncTask {
    fn next_tick(&self) -> Option<Instant> {
        Some(self.clocks.replica.get()?.period_end(TICK))
    }

    /// Returns the time of the next update: the node's next tick, unless a probe is due earlier.
    fn next_update(&self) -> Instant {
        let clock = &self.clocks.cluster_clock;
        let now_ns = clock.clock().monotonic_ns();
        // Tokio's timers have a resolution of one millisecond, so a shorter wait would be useless.
        let pause_ns = (clock.with_clock_sync(|clock_sync| clock_sync.due_ns(now_ns)) - now_ns).max(MS);
        let due = Instant::now() + Duration::from_nanos(pause_ns.unsigned_abs());
        self.next_tick()
            .filter(|tick| *tick <= due + MAX_TICK_DELAY)
            .unwrap_or(due)
    }

    /// Updates cluster time, and sends a probe to each peer that is due for one.
    fn update(&mut self) {
        let clock = self.clocks.cluster_clock.clock().clone();
        let now = clock.now();
        self.review();
        // A regular probe that cannot wait for the next tick is sent early. The probes after it then fall on ticks.
        let early_ns = self.next_tick().map_or(0, |tick| {
            i64::from(
                (tick - Instant::now())
                    .saturating_sub(MAX_TICK_DELAY)
                    .subsec_nanos(),
            )
        });
        let (due, news) = self.clocks.cluster_clock.with_clock_sync(|clock_sync| {
            clock_sync.update_cluster_time(&now);
            let mut due = clock_sync.peers_to_probe(now.mono_ns + early_ns);
            due.retain(|place| {
                let peer = &clock_sync.peers()[*place];
                peer.interval_ns() == MAX_PROBE_INTERVAL_NS || peer.due_ns() <= now.mono_ns
            });
            (due, clock_sync.take_events())
        });
        self.report(&news, Some(&now));
        if now.mono_ns >= self.log_due_ns {
            self.log_due_ns = now.mono_ns + LOG_INTERVAL_NS;
            self.clocks
                .cluster_clock
                .with_clock_sync(|clock_sync| log_clocks(clock_sync, &now));
        }
        for peer in due {
            let nonce = runtime::rng().next_u64();
            let datagram = Probe::Request(self.probe_head(nonce)).encode();
            // Register the probe before it is sent, because the answer may arrive at once.
            self.clocks
                .cluster_clock
                .with_clock_sync(|clock_sync| clock_sync.on_probe_sent(peer, nonce, clock.monotonic_ns()));
            self.clocks.socket.ask(&self.members[peer], datagram);
        }
    }

    /// Updates the members and the phase of the ticks, if the membership has changed or a [`REVIEW_PERIOD`] has ended.
    fn review(&mut self) {
        if let Some(replica) = self.clocks.replica.get() {
            let index = replica.raft.state(|state| state.membership_index());
            let is_current = |(known, due)| known == index && Instant::now() < due;
            if self.reviewed.is_some_and(is_current) {
                return;
            }
            let moment = self.clocks.cluster_clock.moment();
            // Without cluster time, review at each update, because the node may still be learning its members.
            if moment.synchronised {
                replica
                    .ticks
                    .align(replica.started.elapsed(), moment.corrected_us);
                self.reviewed = Some((index, replica.period_end(REVIEW_PERIOD)));
            }
        }
        self.update_members();
    }

    fn update_members(&mut self) {
        let voters = (self.clocks.voters)();
        if self.voters.as_ref() == Some(&voters) {
            return;
        }
        let (own, others) = &voters;
        self.clocks.cluster_clock.with_clock_sync(|clock_sync| {
            let named = others.iter().map(|(member, votes)| (member.name.clone(), *votes));
            clock_sync.set_peers(*own, named);
        });
        self.members = others.iter().map(|(member, _)| member.clone()).collect();
        self.voters = Some(voters);
    }

    fn probe_head(&self, nonce: u64) -> ProbeHead {
        ProbeHead {
            cluster: self.clocks.identity.ids().0,
            name: self.own_crc,
            nonce,
        }
    }

    fn receive(&mut self, received: &ReceivedDatagram) {
        let now = self.clocks.cluster_clock.clock().now();
        let arrived_ns = now.mono_ns - received.age_ns.max(0);
        let probe = match Probe::decode(&received.bytes) {
            Ok(probe) => probe,
            Err(error) => {
                tracing::debug!(target: "clock", "ignored an invalid datagram from {}: {error}", received.from);
                return;
            }
        };
        let (Probe::Request(head) | Probe::Answer(head, _)) = probe;
        let own = self.clocks.identity.ids().0;
        if head.cluster.zip(own).is_some_and(|(theirs, own)| theirs != own) {
            tracing::debug!(target: "clock", "ignored a datagram of another cluster, from {}", received.from);
            return;
        }
        match probe {
            Probe::Request(head) => {
                let head = self.probe_head(head.nonce);
                let clock = self.clocks.cluster_clock.clock().clone();
                // Read the clock just before the answer is sent, because any time in between counts as network delay.
                let answer = self
                    .clocks
                    .cluster_clock
                    .with_clock_sync(|clock_sync| clock_sync.answer_probe(arrived_ns, &clock.now()));
                self.clocks
                    .socket
                    .answer(received.from, Probe::Answer(head, answer).encode());
            }
            Probe::Answer(head, answer) => {
                let asked = self
                    .clocks
                    .cluster_clock
                    .with_clock_sync(|clock_sync| clock_sync.peer_by_nonce(head.nonce));
                // The members may have changed since the probe was sent. So check that the answer comes from the node
                // that was asked.
                let Some(peer) = asked.filter(|peer| name_crc(&self.members[*peer].name) == head.name) else {
                    tracing::debug!(target: "clock", "ignored an answer without a probe, from {}", received.from);
                    return;
                };
                let (outcome, news) = self.clocks.cluster_clock.with_clock_sync(|clock_sync| {
                    let outcome = clock_sync.handle_answer(peer, head.nonce, answer, arrived_ns, &now);
                    if outcome != Outcome::Refused {
                        clock_sync.update_cluster_time(&now);
                    }
                    (outcome, clock_sync.take_events())
                });
                self.update_at = self.update_at.min(self.next_update());
                if outcome == Outcome::Refused {
                    tracing::debug!(target: "clock", "ignored an implausible answer of {}", self.members[peer].name);
                } else if tracing::enabled!(target: "clock", tracing::Level::TRACE) {
                    self.log_sample(peer, &now);
                }
                self.report(&news, (outcome != Outcome::Refused).then_some(&now));
            }
        }
    }

    /// Logs a clock measurement as test data for `node/time/tests/time/recorded.rs`. The last value is the real offset
    /// between the two clocks, which is known only if both nodes run on the same machine.
    fn log_sample(&self, peer: usize, now: &Now) {
        let sample = self.clocks.cluster_clock.with_clock_sync(|clock_sync| {
            let machine = clock_sync.identity().machine;
            let peer = &clock_sync.peers()[peer];
            let heard = peer.newest_answer()?;
            let (t1, t2) = (heard.asked_ns, heard.answer.received_ns);
            let (t3, t4) = (heard.answer.sent_ns, heard.at_ns);
            let truth = peer.true_offset_ns(now, machine);
            let truth = truth.map(|wall_ns| wall_ns + now.wall_ahead_ns() - heard.answer.wall_ahead_ns);
            let truth = truth.map_or_else(|| "-".to_owned(), |ns| ns.to_string());
            Some(format!("sample {} {t1} {t2} {t3} {t4} {truth}", peer.name))
        });
        if let Some(sample) = sample {
            tracing::trace!(target: "clock", "{sample}");
        }
    }

    /// Logs the clock events in `news`. If cluster time was just updated, `update` is the time of that update.
    fn report(&mut self, news: &[SyncEvent], update: Option<&Now>) {
        let injected_ns = update.map_or(0, |now| now.injected_ns - self.injected_ns);
        self.injected_ns += injected_ns;
        for event in news {
            // Skip a clock jump that an injected fault has caused. The injection has its own log line.
            if matches!(event, SyncEvent::ClockSet { by_ns } if by_ns.abs_diff(injected_ns) < injected_ns.unsigned_abs() / 2)
            {
                continue;
            }
            if event.is_warning() {
                tracing::warn!(target: "clock", "{event}");
            } else {
                tracing::info!(target: "clock", "{event}");
            }
            // Only clock jumps are recorded as trace events. Lasting clock problems are shown in `/status`.
            if event.is_step() {
                let text = event.to_string();
                self.clocks
                    .trace
                    .record_local_event(EventKind::Fault, 0, |event| event.detail = Some(text));
            }
        }
        if !news.is_empty() {
            (self.clocks.changed)();
        }
    }
}

/// Logs one line with the measured offsets of all clocks. For nodes on the same machine, the line also contains the
/// real offsets.
fn log_clocks(clock_sync: &ClockSync, now: &Now) {
    let own = clock_sync.reading().at(now.wall_ns, now.mono_ns);
    let cluster = match own.bound_ns {
        Some(bound_ns) => {
            let off_ns = now.wall_ns.saturating_sub(own.cluster_ns);
            format!(
                "this clock is {} from cluster time (± {})",
                format_signed_duration(off_ns),
                wiber_time::format_duration(bound_ns)
            )
        }
        None => "cluster time is unknown".to_owned(),
    };
    let peers = clock_sync.peers().iter().map(|peer| {
        let Some(offset) = peer.wall_offset(now).filter(|_| peer.is_fresh(now.mono_ns)) else {
            return format!("{} unknown (no recent answer)", peer.name);
        };
        let ClockIdentity { machine, .. } = clock_sync.identity();
        let truth = match peer.true_offset_ns(now, *machine) {
            Some(truth_ns) => format!(" (really {})", format_signed_duration(truth_ns)),
            None => String::new(),
        };
        let (middle, radius) = (
            format_signed_duration(offset.middle()),
            wiber_time::format_duration(offset.radius()),
        );
        format!("{} {middle} ± {radius}{truth}", peer.name)
    });
    let peers: Vec<String> = peers.collect();
    tracing::info!(target: "clock", "{cluster}; offsets of the other clocks: {}", peers.join(", "));
}

fn format_signed_duration(ns: i64) -> String {
    let sign = if ns < 0 { "" } else { "+" };
    format!("{sign}{}", wiber_time::format_duration(ns))
}
