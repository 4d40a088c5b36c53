//! Joins the four events of an RPC (request sent and received, response sent and received), and uses them to align the
//! nodes' clocks.
//!
//! A node's cluster time can be off by more than the duration of a network hop. A message then seems to arrive before
//! it was sent. In that case, the node's times are shifted until request and response take equally long, as in NTP (RFC
//! 5905, section 8).

use std::collections::BTreeMap;

use wiber_protocol::event::{EventKind, Leg, RpcKind, TraceEvent};

/// One RPC. Any of its events can be missing.
#[derive(Clone, Copy)]
pub(super) struct RpcExchange<'a> {
    pub(super) kind: RpcKind,
    pub(super) from: &'a str,
    pub(super) to: &'a str,
    pub(super) sent: Option<&'a TraceEvent>,
    pub(super) received: Option<&'a TraceEvent>,
    pub(super) answered: Option<&'a TraceEvent>,
    pub(super) returned: Option<&'a TraceEvent>,
}

impl<'a> RpcExchange<'a> {
    /// Returns the RPCs that have at least one event accepted by `is_wanted`. The RPCs of one process are sorted in
    /// sending order.
    pub(super) fn find(
        events: &[&'a TraceEvent],
        is_wanted: impl Fn(RpcKind, &TraceEvent) -> bool,
    ) -> Vec<Self> {
        let messages = || {
            events
                .iter()
                .filter_map(|event| Some((*event, event.rpc.as_ref()?, event.peer.as_deref()?)))
        };
        let mut found = BTreeMap::new();
        for (event, rpc, peer) in messages().filter(|(event, rpc, _)| is_wanted(rpc.kind, event)) {
            let is_caller = (event.kind == EventKind::Send) == (rpc.leg == Leg::Request);
            let (from, to) = if is_caller {
                (event.node.as_str(), peer)
            } else {
                (peer, event.node.as_str())
            };
            found.insert(
                &rpc.id,
                Self {
                    kind: rpc.kind,
                    from,
                    to,
                    sent: None,
                    received: None,
                    answered: None,
                    returned: None,
                },
            );
        }
        for (event, rpc, _) in messages() {
            let Some(exchange) = found.get_mut(&rpc.id) else {
                continue;
            };
            match (rpc.leg, event.kind) {
                (Leg::Request, EventKind::Send) => exchange.sent = Some(event),
                (Leg::Request, _) => exchange.received = Some(event),
                (Leg::Response, EventKind::Send) => exchange.answered = Some(event),
                (Leg::Response, _) => exchange.returned = Some(event),
            }
        }
        found.into_values().collect()
    }

    pub(super) fn request(&self) -> Option<&'a TraceEvent> {
        self.sent.or(self.received)
    }

    pub(super) fn response(&self) -> Option<&'a TraceEvent> {
        self.answered.or(self.returned)
    }
}

/// The corrections of the nodes' times, in microseconds. Nodes that need none are left out.
pub(super) struct TimeCorrections<'a>(pub(super) BTreeMap<&'a str, i64>);

impl<'a> TimeCorrections<'a> {
    /// Computes time corrections relative to the node `reference`, for every node that has exchanged messages with it.
    pub(super) fn relative_to(reference: &str, exchanges: &[RpcExchange<'a>]) -> Self {
        // For each node, the shortest travel time of a message, as measured by the two nodes' clocks: `[from the
        // reference to the node, from the node to the reference]`.
        let mut shortest: BTreeMap<&str, [Option<i64>; 2]> = BTreeMap::new();
        let hops = exchanges
            .iter()
            .flat_map(|rpc| [rpc.sent.zip(rpc.received), rpc.answered.zip(rpc.returned)]);
        for (send, receive) in hops.flatten() {
            let known = if send.node == reference {
                &mut shortest.entry(&receive.node).or_default()[0]
            } else if receive.node == reference {
                &mut shortest.entry(&send.node).or_default()[1]
            } else {
                continue;
            };
            *known = Some((receive.corrected_us - send.corrected_us).min(known.unwrap_or(i64::MAX)));
        }
        let shifts = shortest.into_iter().filter_map(|(node, hops)| match hops {
            [Some(out), Some(back)] if out < 0 || back < 0 => Some((node, (back - out) / 2)),
            [Some(out @ ..0), None] => Some((node, -out)),
            [None, Some(back @ ..0)] => Some((node, back)),
            _ => None,
        });
        Self(shifts.collect())
    }

    pub(super) fn correction_us(&self, node: &str) -> i64 {
        self.0.get(node).copied().unwrap_or(0)
    }

    pub(super) fn corrected_time(&self, event: &TraceEvent) -> i64 {
        event.corrected_us + self.correction_us(&event.node)
    }
}
