//! A simulated client that sends several records at once. It retries until it knows the result of every record that has
//! an id.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use wiber_protocol::line::Reply;

use super::{Clients, TIMEOUT, TOPICS, Wire};
use crate::{
    count::Count,
    dice::Dice,
    say,
    world::oracle::{AckedPosition, Headers, IdSource, Publish},
};

/// Maximum number of records that the client sends at once.
const MAX_BURST_RECORDS: u64 = 8;
/// For a few publishes, the client waits only this long for an answer, and then retries at a random node.
const IMPATIENT_TIMEOUT: Duration = Duration::from_millis(150);

pub(super) struct Publisher {
    clients: Clients,
    name: String,
    dice: Dice,
    wire: Option<Wire>,
    made: u64,
    /// The index of the node that receives the client's new records. If `None`, the client picks random nodes.
    home: Option<usize>,
}

/// A record that the client publishes and whose final result is not known yet.
struct Pending {
    key: String,
    publish: Publish,
    /// Whether the client gave the record an id. Without an id, the client does not retry, because a node could store
    /// the record twice.
    has_id: bool,
    verb: Verb,
}

/// The command that publishes a record. A retry uses the same command.
#[derive(Clone)]
enum Verb {
    Pub,
    /// `PUBLISH` with a header. If `expect` is set, the node must store the record only if the topic's last offset
    /// equals `expect`.
    Publish {
        expect: Option<u64>,
    },
}

enum PublishResult {
    Acknowledged {
        told: AckedPosition,
        first_time: bool,
    },
    /// This attempt stored nothing, and the client does not retry.
    Refused,
    /// The publish is not settled: this attempt stored nothing, or its result is unknown. The client retries if the
    /// record has an id.
    Open,
}

impl Pending {
    /// Sends the command that publishes the record, with `body` as the message body.
    async fn send(&self, body: &[u8], wire: &mut Wire) -> Option<()> {
        let topic = &self.publish.topic;
        let id = if self.has_id {
            format!(" --id {}", self.key)
        } else {
            String::new()
        };
        match self.verb {
            Verb::Pub => {
                let text = String::from_utf8_lossy(body);
                wire.send(&format!("PUB {topic}{id} {text}")).await
            }
            Verb::Publish { expect } => {
                let expect = expect.map_or_else(String::new, |expect| format!(" --expect {expect}"));
                let line = format!(
                    "PUBLISH {topic} {}{id} --header of={}%20%25{expect}",
                    body.len(),
                    self.key
                );
                wire.send_body(&line, body).await
            }
        }
    }

    fn expects_other_than(&self, end: u64) -> bool {
        matches!(self.verb, Verb::Publish { expect: Some(expect) } if expect != end)
    }
}

impl Clients {
    pub(super) fn publisher(&self, number: u64) -> Publisher {
        Publisher {
            clients: self.clone(),
            name: format!("pub{number}"),
            dice: self.dice("publisher", number),
            wire: None,
            made: 0,
            home: None,
        }
    }
}

impl Publisher {
    pub(super) async fn run(mut self) {
        while !self.clients.is_winding_down() {
            tokio::time::sleep(self.dice.duration_between(5, 200)).await;
            let burst = self.burst();
            self.publish(burst).await;
        }
        self.clients.busy.fetch_sub(1, Relaxed);
    }

    pub(super) async fn publish_through(mut self, host: usize) {
        self.home = Some(host);
        let burst = self.burst();
        self.publish(burst).await;
    }

    /// Sends several records to the node `host`, without retries. Returns whether every record got an answer.
    pub(super) async fn publish_once(mut self, host: usize) -> bool {
        self.home = Some(host);
        let burst = self.burst();
        let results = self.send_burst_once(&burst).await;
        let all = results.len() == burst.len();
        for (pending, result) in burst.into_iter().zip(results) {
            if let PublishResult::Acknowledged { told, .. } = result {
                self.report_acknowledgement(pending, told).await;
            }
        }
        all
    }

