//! Tests the locators: files that store the position of each record, so that a node can read one conversation among
//! many cheaply. If the locators are lost or damaged, the node must return the same answers, and its reads must soon be
//! cheap again. The general simulation also uses locators, but does not count the bytes read.

use std::{collections::BTreeMap, fmt::Write as _, path::PathBuf, time::Duration};

use tokio::time::sleep;
use wiber_sim::{clients::Wire, cluster::Cluster, dice::Dice, host::ProcessEnd, run::with_healthy_cluster};
use wiber_state::mutant::{Mutant, set_active_mutant};

const TOPICS: usize = 70;
const ROUNDS: usize = 10;
/// How long a node is allowed to take to restart and rebuild its files of record positions (locators), even after an
/// error.
const LOCATOR_REBUILD_TIME: Duration = Duration::from_secs(15);
/// Reading one topic must load at most this many bytes from disk when the record positions are indexed (by locators).
/// For comparison, the log entries of one topic total about 70 KB.
const MAX_READ_BYTES: u64 = 12_000;

struct Case<'a> {
    cluster: &'a Cluster,
    /// The lines of each topic, as read before any fault.
    expected: Vec<Vec<String>>,
}

/// Sends `commands` to the first node, and returns all lines received until `count` answers are complete.
pub(crate) async fn ask(cluster: &Cluster, commands: &str, mut count: usize) -> Vec<String> {
    let (mut wire, mut lines) = (
        Wire::connect(cluster, 0).expect("a node that listens"),
        Vec::new(),
    );
    wire.send(commands.trim_end()).await;
    while count > 0 {
        let line = wire.read_line(LOCATOR_REBUILD_TIME).await.expect("an answer");
        assert!(!line.starts_with("ERR "), "{line}");
        count -= usize::from(line.starts_with("OK "));
        lines.push(line);
    }
    lines
}

/// Reads every topic. Returns the lines of each topic, and the median number of bytes that the node read from disk per
/// topic.
async fn read_all(cluster: &Cluster) -> (Vec<Vec<String>>, u64) {
    let read_bytes = || cluster.hosts[0].disk().counts().read_bytes;
    let (mut topics, mut costs) = (Vec::new(), Vec::new());
    for topic in 0..TOPICS {
        let before = read_bytes();
        topics.push(ask(cluster, &format!("READ t{topic} --last 50"), 1).await);
        costs.push(read_bytes() - before);
    }
    costs.sort_unstable();
    (topics, costs[TOPICS / 2])
}

pub(crate) fn leader(cluster: &Cluster) -> std::sync::Arc<wiber_broker::Replica> {
    let host = cluster.hosts.iter().find(|host| host.leads());
    host.and_then(|host| host.replica()).expect("a leader")
}

impl<'a> Case<'a> {
    /// Fills the topics. Includes the special cases that locators must handle: duplicates, replaced keys, adjacent
    /// records of the same topic, and a topic that is deleted and starts again at offset 1.
    async fn new(cluster: &'a Cluster) -> Self {
        ask(cluster, "TOPIC t0 --create --keep-per-key 1", 1).await;
        for round in 0..ROUNDS {
            if round == ROUNDS / 2 {
                ask(cluster, "TOPIC t1 --delete", 1).await;
                ask(cluster, "TOPIC t1 --create --from-one", 1).await;
            }
            let mut commands = format!("PUBLISH t2 1 --id same\nx\nPUBLISH t0 1 --key {}\nx\n", round % 3);
            for topic in 0..TOPICS {
                writeln!(
                    commands,
                    "PUB t{topic} {:-<60}",
                    format!("round {round} of {topic}")
                )
                .expect("a string");
            }
            ask(cluster, &commands, TOPICS + 2).await;
        }
        let mut case = Self {
            cluster,
            expected: Vec::new(),
        };
        case.expected = read_all(cluster).await.0;
        for (topic, lines) in case.expected.iter().enumerate().skip(3) {
            let has_round =
                |(round, line): (usize, &String)| line.contains(&format!("round {round} of {topic}-"));
            assert_eq!(
                lines.iter().enumerate().filter(|line| has_round(*line)).count(),
                ROUNDS
            );
        }
        case.assert_recovers("the first writes").await;
        case
    }

