//! The task that probes the other nodes' clocks, answers their probes, and updates cluster time.

use std::{future::Future, sync::Arc, time::Duration};

use rand::Rng;
use wiber_protocol::{
    event::EventKind,
    membership::Member,
    probe::{Probe, ProbeHead, name_crc},
};
use wiber_time::{
    ClockSync, MS, Now, SECOND, SyncEvent, US, VoterSets, clock_sync::ClockIdentity, peer::Outcome,
};

use crate::{
    clock::ClusterClock,
    observe::trace::Trace,
    platform::{
        probe_socket::{ProbeSocket, ReceivedDatagram},
        runtime,
    },
    rpc::shared_identity::SharedIdentity,
};

/// The interval at which the node logs the offsets of all clocks.
const LOG_INTERVAL_NS: i64 = 60 * SECOND;

/// The voter sets that each node belongs to: first this node's, then the other members'. During a membership change
/// there are two sets, the old voters and the new ones.
pub(crate) type Voters = (VoterSets, Vec<(Member, VoterSets)>);

/// The parts of the node that the time task uses.
pub(crate) struct Clocks {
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
        own_crc: name_crc(&clocks.name),
        update_due_ns: i64::MIN,
        injected_ns: clocks.cluster_clock.clock().injected_ns(),
        log_due_ns: clocks.cluster_clock.clock().monotonic_ns() + LOG_INTERVAL_NS,
        clocks,
    };
    loop {
        let pause = task.update_if_due();
        let socket = task.clocks.socket.clone();
        if let Some(received) = with_timeout(pause, socket.receive()).await {
            task.receive(&received);
        }
    }
}

async fn with_timeout<T>(pause: Duration, what: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(pause, what).await.ok()
}

struct ClockSyncTask {
    clocks: Clocks,
    /// The other nodes, in the same order as the peers in [`ClockSync`].
    members: Vec<Member>,
    voters: Option<Voters>,
    own_crc: u32,
    update_due_ns: i64,
    /// The total shift of the wall clock caused by injected faults, as of the last update of cluster time.
    injected_ns: i64,
    log_due_ns: i64,
}

impl ClockSyncTask {
    /// Updates cluster time if an update is due, and returns the time until the next update.
    fn update_if_due(&mut self) -> Duration {
        let clock = self.clocks.cluster_clock.clock().clone();
        if clock.monotonic_ns() >= self.update_due_ns {
            self.update();
            let now_ns = clock.monotonic_ns();
            let due_ns = self
                .clocks
                .cluster_clock
                .with_clock_sync(|clock_sync| clock_sync.due_ns(now_ns));
            // Tokio's timers have a resolution of one millisecond, so a shorter wait would be useless.
            self.update_due_ns = due_ns.max(now_ns + MS);
        }
        let pause_us = u64::try_from((self.update_due_ns - clock.monotonic_ns()) / US).unwrap_or(0);
        Duration::from_micros(pause_us.max(1_000))
    }

    /// Updates cluster time, and sends a probe to each peer that is due for one.
    fn update(&mut self) {
        let clock = self.clocks.cluster_clock.clock().clone();
        let now = clock.now();
        self.update_members();
        let (due, news) = self.clocks.cluster_clock.with_clock_sync(|clock_sync| {
            clock_sync.update_cluster_time(&now);
            (clock_sync.peers_to_probe(now.mono_ns), clock_sync.take_events())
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
                let (outcome, due_ns, news) = self.clocks.cluster_clock.with_clock_sync(|clock_sync| {
                    let outcome = clock_sync.handle_answer(peer, head.nonce, answer, arrived_ns, &now);
                    if outcome != Outcome::Refused {
                        clock_sync.update_cluster_time(&now);
                    }
                    (outcome, clock_sync.due_ns(now.mono_ns), clock_sync.take_events())
                });
                self.update_due_ns = self.update_due_ns.min(due_ns);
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
