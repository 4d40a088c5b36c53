//! Tests the Lamport clock with restarts, crashes, implausible values from peers, and slow or failing disks.

use std::collections::HashSet;

use wiber_folder::atomic_file::OsFiles;

use super::*;

/// Timeout for every wait in these tests, so that a broken clock fails the test instead of blocking it.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A disk whose next writes can be delayed or made to fail.
#[derive(Clone, Default)]
struct TestDisk(Arc<(Mutex<TestState>, Condvar)>);

#[derive(Default)]
struct TestState {
    stored: Option<Vec<u8>>,
    held: bool,
    failing: bool,
    attempts: u32,
}

impl TestDisk {
    fn set(&self, change: impl FnOnce(&mut TestState)) {
        change(&mut self.0.0.lock());
        self.0.1.notify_all();
    }

    /// Blocks writes to this disk until the returned guard is dropped. A failing test also drops the guard, so the
    /// writes never stay blocked.
    fn block_writes(&self) -> BlockedWrites<'_> {
        self.set(|state| state.held = true);
        BlockedWrites(self)
    }

    fn wait_for_attempts(&self, attempts: u32) {
        let mut state = self.0.0.lock();
        let missing = |state: &mut TestState| state.attempts < attempts;
        assert!(
            !self.0.1.wait_while_for(&mut state, missing, TIMEOUT).timed_out(),
            "write number {attempts} did not happen"
        );
    }

    /// Returns a new disk that contains only the data that would survive a crash now.
    fn crashed(&self) -> Self {
        let after = Self::default();
        after.set(|state| state.stored.clone_from(&self.0.0.lock().stored));
        after
    }
}

struct BlockedWrites<'a>(&'a TestDisk);

impl Drop for BlockedWrites<'_> {
    fn drop(&mut self) {
        self.0.set(|state| state.held = false);
    }
}

impl AtomicFiles for TestDisk {
    fn read(&self, _: &Path) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.0.lock().stored.clone())
    }

    fn replace(&self, _: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.0.0.lock();
        state.attempts += 1;
        self.0.1.notify_all();
        let held = |state: &mut TestState| state.held && !state.failing;
        let stuck = self.0.1.wait_while_for(&mut state, held, TIMEOUT).timed_out();
        if state.failing || stuck {
            return Err(io::Error::other("no space left"));
        }
        state.stored = Some(bytes.to_vec());
        Ok(())
    }
}

fn open(disk: &TestDisk) -> Lamport {
    Lamport::open(Path::new("lamport"), disk.clone()).unwrap()
}

#[test]
fn a_receive_is_later_than_its_send_and_than_all_earlier_events() {
    let clock = open(&TestDisk::default());
    assert_eq!((clock.tick(), clock.tick()), (1, 2));
    assert_eq!(clock.observe(100), 101);
    assert_eq!(clock.observe(50), 102);
    assert_eq!((clock.tick(), clock.now()), (103, 103));
}

#[test]
fn a_restarted_clock_continues_above_every_returned_value() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("lamport");
    let mut last = 0;
    for _ in 0..3 {
        let clock = Lamport::open(&path, OsFiles).unwrap();
        let first = clock.tick();
        assert!(first > last, "{first} after {last}");
        last = clock.observe(first + VALUES_PER_BLOCK * 3);
    }
}

#[test]
fn without_a_thread_the_caller_writes_the_ceiling() {
    let disk = TestDisk::default();
    let clock = Lamport::open_threadless(Path::new("lamport"), disk.clone()).unwrap();
    let value = clock.observe(10 * VALUES_PER_BLOCK);
    assert_eq!(value, 10 * VALUES_PER_BLOCK + 1);
    let next = Lamport::open_threadless(Path::new("lamport"), disk.crashed())
        .unwrap()
        .tick();
    assert!(next > value, "{next} after {value}");
    // The clock cannot write to the disk. It must report a failure instead of blocking.
    disk.set(|state| state.failing = true);
    clock.observe(30 * VALUES_PER_BLOCK);
    assert!(clock.shared.failure.borrow().is_some());
}

#[test]
fn threads_never_share_a_value() {
    let clock = open(&TestDisk::default());
    let values: Vec<u64> = std::thread::scope(|scope| {
        let run = |jump: u64| {
            (0..10_000_u64)
                .map(|i| {
                    if i % 64 == 0 {
                        clock.observe(i * jump)
                    } else {
                        clock.tick()
                    }
                })
                .collect::<Vec<_>>()
        };
        let threads: Vec<_> = (0..4)
            .map(|jump| scope.spawn(move || run(jump * 1_000)))
            .collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    });
    assert_eq!(values.iter().collect::<HashSet<_>>().len(), values.len());
}

