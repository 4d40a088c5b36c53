//! Signals that operators send to other servers, and that would end a process without a word.

use std::io;

use tokio::signal::unix::{SignalKind, signal};

/// Reports the signal from now on, and goes on. Must be called within a tokio runtime.
pub fn ignore(kind: SignalKind, name: &'static str, report: fn(&str)) -> io::Result<()> {
    let mut signal = signal(kind)?;
    tokio::spawn(async move {
        while signal.recv().await.is_some() {
            report(&format!("ignored {name}; SIGTERM stops this process"));
        }
    });
    Ok(())
}
