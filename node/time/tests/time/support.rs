//! A simulation of a few nodes' clocks. Each node runs a real `ClockSync` on clocks with known errors, over a network
//! with random delays.

use std::{cmp::Reverse, collections::BinaryHeap};

use wiber_protocol::probe::ClockAnswer;
use wiber_time::{
    ClockSync, MS, Now, SECOND, Stamp, SyncEvent, US, clock_sync::ClockIdentity, drift_offset_ns,
    peer::Outcome,
};

/// A small random number generator (splitmix64) whose seed makes runs repeatable.
pub(crate) struct SeededRng(pub(crate) u64);

impl SeededRng {
    pub(crate) fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(crate) fn between(&mut self, lo: i64, hi: i64) -> i64 {
        let span = u64::try_from(hi - lo).expect("from low to high") + 1;
        lo + i64::try_from(self.next_u64() % span).expect("a span of 63 bits")
    }

    pub(crate) fn one_in(&mut self, n: u64) -> bool {
        self.next_u64().is_multiple_of(n)
    }
}

/// The clocks of one machine, computed from the simulation's true time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Machine {
    /// How much faster than true time the oscillator runs, in parts per 10⁹. Negative if it runs slower.
    rate_ppb: i64,
    /// How far the oscillator was ahead of true time when its rate last changed, at `since_ns`.
    gained_ns: i64,
    since_ns: i64,
    /// The origin of the monotonic clock, in true time. The clock stops during a suspension, so each suspension moves
    /// the origin forward by its duration.
    base_ns: i64,
    /// How far the wall clock was set ahead of true time. Excludes the clock's drift.
    pub(crate) wall_ahead_ns: i64,
}

impl Machine {
    pub(crate) fn new(skew_ns: i64, rate_ppb: i64) -> Self {
        Self {
            rate_ppb,
            gained_ns: 0,
            since_ns: 0,
            base_ns: 0,
            wall_ahead_ns: skew_ns,
        }
    }

    fn mono_ns(&self, true_ns: i64) -> i64 {
        true_ns - self.base_ns + self.gained_ns + drift_offset_ns(true_ns - self.since_ns, self.rate_ppb)
    }

    /// Returns how far the wall clock is ahead of true time.
    fn wall_error_ns(&self, true_ns: i64) -> i64 {
        self.mono_ns(true_ns) + self.base_ns - true_ns + self.wall_ahead_ns
    }

    fn set_rate(&mut self, true_ns: i64, rate_ppb: i64) {
        self.gained_ns += drift_offset_ns(true_ns - self.since_ns, self.rate_ppb);
        self.since_ns = true_ns;
        self.rate_ppb = rate_ppb;
    }
}

pub(crate) struct Node {
    pub(crate) machine: Machine,
    pub(crate) clock_sync: ClockSync,
    pub(crate) up: bool,
    /// Whether the machine is suspended. Its clocks cannot be read then.
    pub(crate) asleep: bool,
    /// The last cluster time that was read while the node was synchronised.
    last_ns: Option<i64>,
    pub(crate) news: Vec<(i64, SyncEvent)>,
    /// The process is paused until this time, and handles waiting events afterwards.
    paused_until_ns: i64,
}

enum Event {
    Look(usize, u64),
    Request {
        from: usize,
        to: usize,
        nonce: u64,
    },
    Answer {
        from: usize,
        to: usize,
        nonce: u64,
        answer: ClockAnswer,
    },
}

/// The delays of messages in one direction, in nanoseconds.
#[derive(Clone, Copy)]
pub(crate) struct Net {
    pub(crate) least_ns: i64,
    pub(crate) usual_ns: i64,
    /// Maximum delay of a message. At most about one message in a hundred takes longer than `usual_ns`.
    pub(crate) worst_ns: i64,
    pub(crate) lost_one_in: u64,
}

pub(crate) const LOOPBACK: Net = Net {
    least_ns: 8 * US,
    usual_ns: 25 * US,
    worst_ns: 20 * MS,
    lost_one_in: 1_000,
};