    fn burst(&mut self) -> Vec<Pending> {
        let topic = self.dice.pick(&TOPICS);
        let has_id = !self.dice.permille(100);
        (0..self.dice.between(1, MAX_BURST_RECORDS + 1))
            .map(|_| {
                self.made += 1;
                let id = self.clients.cluster.world.oracle().make_id(&self.name, self.made);
                let key = if has_id { id } else { format!("x{id}") };
                let verb = self.pick_verb(topic);
                let headers = match verb {
                    Verb::Pub => Headers::NONE,
                    Verb::Publish { .. } => Headers::These(vec![("of".to_owned(), format!("{key} %"))]),
                };
                let publish = Publish {
                    topic: topic.to_owned(),
                    body: random_body(&self.dice, &key, !matches!(verb, Verb::Pub)),
                    headers,
                    ids: IdSource::FirstWord,
                };
                let world = &self.clients.cluster.world;
                world.oracle().register_publish(world, publish.clone());
                Pending {
                    key,
                    publish,
                    has_id,
                    verb,
                }
            })
            .collect()
    }

    fn pick_verb(&self, topic: &str) -> Verb {
        if self.dice.permille(600) {
            return Verb::Pub;
        }
        // The expected offset is only a guess, so the node often rejects the record.
        let expect = self.dice.permille(300).then(|| {
            let known = self.clients.cluster.world.oracle().high_watermark(topic);
            known + self.dice.between(0, 2)
        });
        Verb::Publish { expect }
    }

    /// Sends the records, and retries until the result of each is known. Records without an id are sent only once.
    async fn publish(&mut self, mut burst: Vec<Pending>) {
        let mut is_first = true;
        while !burst.is_empty() {
            let keys: Vec<String> = burst.iter().map(|pending| pending.key.clone()).collect();
            let results = self.send_burst_once(&burst).await;
            self.clients.cluster.run_oracle_checks();
            let all_new = results.len() == burst.len()
                && results
                    .iter()
                    .all(|result| matches!(result, PublishResult::Acknowledged { first_time: true, .. }));
            let mut results = results.into_iter();
            let mut left = Vec::new();
            for pending in burst {
                match results.next().unwrap_or(PublishResult::Open) {
                    PublishResult::Acknowledged { told, .. } => {
                        self.report_acknowledgement(pending, told).await;
                    }
                    PublishResult::Open if pending.has_id => left.push(pending),
                    PublishResult::Open | PublishResult::Refused => {}
                }
            }
            if is_first && all_new {
                self.clients
                    .cluster
                    .world
                    .oracle()
                    .check_publish_order(&self.clients.cluster.world, &keys);
            }
            burst = left;
            if !burst.is_empty() {
                self.clients.cluster.world.count(Count::ClientRetry);
                self.wire = None;
                tokio::time::sleep(self.dice.duration_between(5, 150)).await;
            }
            is_first = false;
        }
    }

    /// Sends all records on one connection, and returns their results in the same order. If the connection breaks or an
    /// answer times out, returns only the results received so far.
    async fn send_burst_once(&mut self, burst: &[Pending]) -> Vec<PublishResult> {
        if self.wire.is_none() || self.dice.permille(100) {
            self.wire = match self.home {
                Some(host) => self.clients.connect_to(host),
                None => self.clients.connect(&self.dice),
            };
        }
        let Some(mut wire) = self.wire.take() else {
            return Vec::new();
        };
        for pending in burst {
            if pending.send(&pending.publish.body, &mut wire).await.is_none() {
                return Vec::new();
            }
        }
        let is_in_hurry = self.home.is_none() && self.dice.permille(50);
        let patience = if is_in_hurry { IMPATIENT_TIMEOUT } else { TIMEOUT };
        let mut results = Vec::new();
        for pending in burst {
            let Some(line) = wire.read_line(patience).await else {
                self.clients.cluster.world.count(Count::ClientGone);
                return results;
            };
            say!(
                self.clients.cluster.world,
                self.name,
                "{} {}: {line}",
                wire.node,
                pending.key
            );
            results.push(self.result_of(pending, &line, &wire.node));
        }
        self.wire = Some(wire);
        results
    }

    fn ids_may_expire(&self) -> bool {
        self.clients.cluster.world.oracle().ids_may_expire()
    }

