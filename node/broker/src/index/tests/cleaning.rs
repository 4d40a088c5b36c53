//! Tests log cleaning with random histories up to the newest log format. At any step of cleaning, the node can restart, lose index
//! files or start from a snapshot. Its state must still equal the state of a node that applied every entry, and every
//! stored record must still be in its log.

use parking_lot::RwLock;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use wiber_protocol::{
    record::{Delay, Extras},
    topic_op::{Discard, Setting, TopicAction},
    upkeep::{ClusterLimits, Copied, HISTORY_FORMAT, Upkeep},
};
use wiber_state::{DELETED_TOPIC_TTL_MS, LogUsage, UsageSurvey};

use super::*;
use crate::{
    read::live::LiveReader,
    upkeep::{
        cleaning::{
            CleaningRound, Plan, decide,
            survey::{LocatorSurvey, measured},
        },
        locators::locate,
        timers,
    },
};

const TOPICS: [&str; 4] = ["a", "b", "dm:c", "plain"];

struct CleaningFixture {
    rng: StdRng,
    node: Node,
    /// The state of a node that never restarts.
    model: Model,
    /// Every record that was ever stored, by topic and offset.
    published: BTreeMap<(Arc<str>, u64), (Record, u64)>,
    clock_ms: u64,
    reaches_format_8: bool,
}

impl CleaningFixture {
    fn commit(&mut self, kind: EntryKind, payload: &[u8]) -> Vec<PublishOutcome> {
        let entry = self.model.entry(kind, payload);
        self.node.commit(&entry);
        let change = Change::decode(&entry).unwrap();
        self.model
            .state
            .apply(entry.log_id, entry.bytes().len() as u64, &change)
            .outcomes
    }

    fn commit_upkeep(&mut self, step: Upkeep) {
        self.commit(EntryKind::Upkeep, &step.encode());
    }

    fn publish(&mut self, records: Vec<Record>) {
        let (batch, log_index) = (
            Batch {
                clock_ms: self.clock_ms,
                records,
            },
            self.model.next_index,
        );
        let outcomes = self.commit(EntryKind::Records, &batch.encode());
        for (record, outcome) in batch.records.into_iter().zip(outcomes) {
            if let PublishOutcome::Published { offset, lamport } = outcome {
                self.published.insert(
                    (record.topic.clone(), offset),
                    (Record { lamport, ..record }, log_index),
                );
            }
        }
    }

    fn maybe_random_number(&mut self, one_in: u32, most: u64) -> Option<u64> {
        self.rng
            .random_ratio(1, one_in)
            .then(|| self.rng.random_range(1..=most))
    }

    fn random_topic_op(&mut self) -> TopicAction {
        let setting = match self.rng.random_range(0..5) {
            0 => Setting::MaxAgeMs(self.maybe_random_number(2, 3_000)),
            1 => Setting::MaxBytes(self.maybe_random_number(2, 900)),
            2 => Setting::MaxRecords(self.maybe_random_number(2, 30)),
            3 => Setting::KeepPerKey(self.maybe_random_number(1, 2)),
            _ => Setting::Discard(
                self.maybe_random_number(2, 1)
                    .map_or(Discard::Old, |_| Discard::New),
            ),
        };
        match self.rng.random_range(0..10) {
            0 | 1 => TopicAction::Delete,
            2..=4 => TopicAction::Create {
                settings: [setting].into_iter().collect(),
                from_one: true,
            },
            5 => TopicAction::Purge {
                before: self.maybe_random_number(2, 60),
                key: self.maybe_random_number(2, 4).map(|key| key.to_string()),
            },
            _ => TopicAction::set(vec![setting]),
        }
    }

    fn random_record(&mut self) -> Record {
        let topic = TOPICS[self.rng.random_range(0..TOPICS.len())];
        let extras = if topic == "plain" || !self.model.state.is_format_2() {
            Extras::default()
        } else if topic == "b" && self.rng.random_ratio(3, 4) {
            streams::random_extras(&mut self.rng, &self.model.state, topic)
        } else if self.rng.random_ratio(1, 8) {
            Extras {
                topic_op: Some(self.random_topic_op()),
                ..Extras::default()
            }
        } else {
            let key = self.maybe_random_number(2, 4).map(|key| key.to_string());
            Extras {
                ends_key: key.is_some() && self.rng.random_ratio(1, 8),
                key,
                ttl_ms: self.maybe_random_number(4, 500),
                delay: self.maybe_random_number(10, 4_000).map(Delay::ForMs),
                with_next: self.rng.random_ratio(1, 8),
                ..Extras::default()
            }
        };
        Record {
            topic: topic.into(),
            id: self.rng.random_range(0..2_000).to_string(),
            client_id: true,
            body: vec![b'x'; self.rng.random_range(0..60)].into(),
            extras: extras.boxed(),
            ..Record::default()
        }
    }

