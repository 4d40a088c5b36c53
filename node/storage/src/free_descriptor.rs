//! When opening a file fails because no file descriptor is free, waits and retries.
//!
//! Failing instead would stop the node. Its clients would move to the next leader, and that node would run out of
//! descriptors too. Waiting lets the log continue without losing anything.

use std::{
    io,
    path::Path,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    thread,
    time::Duration,
};

use rustix::io::Errno;

/// The pause between two attempts to open a file.
const RETRY_DELAY: Duration = Duration::from_millis(50);

static WAITING_THREADS: AtomicUsize = AtomicUsize::new(0);

/// Returns whether a thread of this process is waiting for a file descriptor. If so, a slow log operation is no sign of
/// a slow disk.
pub fn lacks_descriptors() -> bool {
    WAITING_THREADS.load(Relaxed) > 0
}

/// Retries `open`, which opens the file or folder `path`, until a file descriptor is free.
pub(crate) fn wait_for_descriptor<T>(path: &Path, mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut is_waiting = false;
    loop {
        match open() {
            Err(error) if is_missing_descriptor(&error) => {
                if !std::mem::replace(&mut is_waiting, true) {
                    WAITING_THREADS.fetch_add(1, Relaxed);
                    let path = path.display();
                    tracing::warn!(target: "storage", "cannot open {path} yet, trying again until it succeeds: {error}");
                }
                thread::sleep(RETRY_DELAY);
            }
            result => {
                WAITING_THREADS.fetch_sub(usize::from(is_waiting), Relaxed);
                return result;
            }
        }
    }
}

/// Returns whether this process (`EMFILE`) or the whole system (`ENFILE`) has too many open files.
fn is_missing_descriptor(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_opened_as_soon_as_a_descriptor_is_free() {
        let mut results = [Err(Errno::MFILE), Err(Errno::NFILE), Ok("open")].into_iter();
        let opened = wait_for_descriptor(Path::new("some"), || {
            assert!(results.len() == 3 || lacks_descriptors());
            Ok(results.next().expect("three attempts")?)
        });
        assert_eq!(opened.expect("open"), "open");
    }

    #[test]
    fn other_errors_are_returned_at_once() {
        let opened: io::Result<()> = wait_for_descriptor(Path::new("some"), || Err(Errno::NOENT.into()));
        assert_eq!(opened.expect_err("no file").kind(), io::ErrorKind::NotFound);
    }
}
