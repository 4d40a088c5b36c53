//! Runs the same random events on a node and on a simple model in memory. Both must return the same records, even after
//! the node's index files are deleted or damaged.

mod cleaning;
mod errors;
mod full_disk;
mod lost;
mod overtaken;
mod scrubbing;
mod streams;
mod unsynced;

use std::{collections::BTreeMap, path::Path, sync::Arc};

use proptest::prelude::*;
use wiber_memory_disk::MemoryDisk;
use wiber_protocol::{
    entry::{Cut, Entry, EntryKind},
    ids::GroupId,
    record::{Batch, Record},
    rpc::PublishOutcome,
};
use wiber_state::{
    Change, Committed, FoundEntries, IndexFileJob, Snapshot, State, StateLimits, WindowLimits,
    decode_topic_records,
};
use wiber_storage::{LogOptions, NoObserver, StoredEntry, Writer};

use super::*;

const STAMP: Stamp = Stamp { cluster: 7, group: 0 };
const LIMITS: StateLimits = StateLimits {
    segment_bytes: 1_500,
    segment_entries: 8,
    window: WindowLimits::DEFAULT,
    revoked_names: 4,
};
const TOPICS: [&str; 3] = ["a", "b", "rare"];

/// An event in the random history of a node.
#[derive(Clone, Debug)]
enum RandomEvent {
    /// Publishes records, each given as topic, id and length of the body.
    Publish(Vec<(usize, u8, u8)>),
    /// Retention deletes the oldest sealed segments, up to and including the one at this position.
    Cut(usize),
    /// The index writer finishes up to this number of waiting jobs.
    DoJobs(usize),
    Restart,
    PowerLoss(u64),
    /// One byte of a segment's file changes on disk, then the node restarts. The values select the file and the byte.
    Damage(usize, usize),
}

fn random_event() -> impl Strategy<Value = RandomEvent> {
    let record = (0..20_usize, 0..60_u8, 0..2_u8)
        .prop_map(|(topic, id, body)| (if topic == 19 { 2 } else { topic % 2 }, id, body));
    prop_oneof![
        20 => prop::collection::vec(record, 1..6).prop_map(RandomEvent::Publish),
        2 => (0..4_usize).prop_map(RandomEvent::Cut),
        6 => (1..4_usize).prop_map(RandomEvent::DoJobs),
        1 => Just(RandomEvent::Restart),
        1 => any::<u64>().prop_map(RandomEvent::PowerLoss),
        1 => (any::<usize>(), any::<usize>()).prop_map(|(file, byte)| RandomEvent::Damage(file, byte)),
    ]
}

/// The disk, log, index and state of a node.
struct Node {
    disk: MemoryDisk,
    log: Log,
    writer: Writer,
    index: Arc<Index>,
    state: State,
}

impl Node {
    fn open(disk: MemoryDisk) -> Self {
        wiber_state::mutant::use_tiny_steps();
        let options = LogOptions {
            segment_bytes: 4_096,
            hot_tail_bytes: 2_000,
            ..LogOptions::new(STAMP)
        };
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let (log, writer, _) =
            Log::open_driven(Path::new("/log"), options, shared.clone(), Arc::new(NoObserver))
                .expect("the log opens");
        let opened = open("/index".into(), shared, STAMP, LIMITS, &log).expect("the index opens");
        let mut node = Self {
            disk,
            log,
            writer,
            index: Arc::new(opened.index),
            state: opened.state,
        };
        node.replay();
        node
    }

    /// Applies the log entries that the state does not contain yet.
    fn replay(&mut self) {
        let next = self.state.applied.map_or(0, |at| at.index + 1);
        for stored in self
            .log
            .read(next, u64::MAX, usize::MAX)
            .expect("the read succeeds")
        {
            self.apply(&Entry::decode(stored.bytes).expect("a valid entry"));
        }
    }

    fn apply(&mut self, entry: &Entry) {
        let change = Change::decode(entry).expect("a valid entry");
        self.state
            .apply(entry.log_id, entry.bytes().len() as u64, &change);
    }

