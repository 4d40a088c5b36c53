//! Handles signals that operators commonly send to other servers, and that would otherwise end this process silently.

use std::io;

use tokio::signal::unix::{SignalKind, signal};

/// Installs a handler that calls `report` for each signal of this `kind`, so that the signal no longer ends the
/// process. Must be called within a tokio runtime.
pub fn ignore(kind: SignalKind, name: &'static str, report: fn(&str)) -> io::Result<()> {
    let mut signal = signal(kind)?;
    tokio::spawn(async move {
        while signal.recv().await.is_some() {
            report(&format!("ignored {name}; SIGTERM stops this process"));
        }
    });
    Ok(())
}
