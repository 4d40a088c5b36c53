//! Applies the requests of the topic clients to the model, and computes the answers that their clients must get. A
//! request is one record, or the records of an atomic batch.

use std::{collections::BTreeMap, sync::Arc};

use wiber_protocol::{
    ids::LogId,
    record::{Delay, Extras, Record},
    settings::TopicSettings,
    topic_op::{Discard, TopicAction},
};

use super::Topic;
use crate::{
    count::Count,
    world::{
        World,
        oracle::{Inner, Oracle},
    },
};

#[derive(Default)]
pub(in crate::world::oracle) struct Requests {
    /// The requests that clients have sent, keyed by the id of their first record.
    asked: BTreeMap<String, Request>,
    /// Answers that the oracle has not confirmed yet: the node, the id of the request, and the lines.
    unproven: Vec<(String, String, Vec<String>)>,
}

struct Request {
    records: Vec<Record>,
    asked_us: u64,
    /// The expected answers, one for each copy of the request in the log. An answer has one line for each record.
    answers: Vec<Vec<String>>,
}

impl Oracle {
    /// Notes that a client is about to send a request for the first time.
    pub fn register_request(&self, world: &World, records: &[Record]) {
        let asked = &mut self.0.lock().requests.asked;
        // Also register each delayed record under its own id. When the delay ends, the leader appends a copy of the
        // record, and the oracle looks up that copy by its id.
        let delayed = records[1..]
            .chunks(1)
            .filter(|part| part[0].extras().delay.is_some());
        for records in delayed.chain([records]) {
            let request = Request {
                records: records.to_vec(),
                asked_us: world.now_us(),
                answers: Vec::new(),
            };
            asked.insert(records[0].id.clone(), request);
        }
    }

    /// Records the answer of the node `who` to a request. The answer is checked when the oracle next reads the nodes'
    /// logs.
    pub fn record_answer(&self, who: &str, id: &str, lines: Vec<String>) {
        self.0
            .lock()
            .requests
            .unproven
            .push((who.to_owned(), id.to_owned(), lines));
    }

    /// Returns the offset of a key's value, or 0 if the key has none.
    pub fn value_offset(&self, topic: &str, key: &str) -> u64 {
        self.0.lock().log.model.current(topic).value_offset(key)
    }
}

impl Requests {
    pub(in crate::world::oracle) fn contains(&self, id: &str) -> bool {
        self.asked.contains_key(id)
    }

    /// Checks the nodes' answers against the log. Call it only when the oracle has seen every log entry that any node
    /// has applied.
    pub(in crate::world::oracle) fn check_answers(&mut self, world: &World) {
        for (who, id, lines) in self.unproven.drain(..) {
            world.count(Count::AnswerAsModel);
            if lines[0].starts_with("ERR id_expired") {
                world.count(Count::IdExpired);
            }
            let expected = &self.asked[&id].answers;
            if !expected.contains(&lines) {
                world.fail(format!(
                    "{who} answered {id} with {lines:?}, but the log gives {expected:?}"
                ));
            }
        }
    }
}

impl Inner {
    /// Applies a committed request.
    pub(in crate::world::oracle) fn apply_request(&mut self, world: &World, at: LogId, records: &[Record]) {
        let first = &records[0];
        if first.extras().releases.is_some() {
            return self.apply_delayed_copy(world, at, first);
        }
        let sent = &self.requests.asked[&first.id].records;
        if !sent.iter().map(content).eq(records.iter().map(content)) {
            return world.fail(format!("a client sent {sent:?}, but the log has {records:?}"));
        }
        let answer = match &first.extras().topic_op {
            Some(op) => vec![self.change(world, at.index, first, op)],
            None => self.publish(world, at, records),
        };
        let request = self.requests.asked.entry(first.id.clone());
        request.and_modify(|request| request.answers.push(answer));
    }

    fn publish(&mut self, world: &World, at: LogId, records: &[Record]) -> Vec<String> {
        let (mut refusals, mut earlier) = (Vec::new(), Vec::new());
        for record in records {
            let refusal = self.duplicate_answer(record).or_else(|| {
                let topic = self.log.model.current(&record.topic);
                topic.unmet_expectation(world, record).or_else(|| {
                    earlier.push(record);
                    let of_topic = earlier
                        .iter()
                        .copied()
                        .filter(|other| other.topic == record.topic);
                    (!topic.has_room(&of_topic.collect::<Vec<_>>())).then(|| {
                        world.count(Count::TopicFull);
                        format!("ERR topic_full {}", record.topic)
                    })
                })
            });
            refusals.push(refusal);
        }
        let is_refused = refusals.iter().any(Option::is_some);
        if records.len() > 1 {
            world.count(if is_refused {
                Count::BatchRefused
            } else {
                Count::BatchStored
            });
        }
        let answer = |(record, refusal): (&Record, Option<String>)| match refusal {
            Some(refusal) => refusal,
            None if is_refused => format!("ERR batch_refused {}", record.id),
            None => self.accept(at, record),
        };
        records.iter().zip(refusals).map(answer).collect()
    }

