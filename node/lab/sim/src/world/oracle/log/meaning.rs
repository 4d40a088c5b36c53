//! Computes which records a committed entry adds to the log. The oracle works this out itself, so that it can check the
//! nodes.

use wiber_protocol::{
    codec::DecodeError,
    entry::Entry,
    ids::LogId,
    record::{Batch, Record},
    rpc::PublishOutcome,
    upkeep::{OLDEST_SERVED_FORMAT, Upkeep},
};
use wiber_state::Change;
use wiber_storage::StoredEntry;

use super::super::{IdSource, Inner, KnownPublish, groups::queues::queue_of, key_of, steps, tasks};
use crate::{count::Count, world::World};

impl Inner {
    pub(super) fn add_committed_entry(&mut self, world: &World, who: &str, stored: &StoredEntry, crc: u32) {
        world.count(Count::LogEntry);
        while stored.index > self.log.len() {
            let len = self.log.len();
            let Some(missed) = self.log.find_missed_entry(len, stored.term) else {
                return world.fail(format!(
                    "{who} has committed entry {}, but no node has committed entry {len}",
                    stored.index
                ));
            };
            let crc = self.log.check_same_entry(world, who, &missed);
            self.add_committed_entry(world, who, &missed, crc);
        }
        if let Some(known) = usize::try_from(stored.index)
            .ok()
            .and_then(|at| self.log.entries.get(at))
        {
            if *known != (stored.term, crc) {
                world.fail(format!(
                    "{who} has committed another entry {} (term {}) than a node before (term {})",
                    stored.index, stored.term, known.0
                ));
            }
            return;
        }
        self.log.entries.push((stored.term, crc));
        self.log.sent.remove(&stored.index);
        self.log.bytes.push(stored.bytes.len() as u64);
        if let Err(error) = self.apply(world, who, stored) {
            world.fail(format!(
                "{who} has committed entry {}, which cannot be decoded: {error}",
                stored.index
            ));
        }
    }

    fn apply(&mut self, world: &World, who: &str, stored: &StoredEntry) -> Result<(), DecodeError> {
        let entry = Entry::decode(stored.bytes.clone())?;
        let mut change = Change::decode(&entry)?;
        let is_content = !matches!(
            change,
            Change::Nothing | Change::Membership(_) | Change::Upkeep(Upkeep::Format(..))
        );
        if is_content && self.reference.log_format() < OLDEST_SERVED_FORMAT {
            world.fail(format!(
                "entry {} comes before the switch of the log format",
                stored.index
            ));
        }
        let mut applied = self
            .reference
            .apply(entry.log_id, stored.bytes.len() as u64, &change);
        if let Err(violation) = super::check(&self.reference) {
            world.fail(format!("after entry {}, {violation}", stored.index));
        }
        if let Change::Records(batch) = &mut change {
            self.revocations
                .check_and_filter_batch(world, stored.index, batch, &mut applied.outcomes);
        }
        self.book
            .follow_queues(world, &change, &applied.outcomes, &self.reference);
        if world.settings().tasks.is_some() {
            self.tasks
                .follow(world, &change, &applied.outcomes, &self.reference);
        }
        if world.settings().steps.is_some() {
            self.steps
                .follow(world, &change, &applied.outcomes, &self.reference);
        }
        self.rooms.begin_entry(std::mem::take(&mut applied.rooms));
        match change {
            Change::Records(batch) => self.apply_batch(world, entry.log_id, &batch, &applied.outcomes),
            Change::Upkeep(step) => match step {
                Upkeep::Policy(policy) => self.check_retention_policy(world, who, policy),
                Upkeep::Expire { last_index } => {
                    self.apply_retention_cut(world, who, stored.index, last_index);
                }
                // This entry comes from log cleaning, which only copies old records forward. Clients must see no
                // change, so update the statistics but not the model of the topics.
                Upkeep::Chunk(chunk) => {
                    let is_new = Some(chunk.first_index) > self.log.copied;
                    world.count(if is_new {
                        Count::Chunk
                    } else {
                        Count::ChunkCopiedAgain
                    });
                    self.log.copied = self.log.copied.max(Some(chunk.last_index));
                }
                Upkeep::Limits(_)
                | Upkeep::Format(..)
                | Upkeep::Compact(_)
                | Upkeep::Seal
                | Upkeep::CancelErase
                | Upkeep::FreeDone
                | Upkeep::ForgetDeleted
                | Upkeep::DeleteOrphans(_)
                | Upkeep::MaxEndedJobs(_)
                | Upkeep::Gap(_) => {}
                Upkeep::Split(_) => world.count(Count::SpansSplit),
                Upkeep::Erase => world.count(Count::Erase),
                Upkeep::Cut { last_index } => {
                    world.count(Count::Cleaned);
                    self.log.copied = self.log.copied.max(Some(last_index));
                }
            },
            Change::Cut(_) | Change::Nothing | Change::Membership(_) => {}
        }
        self.audit(world, stored.index);
        self.shop.audit(world, &self.reference);
        self.chat.end_entry(stored.index, &self.reference);
        self.rooms.end_entry(stored.index, &self.reference);
        Ok(())
    }

