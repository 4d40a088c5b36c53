//! Tests the log output of a process.

use std::{env, fs, process::Command, sync::Arc};

use wiber_broker::clock::SystemClock;
use wiber_node::logging;
use wiber_telemetry::log::{LogFormat, colours_allowed};

/// Set for the process that installs the log output.
const CHILD_PROCESS_VARIABLE: &str = "WIBER_TEST_ALONE";

/// The logger captures the lines and panics of all threads, so this test reruns itself in a process without other
/// tests.
#[test]
fn log_lines_and_panics_are_written_to_the_file() {
    if env::var_os(CHILD_PROCESS_VARIABLE).is_some() {
        return check_log_output();
    }
    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", "console::log_lines_and_panics_are_written_to_the_file"])
        .env(CHILD_PROCESS_VARIABLE, "1")
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 1 passed"), "{report}");
}

#[expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]
fn check_log_output() {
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
