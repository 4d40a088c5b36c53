//! Keeps a full pipe or a stopped terminal from blocking the gateway.

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
        mpsc::{self, Receiver, SyncSender},
    },
    thread,
    time::Duration,
};

use tracing_subscriber::fmt::MakeWriter;
use wiber_telemetry::audit;

/// At this number of waiting lines, new ones are dropped and counted.
const MAX_LINES: usize = 4_096;
/// The same for an audit line, so that other lines cannot displace it.
const MAX_WITH_AUDIT: usize = 4 * MAX_LINES;
/// How long the gateway waits for its output, when it starts and when it ends.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// The lines for standard error.
struct Queue {
    /// `None` ends the thread.
    lines: SyncSender<Option<Vec<u8>>>,
    waiting: AtomicUsize,
    dropped: AtomicU64,
    dropped_audit: AtomicU64,
}

/// Makes a [`LineWriter`] for each event.
pub(super) struct Writers(Arc<Queue>);

impl<'a> MakeWriter<'a> for Writers {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> LineWriter<'a> {
        LineWriter {
            queue: &self.0,
            is_audit: false,
        }
    }

    fn make_writer_for(&'a self, event: &tracing::Metadata<'_>) -> LineWriter<'a> {
        LineWriter {
            queue: &self.0,
            is_audit: event.target() == audit::TARGET,
        }
    }
}

/// Each write is one line.
pub(super) struct LineWriter<'a> {
    queue: &'a Queue,
    is_audit: bool,
}

impl Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Self { queue, is_audit } = *self;
        let has_room = queue.waiting.fetch_add(1, Relaxed) < MAX_LINES || is_audit;
        if !has_room || queue.lines.try_send(Some(line.to_vec())).is_err() {
            queue.waiting.fetch_sub(1, Relaxed);
            queue.dropped_audit.fetch_add(is_audit.into(), Relaxed);
            queue.dropped.fetch_add(1, Relaxed);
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

pub(super) fn start() -> io::Result<(Writers, Flush)> {
    let ((lines, waiting), (running, ended)) = (mpsc::sync_channel(MAX_WITH_AUDIT), mpsc::sync_channel(0));
    let queue = Arc::new(Queue {
        lines,
        waiting: AtomicUsize::new(0),
        dropped: AtomicU64::new(0),
        dropped_audit: AtomicU64::new(0),
    });
    let shared = queue.clone();
    thread::Builder::new().name("log".to_owned()).spawn(move || {
        let next = || {
            waiting.try_recv().or_else(|_| {
                if let lines @ 1.. = shared.dropped.swap(0, Relaxed) {
                    tracing::warn!(lines, "log lines were dropped because this output was too slow");
                }
                if let audit_lines @ 1.. = shared.dropped_audit.swap(0, Relaxed) {
                    tracing::warn!(target: audit::TARGET, audit_lines, "audit lines were dropped because this output was too slow");
                }
                waiting.recv()
            })
        };
        while let Ok(Some(line)) = next() {
            shared.waiting.fetch_sub(1, Relaxed);
            // A closed terminal cannot be told about the error.
            drop(io::stderr().write_all(&line));
        }
        drop(running);
    })?;
    Ok((Writers(queue.clone()), Flush { queue, ended }))
}

/// Runs a function that prints. If the output is stuck, the function finishes in the background.
pub(crate) async fn print(print: impl FnOnce() + Send + 'static) {
    drop(tokio::time::timeout(OUTPUT_TIMEOUT, tokio::task::spawn_blocking(print)).await);
}