    fn apply_batch(&mut self, world: &World, at: LogId, batch: &Batch, mut outcomes: &[PublishOutcome]) {
        self.window.advance(batch.clock_ms);
        let clock_ms = self.window.clock_ms;
        if self.log.model.expire(world, at.index, clock_ms) && batch.records.is_empty() {
            world.count(Count::ExpiredWhileIdle);
        }
        for records in batch.records.split_inclusive(|record| !record.extras().with_next) {
            let own = outcomes.split_off(..records.len()).unwrap_or_default();
            if self.shop.apply(world, records, own, &mut self.log.lamport)
                || self
                    .schedules
                    .apply(world, &records[0], own[0], &mut self.log.lamport)
            {
                continue;
            }
            // This model leaves out the records of queues and people, which are checked separately. It also leaves out
            // the jobs' hidden records (`note`), which readers must never see. All of them still use up Lamport times.
            if queue_of(&records[0]).is_some()
                || tasks::is_task_record(&records[0])
                || steps::is_flow_record(&records[0])
                || records[0].extras().note().is_some()
                || records[0].topic.starts_with(crate::topic_names::MOVED_PREFIX)
                || self.apply_to_chat(world, at.index, &records[0], own[0])
                || self.apply_to_rooms(world, at.index, &records[0], own[0])
            {
                for (record, outcome) in records.iter().zip(own) {
                    if matches!(outcome, PublishOutcome::Published { .. }) {
                        self.log.lamport = record.lamport.max(self.log.lamport + 1);
                    }
                }
                continue;
            }
            if records[0].extras().work_op.is_some() || records[0].group_op.is_some() {
                self.work(world, at, records, own);
                continue;
            }
            if let Some(is_stored) = self.streams.apply(world, &records[0]) {
                if is_stored {
                    self.log.lamport = records[0].lamport.max(self.log.lamport + 1);
                }
                continue;
            }
            if self.requests.contains(&records[0].id) {
                self.apply_request(world, at, records);
                continue;
            }
            for record in records {
                self.apply_record(world, at, record.clone());
            }
        }
        self.schedules.audit(world, &self.reference);
        if batch
            .records
            .iter()
            .any(|record| record.extras().topic_op.is_some())
        {
            // Expire records now, because a lowered `max_age` takes effect at once.
            self.log.model.expire(world, at.index, clock_ms);
        }
    }

