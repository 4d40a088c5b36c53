//! Generates traces for tests. A trace contains the events of nodes that have Lamport clocks and exchange messages.

use proptest::prelude::*;
use wiber_protocol::event::{EventKind, Leg, RpcKind, RpcMessage, TraceEvent};

use super::{
    address::Address,
    drawing::{Size, draw},
    figure::Figure,
    lanes::Lane,
    trace::EventId,
    window,
};

pub(super) const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// The time at which the simulated processes start, in microseconds since the Unix epoch.
pub(super) const EPOCH_US: i64 = 1_729_459_200_000_000;

/// A trace to which tests add events.
#[derive(Default)]
pub(super) struct Sample {
    events: Vec<TraceEvent>,
    /// The Lamport time and the number of events of each node.
    clocks: std::collections::BTreeMap<String, (u64, u64)>,
    rpcs: u64,
    now_us: i64,
}

impl Sample {
    /// Returns the events in the order in which they were added.
    pub(super) fn events(&self) -> Vec<TraceEvent> {
        self.events.clone()
    }

    /// Advances the simulated time by `us` microseconds.
    pub(super) fn wait_us(&mut self, us: i64) {
        self.now_us += us;
    }

    pub(super) fn mark(&mut self, node: &str, kind: EventKind) -> EventId {
        self.push(node, kind, None, None, 0)
    }

    pub(super) fn role(&mut self, node: &str, detail: &str) -> EventId {
        let id = self.push(node, EventKind::Role, None, None, 0);
        if let Some(event) = self.events.last_mut() {
            event.detail = Some(detail.to_owned());
        }
        id
    }

    pub(super) fn entry(&mut self, node: &str, kind: EventKind, log_index: u64) -> EventId {
        let id = self.push(node, kind, None, None, 0);
        if let Some(event) = self.events.last_mut() {
            event.log_index = Some(log_index);
        }
        id
    }

    /// Adds the send and the receive of one message, which belongs to a new RPC. Returns the ids of both events.
    pub(super) fn message(&mut self, from: &str, to: &str, kind: RpcKind, leg: Leg) -> (EventId, EventId) {
        self.rpcs += 1;
        let id = format!("{:016x}", self.rpcs);
        self.send_and_receive(from, to, RpcMessage { kind, id, leg })
    }

    /// Adds the request and the response of one RPC.
    pub(super) fn rpc(&mut self, from: &str, to: &str, kind: RpcKind) {
        self.rpcs += 1;
        let id = format!("{:016x}", self.rpcs);
        self.send_and_receive(
            from,
            to,
            RpcMessage {
                kind,
                id: id.clone(),
                leg: Leg::Request,
            },
        );
        self.wait_us(60);
        self.send_and_receive(
            to,
            from,
            RpcMessage {
                kind,
                id,
                leg: Leg::Response,
            },
        );
    }

    /// Adds the send of a request that is never received. Returns the id of the event.
    pub(super) fn lost_request(&mut self, from: &str, to: &str, kind: RpcKind) -> EventId {
        self.rpcs += 1;
        let rpc = RpcMessage {
            kind,
            id: format!("{:016x}", self.rpcs),
            leg: Leg::Request,
        };
        self.push(from, EventKind::Send, Some(to), Some(rpc), 0)
    }

    /// Adds heartbeats from the leader to all other nodes, `rounds` times, 100 ms apart.
    pub(super) fn heartbeats(&mut self, leader: &str, rounds: usize) {
        for _ in 0..rounds {
            self.wait_us(100_000);
            for node in NODES.iter().filter(|node| **node != leader) {
                self.rpc(leader, node, RpcKind::Heartbeat);
            }
        }
    }

    pub(super) fn election(&mut self, candidate: &str, voters: &[&str]) {
        self.role(candidate, "candidate: no leader for 412 ms");
        for kind in [RpcKind::PreVote, RpcKind::Vote] {
            for voter in voters {
                self.rpc(candidate, voter, kind);
            }
        }
        self.role(candidate, "leader of term 2");
    }

