//! Tracks the position of each subscription (tail) of one connection. Turns a node's lines into events and commands,
//! without I/O.
//!
//! A topic can be deleted and recreated just before the node starts a subscription. To detect that, `ORIGIN` asks when
//! the topic was created, both before and after each `SUBSCRIBE`.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use tokio::time::Instant;
use wiber_protocol::{
    command::Command,
    line::{Ended, OriginLine, RecordDetails, Reply, SubscribeCommand, SubscribeStart},
};

use super::{TailEvent, TopicEnd};
use crate::{
    Restart, connection_error::ConnectionError, dialer::ClusterId, origin::Origin, witness::STALE_AFTER,
};

/// The state of one tail, which is the subscription to one topic.
pub(super) struct TailState {
    id: u64,
    next_offset: u64,
    origin: Origin,
    applied_index: u64,
    /// The sequence number of this subscription's current `SUBSCRIBE`, or 0 if none was sent on this connection.
    /// Answers to its earlier `SUBSCRIBE` commands are ignored.
    attempt: u64,
    phase: Phase,
    added_at: Instant,
    is_stale: bool,
    tell: Box<dyn Fn(TailEvent) + Send>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The subscription has not started yet. Any lines for the topic still belong to an earlier subscription.
    Starting,
    Live,
    /// Like `Starting`, but the subscriber has already received a `Disconnected` event.
    Lost,
}

impl TailState {
    pub(super) fn new(id: u64, end: &TopicEnd, now: Instant, tell: Box<dyn Fn(TailEvent) + Send>) -> Self {
        let mut origin = Origin::new(false);
        origin.detect_restart(Some(&end.cluster), Some(end.origin));
        Self {
            id,
            next_offset: end.next_offset,
            origin,
            applied_index: end.origin.applied_index,
            attempt: 0,
            phase: Phase::Starting,
            added_at: now,
            is_stale: false,
            tell,
        }
    }
}

/// A command whose answer has not arrived.
enum PendingCommand {
    Origin,
    Subscribed,
    /// The `ORIGIN` command that follows a `SUBSCRIBE`. Holds the topic's identity from before the subscription. If the
    /// answer differs, the topic was recreated.
    Confirmation(Box<Origin>),
}

#[derive(Default)]
pub(super) struct Positions {
    tails: BTreeMap<Arc<str>, Box<TailState>>,
    /// The connected node and its cluster.
    node: Option<(Arc<str>, Option<ClusterId>)>,
    /// The commands that await an answer, each with its topic and the sequence number of its `SUBSCRIBE`. `None` stands
    /// for an `UNSUB`.
    awaited: VecDeque<Option<(PendingCommand, Arc<str>, u64)>>,
    last_attempt: u64,
    /// Whether some `SUBSCRIBE` is postponed until [`Self::subscribe_rest`] runs. This happens when a topic was
    /// recreated, but the node lags and still has the old topic.
    pub has_postponed: bool,
    /// The commands to send.
    pub out: Vec<u8>,
    /// Whether `out` has a `SUBSCRIBE`. Nobody waits for an `UNSUB`.
    pub is_urgent: bool,
    /// Whether any tail may have been told that it is stale.
    has_stale: bool,
    /// The topic that was added last, even if its tail has ended.
    last_topic: Arc<str>,
}

impl Positions {
    pub(super) fn any_topic(&self) -> Arc<str> {
        self.tails.keys().next().unwrap_or(&self.last_topic).clone()
    }

    pub(super) fn add(&mut self, topic: &Arc<str>, followed: Box<TailState>) {
        self.end_tail(topic, None);
        self.last_topic = topic.clone();
        self.tails.insert(topic.clone(), followed);
        self.subscribe(topic);
    }

    pub(super) fn remove(&mut self, topic: &str, id: u64) {
        if self.tails.get(topic).is_some_and(|tail| tail.id == id) {
            self.end_tail(topic, None);
        }
    }

    pub(super) fn on_connected(&mut self, node: &str, cluster: Option<ClusterId>) {
        self.node = Some((node.into(), cluster));
        self.subscribe_rest();
    }

    /// Sends `Disconnected` to each subscription, once per outage. If `repeats` is true, sends it even to those that
    /// already got it.
    pub(super) fn on_disconnected(&mut self, reason: &Arc<str>, repeats: bool) {
        (self.node, self.awaited, self.out) = Default::default();
        for tail in self.tails.values_mut() {
            tail.attempt = 0;
            if std::mem::replace(&mut tail.phase, Phase::Lost) != Phase::Lost || repeats {
                (tail.tell)(TailEvent::Disconnected(reason.clone()));
            }
        }
    }

