//! Tests the whole path from a log event to the written line, with slow and failing outputs.

use std::{io::Write, sync::mpsc, time::Duration};

use parking_lot::Mutex;
use tracing_subscriber::layer::SubscriberExt;
use wiber_broker::clock::ManualClock;
use wiber_telemetry::log::queue::MAX_QUEUED_LINES;

use super::{output::Queue, *};

/// An output that stores all written lines in memory.
#[derive(Clone, Default)]
struct MemoryOutput(Arc<Mutex<Vec<u8>>>);

impl MemoryOutput {
    /// Returns the lines without the dates and the times of day.
    fn lines(&self) -> Vec<String> {
        let text = String::from_utf8(self.0.lock().clone()).unwrap();
        let event = |line: &str| line.split_once(' ').map(|(_, rest)| rest.to_owned());
        text.lines().filter_map(event).collect()
    }
}

impl Write for MemoryOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An output that blocks each write until the test allows it.
struct BlockingOutput {
    gate: mpsc::Receiver<()>,
    written: MemoryOutput,
    fails: u32,
}

impl Write for BlockingOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let _ = self.gate.recv();
        if self.fails > 0 {
            self.fails -= 1;
            return Err(io::Error::other("no space left"));
        }
        self.written.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn with_log_layer(queue: Arc<Queue>, clock: Arc<ManualClock>, filter: &str, events: impl FnOnce()) {
    let layer = LogLayer::new(vec![queue], clock);
    let subscriber = tracing_subscriber::registry()
        .with(parse_filter(filter).unwrap())
        .with(layer);
    tracing::subscriber::with_default(subscriber, events);
}

/// Calls `events` while the log filter `filter` is set, and returns the lines that were logged.
fn logged_lines(filter: &str, events: impl FnOnce(&ManualClock)) -> Vec<String> {
    let written = MemoryOutput::default();
    let clock = Arc::new(ManualClock::new(0));
    let output = output::start("test", written.clone(), Style::Text { coloured: false }).unwrap();
    with_log_layer(output.queue(), Arc::clone(&clock), filter, || events(&clock));
    drop(output);
    written.lines()
}

#[test]
fn an_event_becomes_a_readable_line() {
    let lines = logged_lines("info", |_| {
        let votes = "n2,n3";
        tracing::info!(target: "raft", term = 7, %votes, emphasis = true, "leader");
        tracing::warn!(target: "storage", took_ms = 6.8, reason = "a slow disk", "slow fsync");
        tracing::error!("without a target");
        tracing::debug!(target: "raft", "below the filter's level");
    });
    let expected = [
        " INFO raft leader term=7 votes=n2,n3",
        " WARN storage slow fsync took_ms=6.8 reason=\"a slow disk\"",
        "ERROR wiber_node without a target",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn of_the_raft_engine_only_errors_are_logged_unless_the_filter_names_it() {
    let events = |_: &ManualClock| {
        tracing::info!(target: "openraft::core::raft_core", "detail");
        tracing::error!(target: "openraft::core::raft_core", "failure");
        tracing::debug!(target: "raft", "ours");
    };
    assert_eq!(logged_lines("info", events), ["ERROR openraft failure"]);
    assert_eq!(
        logged_lines("debug", events),
        ["ERROR openraft failure", "DEBUG raft ours"]
    );
    assert_eq!(
        logged_lines("openraft=info", events),
        [" INFO openraft detail", "ERROR openraft failure"]
    );
}

#[test]
fn repeated_events_of_the_raft_engine_are_logged_every_few_seconds() {
    let lines = logged_lines("info,openraft=warn", |clock| {
        for n in 0..200 {
            tracing::warn!(target: "openraft::network", n, "unreachable");
            tracing::info!(target: "rpc", "ours");
            clock.advance_us(30_000);
        }
    });
    let engine: Vec<_> = lines.iter().filter(|line| line.contains("openraft")).collect();
    assert_eq!(
        engine,
        [
            " WARN openraft unreachable n=0",
            " WARN openraft unreachable n=167 (166 similar lines omitted)"
        ]
    );
    assert_eq!(lines.len(), 202);
}

#[test]
fn a_blocked_output_delays_nothing_and_reports_the_number_of_dropped_lines() {
    let (open, gate) = mpsc::sync_channel(1);
    let written = MemoryOutput::default();
    let output = output::start(
        "test",
        BlockingOutput {
            gate,
            written: written.clone(),
            fails: 0,
        },
        Style::Text { coloured: false },
    )
    .unwrap();
    let queue = output.queue();
    let total = MAX_QUEUED_LINES + 100;
    with_log_layer(Arc::clone(&queue), Arc::default(), "info", || {
        tracing::info!(target: "node", "first");
        // Waits until the output's thread has taken the first line. From then on that thread is blocked in its first
        // write.
        while !queue.is_empty() {
            std::thread::yield_now();
        }
        for n in 0..total {
            tracing::info!(target: "node", n, "next");
        }
        // Audit lines have their own space in the queue, and their own count of dropped lines.
        for n in 0..3 * MAX_QUEUED_LINES + 7 {
            tracing::info!(target: "audit", n, "next");
        }
    });
    drop(open);
    drop(output);
    let lines = written.lines();
    assert_eq!(lines.len(), 1 + 4 * MAX_QUEUED_LINES + 1);
    assert!(
        lines.last().unwrap().ends_with("lines=107 audit_lines=7"),
        "{:?}",
        lines.last()
    );
}

#[test]
fn the_lines_of_a_failed_write_are_counted_and_the_next_lines_are_written() {
    let (open, gate) = mpsc::sync_channel(1);
    let written = MemoryOutput::default();
    let output = output::start(
        "test",
        BlockingOutput {
            gate,
            written: written.clone(),
            fails: 1,
        },
        Style::Text { coloured: false },
    )
    .unwrap();
    let queue = output.queue();
    with_log_layer(Arc::clone(&queue), Arc::default(), "info", || {
        tracing::info!(target: "node", "lost");
        while !queue.is_empty() {
            std::thread::yield_now();
        }
        open.send(()).unwrap();
        tracing::info!(target: "node", "kept");
    });
    drop(open);
    drop(output);
    let lines = written.lines();
    assert_eq!(lines[0], " INFO node kept");
    assert!(lines[1].ends_with("lines=1"), "{lines:?}");
}

#[test]
fn the_end_of_the_process_does_not_wait_for_a_blocked_output() {
    let (open, gate) = mpsc::sync_channel(1);
    let output = output::start(
        "test",
        BlockingOutput {
            gate,
            written: MemoryOutput::default(),
            fails: 0,
        },
        Style::Text { coloured: false },
    )
    .unwrap();
    with_log_layer(
        output.queue(),
        Arc::default(),
        "info",
        || tracing::info!(target: "node", "stuck"),
    );
    let (ended, end) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        drop(output);
        ended.send(()).unwrap();
    });
    end.recv_timeout(Duration::from_secs(20)).unwrap();
    drop(open);
}

#[test]
fn the_error_about_an_invalid_filter_names_the_filter() {
    let error = check_filter("raft=loud").unwrap_err().to_string();
    assert!(
        error.starts_with("`raft=loud` is not a valid log filter"),
        "{error}"
    );
}
