//! Fuzzes the nodes' client port with the sessions in `corpus/` and with mutations of them.
//!
//! `WIBER_FUZZ_SESSIONS=100000 cargo test --test sim fuzz::` tests more sessions. If a session fails, add it to
//! `corpus/` as a new file.

use std::fs;

use wiber_sim::{
    count::Count,
    fuzz::expected_answer_count,
    run::{catch_panics, fuzz},
};

/// The number of sessions for each seed. All seeds together take some seconds.
const SESSIONS: u64 = 1_000;
const SEEDS: u64 = 4;

fn corpus() -> Vec<Vec<u8>> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/corpus");
    let files = fs::read_dir(folder).expect("the corpus");
    let mut paths: Vec<_> = files.map(|file| file.expect("a file").path()).collect();
    paths.sort();
    paths.iter().map(|path| fs::read(path).expect("a file")).collect()
}

#[test]
fn every_command_in_any_bytes_is_answered_once() {
    catch_panics();
    let corpus = corpus();
    let asked = std::env::var("WIBER_FUZZ_SESSIONS").ok();
    let sessions = asked.map_or(SESSIONS, |text| text.parse().expect("a number of sessions"));
    let seeds = if sessions == SESSIONS {
        0..SEEDS
    } else {
        100..100 + SEEDS
    };
    std::thread::scope(|scope| {
        for seed in seeds {
            let corpus = &corpus;
            scope.spawn(move || {
                let outcome = fuzz(seed, corpus, sessions);
                assert_eq!(outcome.failure, None, "seed {seed}");
                assert!(
                    outcome.counters.get(Count::Operations) > sessions,
                    "too few commands were answered to prove anything"
                );
            });
        }
    });
}

#[test]
fn commands_are_counted_by_their_framing() {
    for (bytes, owed) in [
        (&b""[..], 0),
        (b"PING\nPING\r\nPING", 2),
        (b"\n\n", 2),
        (b"QUIT\nPING\n", 1),
        (b"QUIT now\nPING\n", 2),
        (b"GET / HTTP/1.1\nPING\n", 0),
        (b"PING\nGET / HTTP/1.1\n", 2),
        (b"PUBLISH t 5\nPING\n\nPING\n", 2),
        (b"PUBLISH t 5\nPI", 0),
        (b"PUBLISH t 5 --id\nPI", 1),
        (b"PUBLISH t 9999999\nPING\n", 1),
        (b"BATCH 1\nPUBLISH t 1\nx\nPING\nPING\n", 4),
        (b"BATCH 2\nPUBLISH t 1\nx\nPING\nPING\n", 3),
        (b"BATCH 0\nPING\n", 1),
        (b"PUBLISH t\nPING\n", 1),
        (b"PUBLISH t 1\nx\rPING\n", 2),
    ] {
        assert_eq!(expected_answer_count(bytes), owed, "{}", bytes.escape_ascii());
    }
}