    /// Tells the subscriptions whether the connection `is_stale`. A new subscription was current when it was added.
    pub(super) fn tell_staleness(&mut self, is_stale: bool, now: Instant) {
        if !std::mem::replace(&mut self.has_stale, is_stale) && !is_stale {
            return;
        }
        for tail in self.tails.values_mut() {
            let is_stale = is_stale && now >= tail.added_at + STALE_AFTER;
            if std::mem::replace(&mut tail.is_stale, is_stale) != is_stale {
                (tail.tell)(TailEvent::Stale(is_stale));
            }
        }
    }

    pub(super) fn subscribe_rest(&mut self) {
        self.has_postponed = false;
        let rest = self.tails.iter().filter(|(_, tail)| tail.attempt == 0);
        for topic in rest.map(|(topic, _)| topic.clone()).collect::<Vec<_>>() {
            self.subscribe(&topic);
        }
    }

    fn subscribe(&mut self, topic: &Arc<str>) {
        let Some(tail) = self.tails.get_mut(topic).filter(|_| self.node.is_some()) else {
            return;
        };
        self.last_attempt += 1;
        tail.attempt = self.last_attempt;
        let subscribe = SubscribeCommand::new(topic, SubscribeStart::From(tail.next_offset));
        let mut lines = Vec::new();
        let commands = [
            Command::Origin { topic },
            Command::Subscribe(subscribe),
            Command::Origin { topic },
        ];
        if commands.iter().any(|command| command.write(&mut lines).is_err()) {
            return self.end_tail(topic, None);
        }
        self.out.append(&mut lines);
        self.is_urgent = true;
        let answers = [
            PendingCommand::Origin,
            PendingCommand::Subscribed,
            PendingCommand::Confirmation(tail.origin.clone().into()),
        ];
        self.awaited
            .extend(answers.map(|answer| Some((answer, topic.clone(), tail.attempt))));
    }

    fn end_tail(&mut self, pattern: &str, restart: Option<Restart>) {
        let Some(tail) = self.tails.remove(pattern) else {
            return;
        };
        if self.node.is_some() && (Command::Unsub { pattern }).write(&mut self.out).is_ok() {
            self.awaited.push_back(None);
        }
        (tail.tell)(TailEvent::Ended(restart));
    }

    /// Handles a line from the node. After an error, the caller must close the connection.
    pub(super) fn handle_line(&mut self, line: &str) -> Result<(), ConnectionError> {
        if line.starts_with("RECORD ") {
            return self.handle_record(RecordDetails::parse(line)?);
        }
        match Reply::parse(line) {
            Some(Reply::Lag { .. }) => {}
            Some(Reply::Ended {
                pattern,
                reason: Ended::OffsetOutOfRange { start, .. },
            }) => {
                if self.live_tail(pattern).is_some() {
                    self.skip_deleted(&pattern.into(), start);
                }
            }
            Some(Reply::Unavailable { .. } | Reply::NotLeader | Reply::Ended { .. }) => {
                return Err(ConnectionError::from_answer(line));
            }
            _ => {
                let awaited = self.awaited.pop_front();
                if let Some((awaited, topic, attempt)) =
                    awaited.ok_or_else(|| ConnectionError::from_answer(line))?
                {
                    self.handle_answer(awaited, &topic, attempt, line);
                }
            }
        }
        Ok(())
    }

    fn live_tail(&mut self, topic: &str) -> Option<&mut Box<TailState>> {
        self.tails.get_mut(topic).filter(|tail| tail.phase == Phase::Live)
    }

    fn handle_record(&mut self, record: RecordDetails) -> Result<(), ConnectionError> {
        let Some(tail) = self.live_tail(&record.topic) else {
            return Ok(());
        };
        if record.offset < tail.next_offset {
            return Err(ConnectionError::Unexpected(format!(
                "sent offset {} instead of {}",
                record.offset, tail.next_offset
            )));
        }
        tail.next_offset = record.offset + 1;
        tail.origin.update_from_record(&record);
        (tail.tell)(TailEvent::Record(Box::new(record)));
        Ok(())
    }