    /// Returns the topic's key in the dedup window: its name and its generation. A topic that is deleted and created
    /// again gets a new key, because it does not remember the old topic's ids.
    fn dedup_scope(&self, topic: &str) -> String {
        format!("{topic} {}", self.log.model.current(topic).generation)
    }

    fn duplicate_answer(&self, Record { topic, id, .. }: &Record) -> Option<String> {
        let scope = self.dedup_scope(topic);
        let is_waiting = self.log.model.current(topic).delayed.contains_key(id);
        if self.window.result(&scope, &format!("cancelled {id}")).is_some() {
            return Some(format!("ERR id_conflict {id}"));
        }
        match is_waiting.then_some(0).or_else(|| self.window.result(&scope, id)) {
            Some(0) => Some(format!("OK delayed {id}")),
            Some(offset) => Some(format!("OK duplicate {id} {offset}")),
            None => self
                .window
                .is_too_old(&scope, id)
                .then(|| format!("ERR id_expired {id}")),
        }
    }

    fn accept(&mut self, at: LogId, record: &Record) -> String {
        let (id, scope, clock_ms) = (&record.id, self.dedup_scope(&record.topic), self.window.clock_ms);
        let topic = self.log.model.edit(&record.topic, at.index);
        topic.exists = true;
        if record.topic.starts_with("dm:") {
            topic.settings.get_or_insert_default();
        }
        if record.extras().delay.is_some() {
            topic
                .delayed
                .insert(id.clone(), Arc::new((record.clone(), clock_ms)));
            self.window.remember(&scope, id, 0);
            return format!("OK delayed {id}");
        }
        let offset = topic.high_watermark + 1;
        self.window.remember(&scope, id, offset);
        self.log.store(at, clock_ms, record.clone());
        format!("OK published {id} {offset} {}", self.log.last_lamport_time())
    }

    /// Applies the copy of a delayed record that the leader appends when the delay ends. The copy has no effect if the
    /// record was cancelled or another copy was already applied.
    fn apply_delayed_copy(&mut self, world: &World, at: LogId, copy: &Record) {
        let Some(waiting) = self
            .log
            .model
            .edit(&copy.topic, at.index)
            .delayed
            .remove(&copy.id)
        else {
            return;
        };
        let (original, accepted_ms) = &*waiting;
        let delay = original.extras().delay;
        let extras = Extras {
            delay,
            releases: None,
            with_next: original.extras().with_next,
            ..copy.extras().clone()
        };
        if copy.extras().with_next || (&copy.body, &extras) != (&original.body, original.extras()) {
            world.fail(format!(
                "the delayed record {original:?} is delivered as {copy:?}"
            ));
        }
        let true_ms = (world.now_us() - self.requests.asked[&copy.id].asked_us) / 1_000;
        let (count, is_due) = match delay {
            // Allow a small margin, because the leader's clock may run slightly fast and counts whole milliseconds.
            Some(Delay::ForMs(ms)) => (
                Count::DeliveredAfterDelay,
                self.window.clock_ms >= accepted_ms + ms && true_ms + 2 >= ms,
            ),
            Some(Delay::UntilUs(us)) => (Count::DeliveredAtTime, copy.corrected_us >= us),
            None => unreachable!("only delayed records wait"),
        };
        world.count(count);
        if !is_due {
            world.fail(format!(
                "{} has the delay {delay:?}, but is delivered after {true_ms} ms",
                copy.id
            ));
        }
        self.log.store(at, self.window.clock_ms, copy.clone());
    }

    fn change(&mut self, world: &World, index: u64, record: &Record, op: &TopicAction) -> String {
        let (name, id) = (&*record.topic, &record.id);
        let scope = format!("{name} changes");
        let removed = match self.window.result(&scope, id) {
            Some(removed) => removed,
            None if self.window.is_too_old(&scope, id) => return format!("ERR id_expired {id}"),
            None => {
                let size = |topic: &Topic| (topic.live.len() + topic.delayed.len()) as u64;
                let before = size(self.log.model.current(name));
                match self.try_change(index, name, op) {
                    Ok(count) => world.count(count),
                    Err(refusal) => return refusal,
                }
                let removed = before - size(self.log.model.current(name));
                self.window.remember(&scope, id, removed);
                removed
            }
        };
        match op {
            TopicAction::Create { .. } => format!("OK topic_created {name}"),
            TopicAction::Set(_) => format!("OK topic_set {name} {removed}"),
            TopicAction::Purge { .. } => format!("OK topic_purged {name} {removed}"),
            TopicAction::Delete => format!("OK topic_deleted {name} {removed}"),
            TopicAction::Cancel { id } => format!("OK cancelled {id}"),
        }
    }

