//! Replays a stretch of the past, one trace event at a time.
//!
//! The recorded frames say when a process ended or a fault began, but they skip whole elections and commits. The trace
//! has these. So before each frame, the events that it covers are played on the previous frame, each after its causes.
//! A scene's own acts are placed among these events by their times.

mod acts;
mod nodes;
mod order;
#[cfg(test)]
mod tests;
mod texts;

use std::collections::{BTreeMap, VecDeque};

use wiber_api::{
    goals::SuspicionSample,
    stage::{Picture, Replay, ReplayStep, SUSPICION_THRESHOLD, Suspicion},
    view::NodeView,
};
use wiber_protocol::event::{EventKind, Leg, RpcKind, TraceEvent};

pub(crate) use self::acts::{Act, Effect};
use self::{order::CausalOrder, texts::Telling};
use super::{TraceExcerpt, message::TracedMessage};

/// After this many steps, only the acts of a scene get further steps.
const MAX_STEPS: usize = 150;
/// A suspicion gets a step each time that it has risen by this much.
const PHI_STEP: f64 = 1.2;
/// The allowance for error in a frame's cluster time. That time is estimated from delayed reports, so it is too early.
const FRAME_ERROR_US: i64 = 50_000;

/// The nodes at a recorded moment, which is in cluster time.
pub(crate) struct RecordedNodes {
    pub(crate) at_us: i64,
    pub(crate) nodes: Vec<NodeView>,
}

impl RecordedNodes {
    /// Returns the latest cluster time of which the frame can know.
    fn horizon_us(&self) -> i64 {
        let statuses = self.nodes.iter().filter_map(NodeView::live_status);
        let reported = statuses.filter_map(|status| status.clock.cluster_us);
        reported.fold(self.at_us, i64::max)
    }
}

/// What a replay is about.
pub(crate) enum Subject {
    Message(TracedMessage),
    /// A run of a scene, from its first act to its last.
    Scene {
        /// The cluster time from which the times of `suspicions` count.
        began_us: i64,
        suspicions: Vec<SuspicionSample>,
        /// Oldest first.
        acts: Vec<Act>,
    },
}

