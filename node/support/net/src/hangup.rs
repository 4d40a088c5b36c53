//! Detects that the terminal was closed (SIGHUP), unless the process was started with `nohup`.
//!
//! `nohup` makes a process ignore SIGHUP. Installing a handler would undo that, so under `nohup` this module installs
//! no handler.

use std::{future::pending, io, process::Command};

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives SIGHUP. Once a `Hangup` has been created, the signal no longer ends the process.
#[derive(Debug)]
pub struct Hangup(Option<Signal>);

impl Hangup {
    /// Installs the SIGHUP handler, unless the signal is ignored. Call this within a tokio runtime. It blocks briefly,
    /// so call it at the start of the program.
    pub fn new() -> io::Result<Self> {
        (!is_ignored())
            .then(|| signal(SignalKind::hangup()))
            .transpose()
            .map(Self)
    }

    /// Waits for the signal. Under `nohup`, waits for ever.
    pub async fn recv(&mut self) {
        match &mut self.0 {
            Some(signal) => drop(signal.recv().await),
            None => pending().await,
        }
    }
}

/// Returns whether this process ignores SIGHUP. This avoids `sigaction`, because calling it needs unsafe code.
fn is_ignored() -> bool {
    let by_proc = || {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
        // SIGHUP is signal 1, the lowest bit.
        Some(u128::from_str_radix(mask.trim(), 16).ok()? & 1 == 1)
    };
    // macOS has no /proc, so test with a child process that sends itself SIGHUP. A child inherits ignored signals, so
    // it survives only under `nohup`.
    by_proc().unwrap_or_else(|| {
        let child = Command::new("sh").args(["-c", "kill -HUP $$"]).status();
        child.is_ok_and(|status| status.success())
    })
}