pub(crate) struct World {
    pub(crate) now_ns: i64,
    pub(crate) nodes: Vec<Node>,
    pub(crate) rng: SeededRng,
    pub(crate) net: Net,
    /// `cut[from][to]` is true if messages from the node `from` to the node `to` are lost.
    pub(crate) cut: Vec<Vec<bool>>,
    events: BinaryHeap<Reverse<(i64, u64)>>,
    bodies: std::collections::HashMap<u64, Event>,
    next: u64,
    /// The number of measured offsets that were compared with the true ones.
    pub(crate) offsets_checked: u64,
    /// The number of readings of cluster time that were compared with each other.
    pub(crate) readings_checked: u64,
    /// When a wall clock was last set. Measurements from before this time are not checked.
    set_ns: i64,
}

pub(crate) const EPOCH_NS: i64 = 1_735_689_600 * SECOND;

impl World {
    pub(crate) fn new(seed: u64, net: Net, machines: &[Machine]) -> Self {
        let size = machines.len();
        let mut world = Self {
            now_ns: 0,
            nodes: Vec::new(),
            rng: SeededRng(seed),
            net,
            cut: vec![vec![false; size]; size],
            events: BinaryHeap::new(),
            bodies: std::collections::HashMap::new(),
            next: 0,
            offsets_checked: 0,
            readings_checked: 0,
            set_ns: i64::MIN / 2,
        };
        for machine in machines {
            let place = world.nodes.len();
            let run = world.rng.next_u64();
            world.nodes.push(Node {
                machine: *machine,
                clock_sync: clock_sync(place, size, run),
                up: true,
                asleep: false,
                last_ns: None,
                news: Vec::new(),
                paused_until_ns: 0,
            });
            let start_ns = world.rng.between(0, 300 * MS);
            world.push(start_ns, Event::Look(place, run));
        }
        world
    }

    fn push(&mut self, at_ns: i64, event: Event) {
        self.next += 1;
        self.events.push(Reverse((at_ns.max(self.now_ns), self.next)));
        self.bodies.insert(self.next, event);
    }

    /// Reads both clocks of a node.
    pub(crate) fn now_of(&self, node: usize) -> Now {
        let machine = &self.nodes[node].machine;
        let mono_ns = machine.mono_ns(self.now_ns);
        Now {
            mono_ns,
            wall_ns: EPOCH_NS + self.now_ns + machine.wall_error_ns(self.now_ns),
            reading_ns: 0,
            injected_ns: machine.wall_error_ns(self.now_ns),
        }
    }

    pub(crate) fn stamp(&self, node: usize) -> Stamp {
        let now = self.now_of(node);
        self.nodes[node].clock_sync.reading().at(now.wall_ns, now.mono_ns)
    }

    pub(crate) fn is_synchronised(&self, node: usize) -> bool {
        let one = &self.nodes[node];
        one.up && !one.asleep && self.stamp(node).bound_ns.is_some()
    }

    fn random_delay_ns(&mut self) -> Option<i64> {
        let net = self.net;
        if self.rng.one_in(net.lost_one_in) {
            return None;
        }
        let most = if self.rng.one_in(100) {
            net.worst_ns
        } else {
            net.usual_ns
        };
        Some(self.rng.between(net.least_ns, most))
    }

    /// Simulates `span_ns` of true time. Checks the clocks of all nodes at random moments, and at the end.
    pub(crate) fn run(&mut self, span_ns: i64) {
        let end_ns = self.now_ns + span_ns;
        while let Some(Reverse((at_ns, id))) = self.events.peek().copied() {
            if at_ns > end_ns {
                break;
            }
            self.events.pop();
            self.now_ns = at_ns;
            let event = self.bodies.remove(&id).expect("every event has a body");
            self.handle(event);
            if self.rng.one_in(16) {
                self.check_invariants();
            }
        }
        self.now_ns = end_ns;
        self.check_invariants();
    }