    /// Returns the first node's files that are named by a log index and have this ending.
    fn files(&self, ending: &str) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = self.cluster.hosts[0].disk().contents();
        files.retain(|path, _| {
            path.to_str()
                .is_some_and(|path| path.contains("/000") && path.ends_with(ending))
        });
        files
    }

    async fn check(&self, what: &str) -> u64 {
        let (found, bytes) = read_all(self.cluster).await;
        if let Some(wrong) = found
            .iter()
            .zip(&self.expected)
            .find(|(found, expected)| found != expected)
        {
            self.cluster
                .world
                .fail(format!("other records after {what}: {wrong:?}"));
        }
        bytes
    }

    async fn assert_recovers(&self, what: &str) {
        self.check(what).await;
        sleep(LOCATOR_REBUILD_TIME).await;
        let bytes = self.check(what).await;
        assert!(bytes < MAX_READ_BYTES, "a read takes {bytes} bytes after {what}");
    }

    async fn restart(&self, end: ProcessEnd) {
        self.cluster.hosts[0].end_process(end);
        sleep(LOCATOR_REBUILD_TIME).await;
    }
}

fn failure(seed: u64, what: impl AsyncFnOnce(Case<'_>)) -> Option<String> {
    with_healthy_cluster(seed, 3, async |cluster| what(Case::new(cluster).await).await).failure
}

#[test]
fn damaged_and_missing_locators_are_written_again() {
    let failure = failure(0, async |case| {
        let (disk, dice) = (case.cluster.hosts[0].disk(), Dice::new(0, "locators", 0));
        for round in 0..8 {
            for (path, mut bytes) in case.files(".locator") {
                let at = dice.index(bytes.len());
                match round / 2 {
                    0 => bytes[at] ^= 1,
                    1 => bytes[at..].fill(0),
                    _ => bytes.truncate(at),
                }
                disk.put(&path, bytes);
                if round >= 6 {
                    disk.remove(&path);
                }
            }
            if round % 2 == 1 {
                case.restart(ProcessEnd::PowerLoss).await;
            }
            case.assert_recovers(&format!("damage {round}")).await;
        }
    });
    assert_eq!(failure, None);
}

#[test]
fn locators_follow_erasure_and_snapshots_and_stale_ones_are_deleted() {
    let mut foreign = BTreeMap::new();
    assert_eq!(failure(1, async |case| foreign = case.files(".locator")), None);
    let failure = failure(2, async |case| {
        let is_gone = |files: &BTreeMap<_, _>| {
            case.files(".locator")
                .values()
                .all(|now| files.values().all(|old| old != now))
        };
        let are_ignored = async |files: &BTreeMap<PathBuf, Vec<u8>>| {
            for (path, bytes) in files {
                case.cluster.hosts[0].disk().put(path, bytes.clone());
            }
            case.restart(ProcessEnd::Kill).await;
            assert!(is_gone(files));
            case.assert_recovers("stale locators").await;
        };
        are_ignored(&foreign).await;
        let old = case.files(".locator");
        leader(case.cluster).erase().await.expect("the erasure begins");
        case.assert_recovers("an erasure").await;
        assert!(is_gone(&old));
        are_ignored(&old).await;
        case.restart(ProcessEnd::Rebuild).await;
        case.assert_recovers("a snapshot").await;
    });
    assert_eq!(failure, None);
}

#[test]
fn the_progress_of_an_erasure_moves_with_each_copy() {
    let failure = failure(2, async |case| {
        let replica = leader(case.cluster);
        // The second erasure copies the chunks of the first.
        for _ in 0..2 {
            replica.erase().await.expect("the erasure begins");
            let mut left_bytes = replica.bytes_left_to_erase();
            let mut copied_bytes = replica.state().upkeep.copied_bytes;
            while replica.state().upkeep.unfinished_erase_index().is_some() {
                sleep(Duration::from_millis(1)).await;
                let was_left = std::mem::replace(&mut left_bytes, replica.bytes_left_to_erase());
                let was_copied = std::mem::replace(&mut copied_bytes, replica.state().upkeep.copied_bytes);
                // The log knows the position of an entry only to within 64 KiB.
                assert!(
                    left_bytes <= was_left + (64 << 10),
                    "{left_bytes} after {was_left}"
                );
                assert!(left_bytes < was_left || copied_bytes == was_copied);
            }
            assert_eq!(left_bytes, 0);
        }
    });
    assert_eq!(failure, None);
}

#[test]
fn a_damaged_record_is_repaired_before_it_is_returned() {
    const TEXT: &[u8] = b"round 3 of 7-";
    let with = |mutant| {
        failure(3, async |case| {
            set_active_mutant(mutant);
            let mut segments = case.files(".seg").into_iter();
            let found = segments.find_map(|(path, bytes)| {
                Some((path, bytes.windows(TEXT.len()).position(|part| part == TEXT)?))
            });
            let (path, position) = found.expect("the record is in the log");
            case.cluster.hosts[0].disk().flip_byte(&path, position);
            case.assert_recovers("damage in the log").await;
        })
    };
    assert_eq!(with(None), None);
    assert!(with(Some(Mutant::LocatedRecordUnchecked)).is_some_and(|text| text.contains("other records")));
}

#[test]
fn an_unreadable_segment_does_not_block_the_locators_of_the_others() {
    const TEXT: &[u8] = b"round 6 of 7-";
    let failure = failure(4, async |case| {
        let host = &case.cluster.hosts[0];
        for path in case.files(".locator").keys() {
            host.disk().remove(path);
        }
        // All copies get the same damage, so that no node can repair it.
        let mut damaged = Vec::new();
        for host in case.cluster.hosts.iter() {
            for (path, bytes) in host.disk().contents() {
                for position in (0..bytes.len()).filter(|at| bytes[*at..].starts_with(TEXT)) {
                    host.disk().flip_byte(&path, position);
                    damaged.push(path.clone());
                }
            }
        }
        sleep(3 * LOCATOR_REBUILD_TIME).await;
        // The file name of a locator begins with the indexes of the first and the last log entry that it covers.
        let entries = |path: PathBuf| -> Option<(u64, u64)> {
            let mut parts = path.file_name()?.to_str()?.split(['-', '.']);
            parts.next()?.parse().ok().zip(parts.next()?.parse().ok())
        };
        let located: Vec<_> = case.files(".locator").into_keys().filter_map(entries).collect();
        let gaps = located.windows(2).filter(|pair| pair[0].1 + 1 < pair[1].0);
        let warnings = host.status().map(|status| status.warnings);
        assert_eq!(gaps.count(), 1, "{located:?} {damaged:?} {warnings:?}");
    });
    assert_eq!(failure, None);
}

/// A chat has many small index segments. With a locator for each, every message cost a lookup in another file.
#[test]
fn small_segments_share_a_locator() {
    let failure = failure(5, async |mut case| {
        let count = |case: &Case<'_>| (case.files(".part").len(), case.files(".locator").len());
        let before = count(&case);
        for number in 0..TOPICS * ROUNDS {
            ask(case.cluster, &format!("PUB t{} x", number % TOPICS), 1).await;
        }
        case.expected = read_all(case.cluster).await.0;
        case.assert_recovers("small segments").await;
        let after = count(&case);
        let (segments, locators) = (after.0 - before.0, after.1.saturating_sub(before.1));
        assert!(3 * locators < 2 * segments, "{locators} for {segments} segments");
        let old = case.files(".locator");
        case.restart(ProcessEnd::Kill).await;
        assert!(old.keys().all(|path| case.files(".locator").contains_key(path)));
        leader(case.cluster).erase().await.expect("the erasure begins");
        case.assert_recovers("an erasure").await;
        assert!(old.keys().all(|path| !case.files(".locator").contains_key(path)));
    });
    assert_eq!(failure, None);
}

/// A list once loaded a whole log entry for each of its conversations, every time.
#[test]
fn a_list_loads_only_its_last_messages_and_only_once() {
    let failure = failure(6, async |case| {
        let cluster = case.cluster;
        for round in 0..ROUNDS {
            let publish = |person| format!("PUB dm:a{person}:b{round} first{:-<60}", "");
            let commands: Vec<_> = (0..TOPICS).map(publish).collect();
            ask(cluster, &commands.join("\n"), TOPICS).await;
        }
        case.restart(ProcessEnd::Kill).await;
        let list = async |person: usize| {
            ask(cluster, &format!("CONVERSATIONS a{person}"), 1)
                .await
                .concat()
        };
        let read_bytes = || cluster.hosts[0].disk().counts().read_bytes;
        // Each of the ten lines takes one search in a locator. Their log entries total about 70 KB.
        for max_bytes in [2 * MAX_READ_BYTES, 0] {
            let mut costs = Vec::new();
            for person in 0..TOPICS {
                let before = read_bytes();
                assert_eq!(list(person).await.matches(r#""text":"first"#).count(), ROUNDS);
                costs.push(read_bytes() - before);
            }
            costs.sort_unstable();
            assert!(costs[TOPICS / 2] <= max_bytes, "{costs:?}");
        }
        // The cached messages are outdated by a newer one, by another one at the same offset, and by a purge.
        for command in [
            "PUB dm:a0:b0 second",
            "TOPIC dm:a0:b1 --delete",
            "TOPIC dm:a0:b1 --create --from-one",
            "PUB dm:a0:b1 second",
            "TOPIC dm:a0:b2 --purge",
        ] {
            ask(cluster, command, 1).await;
        }
        let page = list(0).await;
        let counts = ["first", "second"].map(|text| page.matches(&format!(r#""text":"{text}"#)).count());
        assert_eq!(counts, [ROUNDS - 3, 2], "{page}");
    });
    assert_eq!(failure, None);
}