    /// Checks a committed record. Stores it in the oracle's log, unless it is a duplicate or the nodes must refuse it.
    fn apply_record(&mut self, world: &World, at: LogId, record: Record) {
        let text = String::from_utf8_lossy(&record.body);
        let key = key_of(&record.body);
        let Some(known) = self
            .publishes
            .get_mut(key)
            .filter(|known| *known.publish.topic == *record.topic)
        else {
            return world.fail(format!(
                "a record in {} that no client published: {text}",
                record.topic
            ));
        };
        world.count(Count::RecordKnown);
        let asked_us = self.log.asked_us.entry(at.index).or_default();
        *asked_us = known.asked_us.max(*asked_us);
        if known.offset.is_some() {
            let is_retried =
                record.id == key || (known.publish.ids == IdSource::Library && record.id == known.id);
            if !is_retried {
                world.fail(format!(
                    "a record is in {} twice, but was sent once: {text}",
                    record.topic
                ));
            }
            // This record is in the log a second time. The nodes store it twice, unless they remember its id or know
            // that the id has expired. Storing it twice is a failure if the client chose the id.
            let is_known = self.window.result(&record.topic, &record.id).is_some()
                || self.window.is_too_old(&record.topic, &record.id);
            if record.client_id && !is_known {
                world.fail(format!(
                    "a record is in {} twice, and its id has expired: {text}",
                    record.topic
                ));
            }
            return;
        }
        if self.window.is_too_old(&record.topic, &record.id) {
            return;
        }
        if known.publish.body != record.body {
            return world.fail(format!(
                "a record in {} has other content than the client sent: {text}",
                record.topic
            ));
        }
        let offset = self.log.high_watermark(&record.topic) + 1;
        if let Some(expect) = record.expect {
            if expect + 1 != offset {
                return;
            }
            world.count(Count::Expected);
        }
        if !record.headers.is_empty() {
            world.count(Count::Headers);
        }
        if !known.publish.headers.match_record(&record) {
            return world.fail(format!(
                "{text} has other headers than the client sent: {:?}",
                record.headers
            ));
        }
        if record.body.contains(&b'\n') || std::str::from_utf8(&record.body).is_err() {
            world.count(Count::OddBody);
        }
        if known.refused {
            return world.fail(format!("{text} is stored, but a client was told that it is not"));
        }
        check_real_time_order(world, known, offset);
        known.offset = Some(offset);
        known.id.clone_from(&record.id);
        if record.client_id {
            self.window.remember(&record.topic, &record.id, offset);
        }
        self.log.store(at, self.window.clock_ms, record);
    }
}

impl Inner {
    /// Checks that a node's outdated `cluster.yaml` has not shortened the retention in the log.
    fn check_retention_policy(&self, world: &World, who: &str, policy: wiber_protocol::upkeep::Policy) {
        world.count(Count::PolicyAgreed);
        let (max_age_ms, max_bytes) = (self.retention.max_age_ms, self.retention.max_bytes);
        let keeps = |logged: Option<u64>, wanted: Option<u64>| {
            logged.unwrap_or(u64::MAX) >= wanted.unwrap_or(u64::MAX)
        };
        if !keeps(policy.max_age_ms, max_age_ms) || !keeps(policy.max_bytes, max_bytes) {
            world.fail(format!(
                "{who} has {policy:?} in its log; retention settings: {:?}",
                self.retention
            ));
        }
    }

    /// Applies retention's deletion of the log up to the entry `last`, and checks that it was allowed. Either all
    /// deleted records must have reached the maximum age, or the remaining log must still be at least as large as the
    /// size limit.
    fn apply_retention_cut(&mut self, world: &World, who: &str, index: u64, last: u64) {
        self.log.model.apply_retention(world, index, last);
        self.log.cut = self.log.cut.max(Some(last));
        // The time at which the newest deleted record was sent.
        let asked_us = self
            .log
            .asked_us
            .range(..=last)
            .map(|(_, asked_us)| *asked_us)
            .max();
        let age_ms = asked_us.map_or(u64::MAX, |asked_us| (world.now_us() - asked_us) / 1000);
        // The leader's clock can run up to 0.01 % fast, so the age that it computed can be slightly too high. Allow a
        // margin of 0.1 %.
        let at_most_ms = age_ms.saturating_add(age_ms / 1_000 + 1);
        let is_old = self.retention.max_age_ms.is_some_and(|max| at_most_ms >= max);
        let kept_bytes = self.log.bytes_after(last);
        let is_much = self.retention.max_bytes.is_some_and(|max| kept_bytes >= max);
        if is_old {
            world.count(Count::CutByAge);
        }
        if is_much {
            world.count(Count::CutByBytes);
        }
        if !is_old && !is_much {
            world.fail(format!(
                "{who} deleted entries up to {last}, the youngest of which is at most {age_ms} ms old, and keeps {kept_bytes} bytes; \
                 retention settings: {:?}",
                self.retention
            ));
        }
    }
}

/// Checks real-time order: the record's offset must be higher than every offset that any client had seen before the
/// record was first sent.
fn check_real_time_order(world: &World, known: &KnownPublish, offset: u64) {
    world.count(Count::RealTime);
    if offset <= known.floor {
        world.fail(format!(
            "{} has offset {offset}, but offset {} was known before the record was sent",
            known.key(),
            known.floor
        ));
    }
}