    fn handle(&mut self, event: Event) {
        let (Event::Look(node, _) | Event::Request { to: node, .. } | Event::Answer { to: node, .. }) = event;
        if self.nodes[node].paused_until_ns > self.now_ns {
            // While the process is paused, its messages and timers wait.
            let until_ns = self.nodes[node].paused_until_ns;
            return self.push(until_ns, event);
        }
        match event {
            Event::Look(node, run) => self.update_and_probe(node, run),
            Event::Request { from, to, nonce } => {
                if !self.nodes[to].up {
                    return;
                }
                let now = self.now_of(to);
                let answer = self.nodes[to].clock_sync.answer_probe(now.mono_ns, &now);
                if let Some(delay_ns) = self.random_delay_ns().filter(|_| !self.cut[to][from]) {
                    let event = Event::Answer {
                        from: to,
                        to: from,
                        nonce,
                        answer,
                    };
                    self.push(self.now_ns + delay_ns, event);
                }
            }
            Event::Answer {
                from,
                to,
                nonce,
                answer,
            } => {
                if !self.nodes[to].up {
                    return;
                }
                let now = self.now_of(to);
                let place = peer_index(to, from);
                let clock_sync = &mut self.nodes[to].clock_sync;
                if clock_sync.handle_answer(place, nonce, answer, now.mono_ns, &now) != Outcome::Refused {
                    clock_sync.update_cluster_time(&now);
                    self.collect_events(to);
                }
            }
        }
    }

    fn update_and_probe(&mut self, node: usize, run: u64) {
        if !self.nodes[node].up || self.nodes[node].clock_sync.identity().run != run {
            return;
        }
        let now = self.now_of(node);
        self.nodes[node].clock_sync.update_cluster_time(&now);
        self.collect_events(node);
        for place in self.nodes[node].clock_sync.peers_to_probe(now.mono_ns) {
            let nonce = self.rng.next_u64();
            self.nodes[node]
                .clock_sync
                .on_probe_sent(place, nonce, now.mono_ns);
            let to = if place < node { place } else { place + 1 };
            if let Some(delay_ns) = self.random_delay_ns().filter(|_| !self.cut[node][to]) {
                self.push(
                    self.now_ns + delay_ns,
                    Event::Request {
                        from: node,
                        to,
                        nonce,
                    },
                );
            }
        }
        let due_ns = self.nodes[node].clock_sync.due_ns(now.mono_ns) - now.mono_ns;
        self.push(self.now_ns + due_ns.max(100 * US), Event::Look(node, run));
    }

    fn collect_events(&mut self, node: usize) {
        let now_ns = self.now_ns;
        let node = &mut self.nodes[node];
        node.news.extend(
            node.clock_sync
                .take_events()
                .into_iter()
                .map(|news| (now_ns, news)),
        );
    }

    /// Checks everything that the clock synchronisation guarantees about measured offsets and cluster times.
    fn check_invariants(&mut self) {
        for node in 0..self.nodes.len() {
            if self.nodes[node].up && !self.nodes[node].asleep {
                self.check_offsets(node);
                self.check_reading(node);
            }
        }
        for a in 0..self.nodes.len() {
            for b in 0..a {
                if self.is_synchronised(a) && self.is_synchronised(b) {
                    let (stamp_a, stamp_b) = (self.stamp(a), self.stamp(b));
                    let apart_ns = (stamp_a.cluster_ns - stamp_b.cluster_ns).abs();
                    let bounds_ns = stamp_a.bound_ns.unwrap_or(0) + stamp_b.bound_ns.unwrap_or(0);
                    assert!(
                        apart_ns <= bounds_ns,
                        "at {} s n{} and n{} read times {apart_ns} ns apart, but their bounds add up to {bounds_ns} ns",
                        self.now_ns / SECOND,
                        a + 1,
                        b + 1
                    );
                    self.readings_checked += 1;
                }
            }
        }
    }

