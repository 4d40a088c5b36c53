//! Collects the committed log from all nodes. [`meaning`] computes which records its entries add.

mod meaning;

use std::{collections::BTreeMap, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use wiber_broker::{Replica, read::fetch::FetchError};
use wiber_protocol::{entry::Entry, ids::LogId, line::RecordDetails, pattern::Pattern, record::Record};
use wiber_storage::StoredEntry;

use super::{Oracle, ReceivedRecord, stored::Stored, topics::Topics};
use crate::{count::Count, topic_names::TOPICS_WITH_GAPS, world::World};

/// Maximum number of bytes in one read from a node's log.
const READ_BYTES: usize = 1 << 20;

/// How far the oracle has compared the log of a node's process with its own log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cursor {
    /// The index of the next committed entry to compare.
    next: u64,
    /// The index of the log's first entry at the last comparison.
    start: u64,
    /// The node's applied index when its state was last compared.
    compared: u64,
    has_compared_ids: bool,
}

/// The oracle's log. It contains every entry that any node has committed, also those that retention deleted.
#[derive(Default)]
pub(super) struct CommittedLog {
    /// The term and the checksum of each entry, by index.
    entries: Vec<(u64, u32)>,
    /// The checksum of every entry ever seen, committed or not, by index and term.
    seen: BTreeMap<(u64, u64), u32>,
    /// All records of each topic, including deleted records. A topic's list is cleared when its offsets restart at 1.
    topics: BTreeMap<String, Vec<Arc<Stored>>>,
    pub(super) model: Topics,
    /// The highest applied index that the oracle has seen on any node.
    pub(super) applied: u64,
    /// The last entry that cleaning has copied or deleted.
    pub(super) copied: Option<u64>,
    lamport: u64,
    /// All records, by Lamport time.
    places: BTreeMap<u64, Arc<Stored>>,
    /// For each entry, by index: when a client first sent the entry's newest record, in simulated microseconds.
    asked_us: BTreeMap<u64, u64>,
    /// The index of the last entry that retention deleted.
    pub(super) cut: Option<u64>,
    /// The size of each entry in bytes, by index.
    bytes: Vec<u64>,
    /// The entries that leaders sent, by index. They are the fallback if retention deletes an entry before the oracle
    /// can read it from a node.
    sent: BTreeMap<u64, Vec<Bytes>>,
}

impl CommittedLog {
    pub(super) fn len(&self) -> u64 {
        self.entries.len() as u64
    }

    pub(super) fn record(&self, topic: &str, offset: u64) -> Option<&RecordDetails> {
        self.stored(topic, offset).map(|stored| &stored.line)
    }

    pub(super) fn stored(&self, topic: &str, offset: u64) -> Option<&Stored> {
        let at = usize::try_from(offset.checked_sub(1)?).ok()?;
        self.topics.get(topic)?.get(at).map(Arc::as_ref)
    }

    pub(super) fn at_time(&self, logical_time: u64) -> Option<&Stored> {
        self.places.get(&logical_time).map(Arc::as_ref)
    }

    /// Finds a received record in the log. Searches by Lamport time if the record has one, because a recreated topic
    /// reuses its offsets.
    pub(super) fn find(&self, shown: &ReceivedRecord) -> Option<&Stored> {
        match shown.logical_time() {
            Some(logical_time) => self.at_time(logical_time),
            None => self.stored(&shown.topic, shown.offset),
        }
    }

    /// Returns whether the oracle's log contains every entry that a node was seen to apply.
    pub(super) fn is_current(&self) -> bool {
        self.applied < self.len()
    }

    /// Returns whether the offset lies before the start of its topic.
    pub(super) fn is_dropped(&self, topic: &str, offset: u64) -> bool {
        offset <= self.model.current(topic).trimmed
    }

    /// Returns whether the record still existed after the log entry `index` was applied.
    pub(super) fn is_live_after(&self, record: &RecordDetails, index: u64) -> bool {
        let stored = self.model.at(&record.topic, index).get(record.offset);
        stored.is_some_and(|stored| stored.line.logical_time == record.logical_time)
    }

    /// Returns whether a pattern subscription is allowed to omit the record without notifying the subscriber.
    pub(super) fn may_be_skipped(&self, record: &RecordDetails) -> bool {
        let has_settings = self.model.current(&record.topic).settings.is_some();
        (has_settings || TOPICS_WITH_GAPS.contains(&record.topic.as_str()))
            && !self.is_live_after(record, u64::MAX)
    }

