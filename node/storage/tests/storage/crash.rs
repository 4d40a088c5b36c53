//! Tests that a log survives power failures at any moment, even during recovery. A power failure is allowed to lose
//! only the newest commands, and only if they were not acknowledged.

#![allow(clippy::cast_possible_truncation, reason = "test values are small")]

use bytes::Bytes;
use proptest::prelude::*;
use wiber_memory_disk::MemoryDisk;
use wiber_storage::{LogOptions, OpenError, StoredEntry};

use crate::support::{Acks, DrivenLog, entry, options};

/// The contents of a log as its readers see them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct LogContents {
    vote: Option<Bytes>,
    purged: Option<(u64, u64)>,
    entries: Vec<StoredEntry>,
}

impl LogContents {
    fn end(&self) -> Option<u64> {
        self.entries
            .last()
            .map(|entry| entry.index + 1)
            .or(self.purged.map(|(_, index)| index + 1))
    }

    fn apply(&mut self, command: &Command) {
        match command {
            Command::Append(entries) => self.entries.extend(entries.iter().cloned()),
            Command::Vote(vote) => self.vote = Some(vote.clone()),
            Command::Truncate(last) => self
                .entries
                .retain(|entry| last.is_some_and(|last| entry.index <= last)),
            Command::Purge(term, index) => {
                if self.purged.is_none_or(|(_, purged)| purged < *index) {
                    self.purged = Some((*term, *index));
                    self.entries.retain(|entry| entry.index > *index);
                }
            }
        }
    }

    /// Returns whether `self` is an acceptable state of the log after a crash during `command`. `before` is the log
    /// before the command.
    fn is_possible_after_crash(&self, before: &LogContents, command: &Command) -> bool {
        let mut after = before.clone();
        after.apply(command);
        if *self == *before || *self == after {
            return true;
        }
        let (short, long) = match command {
            Command::Append(_) => (before, &after),
            Command::Truncate(_) => (&after, before),
            Command::Vote(_) | Command::Purge(..) => return false,
        };
        (&self.vote, self.purged) == (&short.vote, short.purged)
            && self.entries.len() >= short.entries.len()
            && long.entries.starts_with(&self.entries)
    }
}

#[derive(Clone, Debug)]
enum Command {
    Append(Vec<StoredEntry>),
    Vote(Bytes),
    Truncate(Option<u64>),
    Purge(u64, u64),
}

/// One step of a test. Its positions are counted from the log's start or end, so every step is valid for any log.
#[derive(Clone, Debug)]
enum Step {
    Append { count: u64, len: usize, new_term: bool },
    Vote,
    Truncate { back: u64 },
    TruncateAll,
    PurgeHalf,
    PurgeBeyond { by: u64 },
    Committed,
    Turn,
}

#[derive(Clone, Debug)]
struct PowerCycle {
    steps: Vec<Step>,
    power_after: u64,
    crash_seed: u64,
    /// Further power failures during recovery. The n-th value is the number of disk operations that the n-th recovery
    /// completes before the power fails.
    recovery_power_after: Vec<u64>,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (1..6_u64, 0..300_usize, any::<bool>())
            .prop_map(|(count, len, new_term)| Step::Append { count, len, new_term }),
        2 => Just(Step::Vote),
        2 => (0..12_u64).prop_map(|back| Step::Truncate { back }),
        1 => Just(Step::TruncateAll),
        1 => Just(Step::PurgeHalf),
        1 => (0..5_u64).prop_map(|by| Step::PurgeBeyond { by }),
        1 => Just(Step::Committed),
        6 => Just(Step::Turn),
    ]
}

fn cycle() -> impl Strategy<Value = PowerCycle> {
    let steps = proptest::collection::vec(step(), 1..30);
    let recoveries = proptest::collection::vec(0..25_u64, 0..3);
    (steps, 0..120_u64, any::<u64>(), recoveries).prop_map(
        |(steps, power_after, crash_seed, recovery_power_after)| PowerCycle {
            steps,
            power_after,
            crash_seed,
            recovery_power_after,
        },
    )
}

/// Runs one log through several power failures, and tracks which contents are acceptable after each.
struct Model {
    disk: MemoryDisk,
    hot_tail_bytes: usize,
    fill_bytes: u64,
    view: LogContents,
    /// The lowest index at which the log may start.
    lowest_start: u64,
    term: u64,
    salt: u64,
    /// Entries below this index were reported as committed, so the test never truncates them.
    committed_end: u64,
}

impl Model {
    fn open(&self) -> Result<DrivenLog, OpenError> {
        let options = LogOptions {
            fill_bytes: self.fill_bytes,
            ..options(900, self.hot_tail_bytes)
        };
        DrivenLog::open(&self.disk, options)
    }

    fn command(&mut self, step: &Step) -> Option<Command> {
        let end = self.view.end().unwrap_or(self.lowest_start);
        Some(match step {
            Step::Append { count, len, new_term } => {
                self.term += u64::from(*new_term);
                self.salt += 1;
                let len = |index: u64| (*len as u64 * index % 301) as usize;
                let made = (end..end + count).map(|index| entry(index, self.term, len(index), self.salt));
                Command::Append(made.collect())
            }
            Step::Vote => {
                self.salt += 1;
                Command::Vote(Bytes::from(format!("vote {}", self.salt)))
            }
            Step::Truncate { back } if end.saturating_sub(*back) >= self.committed_end => {
                Command::Truncate(end.checked_sub(1 + back))
            }
            Step::TruncateAll if self.committed_end == 0 => Command::Truncate(None),
            Step::PurgeHalf => {
                let middle = self.view.entries.get(self.view.entries.len() / 2)?;
                Command::Purge(middle.term, middle.index)
            }
            Step::PurgeBeyond { by } => Command::Purge(self.term, end + by),
            Step::Truncate { .. } | Step::TruncateAll | Step::Committed | Step::Turn => return None,
        })
    }