    fn handle_answer(&mut self, awaited: PendingCommand, topic: &Arc<str>, attempt: u64, line: &str) {
        let tail = self.tails.get_mut(topic).filter(|tail| tail.attempt == attempt);
        let (Some(tail), Some((node, cluster))) = (tail, &self.node) else {
            return;
        };
        match (awaited, OriginLine::parse(line), Reply::parse(line)) {
            (PendingCommand::Origin, Some(origin), _)
                if tail.origin.is_outdated(cluster.as_ref(), origin) =>
            {
                (tail.attempt, self.has_postponed) = (0, true);
            }
            (PendingCommand::Origin, Some(origin), _) => {
                match tail.origin.detect_restart(cluster.as_ref(), Some(origin)) {
                    Some((restart, _)) => self.end_tail(topic, Some(restart)),
                    None => tail.applied_index = origin.applied_index,
                }
            }
            (PendingCommand::Confirmation(before), Some(origin), _) if before.has_restarted(origin) => {
                self.end_tail(topic, Some(Restart::Topic));
            }
            (PendingCommand::Confirmation(_), Some(origin), _) => tail.origin.update_from_line(origin),
            (PendingCommand::Subscribed, _, Some(Reply::Subscribed { next_offset, .. }))
                if next_offset == Some(tail.next_offset) =>
            {
                tail.phase = Phase::Live;
                (tail.tell)(TailEvent::Connected {
                    node: node.clone(),
                    next_offset: tail.next_offset,
                    log_index: tail.applied_index,
                });
            }
            (PendingCommand::Subscribed, _, Some(Reply::OffsetOutOfRange { start, .. })) => {
                self.skip_deleted(topic, start);
            }
            _ => self.end_tail(topic, None),
        }
    }

    /// Subscribes again at `start`, because the records before it are deleted.
    fn skip_deleted(&mut self, topic: &Arc<str>, start: u64) {
        match self.tails.get_mut(topic) {
            Some(tail) if start > tail.next_offset => {
                (tail.next_offset, tail.phase) = (start, Phase::Starting);
                self.subscribe(topic);
            }
            _ => self.end_tail(topic, Some(Restart::Topic)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, sync_channel};

    use super::*;

    const ORIGIN_ANSWER: &str = "OK origin 10 20 0";

    /// Follows the topic `t`, which was created at entry 10, from offset 5.
    fn follow(positions: &mut Positions, id: u64) -> Receiver<TailEvent> {
        let (tell, told) = sync_channel(9);
        let end = TopicEnd {
            log_start_offset: 1,
            next_offset: 5,
            origin: OriginLine::parse(ORIGIN_ANSWER).unwrap(),
            cluster: "c".into(),
        };
        positions.add(
            &"t".into(),
            TailState::new(
                id,
                &end,
                Instant::now(),
                Box::new(move |event| tell.send(event).unwrap()),
            )
            .into(),
        );
        told
    }

    fn connected_positions() -> (Positions, Receiver<TailEvent>) {
        let mut positions = Positions::default();
        let told = follow(&mut positions, 1);
        positions.on_connected("n1", Some("c".into()));
        (positions, told)
    }

    fn answer_subscribe(positions: &mut Positions, origin: &str, subscribed: &str) {
        for line in [origin, subscribed, origin] {
            positions.handle_line(line).unwrap();
        }
    }

    fn connected_at(next_offset: u64) -> TailEvent {
        TailEvent::Connected {
            node: "n1".into(),
            next_offset,
            log_index: 20,
        }
    }

    #[test]
    fn the_lines_of_an_earlier_tail_do_not_reach_its_successor() {
        let (mut positions, _earlier) = connected_positions();
        let told = follow(&mut positions, 2);
        positions.remove("t", 1);
        answer_subscribe(&mut positions, ORIGIN_ANSWER, "OK subscribed t 5");
        positions.handle_line("ENDED t offset_out_of_range 1 0").unwrap();
        positions.handle_line("ERR not_subscribed t").unwrap();
        answer_subscribe(&mut positions, ORIGIN_ANSWER, "ERR offset_out_of_range 8 9");
        answer_subscribe(&mut positions, ORIGIN_ANSWER, "OK subscribed t 8");
        assert_eq!(told.try_iter().collect::<Vec<_>>(), [connected_at(8)]);
    }

    #[test]
    fn a_tail_waits_for_a_node_with_an_earlier_topic_and_ends_at_a_later_one() {
        let (mut positions, told) = connected_positions();
        answer_subscribe(&mut positions, "OK origin 3 9 0", "OK subscribed t 5");
        assert!(positions.has_postponed);
        positions.subscribe_rest();
        answer_subscribe(&mut positions, ORIGIN_ANSWER, "OK subscribed t 5");
        for reason in ["lost", "still lost"] {
            positions.on_disconnected(&reason.into(), false);
        }
        positions.on_connected("n2", Some("c".into()));
        answer_subscribe(&mut positions, "OK origin 30 40 0", "OK subscribed t 5");
        let expected = [
            connected_at(5),
            TailEvent::Disconnected("lost".into()),
            TailEvent::Ended(Some(Restart::Topic)),
        ];
        assert_eq!(told.try_iter().collect::<Vec<_>>(), expected);
    }
}