    /// Returns the size of the entries after `index`.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        let after = usize::try_from(index).map_or(usize::MAX, |index| index + 1);
        self.bytes.iter().skip(after).sum()
    }

    /// Forgets the records of a deleted topic, so that its offsets start at 1 again.
    pub(super) fn restart_topic_offsets(&mut self, topic: &str) {
        self.topics.remove(topic);
    }

    /// Returns the Lamport time of the last record in the log.
    pub(super) fn last_lamport_time(&self) -> u64 {
        self.lamport
    }

    /// Returns the index of the log entry that contains the first record after the Lamport time `after`. Returns
    /// `u64::MAX` if there is no such record.
    pub(super) fn index_after(&self, after: u64) -> u64 {
        let first = self.places.range(after + 1..).next();
        first.map_or(u64::MAX, |(_, record)| record.line.log_index)
    }

    /// Returns the records whose topics match `pattern` and whose Lamport times are later than `after` and at most
    /// `until`.
    pub(super) fn matching<'a>(
        &'a self,
        pattern: &'a Pattern,
        after: u64,
        until: u64,
    ) -> impl Iterator<Item = &'a RecordDetails> {
        let places = (after < until).then(|| self.places.range(after + 1..=until));
        places
            .into_iter()
            .flatten()
            .map(|(_, record)| &record.line)
            .filter(|record| pattern.matches(&record.topic))
    }

    pub(super) fn topics(&self) -> Vec<String> {
        self.topics
            .keys()
            .filter(|name| !TOPICS_WITH_GAPS.contains(&name.as_str()))
            .cloned()
            .collect()
    }

    pub(super) fn high_watermark(&self, topic: &str) -> u64 {
        self.topics.get(topic).map_or(0, |records| records.len() as u64)
    }

    /// Finds a committed entry that the oracle could not read from any node, by searching the entries that leaders
    /// sent.
    ///
    /// Several leaders might have sent an entry for `index`. This picks the one with the highest term up to `term`.
    /// Pass the term of a later committed entry as `term`.
    fn find_missed_entry(&self, index: u64, term: u64) -> Option<StoredEntry> {
        let versions = self.sent.get(&index)?.iter();
        let read = versions.filter_map(|bytes| Some((Entry::decode(bytes.clone()).ok()?.log_id.term, bytes)));
        let (term, bytes) = read.filter(|(of, _)| *of <= term).max_by_key(|(of, _)| *of)?;
        Some(StoredEntry {
            term,
            index,
            bytes: bytes.clone(),
        })
    }

    /// Appends a record to its topic in the oracle's log.
    pub(super) fn store(&mut self, at: LogId, clock_ms: u64, record: Record) {
        let records = self.topics.entry(record.topic.to_string()).or_default();
        let offset = records.len() as u64 + 1;
        self.lamport = record.lamport.max(self.lamport + 1);
        let extras = record.extras().clone();
        let is_text = std::str::from_utf8(&record.body).is_ok();
        let line = RecordDetails {
            topic: record.topic.to_string(),
            id: record.id,
            offset,
            ts_us: record.ts_us,
            corrected_us: record.corrected_us,
            logical_time: self.lamport,
            clock_type: "logical".to_owned(),
            node: record.node.to_string(),
            log_index: at.index,
            headers: record.headers.into_iter().collect(),
            bound_us: record
                .synchronised
                .then_some(i64::try_from(record.error_bound_us).unwrap_or(i64::MAX)),
            data: (!is_text).then(|| BASE64.encode(&record.body)),
            text: String::from_utf8_lossy(&record.body).into_owned(),
            key: extras.key,
            ends_key: extras.ends_key,
            ttl_ms: extras.ttl_ms,
            ..RecordDetails::default()
        };
        let stored = Arc::new(Stored {
            clock_ms,
            line,
            body: record.body,
            binary_safe: record.binary_safe,
        });
        records.push(stored.clone());
        self.places.insert(self.lamport, stored.clone());
        self.model.edit(&record.topic, at.index).add(stored);
    }

    /// Checks that all nodes have the same entry at this index and term. Returns the entry's checksum.
    fn check_same_entry(&mut self, world: &World, who: &str, stored: &StoredEntry) -> u32 {
        let crc = crc32c::crc32c(&stored.bytes);
        let known = *self.seen.entry((stored.index, stored.term)).or_insert(crc);
        world.count(Count::LogMatching);
        if known != crc {
            world.fail(format!(
                "{who} has another entry {}/{} (term/index) than a node before",
                stored.term, stored.index
            ));
        }
        crc
    }
}

impl Oracle {
    /// Stores the entries that a leader sends. `prev` is the position of the log entry directly before them.
    pub fn record_sent_entries(&self, prev: Option<LogId>, entries: &[Bytes]) {
        let mut inner = self.0.lock();
        let known = inner.log.len();
        let first = prev.map_or(0, |prev| prev.index + 1);
        for (index, bytes) in (first..).zip(entries).filter(|(index, _)| *index >= known) {
            let versions = inner.log.sent.entry(index).or_default();
            if !versions.contains(bytes) {
                versions.push(bytes.clone());
            }
        }
    }