    /// Runs steps until the power fails. Returns all commands, and how many of them were acknowledged.
    fn run_cycle(&mut self, driven: &mut DrivenLog, cycle: &PowerCycle) -> (Vec<Command>, usize) {
        let acks = Acks::default();
        let mut given = Vec::new();
        self.disk.cut_power_after(cycle.power_after);
        for step in &cycle.steps {
            if driven.log.failed().is_some() {
                break;
            }
            match step {
                Step::Turn => driven.run_writer(),
                Step::Committed => {
                    if let Some(last) = self.view.end().and_then(|end| end.checked_sub(1)) {
                        driven.log.save_committed(1, last);
                        self.committed_end = last + 1;
                    }
                }
                _ => {}
            }
            let Some(command) = self.command(step) else {
                continue;
            };
            match command.clone() {
                Command::Append(entries) => driven.log.append(entries, acks.done()).unwrap(),
                Command::Vote(vote) => driven.log.save_vote(vote, acks.done()),
                Command::Truncate(last) => driven.log.truncate_after(last, acks.done()),
                Command::Purge(term, index) => driven.log.purge(term, index, acks.done()),
            }
            self.view.apply(&command);
            given.push(command);
            if let Ok(read) = driven.log.read(0, u64::MAX, usize::MAX) {
                assert_eq!(read, self.view.entries, "appended entries can be read at once");
            }
            self.check_positions(driven);
        }
        let called = acks.called();
        let acknowledged = called.iter().take_while(|(_, result)| result.is_ok()).count();
        for (at, (number, result)) in called.iter().enumerate() {
            assert_eq!(
                (*number, result.is_ok()),
                (at as u64, at < acknowledged),
                "callbacks come in order"
            );
        }
        (given, acknowledged)
    }

    fn check_positions(&self, driven: &DrivenLog) {
        let last = self
            .view
            .entries
            .last()
            .map(|entry| (entry.term, entry.index))
            .or(self.view.purged);
        assert_eq!((driven.log.last(), driven.log.purged()), (last, self.view.purged));
        for entry in &self.view.entries {
            assert_eq!(driven.log.term_of(entry.index), Some(entry.term));
        }
    }

    fn recover(&mut self, cycle: &PowerCycle) -> DrivenLog {
        self.disk.crash(cycle.crash_seed);
        for (number, power_after) in cycle.recovery_power_after.iter().enumerate() {
            self.disk.cut_power_after(*power_after);
            match self.open() {
                Ok(_) | Err(OpenError::Io { .. }) => {}
                Err(other) => panic!("a crash was taken for damage: {other}"),
            }
            self.disk.crash(cycle.crash_seed.wrapping_add(1 + number as u64));
        }
        match self.open() {
            Ok(driven) => driven,
            Err(error) => panic!("a crash was taken for damage: {error}"),
        }
    }
}

fn run(cycles: &[PowerCycle], hot_tail_bytes: usize, fill_bytes: u64, is_direct: bool) {
    let disk = MemoryDisk::new();
    disk.offer_direct_writes(is_direct);
    let mut model = Model {
        disk,
        hot_tail_bytes,
        fill_bytes,
        view: LogContents::default(),
        lowest_start: 0,
        term: 1,
        salt: 0,
        committed_end: 0,
    };
    let mut driven = model.open().unwrap();
    for cycle in cycles {
        let mut before = model.view.clone();
        let (given, acknowledged) = model.run_cycle(&mut driven, cycle);
        driven = model.recover(cycle);
        let end = driven.recovered.last.map_or(0, |(_, index)| index + 1);
        model.committed_end = model.committed_end.min(end);
        let found = LogContents {
            vote: driven.recovered.vote.clone(),
            purged: driven.recovered.purged,
            entries: driven.read_all(),
        };
        let (kept, open) = given.split_at(acknowledged);
        for command in kept {
            before.apply(command);
        }
        let mut possible = found == before;
        for command in open {
            possible |= found.is_possible_after_crash(&before, command);
            before.apply(command);
        }
        assert!(
            possible,
            "found {found:#?}\nafter {acknowledged} acknowledged of {given:#?}"
        );
        model.view = found;
        model.check_positions(&driven);
        let recovered = &driven.recovered;
        let below = recovered
            .committed
            .is_none_or(|(_, index)| recovered.last.is_some_and(|(_, last)| index <= last));
        assert!(below, "{recovered:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn after_any_power_failure_the_log_is_a_prefix_with_every_acknowledged_command(
        cycles in proptest::collection::vec(cycle(), 1..6),
        hot_tail_bytes in prop_oneof![Just(0_usize), Just(2_000)],
        fill_bytes in prop_oneof![Just(0_u64), Just(150), Just(2_000)],
        is_direct: bool,
    ) {
        run(&cycles, hot_tail_bytes, fill_bytes, is_direct);
    }
}

/// Cuts the power after 0 to 39 disk operations while a new log is opened. The next opening must succeed with an empty
/// log.
#[test]
fn a_first_opening_may_be_interrupted_at_any_step() {
    for power_after in 0..40 {
        for seed in 0..20 {
            let disk = MemoryDisk::new();
            disk.cut_power_after(power_after);
            let opened = DrivenLog::open(&disk, options(900, 0)).is_ok();
            disk.crash(seed);
            let mut driven = DrivenLog::open(&disk, options(900, 0)).unwrap();
            assert_eq!(driven.recovered, wiber_storage::Recovered::default());
            driven.store(crate::support::entries(0..3, 1, 10));
            if opened {
                break;
            }
        }
    }
}