    fn check_offsets(&mut self, node: usize) {
        let now = self.now_of(node);
        for (place, peer) in self.nodes[node].clock_sync.peers().iter().enumerate() {
            let other = if place < node { place } else { place + 1 };
            let is_of_now = peer.is_fresh(now.mono_ns)
                && self.nodes[other].up
                && !self.nodes[other].asleep
                && peer.newest_answer().is_some_and(|heard| {
                    let set_ns = now.mono_ns - (self.now_ns - self.set_ns);
                    heard.answer.run == self.nodes[other].clock_sync.identity().run
                        && heard.asked_ns > set_ns + MS
                });
            let Some(offset) = peer.wall_offset(&now).filter(|_| is_of_now) else {
                continue;
            };
            let truth_ns = self.now_of(other).wall_ns - now.wall_ns;
            assert!(
                offset.contains(truth_ns),
                "at {} s n{} measures n{}'s offset as {offset:?}, but the true offset is {truth_ns}",
                self.now_ns / SECOND,
                node + 1,
                other + 1
            );
            self.offsets_checked += 1;
        }
    }

    /// Checks that cluster time does not go back while the node is synchronised.
    fn check_reading(&mut self, node: usize) {
        let stamp = self.stamp(node);
        let node = &mut self.nodes[node];
        if stamp.bound_ns.is_none() {
            node.last_ns = None;
        } else {
            assert!(
                node.last_ns.is_none_or(|last_ns| last_ns <= stamp.cluster_ns),
                "{:?}",
                node.last_ns
            );
            node.last_ns = Some(stamp.cluster_ns);
        }
    }

    pub(crate) fn set_wall(&mut self, node: usize, by_ns: i64) {
        self.nodes[node].machine.wall_ahead_ns += by_ns;
        self.set_ns = self.now_ns;
    }

    /// Simulates the suspension of a single machine that runs all nodes. All monotonic clocks stop, and the wall clocks
    /// continue.
    pub(crate) fn suspend_all(&mut self, span_ns: i64) {
        for node in &mut self.nodes {
            node.machine.base_ns += span_ns;
            node.machine.since_ns += span_ns;
        }
        let waiting: Vec<_> = self.events.drain().collect();
        self.events = waiting
            .into_iter()
            .map(|Reverse((at_ns, id))| Reverse((at_ns + span_ns, id)))
            .collect();
        self.now_ns += span_ns;
        self.set_ns = self.now_ns;
    }

    /// Suspends the machine of one node. Its monotonic clock and its process stop, but its wall clock continues.
    pub(crate) fn suspend_one(&mut self, node: usize, span_ns: i64) {
        self.pause(node, span_ns);
        self.nodes[node].asleep = true;
        // Simulates the time until just before the machine wakes.
        self.run(span_ns - 1);
        let machine = &mut self.nodes[node].machine;
        machine.base_ns += span_ns;
        machine.since_ns += span_ns;
        self.nodes[node].asleep = false;
        self.set_ns = self.now_ns;
    }

    /// Passes the unchanged member list to every node again. Real nodes receive this list repeatedly, too.
    pub(crate) fn resend_member_list(&mut self) {
        for node in 0..self.nodes.len() {
            let others = (0..self.nodes.len()).filter(|other| *other != node);
            let others: Vec<_> = others.map(|other| (node_name(other), true.into())).collect();
            self.nodes[node].clock_sync.set_peers(true.into(), others);
        }
    }

    pub(crate) fn pause(&mut self, node: usize, span_ns: i64) {
        self.nodes[node].paused_until_ns = self.now_ns + span_ns;
    }

    pub(crate) fn set_rate(&mut self, node: usize, rate_ppb: i64) {
        let now_ns = self.now_ns;
        self.nodes[node].machine.set_rate(now_ns, rate_ppb);
    }

    pub(crate) fn stop(&mut self, node: usize) {
        self.nodes[node].up = false;
    }

