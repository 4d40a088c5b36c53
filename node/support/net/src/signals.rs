//! Handles signals that operators commonly send to other servers, and that would otherwise end this process silently.

use std::io;

use tokio::signal::unix::{SignalKind, signal};

/// From now on, reports the signal and keeps the process running. Must be called within a tokio runtime.
pub fn ignore(kind: SignalKind, name: &'static str, report: fn(&str)) -> io::Result<()> {
    let mut signal = signal(kind)?;
    tokio::spawn(async move {
        while signal.recv().await.is_some() {
            report(&format!("ignored {name}; SIGTERM stops this process"));
        }
    });
    Ok(())
}