    fn reader(&self) -> LiveReader {
        let state = Arc::new(RwLock::new(self.node.state.clone()));
        LiveReader {
            state,
            index: self.node.index.clone(),
            log: self.node.log.clone(),
        }
    }

    /// Makes the missing locators, and merges the newest ones into a file.
    fn locate_all(&self) {
        let (reader, state) = (self.reader(), &self.node.state);
        let (index, locators) = (&reader.index, &reader.index.locators);
        let sealed = state
            .index
            .segments()
            .map(|meta| meta.first_index..meta.last.index + 1);
        for entries in sealed.chain(std::iter::once(state.index.sealed_end()..state.next_index())) {
            while let Some(gap) = locators.current().gaps(entries.clone()).pop() {
                index
                    .replace_locators(&[], locate(&reader, gap, 1).unwrap())
                    .unwrap();
            }
        }
        if let Some(inputs) = locators
            .current()
            .starting_at(state.index.first_index())
            .last_chunk::<3>()
        {
            let mut next = Some(Merge::begin(index.clone(), inputs.to_vec(), Destination::Disk).unwrap());
            while let Some(merge) = next {
                next = merge.step().unwrap();
            }
        }
    }

    /// Switches to log format 8, or makes a topic compact, or writes a full checkpoint.
    fn take_step_of_format_8(&mut self) {
        if self.model.state.log_format() < HISTORY_FORMAT {
            self.commit_upkeep(Upkeep::Format(HISTORY_FORMAT, ClusterLimits::default()));
        } else if self.rng.random() {
            let topic = TOPICS[self.rng.random_range(0..TOPICS.len())];
            self.commit_upkeep(Upkeep::Compact(vec![topic.into()]));
        } else if let Some(last_index) = self.node.index.full_checkpoint_due(0)
            && let Err(error) = self.node.index.write_full_checkpoint(last_index)
        {
            assert_eq!(
                error.kind(),
                io::ErrorKind::NotFound,
                "only a removed segment is an obstacle"
            );
        }
    }

    /// Measures all sealed segments.
    fn survey(&self) -> Vec<(u64, LogUsage)> {
        self.locate_all();
        let (reader, state) = (self.reader(), &self.node.state);
        let locators = &reader.index.locators;
        for locator in &locators.current().intact {
            let mut next = Some(LocatorSurvey::new(reader.clone(), locator.clone()));
            while let Some(survey) = next {
                next = survey.step();
            }
        }
        let mut survey = UsageSurvey::new(state);
        while survey.step(state) {}
        survey.usage(|meta| measured(&locators.current(), meta))
    }

    /// Runs one step of log cleaning, as a newly elected leader would. Commits a publish between planning the step and
    /// committing it.
    fn clean(&mut self) {
        let step = match decide(&self.survey(), 0) {
            None => return,
            Some(Plan::Cut(last_index)) => Upkeep::Cut { last_index },
            Some(Plan::Copy(last)) => Upkeep::Chunk(
                CleaningRound::new(self.reader(), last)
                    .next_chunk()
                    .unwrap()
                    .unwrap(),
            ),
        };
        let record = self.random_record();
        self.publish(vec![record]);
        self.commit_upkeep(step);
    }

    fn run_retention(&mut self) {
        let Some(last_index) = self.node.state.upkeep.ages.kept.front().map(|age| age.last_index) else {
            return;
        };
        if self.node.state.is_format_2() {
            self.commit_upkeep(Upkeep::Expire { last_index });
        } else {
            self.commit(
                EntryKind::Cut,
                &Cut {
                    last_index,
                    clock_ms: 0,
                }
                .encode(),
            );
        }
    }

    /// Replaces the node with a fresh node. The fresh node installs the old node's snapshot and then copies the log,
    /// restarting at random points during the copy.
    fn replace_node(&mut self) {
        let Some(snapshot) = self.node.index.snapshot().unwrap() else {
            return;
        };
        let (mut follower, next) = (
            Node::open(MemoryDisk::new()),
            snapshot.checkpoint.applied.unwrap().index + 1,
        );
        follower.install(snapshot);
        for stored in self.node.log.read(next, u64::MAX, usize::MAX).unwrap() {
            follower.commit(&Entry::decode(stored.bytes).unwrap());
            if self.rng.random_ratio(1, 30) {
                follower.do_jobs(usize::MAX);
                follower = follower.restart();
            }
        }
        self.node = follower;
    }