    /// Appends, flushes and applies an entry.
    fn commit(&mut self, entry: &Entry) {
        let stored = StoredEntry {
            index: entry.log_id.index,
            term: entry.log_id.term,
            bytes: entry.bytes().clone(),
        };
        self.log
            .append(
                vec![stored],
                Box::new(|result| result.expect("the write succeeds")),
            )
            .expect("the entry follows the last one");
        self.writer.run_queued_commands();
        self.apply(entry);
    }

    /// Finishes up to `jobs` waiting jobs, as the index writer would.
    fn do_jobs(&mut self, jobs: usize) {
        for _ in 0..jobs {
            let Some(job) = self.state.index.jobs().1.cloned() else {
                return;
            };
            match &job {
                IndexFileJob::Save(segment) => self.index.save(segment).expect("the write succeeds"),
                IndexFileJob::Cut {
                    at,
                    cut_entry,
                    unsaved,
                } => {
                    self.index
                        .cut_at(*at, *cut_entry, unsaved)
                        .expect("the write succeeds");
                    self.log.purge(
                        at.term,
                        at.index,
                        Box::new(|result| result.expect("the log is purged")),
                    );
                    self.writer.run_queued_commands();
                }
            }
            self.state.index.job_done(&job);
        }
    }

    /// Installs a snapshot from another node. Like the engine, saves the snapshot first, and then deletes the old log.
    fn install(&mut self, snapshot: Snapshot) {
        self.index
            .install(snapshot.encode().unwrap())
            .expect("the write succeeds");
        let at = snapshot.checkpoint.applied.expect("a snapshot has a position");
        self.log.purge(
            at.term,
            at.index,
            Box::new(|result| result.expect("the log is purged")),
        );
        self.writer.run_queued_commands();
        self.state = State::restore(LIMITS, snapshot, []).unwrap();
    }

    fn restart(self) -> Self {
        let Self { disk, writer, .. } = self;
        drop(writer);
        Self::open(disk)
    }

    /// Reads all stored records of a topic.
    fn records(&self, topic: &str) -> Vec<Committed> {
        let mut records: Vec<Committed> = Vec::new();
        let mut next = self.state.topics.log_start_offset(topic);
        loop {
            let positions = match self.state.find_entries(topic, next, 3) {
                FoundEntries::Positions(positions) => positions,
                FoundEntries::InFile(segment_range) => {
                    let tables = self
                        .index
                        .tables(segment_range.segment)
                        .expect("the tables can be read");
                    tables.positions(segment_range.runs, segment_range.base_offset, next, 3)
                }
                FoundEntries::Unlisted => unreachable!("only the tests of cleaning reach log format 8"),
            };
            if positions.is_empty() {
                return records;
            }
            for position in positions {
                let index = position.note.log_index;
                let stored = self
                    .log
                    .read(index, index + 1, 1)
                    .expect("the read succeeds")
                    .remove(0);
                let entry = Entry::decode(stored.bytes).expect("a valid entry");
                let page = decode_topic_records(&entry, &position, topic).expect("a valid batch");
                records.extend(page.into_iter().filter(|record| record.offset >= next));
            }
            next = records.last().expect("a position has records").offset + 1;
        }
    }
}

/// The model of a node: the expected state and the expected records.
#[derive(Default)]
struct Model {
    state: State,
    records: BTreeMap<String, Vec<Committed>>,
    next_index: u64,
}

impl Model {
    fn new() -> Self {
        Self {
            state: State::restore(LIMITS, Snapshot::default(), []).unwrap(),
            ..Self::default()
        }
    }

    fn entry(&mut self, kind: EntryKind, payload: &[u8]) -> Entry {
        let log_id = LogId {
            term: 1,
            index: self.next_index,
        };
        self.next_index += 1;
        Entry::encode(GroupId(0), log_id, kind, (0, false), payload)
    }

