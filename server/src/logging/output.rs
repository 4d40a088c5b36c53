//! Keeps a full pipe or a stopped terminal from blocking the gateway.

use std::{
    io::{self, Write},
    sync::Arc,
};

use tracing_subscriber::fmt::MakeWriter;
use wiber_telemetry::{
    audit,
    log::queue::{LineCount, OUTPUT_TIMEOUT, Output, Queue},
};

/// Makes a [`LineWriter`] for each event.
pub(super) struct Writers(Arc<Queue<Vec<u8>>>);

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
    queue: &'a Queue<Vec<u8>>,
    is_audit: bool,
}

impl Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.queue.push(line.to_vec(), self.is_audit);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts the thread that writes to standard error.
pub(super) fn start() -> io::Result<(Writers, Output<Vec<u8>>)> {
    let output = Output::start("log", |lines: Vec<Vec<u8>>, dropped| {
        // The queue has just been emptied, so it has room for the report.
        report_dropped_lines(dropped);
        for line in lines {
            // Ignore a write error, because logging it would go to the same closed output, and fail again.
            drop(io::stderr().write_all(&line));
        }
        Ok(())
    })?;
    Ok((Writers(output.queue()), output))
}

fn report_dropped_lines(LineCount { lines, audit_lines }: LineCount) {
    if lines > 0 {
        tracing::warn!(lines, "log lines were dropped because this output was too slow");
    }
    if audit_lines > 0 {
        tracing::warn!(target: audit::TARGET, audit_lines, "audit lines were dropped because this output was too slow");
    }
}

/// Runs `print` on the blocking pool, and waits at most `OUTPUT_TIMEOUT` for it. If the output is stuck, `print`
/// finishes in the background.
pub(crate) async fn print(print: impl FnOnce() + Send + 'static) {
    drop(tokio::time::timeout(OUTPUT_TIMEOUT, tokio::task::spawn_blocking(print)).await);
}