    /// Adds the events for publishing one message. The message arrives at the node `taker`, and the events end when the
    /// node `leader` has applied it.
    pub(super) fn publish(&mut self, taker: &str, leader: &str, log_index: u64) {
        self.mark(taker, EventKind::Publish);
        if taker != leader {
            self.message(taker, leader, RpcKind::Forward, Leg::Request);
        }
        self.entry(leader, EventKind::Append, log_index);
        for node in NODES.iter().filter(|node| **node != leader) {
            self.wait_us(40);
            self.message(leader, node, RpcKind::Append, Leg::Request);
            self.entry(node, EventKind::Append, log_index);
        }
        self.wait_us(600);
        for node in NODES {
            self.entry(node, EventKind::Flush, log_index);
        }
        for node in NODES.iter().filter(|node| **node != leader) {
            self.wait_us(50);
            self.message(node, leader, RpcKind::Append, Leg::Response);
        }
        self.entry(leader, EventKind::Commit, log_index);
        self.entry(leader, EventKind::Apply, log_index);
    }

    fn send_and_receive(&mut self, from: &str, to: &str, rpc: RpcMessage) -> (EventId, EventId) {
        let send = self.push(from, EventKind::Send, Some(to), Some(rpc.clone()), 0);
        let carried = self.clocks.get(from).map_or(0, |clock| clock.0);
        self.wait_us(120);
        let receive = self.push(to, EventKind::Receive, Some(from), Some(rpc), carried);
        (send, receive)
    }

    fn push(
        &mut self,
        node: &str,
        kind: EventKind,
        peer: Option<&str>,
        rpc: Option<RpcMessage>,
        seen: u64,
    ) -> EventId {
        self.now_us += 7;
        let clock = self.clocks.entry(node.to_owned()).or_default();
        clock.0 = clock.0.max(seen) + 1;
        clock.1 += 1;
        let event = TraceEvent {
            seq: clock.1,
            epoch: EPOCH_US,
            lamport: clock.0,
            ts_us: EPOCH_US + self.now_us,
            corrected_us: EPOCH_US + self.now_us,
            peer: peer.map(str::to_owned),
            rpc,
            ..TraceEvent::new(node, kind, 2)
        };
        let id = EventId::from_event(&event);
        self.events.push(event);
        id
    }
}

/// One step of a randomly generated trace.
#[derive(Clone, Debug)]
pub(super) enum RandomEvent {
    Publish(usize, usize),
    Election(usize),
    Heartbeats(usize, usize),
    Rpc(usize, usize),
    Lost(usize),
    Mark(usize),
    Wait(i64),
}

pub(super) fn random_events() -> impl Strategy<Value = Vec<RandomEvent>> {
    let step = prop_oneof![
        (0..3_usize, 0..3_usize).prop_map(|(taker, leader)| RandomEvent::Publish(taker, leader)),
        (0..3_usize).prop_map(RandomEvent::Election),
        (0..3_usize, 1..4_usize).prop_map(|(leader, rounds)| RandomEvent::Heartbeats(leader, rounds)),
        (0..3_usize, 0..2_usize).prop_map(|(from, to)| RandomEvent::Rpc(from, to)),
        (0..3_usize).prop_map(RandomEvent::Lost),
        (0..3_usize).prop_map(RandomEvent::Mark),
        (0..2_000_000_i64).prop_map(RandomEvent::Wait),
    ];
    prop::collection::vec(step, 0..25)
}

pub(super) fn play(steps: &[RandomEvent]) -> Sample {
    let mut sample = Sample::default();
    let other = |node: usize, skip: usize| NODES[(node + 1 + skip) % 3];
    for (index, step) in (1_u64..).zip(steps) {
        match *step {
            RandomEvent::Publish(taker, leader) => sample.publish(NODES[taker], NODES[leader], index),
            RandomEvent::Election(node) => sample.election(NODES[node], &[other(node, 0), other(node, 1)]),
            RandomEvent::Heartbeats(leader, rounds) => sample.heartbeats(NODES[leader], rounds),
            RandomEvent::Rpc(from, to) => sample.rpc(NODES[from], other(from, to), RpcKind::Append),
            RandomEvent::Lost(node) => _ = sample.lost_request(NODES[node], other(node, 0), RpcKind::Vote),
            RandomEvent::Mark(node) => _ = sample.entry(NODES[node], EventKind::Append, index),
            RandomEvent::Wait(us) => sample.wait_us(us),
        }
    }
    sample
}

/// Draws `events` for three running nodes, 1,260 pixels wide.
pub(super) fn draw_figure(events: &[TraceEvent], address: &Address) -> Figure {
    let lanes = NODES.map(|name| Lane {
        name: name.into(),
        alive: true,
        ..Lane::default()
    });
    draw(
        &window::by_time(events.iter().collect()),
        &lanes,
        address,
        Size {
            width: 1_260,
            compact: false,
        },
    )
}