    fn try_change(&mut self, index: u64, name: &str, op: &TopicAction) -> Result<Count, String> {
        let newest = self.log.record(name, self.log.high_watermark(name));
        let is_busy = newest.is_some_and(|record| record.log_index == index);
        let topic = self.log.model.edit(name, index);
        match op {
            TopicAction::Create { settings, .. }
                if topic.exists && topic.settings.as_ref() != Some(settings) =>
            {
                Err(format!("ERR topic_exists {name}"))
            }
            TopicAction::Set(_) | TopicAction::Purge { .. } if !topic.exists => {
                Err(format!("ERR no_topic {name}"))
            }
            TopicAction::Purge { .. } | TopicAction::Delete if topic.bounds().deny_delete => {
                Err(format!("ERR delete_denied {name}"))
            }
            TopicAction::Create { settings, from_one } => {
                let restarts = *from_one && !topic.exists && topic.generation > 0;
                if restarts && is_busy {
                    return Err("ERR unavailable".to_owned());
                }
                (topic.exists, topic.settings) = (true, Some(settings.clone()));
                if !restarts {
                    return Ok(Count::TopicCreated);
                }
                (topic.trimmed, topic.high_watermark) = (0, 0);
                self.log.restart_topic_offsets(name);
                self.book.restart_topic(name);
                Ok(Count::TopicRestarted)
            }
            TopicAction::Set(changes) => {
                topic.settings = Some(topic.bounds().with(changes));
                topic.enforce_bounds();
                Ok(Count::TopicSet)
            }
            TopicAction::Purge { before, key } => {
                let before = before.unwrap_or(u64::MAX);
                match key {
                    Some(key) => topic.purge_key(key, before),
                    None => topic.trim(before.saturating_sub(1)),
                }
                Ok(Count::TopicPurged)
            }
            TopicAction::Delete => {
                *topic = Topic {
                    generation: topic.generation + u64::from(topic.exists),
                    trimmed: topic.high_watermark,
                    high_watermark: topic.high_watermark,
                    ..Topic::default()
                };
                self.book.delete_topic(name);
                Ok(Count::TopicDeleted)
            }
            TopicAction::Cancel { id } => match topic.delayed.remove(id) {
                Some(_) => {
                    self.window
                        .remember(&self.dedup_scope(name), &format!("cancelled {id}"), 0);
                    Ok(Count::Cancelled)
                }
                None => Err(format!("ERR not_delayed {id}")),
            },
        }
    }
}

impl Topic {
    fn unmet_expectation(&self, world: &World, record: &Record) -> Option<String> {
        if record.expect.is_some_and(|expect| expect != self.high_watermark) {
            return Some(format!("ERR offset_mismatch {}", self.high_watermark));
        }
        let (expected, value) = (
            record.extras().expect_key?,
            self.value_offset(record.extras().key.as_ref()?),
        );
        world.count(if expected == value {
            Count::KeyAsExpected
        } else {
            Count::KeyMismatch
        });
        (expected != value).then(|| format!("ERR key_mismatch {value}"))
    }

    /// Returns whether the last of `records` fits into the topic after the others. Ignores `keep_per_key`, because the
    /// simulation never sets it on a topic that refuses new records when full.
    fn has_room(&self, records: &[&Record]) -> bool {
        let TopicSettings {
            max_bytes,
            max_records,
            discard,
            ..
        } = self.bounds();
        let mut sizes = records.iter().map(|record| record.body.len() as u64);
        match discard {
            Discard::Old => max_bytes.is_none() || sizes.next_back() <= max_bytes,
            Discard::New => {
                max_records.is_none_or(|max| (self.live.len() + records.len()) as u64 <= max)
                    && max_bytes.is_none_or(|max| self.bytes() + sizes.sum::<u64>() <= max)
            }
        }
    }
}

/// Returns the fields of `record` that the client sets, as opposed to those that the cluster assigns.
fn content(record: &Record) -> impl PartialEq {
    (
        &record.topic,
        &record.id,
        record.expect,
        record.extras(),
        &record.body,
    )
}
