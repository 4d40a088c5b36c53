//! Keeps a full pipe or a stopped terminal from blocking the gateway.

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::{self, Receiver, SyncSender},
    },
    thread,
    time::Duration,
};

/// At this number of waiting lines, new ones are dropped and counted.
const MAX_LINES: usize = 4_096;
/// How long the gateway waits for its output, when it starts and when it ends.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// The lines for standard error. Each write is one line.
pub(super) struct Queue {
    /// `None` ends the thread.
    lines: SyncSender<Option<Vec<u8>>>,
    dropped: AtomicU64,
}

impl Write for &Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.lines.try_send(Some(line.to_vec())).is_err() {
            self.dropped.fetch_add(1, Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Dropping this waits a moment for the queued lines.
pub(crate) struct Flush {
    queue: Arc<Queue>,
    ended: Receiver<()>,
}

impl Drop for Flush {
    fn drop(&mut self) {
        // Both fail only if nobody reads the output.
        drop(self.queue.lines.try_send(None));
        _ = self.ended.recv_timeout(OUTPUT_TIMEOUT);
    }
}

pub(super) fn start() -> io::Result<(Arc<Queue>, Flush)> {
    let ((lines, waiting), (running, ended)) = (mpsc::sync_channel(MAX_LINES), mpsc::sync_channel(0));
    let queue = Arc::new(Queue {
        lines,
        dropped: AtomicU64::new(0),
    });
    let shared = queue.clone();
    thread::Builder::new().name("log".to_owned()).spawn(move || {
        let next = || {
            waiting.try_recv().or_else(|_| {
                if let lines @ 1.. = shared.dropped.swap(0, Relaxed) {
                    tracing::warn!(lines, "log lines were dropped because this output was too slow");
                }
                waiting.recv()
            })
        };
        while let Ok(Some(line)) = next() {
            // A closed terminal cannot be told about the error.
            drop(io::stderr().write_all(&line));
        }
        drop(running);
    })?;
    Ok((queue.clone(), Flush { queue, ended }))
}

/// Runs a function that prints. If the output is stuck, the function finishes in the background.
pub(crate) async fn print(print: impl FnOnce() + Send + 'static) {
    drop(tokio::time::timeout(OUTPUT_TIMEOUT, tokio::task::spawn_blocking(print)).await);
}