    fn publish(&mut self, records: &[(usize, u8, u8)]) -> Entry {
        let records = records.iter().map(|(topic, id, body)| Record {
            topic: TOPICS[*topic].into(),
            id: format!("id{id}"),
            // Mark every fifth id as generated by the node. Those ids stay out of the dedup window, which contains only
            // the ids of clients.
            client_id: id % 5 != 0,
            node: "n1".into(),
            ts_us: 0,
            corrected_us: 0,
            error_bound_us: 0,
            synchronised: false,
            lamport: u64::from(*id),
            headers: Vec::new(),
            body: vec![b'x'; 20 + usize::from(*body)].into(),
            ..Record::default()
        });
        let batch = Batch {
            // The clock advances by a minute with each entry, so that ids leave the dedup window of ten minutes.
            clock_ms: self.next_index * 60_000,
            records: records.collect(),
        };
        let entry = self.entry(EntryKind::Records, &batch.encode());
        let change = Change::decode(&entry).expect("a valid entry");
        let applied = self
            .state
            .apply(entry.log_id, entry.bytes().len() as u64, &change);
        for (record, outcome) in batch.records.into_iter().zip(applied.outcomes) {
            if let PublishOutcome::Published { offset, lamport } = outcome {
                let committed = Committed {
                    offset,
                    lamport,
                    log_id: entry.log_id,
                    record,
                };
                let topic = committed.record.topic.to_string();
                self.records.entry(topic).or_default().push(committed);
            }
        }
        entry
    }

    /// Deletes the oldest sealed segments, up to and including number `segment`, counted from 0. Returns `None` if
    /// there is no such segment.
    fn cut(&mut self, segment: usize) -> Option<Entry> {
        let last = self.state.index.segments().nth(segment)?.last;
        let cut = Cut {
            last_index: last.index,
            clock_ms: 0,
        };
        let entry = self.entry(EntryKind::Cut, &cut.encode());
        self.state
            .apply(entry.log_id, entry.bytes().len() as u64, &Change::Cut(cut));
        for records in self.records.values_mut() {
            records.retain(|record| record.log_id > last);
        }
        Some(entry)
    }
}

fn assert_matches_model(node: &Node, model: &Model) {
    assert_eq!(node.state.checkpoint(), model.state.checkpoint());
    let all = |state: &State| state.ids.window.newest(usize::MAX).collect::<Vec<_>>();
    assert_eq!(all(&node.state), all(&model.state));
    for topic in TOPICS {
        let expected = model.records.get(topic).cloned().unwrap_or_default();
        assert_eq!(node.records(topic), expected, "{topic}");
        let ends = |state: &State| {
            let found = state.topics.get(topic);
            found.map(|topic| (topic.high_watermark, topic.log_start_offset, topic.bytes()))
        };
        assert_eq!(ends(&node.state), ends(&model.state), "{topic}");
    }
}

fn run_history(steps: Vec<RandomEvent>) {
    let mut model = Model::new();
    let mut node = Node::open(MemoryDisk::new());
    for step in steps {
        match step {
            RandomEvent::Publish(records) => node.commit(&model.publish(&records)),
            RandomEvent::Cut(segments) => {
                if let Some(entry) = model.cut(segments) {
                    node.commit(&entry);
                }
            }
            RandomEvent::DoJobs(jobs) => node.do_jobs(jobs),
            RandomEvent::Restart => {
                node = node.restart();
                assert_matches_model(&node, &model);
            }
            RandomEvent::PowerLoss(seed) => {
                node.disk.crash(seed);
                node = node.restart();
                assert_matches_model(&node, &model);
            }
            RandomEvent::Damage(file, byte) => {
                let contents = node.disk.contents();
                // Damage only index segments, because a damaged snapshot cannot be rebuilt.
                let segments: Vec<_> = contents
                    .iter()
                    .filter(|(path, _)| path.extension().is_some_and(|suffix| suffix == "part"))
                    .collect();
                if let Some((path, bytes)) = segments.get(file % segments.len().max(1)) {
                    let at = byte % bytes.len();
                    let open = node.disk.open(path).expect("the file exists");
                    open.write_at(&[bytes[at] ^ 1], at as u64)
                        .expect("the write succeeds");
                    open.sync_all().expect("the sync succeeds");
                    node = node.restart();
                    assert_matches_model(&node, &model);
                }
            }
        }
    }
    assert_matches_model(&node, &model);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn restarts_retention_and_damaged_segments_do_not_change_the_records(
        steps in prop::collection::vec(random_event(), 1..160)
    ) {
        run_history(steps);
    }
}