    fn result_of(&self, pending: &Pending, line: &str, node: &str) -> PublishResult {
        let acknowledged = |told, first_time| {
            self.clients.count_operation();
            PublishResult::Acknowledged { told, first_time }
        };
        match Reply::parse(line) {
            Some(Reply::Published {
                id,
                offset,
                logical_time,
            }) if !pending.has_id || id == pending.key => {
                acknowledged(AckedPosition { offset, logical_time }, true)
            }
            Some(Reply::Redirected { id }) if !pending.has_id || id == pending.key => {
                acknowledged(AckedPosition::default(), true)
            }
            Some(Reply::Duplicate { id, offset }) if id == pending.key => {
                self.clients.cluster.world.count(Count::Duplicate);
                let told = AckedPosition {
                    offset,
                    logical_time: None,
                };
                acknowledged(told, false)
            }
            // The id has expired, so the result is unknown: an earlier attempt might have stored the record.
            Some(Reply::IdExpired { id }) if id == pending.key && self.ids_may_expire() => {
                let world = &self.clients.cluster.world;
                world
                    .oracle()
                    .record_expired_id(world, &pending.publish.topic, id, &self.name);
                self.clients.count_operation();
                PublishResult::Refused
            }
            Some(Reply::OffsetMismatch { end }) if pending.expects_other_than(end) => {
                self.clients.cluster.world.count(Count::OffsetMismatch);
                self.clients.count_operation();
                PublishResult::Refused
            }
            Some(
                Reply::NotLeader
                | Reply::TimeoutWaitingCommit
                | Reply::Redirect { .. }
                | Reply::Unavailable { .. },
            ) => PublishResult::Open,
            _ => {
                let key = &pending.key;
                self.clients
                    .cluster
                    .world
                    .fail(format!("{node} answered the publish {key} with: {line}"));
                PublishResult::Open
            }
        }
    }

    async fn report_acknowledgement(&mut self, pending: Pending, told: AckedPosition) {
        let world = &self.clients.cluster.world;
        world
            .oracle()
            .check_acknowledgement(world, &pending.key, told, &self.name);
        if pending.has_id && self.dice.permille(40) {
            self.republish_acknowledged(&pending).await;
        }
    }

    /// Publishes again with the id of an acknowledged record. The node must report a duplicate if the content is the
    /// same, and a conflict if it differs. If the id has expired, `id_expired` is also a valid answer.
    async fn republish_acknowledged(&mut self, pending: &Pending) {
        let is_conflict = self.dice.permille(500);
        let Some(mut wire) = self.clients.connect(&self.dice) else {
            return;
        };
        let key = &pending.key;
        let body = if is_conflict {
            format!("{key} other").into_bytes()
        } else {
            pending.publish.body.clone()
        };
        if pending.send(&body, &mut wire).await.is_none() {
            return;
        }
        let Some(line) = wire.read_line(TIMEOUT).await else {
            return;
        };
        let world = &self.clients.cluster.world;
        say!(world, self.name, "{} {key} again: {line}", wire.node);
        match (Reply::parse(&line), is_conflict) {
            (Some(Reply::Duplicate { .. }), false) => world.count(Count::Duplicate),
            (Some(Reply::IdConflict { .. }), true) => world.count(Count::Conflict),
            (Some(Reply::IdExpired { id }), _) if id == key && self.ids_may_expire() => {
                world
                    .oracle()
                    .record_expired_id(world, &pending.publish.topic, id, &self.name);
            }
            (
                Some(
                    Reply::NotLeader
                    | Reply::TimeoutWaitingCommit
                    | Reply::Redirect { .. }
                    | Reply::Unavailable { .. },
                ),
                _,
            ) => {
                return;
            }
            _ => world.fail(format!(
                "{} answered the repeated publish {key} with: {line}",
                wire.node
            )),
        }
        self.clients.count_operation();
    }
}

/// Returns a random message body that begins with `key`. If `is_any` is true, the body can contain any bytes, including
/// line ends.
pub(super) fn random_body(dice: &Dice, key: &str, is_any: bool) -> Vec<u8> {
    let longest = dice.pick(&[10, 100, 100, 2_000]);
    let mut body = format!("{key} ").into_bytes();
    if is_any && dice.permille(400) {
        let words: [&[u8]; 8] = [
            b"m",
            b"\n",
            b"\r\n",
            b"\\n",
            b" ",
            b"\0",
            "é".as_bytes(),
            b"\xff\xfe",
        ];
        body.extend((0..=dice.index(longest)).flat_map(|_| dice.pick(&words)));
    } else {
        body.resize(body.len() + dice.index(longest) + 1, b'm');
    }
    body
}
