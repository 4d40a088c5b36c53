//! Writes traces for tests.

use wiber_protocol::event::{EventKind, Leg, RpcKind, RpcMessage, TraceEvent};

use super::{TraceExcerpt, roster::Roster};

#[derive(Default)]
pub(super) struct TraceScript {
    pub(super) events: Vec<TraceEvent>,
}

impl TraceScript {
    /// Adds an event of term 2.
    pub(super) fn add(&mut self, node: &str, at_us: i64, kind: EventKind) -> &mut TraceEvent {
        self.events.push(TraceEvent {
            seq: self.events.len() as u64 + 1,
            epoch: -60_000_000,
            lamport: at_us.unsigned_abs(),
            ts_us: at_us,
            corrected_us: at_us,
            ..TraceEvent::new(node, kind, 2)
        });
        self.events.last_mut().unwrap()
    }

    /// Adds the events of one RPC, one at each of the `times`. A complete RPC has four: the request is sent and
    /// received, then the response. With fewer times, the RPC stays incomplete.
    pub(super) fn rpc(&mut self, kind: RpcKind, [from, to]: [&str; 2], times: &[i64]) -> &mut [TraceEvent] {
        let first = self.events.len();
        let events = [
            (from, to, EventKind::Send, Leg::Request),
            (to, from, EventKind::Receive, Leg::Request),
            (to, from, EventKind::Send, Leg::Response),
            (from, to, EventKind::Receive, Leg::Response),
        ];
        for ((node, peer, direction, leg), at_us) in events.into_iter().zip(times) {
            let event = self.add(node, *at_us, direction);
            event.peer = Some(peer.into());
            event.rpc = Some(RpcMessage {
                kind,
                id: format!("{first:016x}"),
                leg,
            });
        }
        &mut self.events[first..]
    }

    pub(super) fn skew(&mut self, node: &str, by_us: i64) {
        for event in self.events.iter_mut().filter(|event| event.node == node) {
            event.corrected_us += by_us;
        }
    }

    /// Returns the trace of a cluster with the voters n1, n2 and so on.
    pub(super) fn excerpt(&self, voters: usize, leaders: &[(u64, &str)]) -> TraceExcerpt {
        let roster = Roster {
            leaders: leaders.iter().map(|&(term, node)| (term, node.into())).collect(),
            memberships: [(0, (1..=voters).map(|n| (format!("n{n}"), true)).collect())].into(),
        };
        TraceExcerpt {
            events: self.events.iter().cloned().map(Into::into).collect(),
            roster,
        }
    }
}
