//! The thread that runs a log's writer.

use std::{io, thread};

use crate::writer::Writer;

pub(crate) fn start(writer: Writer) -> io::Result<thread::JoinHandle<()>> {
    thread::Builder::new()
        .name("log-writer".to_owned())
        .spawn(move || run(PanicGuard(writer)))
}

fn run(mut guard: PanicGuard) {
    let writer = &mut guard.0;
    while let Some(commands) = writer.shared.wait_and_take(writer.has_purged_files()) {
        writer.run_command_batch(commands);
        if writer.failed {
            break;
        }
    }
    writer.finish();
}

/// Marks the log as failed if the writer's thread panics, so that the waiting callbacks get an error.
struct PanicGuard(Writer);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0
                .fail_log(io::ErrorKind::Other, "the log's writer thread panicked");
        }
    }
}