    fn check(&self) {
        let (state, model) = (&self.node.state, &self.model.state);
        assert!(state.is_readable());
        // Restore both states from a snapshot before comparing them. This removes a harmless difference: a running node
        // briefly remembers the locations of some deleted records, and a restarted node does not.
        let content = |state: &State| {
            State::restore(LIMITS, state.snapshot(), [])
                .unwrap()
                .snapshot()
                .deltas
        };
        assert_eq!(content(state), content(model));
        assert_eq!(state.streams, model.streams);
        let [found, expected] = [&state.consumers, &model.consumers]
            .map(|all| all.starting_at(std::ops::Bound::Unbounded).collect::<Vec<_>>());
        assert_eq!(found, expected);
        assert_eq!(
            (state.usage(), state.next_work_ms()),
            (model.usage(), model.next_work_ms())
        );
        self.locate_all();
        let reader = self.reader();
        let mut live: Vec<Copied> = state
            .upkeep
            .chunks
            .chunks_from(0)
            .flat_map(|place| reader.live_records_in_chunk(place).unwrap())
            .collect();
        for log_index in state.upkeep.chunks.uncleaned..state.next_index() {
            live.extend(
                reader
                    .live_records_in_entry(&reader.entry(log_index).unwrap())
                    .unwrap(),
            );
        }
        let stored: u64 = model.topics.iter().map(|(_, topic)| topic.records()).sum();
        assert_eq!(live.len() as u64, stored + model.delayed.count());
        live.retain(|copied| copied.offset > 0);
        assert!(live.is_sorted_by(|a, b| a.record.lamport < b.record.lamport));
        for Copied {
            origin,
            offset,
            record,
            ..
        } in live
        {
            let chunk = state.upkeep.chunks.chunk_covering(origin.log_index);
            let topic = state.topics.get(&record.topic).unwrap();
            if !topic.is_compact() {
                assert_eq!(state.chunk_of(&record.topic, offset), chunk);
            }
            let wanted = WantedRows {
                topic: TopicKey::new(&record.topic, topic.created_index),
                addresses: topic.created_index..topic.last_log_index + 1,
                offsets: offset..offset + 1,
                likely_entry: u64::MAX,
                limit: 1,
            };
            let rows = reader.index.find_rows(&reader.index.locators.current(), &wanted);
            assert_eq!(
                rows.containing(offset).map(|row| row.placed.entry),
                Some(chunk.map_or(origin.log_index, |chunk| chunk.entry))
            );
            assert_eq!(
                self.published[&(record.topic.clone(), offset)],
                (record, origin.log_index)
            );
        }
    }

    fn run_random_step(mut self) -> Self {
        self.clock_ms += self
            .maybe_random_number(150, 1)
            .map_or(20, |_| DELETED_TOPIC_TTL_MS);
        match self.rng.random_range(0..100) {
            0..3 if !self.model.state.is_format_2() => {
                self.commit_upkeep(Upkeep::Limits(ClusterLimits::default()));
            }
            3..35 if self.model.state.is_format_2() => self.clean(),
            35..38 => self.run_retention(),
            38..50 => self.node.do_jobs(2),
            50..53 => {
                let due = timers::due_records(&self.node.state, self.clock_ms, None, u64::MAX);
                let copies = crate::read::delayed::read_release_copies(&self.reader(), &due).unwrap();
                assert_eq!(copies.len(), due.len());
                self.publish(copies);
            }
            53..56 => {
                self.node.disk.crash(self.rng.random());
                self.node = self.node.restart();
                self.check();
            }
            56..58 => {
                self.replace_node();
                self.check();
            }
            59..66 if self.reaches_format_8 && self.model.next_index > 100 => self.take_step_of_format_8(),
            58 => self
                .node
                .index
                .remove(self.node.index.saved_segments().unwrap().into_iter().step_by(2))
                .unwrap(),
            _ => {
                let records = (0..self.rng.random_range(1..6))
                    .map(|_| self.random_record())
                    .collect();
                self.publish(records);
            }
        }
        self
    }
}

#[test]
fn restarts_and_snapshots_at_every_step_of_cleaning_change_nothing() {
    let seeds = std::env::var("WIBER_SEEDS").map_or(25, |seeds| seeds.parse().unwrap());
    let mut cleaned = 0;
    for seed in 0..seeds {
        println!("seed {seed}");
        let case = CleaningFixture {
            rng: StdRng::seed_from_u64(seed),
            node: Node::open(MemoryDisk::new()),
            model: Model::new(),
            published: BTreeMap::new(),
            clock_ms: 0,
            reaches_format_8: seed % 2 == 0,
        };
        let case = (0..400).fold(case, |case, _| case.run_random_step());
        case.check();
        cleaned +=
            u64::from(case.node.state.upkeep.copied_bytes > 0 && case.node.state.upkeep.cut_entry.is_some());
    }
    assert!(cleaned > seeds / 2, "only {cleaned} histories were cleaned");
}
