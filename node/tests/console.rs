//! Tests the log output of a process. This file may contain only one test, because the log output can be installed only
//! once in a process.

use std::{fs, sync::Arc};

use wiber_node::{clock::SystemClock, telemetry::logging};
use wiber_telemetry::log::{LogFormat, colours_allowed};

#[test]
fn log_lines_and_panics_are_written_to_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("console.log");
    let guard = logging::install(
        &path,
        "n1",
        LogFormat::Text,
        Some("info"),
        Arc::new(SystemClock::new()),
    )
    .unwrap();
    tracing::info!(target: "node", id = "n1", "starting");
    let panicked = std::thread::spawn(|| panic!("it broke\nin two lines")).join();
    assert!(panicked.is_err());
    assert!(
        logging::install(&path, "n1", LogFormat::Text, None, Arc::new(SystemClock::new())).is_err(),
        "a second installation must fail"
    );
    drop(guard);
    let text = fs::read_to_string(&path).unwrap();
    let lines: Vec<_> = text.lines().collect();
    assert_eq!(lines.len(), 3, "{text}");
    assert_eq!(
        lines[0].starts_with("\x1b[2m20"),
        colours_allowed(),
        "the date: {:?}",
        lines[0]
    );
    assert!(
        lines[1].contains(" INFO") && lines[1].contains("starting"),
        "{:?}",
        lines[1]
    );
    assert!(
        lines[2].contains("ERROR") && lines[2].contains("it broke in two lines"),
        "{:?}",
        lines[2]
    );
}