#[test]
fn the_next_ceiling_is_written_before_a_caller_must_wait() {
    let disk = TestDisk::default();
    let clock = open(&disk);
    let held = disk.block_writes();
    clock.observe(VALUES_PER_BLOCK / 2 + 1);
    disk.wait_for_attempts(2);
    // Writes to the disk are blocked, but the clock can still return values up to `VALUES_PER_BLOCK`.
    assert_eq!(clock.observe(VALUES_PER_BLOCK - 1), VALUES_PER_BLOCK);
    drop(held);
}

#[test]
fn a_crash_before_the_ceiling_is_durable_repeats_no_value() {
    let disk = TestDisk::default();
    let clock = open(&disk);
    std::thread::scope(|scope| {
        let held = disk.block_writes();
        let leap = scope.spawn(|| clock.observe(VALUES_PER_BLOCK * 5));
        disk.wait_for_attempts(2);
        assert!(!leap.is_finished(), "returned a value above the ceiling on disk");
        assert!(clock.now() <= VALUES_PER_BLOCK);
        let restarted = open(&disk.crashed());
        assert!(restarted.tick() > clock.now());
        drop(held);
        assert_eq!(leap.join().unwrap(), VALUES_PER_BLOCK * 5 + 1);
    });
    assert!(open(&disk.crashed()).tick() > VALUES_PER_BLOCK * 5 + 1);
}

#[test]
fn wrong_values_of_one_peer_cannot_exhaust_the_clock() {
    let clock = open(&TestDisk::default());
    assert_eq!(clock.observe(u64::MAX), 1);
    assert_eq!(clock.observe(MAX_TRUSTED_VALUE + MAX_LEAP), 2);
    assert_eq!(clock.refused_count(), 2);
    assert_eq!(clock.observe(MAX_TRUSTED_VALUE), MAX_TRUSTED_VALUE + 1);
    // Above `MAX_TRUSTED_VALUE`, a peer's value is accepted only if it is at most `MAX_LEAP` ahead of this clock. Values above
    // `MAX_PEER_VALUE` are always rejected.
    assert_eq!(
        clock.observe(MAX_TRUSTED_VALUE + MAX_LEAP),
        MAX_TRUSTED_VALUE + MAX_LEAP + 1
    );
    assert!(!clock.is_plausible(MAX_PEER_VALUE));
    assert_eq!(clock.refused_count(), 2);
}

#[tokio::test]
async fn the_clock_stops_and_reports_a_failure_when_the_ceiling_cannot_be_written() {
    let disk = TestDisk::default();
    let clock = open(&disk);
    disk.set(|state| state.failing = true);
    assert_eq!(clock.observe(VALUES_PER_BLOCK * 2), VALUES_PER_BLOCK);
    assert_eq!(clock.tick(), VALUES_PER_BLOCK);
    assert_eq!(clock.failed().await, "no space left");
    assert!(open(&disk.crashed()).tick() > VALUES_PER_BLOCK);
}

#[test]
fn a_failed_write_of_the_ceiling_is_repeated_while_values_are_left() {
    let disk = TestDisk::default();
    let clock = open(&disk);
    disk.set(|state| state.failing = true);
    clock.observe(VALUES_PER_BLOCK / 2 + 1);
    disk.wait_for_attempts(2);
    disk.set(|state| state.failing = false);
    disk.wait_for_attempts(3);
    assert_eq!(clock.observe(VALUES_PER_BLOCK + 5), VALUES_PER_BLOCK + 6);
}

#[test]
fn the_error_about_a_damaged_file_names_the_file() {
    for text in [
        "",
        "12",
        "12 00000000\n",
        "x 00000000\n",
        &format_ceiling_line(12)[..5],
        &format!("{}1", format_ceiling_line(12)),
    ] {
        let disk = TestDisk::default();
        disk.set(|state| state.stored = Some(text.as_bytes().to_vec()));
        let error = Lamport::open(Path::new("d/lamport"), disk).unwrap_err();
        assert!(
            error.to_string().starts_with("d/lamport is damaged"),
            "{text:?}: {error}"
        );
        assert!(
            error.to_string().contains("start the node with --rebuild"),
            "{error}"
        );
    }
    assert_eq!(parse(format_ceiling_line(12).as_bytes()), Ok(12));
}

/// Regression test: a hanging disk must not block all of a node's threads.
///
/// The Lamport clock must not exceed a ceiling that is saved on disk. When a peer's restart pushes the clock past it,
/// callers wait for a higher ceiling to be saved.
#[test]
fn a_ceiling_that_hangs_does_not_block_callers_for_ever() {
    let disk = TestDisk::default();
    let clock = open(&disk);
    let held = disk.block_writes();
    assert_eq!(clock.observe(VALUES_PER_BLOCK * 5), VALUES_PER_BLOCK);
    assert!(clock.is_late() && clock.tick() == VALUES_PER_BLOCK);
    drop(held);
    while clock.is_late() {
        std::thread::yield_now();
    }
    assert!(clock.tick() > VALUES_PER_BLOCK * 5);
}