    pub(crate) fn start(&mut self, node: usize) {
        let run = self.rng.next_u64();
        let size = self.nodes.len();
        let now_ns = self.now_ns;
        let one = &mut self.nodes[node];
        one.up = true;
        one.clock_sync = clock_sync(node, size, run);
        one.last_ns = None;
        one.machine.set_rate(now_ns, one.machine.rate_ppb);
        // The monotonic clock of the new process starts at zero. The wall clock continues.
        let gained_ns = std::mem::take(&mut one.machine.gained_ns);
        one.machine.wall_ahead_ns += gained_ns;
        one.machine.base_ns = now_ns;
        self.push(now_ns, Event::Look(node, run));
    }

    pub(crate) fn isolate(&mut self, node: usize, cut: bool) {
        for other in 0..self.nodes.len() {
            self.cut[node][other] = cut;
            self.cut[other][node] = cut;
        }
    }

    /// Returns the largest error bound among all running nodes. Returns `None` if one of them is not synchronised.
    pub(crate) fn worst_bound_ns(&self) -> Option<i64> {
        let bounds = (0..self.nodes.len()).filter(|node| self.nodes[*node].up);
        let bounds: Option<Vec<i64>> = bounds.map(|node| self.stamp(node).bound_ns).collect();
        bounds?.into_iter().max()
    }

    /// Returns how far the cluster time of `node` is ahead of true time.
    pub(crate) fn cluster_error_ns(&self, node: usize) -> i64 {
        self.stamp(node).cluster_ns - EPOCH_NS - self.now_ns
    }

    /// Simulates time until all running nodes are synchronised and their cluster times are at most 0.5 s from true time.
    /// Returns how long that took.
    pub(crate) fn run_until_correct(&mut self) -> i64 {
        let start_ns = self.now_ns;
        let is_right = |world: &Self, node: usize| {
            !world.nodes[node].up
                || world.is_synchronised(node) && world.cluster_error_ns(node).abs() <= 500 * MS
        };
        while !(0..self.nodes.len()).all(|node| is_right(self, node)) {
            let waited_ns = self.now_ns - start_ns;
            let reason = self.nodes[0].clock_sync.last_unsynchronised_reason();
            assert!(
                waited_ns < 60 * SECOND,
                "cluster time is still wrong after a minute: {reason:?}"
            );
            self.run(20 * MS);
        }
        self.now_ns - start_ns
    }

    /// Returns how often cluster time was set on each node.
    pub(crate) fn cluster_steps(&self) -> Vec<u64> {
        let nodes = self.nodes.iter();
        nodes.map(|node| node.clock_sync.cluster_steps()).collect()
    }

    /// Returns the largest difference between the cluster times of the running nodes.
    pub(crate) fn spread_ns(&self) -> i64 {
        let up = (0..self.nodes.len()).filter(|node| self.nodes[*node].up);
        let all: Vec<i64> = up.map(|node| self.stamp(node).cluster_ns).collect();
        all.iter().max().expect("a node") - all.iter().min().expect("a node")
    }

    /// Returns whether every other running node reports the clock of `node` as wrong.
    pub(crate) fn is_reported_wrong(&self, node: usize) -> bool {
        (0..self.nodes.len())
            .filter(|other| *other != node && self.nodes[*other].up)
            .all(|other| {
                let clock_sync = &self.nodes[other].clock_sync;
                let named = &clock_sync.view().falsetickers;
                named
                    .iter()
                    .any(|(place, _)| clock_sync.name_of(*place) == node_name(node))
            })
    }
}

fn node_name(node: usize) -> String {
    format!("n{}", node + 1)
}

fn peer_index(of: usize, other: usize) -> usize {
    if other < of { other } else { other - 1 }
}

fn clock_sync(place: usize, size: usize, run: u64) -> ClockSync {
    let own = ClockIdentity {
        name: node_name(place),
        machine: 1,
        run,
    };
    let peers = (0..size)
        .filter(|other| *other != place)
        .map(|other| (node_name(other), true.into()));
    let mut clock_sync = ClockSync::new(own);
    clock_sync.set_peers(true.into(), peers);
    clock_sync
}
