//! Finds the cause of a program's exit in its standard error.
//!
//! The last line is not enough. Rust follows a panic with a note or a backtrace, and a program that a signal ends has
//! written nothing about its end.

use std::{os::unix::process::ExitStatusExt as _, process::ExitStatus};

/// The number of SIGABRT, with which Rust ends a program that cannot continue.
const ABORT_SIGNAL: i32 = 6;
/// A longer message of a panic is cut, and ends in an ellipsis.
const MAX_PANIC_CHARS: usize = 1_000;

/// Returns why a program has ended, in one line: its last panic with the place, and its last line after that panic.
/// `status` is `None` if it is unknown. Returns `None` if `stderr` says nothing about this end.
pub fn exit_cause(status: Option<ExitStatus>, stderr: &str) -> Option<String> {
    let lines: Vec<&str> = stderr.lines().filter(|line| !line.trim().is_empty()).collect();
    let (panic, later) = split_at_last_panic(&lines);
    let last_line = later.iter().rfind(|line| !is_backtrace_or_note(line));
    if let Some(status) = status {
        let has_aborted =
            status.signal() == Some(ABORT_SIGNAL) && last_line.is_some_and(|line| announces_abort(line));
        if status.success() || (status.signal().is_some() && !has_aborted) {
            return None;
        }
    }
    match (panic, last_line) {
        (Some(panic), Some(line)) => Some(format!("{panic}; then {}", line.trim())),
        (panic, line) => panic.or(line.map(|line| line.trim().to_owned())),
    }
}

/// Returns the place and the message of the last panic, and the lines after them. Without a panic, returns all lines.
fn split_at_last_panic<'a>(lines: &'a [&'a str]) -> (Option<String>, &'a [&'a str]) {
    let found = lines.iter().enumerate().rev().find_map(|(at, line)| {
        let (_, place) = line.strip_prefix("thread '")?.split_once(" panicked at ")?;
        Some((place, &lines[at + 1..]))
    });
    let Some((place, rest)) = found else {
        return (None, lines);
    };
    let (message, later) = rest.split_at(rest.iter().take_while(|line| !ends_message(line)).count());
    let message: Vec<&str> = message.iter().map(|line| line.trim()).collect();
    let mut panic = format!("panicked at {place} {}", message.join(" "));
    if let Some((end, _)) = panic.char_indices().nth(MAX_PANIC_CHARS) {
        panic.replace_range(end.., "…");
    }
    (Some(panic), later)
}

/// Returns whether a line cannot belong to the message of a panic. Only the first panic of a process has a note.
fn ends_message(line: &str) -> bool {
    is_rust_note(line)
        || announces_abort(line)
        || line.starts_with("wiber-node: ")
        || line.starts_with("wiber-gateway: ")
}

fn is_rust_note(line: &str) -> bool {
    line == "stack backtrace:" || (line.starts_with("note: ") && line.contains("RUST_BACKTRACE"))
}

fn is_backtrace_or_note(line: &str) -> bool {
    let is_frame = line
        .trim_start()
        .split_once(": ")
        .is_some_and(|(number, _)| number.parse::<u32>().is_ok());
    is_rust_note(line) || (line.starts_with(' ') && (is_frame || line.trim_start().starts_with("at ")))
}

/// Returns whether this is one of the lines that Rust prints just before it aborts.
fn announces_abort(line: &str) -> bool {
    line.starts_with("memory allocation of ")
        || line.starts_with("fatal runtime error: ")
        || (line.starts_with("thread ") && line.ends_with(" aborting."))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PANIC: &str =
        "\nthread 'tasks' (7) panicked at a.rs:1:2:\nassertion failed\n  left: 1\n\n right: 2\n";
    const CAUSE: &str = "panicked at a.rs:1:2: assertion failed left: 1 right: 2";
    const NOTE: &str = "note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace\n";
    const FRAMES: &str = "stack backtrace:\n   0: main\n             at ./a.rs:1:2\n  10: <unknown>\n";

    fn after_code(code: i32, stderr: &str) -> Option<String> {
        exit_cause(Some(ExitStatus::from_raw(code << 8)), stderr)
    }

    fn after_signal(signal: i32, stderr: &str) -> Option<String> {
        exit_cause(Some(ExitStatus::from_raw(signal)), stderr)
    }

    #[test]
    fn the_last_panic_is_the_cause_whatever_rust_prints_after_it() {
        let earlier = format!("wiber-node: waiting\nthread 'main' panicked at b.rs:3:4:\nold\n{NOTE}");
        for end in ["", NOTE, FRAMES] {
            assert_eq!(after_code(101, &format!("{earlier}{PANIC}{end}")).unwrap(), CAUSE);
        }
    }

    #[test]
    fn an_error_after_a_panic_is_reported_with_it() {
        for end in ["", NOTE, FRAMES] {
            let cause = after_code(1, &format!("{PANIC}{end}wiber-node: the disk failed\n"));
            assert_eq!(
                cause.unwrap(),
                format!("{CAUSE}; then wiber-node: the disk failed")
            );
        }
    }

    #[test]
    fn without_a_panic_the_last_line_is_the_cause() {
        assert_eq!(after_code(2, "first\nlast\n\n").unwrap(), "last");
        assert_eq!(exit_cause(None, "last").unwrap(), "last");
        assert_eq!(after_code(2, "\n"), None);
    }

    #[test]
    fn old_lines_explain_neither_a_signal_nor_a_graceful_stop() {
        for stderr in [PANIC, "wiber-node: waiting\n"] {
            assert_eq!(after_signal(9, stderr), None);
            assert_eq!(after_signal(ABORT_SIGNAL, stderr), None);
            assert_eq!(after_code(0, stderr), None);
        }
    }

    #[test]
    fn an_abort_by_rust_keeps_its_reason() {
        let reason = "memory allocation of 8 bytes failed";
        assert_eq!(
            after_signal(ABORT_SIGNAL, &format!("{reason}\n{NOTE}")).unwrap(),
            reason
        );
    }

    #[test]
    fn a_long_message_is_cut() {
        let cause = after_code(101, &format!("{PANIC}{}", "ü".repeat(5_000))).unwrap();
        assert!(cause.starts_with(CAUSE) && cause.ends_with("ü…"), "{cause}");
        assert_eq!(cause.chars().count(), MAX_PANIC_CHARS + 1);
    }
}