    /// Compares the log of the node `who` with the oracle's log, starting at `cursor`. Adds the committed entries that
    /// are new to the oracle.
    pub fn compare_node_log(&self, world: &World, who: &str, replica: &Replica, cursor: &mut Cursor) {
        let mut inner = self.0.lock();
        let log = replica.log();
        let applied = replica.applied_index();
        inner.log.applied = inner.log.applied.max(applied);
        let purged = log.purged().map_or(0, |(_, index)| index + 1);
        if purged > cursor.start {
            world.count(Count::Purged);
            cursor.start = purged;
        }
        // Skip the entries that retention has deleted. After installing a snapshot, a node can still have stale entries
        // at those indexes, which were never committed.
        let cut = replica.state().upkeep.cut.map_or(0, |cut| cut.index + 1);
        cursor.next = cursor.next.max(purged).max(cut);
        while cursor.next <= applied {
            // A read fails if the node's process has ended. After the node's restart, the oracle compares its log from
            // the beginning.
            let Ok(part) = log.read(cursor.next, applied + 1, READ_BYTES) else {
                return;
            };
            if part.is_empty() {
                return;
            }
            for stored in part {
                cursor.next = stored.index + 1;
                let crc = inner.log.check_same_entry(world, who, &stored);
                inner.add_committed_entry(world, who, &stored, crc);
            }
        }
        // Skip the comparison while the node applies an entry in several steps, because its state between the steps
        // matches no state of the reference.
        if applied < inner.log.len()
            && !replica.state().has_entry_steps_left()
            && std::mem::replace(&mut cursor.compared, applied) != applied
        {
            inner.compare_groups(world, who, replica);
            let state = replica.state();
            if let Err(violation) = check(&state) {
                world.fail(format!("on {who} after entry {applied}, {violation}"));
            }
            inner.compare_topics(world, who, &state, applied);
            inner.chat.compare(world, who, &state, applied);
            if world.settings().has_rooms {
                inner.rooms.compare(world, who, &state, applied);
            }
            if applied + 1 == inner.log.len() && !std::mem::replace(&mut cursor.has_compared_ids, true) {
                inner.window.compare(world, who, &state);
            }
        }
        let end = log.last().map_or(0, |(_, index)| index + 1);
        for stored in log.read(cursor.next, end, READ_BYTES).unwrap_or_default() {
            inner.log.check_same_entry(world, who, &stored);
        }
    }
}

/// Reads every record of a topic from one node, and compares each with the oracle's log.
pub async fn read_all(world: &World, who: &str, replica: &Replica, topic: &str) {
    let end = world.oracle().high_watermark(topic);
    let mut next = replica.state().topics.log_start_offset(topic);
    while next <= end {
        let page = match replica.fetch(topic, next, 1_000, READ_BYTES).await {
            Ok(page) => page,
            // Retention has deleted records during this read, so continue at the topic's new start.
            Err(FetchError::OutOfRange { start, .. }) if start > next => {
                next = start;
                continue;
            }
            Err(error) => {
                return world.fail(format!("{who} failed to read {topic} at offset {next}: {error}"));
            }
        };
        if page.is_empty() {
            return world.fail(format!(
                "{who} has no record at offset {next} of {topic}, which ends at {end}"
            ));
        }
        for committed in page {
            let mut line = Vec::new();
            committed.view().write_record(&mut line);
            let line = String::from_utf8_lossy(&line);
            match ReceivedRecord::parse_record_line(line.trim_end()) {
                Ok(record) if record.offset == next => {
                    world.oracle().check_received_record(world, record, who);
                }
                Ok(_) | Err(_) => {
                    return world.fail(format!("{who} has {line} instead of offset {next} of {topic}"));
                }
            }
            next += 1;
        }
    }
}

/// Calls [`wiber_state::State::check`]. Skips it for some mutants (deliberate bugs), because it would catch them before
/// the checks that they are meant to test.
fn check(state: &wiber_state::State) -> Result<(), wiber_state::Violation> {
    use wiber_state::mutant::{Mutant, is_broken};
    let own = [
        Mutant::KeyNotLocked,
        Mutant::LocksNotInCheckpoint,
        Mutant::SuccessorNotHeld,
        Mutant::SuccessorNeverDue,
        Mutant::KillForgotten,
        Mutant::StepNotFenced,
        Mutant::DeletedChildNotCounted,
        Mutant::StepsOutliveJob,
        Mutant::LeavingNotSaved,
    ];
    // Check less often as ended jobs accumulate. Each check then takes longer, so this keeps the average cost per entry
    // constant.
    let is_due = state
        .applied
        .is_none_or(|at| at.index.is_multiple_of(1 + state.ended_job_count() / 16));
    if !is_due || own.into_iter().any(is_broken) {
        return Ok(());
    }
    state.check()
}
