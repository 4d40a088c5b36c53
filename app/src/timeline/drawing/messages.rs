//! Draws messages as arrows between nodes, or between a node and a client. If only the send or only the receive of a
//! message is known, draws half an arrow.

use wiber_api::words::as_float;
use wiber_protocol::event::{EventKind, TraceEvent};

use super::{
    super::{
        figure::{ClientArrows, DrawnArrow, HalfArrow, HalfArrowEnd},
        labels::Line,
        marks::{Mark, Point, arrow_path},
        tell::{arrow_word, kind_name, leg_name},
        trace::{Arrow, EventId, Relation},
    },
    Drawing,
};

/// A message that was sent less than this many microseconds ago may still arrive, so it does not count as lost.
pub(super) const IN_FLIGHT_US: i64 = 1_000_000;
/// The horizontal distance between the two ends of an arrow from or to a client, in pixels.
const HOP_PX: f64 = 9.0;

impl Drawing<'_> {
    pub(super) fn arrows(&self) -> Vec<DrawnArrow> {
        self.trace
            .arrows
            .iter()
            .filter_map(|arrow| self.arrow(*arrow))
            .collect()
    }

    fn arrow(&self, arrow: Arrow) -> Option<DrawnArrow> {
        let (send, receive) = (self.trace.events[arrow.send], self.trace.events[arrow.receive]);
        let line = Line {
            from: self.point(arrow.send)?,
            to: self.point(arrow.receive)?,
        };
        let rpc = send.rpc.as_ref()?;
        let relation = self.relations.as_ref().map(|relations| {
            match (relations[arrow.send], relations[arrow.receive]) {
                (Relation::Concurrent, _) | (_, Relation::Concurrent) => Relation::Concurrent,
                (Relation::Past, _) => Relation::Past,
                _ => Relation::Future,
            }
        });
        let detail = send.detail.as_deref().or(receive.detail.as_deref());
        Some(DrawnArrow {
            rpc_id: rpc.id.clone(),
            kind: kind_name(rpc.kind),
            leg: leg_name(rpc.leg),
            word: arrow_word(rpc, detail),
            from: send.node.clone(),
            to: receive.node.clone(),
            send_lamport: send.lamport,
            receive_lamport: receive.lamport,
            send: EventId::from_event(send),
            receive: EventId::from_event(receive),
            path: arrow_path(line),
            line,
            relation,
            backwards: line.to.0 < line.from.0,
        })
    }

    pub(super) fn half_arrows(&self) -> Vec<HalfArrow> {
        self.trace
            .unpaired
            .iter()
            .filter_map(|place| self.half_arrow(*place))
            .collect()
    }

    fn half_arrow(&self, place: usize) -> Option<HalfArrow> {
        let event = self.trace.events[place];
        let (x, y) = self.point(place)?;
        let peer = self.lane_of(event.peer.as_deref()?)?;
        let towards = (as_float(self.heights.lane_y(peer)) - y).signum() * as_float(self.heights.gap) * 0.36;
        if event.kind == EventKind::Receive {
            let path = arrow_path(Line {
                from: (x - 8.0, y + towards),
                to: (x, y),
            });
            return Some(HalfArrow {
                path,
                end: HalfArrowEnd::Unsent,
            });
        }
        let (end_x, end_y) = (x + 8.0, y + towards);
        let lost = self.is_lost(event);
        let mut path = format!("M{}L{}", Point(x, y), Point(end_x, end_y));
        if lost {
            path.push_str(&Mark::Fault.path(end_x, end_y));
        }
        Some(HalfArrow {
            path,
            end: if lost {
                HalfArrowEnd::Lost
            } else {
                HalfArrowEnd::InFlight
            },
        })
    }

    /// Returns whether a message without a receive event counts as lost. Returns false if the message could still be in
    /// flight, or if the trace lacks the receiver's events from that time.
    fn is_lost(&self, send: &TraceEvent) -> bool {
        let Some(peer) = send.peer.as_deref() else {
            return false;
        };
        if self
            .known
            .last()
            .is_none_or(|newest| newest.corrected_us - send.corrected_us <= IN_FLIGHT_US)
        {
            return false;
        }
        let of_peer = || self.known.iter().filter(|event| event.node == peer);
        let reaches_back = match of_peer().next() {
            Some(oldest) => oldest.corrected_us <= send.corrected_us,
            None => self.lanes.iter().any(|lane| lane.name == peer && !lane.alive),
        };
        let is_thinned = self.lanes.iter().any(|lane| lane.is_thinned);
        reaches_back && !is_thinned && !of_peer().any(|event| event.rpc == send.rpc)
    }

    pub(super) fn client_arrows(&self) -> Option<ClientArrows> {
        let (mut lines, mut ends) = (String::new(), String::new());
        let clients_y = as_float(self.heights.clients_y);
        for (place, event) in self.trace.events.iter().enumerate() {
            let Some((x, y)) = self.point(place) else {
                continue;
            };
            let line = match event.kind {
                EventKind::Publish => Line {
                    from: (x - HOP_PX, clients_y),
                    to: (x, y),
                },
                EventKind::Deliver => Line {
                    from: (x, y),
                    to: (x + HOP_PX, clients_y),
                },
                _ => continue,
            };
            lines.push_str(&arrow_path(line));
            let client = if line.from.1 < line.to.1 {
                line.from
            } else {
                line.to
            };
            ends.push_str(&Mark::Client.path(client.0, client.1));
        }
        (!lines.is_empty()).then_some(ClientArrows { lines, ends })
    }
}