struct Teller<'a> {
    nodes: Vec<NodeView>,
    /// For a message: the events of its way, and the index of its entry.
    way: Option<(Vec<&'a TraceEvent>, u64)>,
    /// For a scene: the acts that are still to come.
    acts: VecDeque<&'a Act>,
    /// The newest effect of an act.
    effect: Option<&'a Effect>,
    /// Whether the newest act asks for steps about replication.
    shows_replication: bool,
    /// The suspicions that were measured more often than the nodes report, with their times.
    suspicions: Vec<(i64, &'a SuspicionSample)>,
    /// Those of them that are still to come.
    samples: VecDeque<(i64, &'a SuspicionSample)>,
    told_phi: f64,
    /// The nodes that the frames show as frozen, and since when. `None` once an event has shown that a node runs again.
    frozen_since: BTreeMap<String, Option<i64>>,
    /// The leaders' requests to append, by their ids.
    appends: BTreeMap<&'a str, &'a TraceEvent>,
    steps: Vec<ReplayStep>,
    /// The newest step's words and the nodes that it is about. The same event on another node joins that step.
    newest: Option<(Telling, Vec<String>)>,
    /// The number of steps up to the last one of the message's way, or up to the scene's last act.
    steps_of_subject: usize,
    is_cut_short: bool,
}

impl TraceExcerpt {
    /// `frames` must begin before the subject.
    pub(crate) fn replay(
        &self,
        subject: &Subject,
        mut frames: impl Iterator<Item = RecordedNodes>,
    ) -> Replay {
        let (events, Some(first)) = (self.events(), frames.next()) else {
            return Replay::default();
        };
        let mut order = CausalOrder::after(&first.nodes, &events);
        let mut teller = Teller {
            nodes: first.nodes,
            way: None,
            acts: VecDeque::new(),
            effect: None,
            shows_replication: false,
            samples: VecDeque::new(),
            suspicions: Vec::new(),
            told_phi: 0.0,
            frozen_since: BTreeMap::new(),
            appends: BTreeMap::new(),
            steps: Vec::new(),
            newest: None,
            steps_of_subject: 0,
            is_cut_short: false,
        };
        match subject {
            Subject::Message(message) => teller.way = Some((self.way_of(&events, message), message.index)),
            Subject::Scene {
                began_us,
                suspicions,
                acts,
            } => {
                teller.acts.extend(acts);
                let timed = suspicions.iter().map(|sample| (began_us + sample.at_us, sample));
                teller.samples.extend(timed);
            }
        }
        let mut before_us = first.at_us;
        for mut frame in frames {
            teller.act_until(&mut order, frame.horizon_us());
            if let Some(effect) = teller.effect {
                effect.impose_on(&mut frame.nodes);
            }
            let back = nodes::returning(&teller.nodes, &frame.nodes);
            if !back.is_empty() {
                let (events, at_us) =
                    order.take_before_return(&back, before_us..frame.at_us + FRAME_ERROR_US);
                teller.play_until(events, at_us);
                let nodes = nodes::with_returned(&teller.nodes, &frame.nodes, &back);
                teller.advance_to(RecordedNodes { at_us, nodes });
            }
            before_us = frame.at_us;
            teller.play_until(order.take_covered_by(&frame.nodes), frame.at_us);
            teller.advance_to(frame);
        }
        teller.act_until(&mut order, i64::MAX);
        for event in order.take_rest() {
            teller.play(event);
        }
        teller.finish()
    }
}

impl<'a> Teller<'a> {
    /// Tells the acts up to `until_us`, each after all events before it.
    fn act_until(&mut self, order: &mut CausalOrder<'a>, until_us: i64) {
        while let Some(act) = self.acts.pop_front_if(|act| act.at_us <= until_us) {
            self.play_until(order.take_before(act.at_us), act.at_us);
            if let Some(effect) = &act.effect {
                effect.impose_on(&mut self.nodes);
                self.effect = Some(effect);
            }
            let mut picture = self.picture();
            picture.hops.extend(act.hop.clone());
            self.steps.push(ReplayStep {
                at_us: self
                    .steps
                    .last()
                    .map_or(act.at_us, |step| step.at_us.max(act.at_us)),
                sentence: act.sentence.clone(),
                explanation: act.explanation.to_owned(),
                picture,
            });
            self.newest = None;
            self.shows_replication = act.shows_replication;
            self.steps_of_subject = self.steps.len();
        }
    }

    fn play_until(&mut self, events: Vec<&'a TraceEvent>, until_us: i64) {
        for event in events {
            self.suspect_before(event.corrected_us);
            self.play(event);
        }
        self.suspect_before(until_us);
    }

    /// A thawed node can change its role or its log before any frame says that it runs.
    fn thaw_before(&mut self, event: &TraceEvent) {
        let since_us = self.frozen_since.get(&event.node).copied().flatten();
        if matches!(event.kind, EventKind::Role | EventKind::Append | EventKind::Fault)
            && since_us.is_some_and(|since_us| event.corrected_us > since_us + FRAME_ERROR_US)
        {
            let nodes = nodes::with_returned(&self.nodes, &self.nodes, &[&event.node]);
            let at_us = event.corrected_us;
            self.advance_to(RecordedNodes { at_us, nodes });
            self.frozen_since.insert(event.node.clone(), None);
        }
    }

    fn play(&mut self, event: &'a TraceEvent) {
        self.thaw_before(event);
        let role = nodes::apply(&mut self.nodes, event);
        if let Some(rpc) = event.rpc.as_ref().filter(|rpc| rpc.kind == RpcKind::Append) {
            match (event.kind, rpc.leg) {
                (EventKind::Send, Leg::Request) => self.appends.extend([(&*rpc.id, event)]),
                (EventKind::Receive, Leg::Response) => {
                    if let Some(request) = self.appends.remove(&*rpc.id) {
                        nodes::confirm(&mut self.nodes, request);
                    }
                }
                _ => {}
            }
        }
        let is_of_way =
            (self.way.as_ref()).is_some_and(|(way, _)| way.iter().any(|own| std::ptr::eq(*own, event)));
        let telling = match &self.way {
            Some((_, index)) if is_of_way => texts::of_message(event, *index, role),
            _ if self.steps.is_empty() => None,
            Some(_) => texts::of_role(event),
            None => texts::of_election(event, &self.nodes).or_else(|| {
                texts::of_replication(event, role, &self.nodes).filter(|_| self.shows_replication)
            }),
        };
        match telling {
            Some(telling) => self.tell(event.corrected_us, &event.node, telling),
            // A later event must not join the newest step, whose picture would then show this change too early.
            None if matches!(event.kind, EventKind::Append | EventKind::Commit) => self.newest = None,
            None => {}
        }
        if is_of_way {
            self.steps_of_subject = self.steps.len();
        }
    }

    fn advance_to(&mut self, mut frame: RecordedNodes) {
        for node in &mut frame.nodes {
            if node.frozen {
                let since_us = self.frozen_since.entry(node.id.clone());
                node.frozen = since_us.or_insert(Some(frame.at_us)).is_some();
            } else {
                self.frozen_since.remove(&node.id);
            }
        }
        let changes = texts::of_changes(&self.nodes, &frame.nodes);
        self.nodes = nodes::merge(&self.nodes, frame.nodes);
        let has_begun = !self.steps.is_empty();
        for (node, telling) in changes.into_iter().filter(|_| has_begun) {
            self.tell(frame.at_us, &node, telling);
        }
    }

    fn suspect_before(&mut self, until_us: i64) {
        while let Some((at_us, sample)) = self.samples.pop_front_if(|(at_us, _)| *at_us < until_us) {
            self.suspicions.push((at_us, sample));
            let next_phi = (self.told_phi + PHI_STEP).min(SUSPICION_THRESHOLD);
            if self.told_phi < SUSPICION_THRESHOLD && sample.phi >= next_phi {
                self.told_phi = sample.phi;
                self.tell(at_us, &sample.node, texts::of_suspicion(sample));
            }
        }
    }

    fn picture(&mut self) -> Picture {
        nodes::mark_deposed(&mut self.nodes);
        let index = self.way.as_ref().map(|(_, index)| *index);
        let mut picture = Picture::of_nodes(&self.nodes, index);
        for (row, node) in picture.rows.iter_mut().zip(&self.nodes) {
            let reported_us = node
                .status
                .as_ref()
                .map_or(0, |status| status.clock.cluster_us.unwrap_or(status.at_us));
            let newest = self
                .suspicions
                .iter()
                .rfind(|(_, sample)| sample.node == row.node);
            if let Some((_, sample)) = newest.filter(|(at_us, _)| {
                *at_us > reported_us && self.told_phi > 0.0 && self.nodes.iter().any(|node| node.frozen)
            }) {
                row.suspicion = Some(Suspicion {
                    peer: sample.peer.clone(),
                    phi: sample.phi,
                });
            }
        }
        picture.hops.clear();
        picture
    }

    fn tell(&mut self, at_us: i64, node: &str, telling: Telling) {
        if self.steps.len() >= MAX_STEPS {
            self.is_cut_short = true;
            return;
        }
        let mut picture = self.picture();
        let mut at_us = self.steps.last().map_or(at_us, |step| step.at_us.max(at_us));
        let mut who = Vec::new();
        if let Some((_, earlier)) = self.newest.take().filter(|(newest, _)| newest.is_like(&telling))
            && let Some(step) = self.steps.pop()
        {
            (at_us, picture.hops, who) = (step.at_us, step.picture.hops, earlier);
        }
        let name = telling.varying_name(node);
        if !who.contains(&name) {
            who.push(name);
        }
        if let Some(mut hop) = telling.hop.clone() {
            hop.is_lost = self.way.is_none() && texts::is_unreachable(&self.nodes, &hop.from, &hop.to);
            picture
                .hops
                .retain(|other| (&other.from, &other.to) != (&hop.from, &hop.to));
            picture.hops.push(hop);
        }
        self.steps.push(ReplayStep {
            at_us,
            sentence: telling.sentence(&who),
            explanation: telling.explanation.to_owned(),
            picture,
        });
        self.newest = Some((telling, who));
    }

    fn finish(mut self) -> Replay {
        self.steps.truncate(self.steps_of_subject);
        if let Some((way, index)) = &self.way {
            // A later leader's append can include the entry, and then names its own term.
            let appends = way.iter().filter(|event| event.kind == EventKind::Append);
            let term = appends.map(|event| event.term).min();
            for cell in self.steps.iter_mut().flat_map(|step| step.picture.cells_mut()) {
                cell.is_marked = (cell.index, Some(cell.term)) == (*index, term);
            }
        }
        if let Some(last) = self
            .steps
            .last()
            .filter(|_| self.is_cut_short && self.steps.len() == MAX_STEPS)
        {
            self.steps.push(ReplayStep {
                at_us: last.at_us,
                sentence: "The replay ends here, but more happened.".to_owned(),
                explanation: "The cluster was too busy for every event to get a step. Rewind shows the rest."
                    .to_owned(),
                picture: last.picture.clone(),
            });
        }
        let first_us = self.steps.first().map_or(0, |step| step.at_us);
        for step in &mut self.steps {
            step.at_us -= first_us;
        }
        Replay { steps: self.steps }
    }
}