/// Creates a node with `segments` saved segments.
fn with_saved_segments(segments: usize) -> (Node, Model) {
    let mut model = Model::new();
    let mut node = Node::open(MemoryDisk::new());
    let mut id = 0_u8;
    while model.state.index.segments().count() < segments {
        id = id.wrapping_add(1);
        let entry = model.publish(&[(0, id, 0), (1, id, 1)]);
        node.commit(&entry);
        node.do_jobs(1);
    }
    node.do_jobs(usize::MAX);
    (node, model)
}

/// Publishes until the node has `segments` sealed segments, without saving the new ones.
fn add_unsaved_segments(node: &mut Node, model: &mut Model, segments: usize) {
    while model.state.index.segments().count() < segments {
        let id = u8::try_from(model.next_index % 250).expect("less than 250");
        node.commit(&model.publish(&[(0, id, 0), (1, id, 1)]));
    }
}

#[test]
fn a_restart_replays_only_the_log_after_the_last_saved_segment() {
    let (node, model) = with_saved_segments(4);
    let saved = node.state.index.segments().last().expect("four segments").last;
    let Node { disk, writer, .. } = node;
    drop(writer);
    let shared: Arc<dyn Disk> = Arc::new(disk);
    let options = LogOptions::new(STAMP);
    let (log, _writer, _) =
        Log::open_driven(Path::new("/log"), options, shared.clone(), Arc::new(NoObserver))
            .expect("the log opens");
    let opened = open("/index".into(), shared, STAMP, LIMITS, &log).expect("the index opens");
    assert_eq!(opened.state.applied, Some(saved));
    assert!(opened.dropped.is_empty());
    assert_eq!(
        opened.state.index.segments().count(),
        model.state.index.segments().count()
    );
}

#[test]
fn a_deleted_index_is_rebuilt_at_the_next_start() {
    let (node, model) = with_saved_segments(3);
    for name in node
        .disk
        .list(Path::new("/index"))
        .expect("the directory can be listed")
    {
        node.disk
            .unlink(&Path::new("/index").join(name))
            .expect("the file is deleted");
    }
    let node = node.restart();
    assert_matches_model(&node, &model);
}

#[test]
fn a_follower_continues_from_a_snapshot() {
    let (mut node, mut model) = with_saved_segments(3);
    let entry = model.cut(1).expect("two segments to delete");
    node.commit(&entry);
    node.do_jobs(usize::MAX);
    let snapshot = node
        .index
        .snapshot()
        .expect("the read succeeds")
        .expect("retention wrote a snapshot");
    assert_eq!(snapshot.checkpoint.applied, model.state.upkeep.cut);
    assert_eq!(
        Snapshot::decode(&snapshot.encode().unwrap()),
        Ok(snapshot.clone())
    );

    // An empty follower gets the snapshot and then the later log entries.
    let mut follower = Node::open(MemoryDisk::new());
    let at = snapshot.checkpoint.applied.expect("a snapshot has a position");
    follower.install(snapshot);
    for stored in node
        .log
        .read(at.index + 1, u64::MAX, usize::MAX)
        .expect("the read succeeds")
    {
        follower.commit(&Entry::decode(stored.bytes).expect("a valid entry"));
    }
    assert_matches_model(&follower, &model);
    let follower = follower.restart();
    assert_matches_model(&follower, &model);
}

#[test]
fn opening_fails_if_the_snapshot_is_damaged_and_the_log_before_it_is_deleted() {
    let (mut node, mut model) = with_saved_segments(3);
    let entry = model.cut(1).expect("two segments to delete");
    node.commit(&entry);
    node.do_jobs(usize::MAX);
    let path = Path::new("/index").join(CUT_SNAPSHOT_FILE);
    let file = node.disk.open(&path).expect("the file exists");
    let mut byte = [0];
    file.read_at(&mut byte, 9).expect("the read succeeds");
    file.write_at(&[byte[0] ^ 1], 9).expect("the write succeeds");
    let shared: Arc<dyn Disk> = Arc::new(node.disk.clone());
    let error = open("/index".into(), shared, STAMP, LIMITS, &node.log)
        .err()
        .expect("the index cannot be opened");
    for words in ["/index/cut", "start the node with --rebuild"] {
        assert!(
            error.to_string().contains(words),
            "`{words}` is missing in: {error}"
        );
    }
}
