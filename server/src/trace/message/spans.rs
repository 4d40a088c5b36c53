//! Turns the events of a message into its steps on one time axis.

use wiber_api::{
    message::{MessageHop, MessageSpan, MessageStep as Step},
    words::{count_with_noun, count_word},
};
use wiber_protocol::event::TraceEvent;

use super::{TracedMessage, facts::MessageFacts};
use crate::trace::exchange::TimeCorrections;

type Event<'a> = Option<&'a TraceEvent>;

pub(super) struct Spans<'a> {
    pub(super) subject: &'a TracedMessage,
    pub(super) facts: &'a MessageFacts<'a>,
    pub(super) shifts: &'a TimeCorrections<'a>,
}

impl Spans<'_> {
    pub(super) fn all(&self) -> Vec<MessageSpan> {
        [self.intake_spans(), self.replication_spans(), self.commit_spans()].concat()
    }

    pub(super) fn time(&self, event: Event<'_>) -> Option<i64> {
        let start_us = self.subject.received_us + self.shifts.correction_us(&self.subject.node);
        Some((self.shifts.corrected_time(event?) - start_us).max(0))
    }

    fn span(&self, step: Step, node: &str, [start, end]: [Event<'_>; 2], text: String) -> MessageSpan {
        let text = match (end, step) {
            (Some(_), _) => text,
            (None, Step::Replicated | Step::Flushed) => format!("{text}: not recorded"),
            (None, Step::Delivered) => "no delivery to a subscriber was recorded".to_owned(),
            (None, _) => "not recorded".to_owned(),
        };
        MessageSpan {
            step,
            node: node.to_owned(),
            start_us: self.time(start),
            end_us: self.time(end),
            usual_us: None,
            waited: true,
            text,
            hop: None,
        }
    }

    fn hop(&self, send: Event<'_>, receive: Event<'_>) -> Option<MessageHop> {
        let hop = MessageHop {
            from: send?.node.clone(),
            to: receive?.node.clone(),
            sent_us: self.time(send)?,
            arrived_us: self.time(receive)?,
        };
        (hop.from != hop.to && hop.sent_us <= hop.arrived_us).then_some(hop)
    }

    fn leaders_append(&self) -> Event<'_> {
        self.facts.replica(self.facts.leader?)?.append
    }

    /// Returns the steps from the publisher to the leader's log.
    fn intake_spans(&self) -> Vec<MessageSpan> {
        let (node, leader) = (self.subject.node.as_str(), self.facts.leader.unwrap_or_default());
        let mut spans = vec![MessageSpan {
            end_us: Some(0),
            text: format!("{node} takes it from the publisher"),
            ..self.span(Step::Received, node, [None, None], String::new())
        }];
        let (sent, arrived) = self
            .facts
            .forward
            .map_or((None, None), |rpc| (rpc.sent, rpc.received));
        if self.facts.leader.is_some() && leader != node {
            spans.push(MessageSpan {
                start_us: Some(0),
                hop: self.hop(sent, arrived),
                ..self.span(
                    Step::Forwarded,
                    leader,
                    [None, arrived],
                    format!("to the leader, {leader}"),
                )
            });
        }
        let append = self.leaders_append();
        let text = match append.and_then(|event| event.records) {
            Some(records @ 2..) => format!(
                "to {leader}’s log, with {}",
                count_with_noun(u64::from(records) - 1, "other", "others")
            ),
            _ => format!("to {leader}’s log"),
        };
        let start_us = spans.last().and_then(|before| before.end_us);
        spans.push(MessageSpan {
            start_us,
            ..self.span(Step::Appended, leader, [None, append], text)
        });
        spans
    }

    /// Returns the spans for replicating and flushing the message, which happen on all nodes in parallel.
    fn replication_spans(&self) -> Vec<MessageSpan> {
        let decisive = self
            .facts
            .majority_completing_replica()
            .map(|replica| replica.node);
        let (mut replicated, mut flushed) = (Vec::new(), Vec::new());
        for replica in &self.facts.replicas {
            let (node, waited) = (replica.node, decisive == Some(replica.node));
            if self.facts.leader != Some(node) {
                replicated.push(MessageSpan {
                    waited,
                    hop: replica.rpc.and_then(|rpc| self.hop(rpc.sent, rpc.received)),
                    ..self.span(
                        Step::Replicated,
                        node,
                        [self.leaders_append(), replica.append],
                        format!("to {node}"),
                    )
                });
            }
            flushed.push(MessageSpan {
                waited,
                hop: replica.rpc.and_then(|rpc| self.hop(rpc.answered, rpc.returned)),
                ..self.span(
                    Step::Flushed,
                    node,
                    [replica.append, replica.flush],
                    format!("{node}’s disk"),
                )
            });
        }
        for spans in [&mut replicated, &mut flushed] {
            spans.sort_by_key(|span| span.end_us.unwrap_or(i64::MAX));
        }
        [replicated, flushed].concat()
    }

    /// Returns the commit and the steps that follow from it.
    fn commit_spans(&self) -> Vec<MessageSpan> {
        let MessageFacts {
            commit,
            acknowledgement,
            forward,
            ref deliveries,
            ..
        } = *self.facts;
        let (node, leader) = (&self.subject.node, commit.map_or("", |commit| &commit.node));
        let text = match self.facts.voters() {
            1 => format!("{leader} is the only voter"),
            voters => format!(
                "{leader} knows that {} of {} disks have it",
                count_word(voters / 2 + 1),
                count_word(voters)
            ),
        };
        let flush = self
            .facts
            .majority_completing_replica()
            .and_then(|replica| replica.flush);
        let mut spans = vec![
            self.span(Step::Committed, leader, [flush, commit], text),
            MessageSpan {
                hop: forward.and_then(|rpc| self.hop(rpc.answered, rpc.returned)),
                ..self.span(
                    Step::Acknowledged,
                    node,
                    [commit, acknowledgement],
                    format!("{node} tells the publisher OK"),
                )
            },
        ];
        for (place, event) in deliveries.iter().enumerate() {
            let reader = if event.record_lamports.is_some() {
                "a consumer group"
            } else {
                "a subscriber"
            };
            let learnt = self.facts.replica(&event.node).and_then(|replica| replica.commit);
            spans.push(MessageSpan {
                waited: place == 0,
                hop: self.hop(commit, learnt),
                ..self.span(
                    Step::Delivered,
                    &event.node,
                    [commit, Some(event)],
                    format!("{} sends it to {reader}", event.node),
                )
            });
        }
        if deliveries.is_empty() {
            spans.push(self.span(Step::Delivered, "", [None, None], String::new()));
        }
        spans
    }
}
