//! Signals that operators send to other servers, and that would end a process without a word.

use std::io;

use tokio::signal::unix::{SignalKind, signal};

/// Logs the signal from now on, and goes on. Must be called within a tokio runtime.
pub fn ignore(kind: SignalKind, name: &'static str) -> io::Result<()> {
    let mut signal = signal(kind)?;
    tokio::spawn(async move {
        while signal.recv().await.is_some() {
            tracing::warn!(target: "node", "ignored {name}; SIGTERM stops this process");
        }
    });
    Ok(())
}
