//! Detects changes to files with settings or secrets.
//!
//! This module polls the files' contents and change times. It does not use file system events, because they miss a
//! change that is made by swapping a symbolic link in a parent folder.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The interval between two checks. A change is applied only when two consecutive checks find the same contents, so
/// that a half-written file is not used.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const NOTICED_WITHIN: Duration = POLL_INTERVAL.saturating_mul(5);

/// Starts a thread that calls `apply` once at the start, and again after each change of the files. If `apply` fails, it
/// is retried until it succeeds, and each new error is passed to `report`.
///
/// If one of the files is a pipe, no thread is started, because a pipe can be read only once.
pub fn watch_files(
    paths: impl Fn() -> Vec<PathBuf> + Send + 'static,
    apply: impl Fn() -> Result<(), String> + Send + 'static,
    report: fn(&str),
) -> io::Result<()> {
    if paths().is_empty() || paths().iter().any(|path| path.exists() && !path.is_file()) {
        return Ok(());
    }
    let watch = move || {
        // Ignore read errors here, because `apply` reports a file that cannot be read.
        let look = || {
            paths()
                .iter()
                .map(|path| (fs::read(path).ok(), changed_at(path)))
                .collect::<Vec<_>>()
        };
        let (mut seen, mut is_applied, mut failure) = (look(), false, None);
        loop {
            thread::sleep(POLL_INTERVAL);
            if std::mem::replace(&mut seen, look()) != seen {
                is_applied = false;
            } else if !is_applied {
                let error = apply().err();
                if let Some(text) = error.as_ref().filter(|_| error != failure) {
                    report(&unusable_file_warning(text));
                }
                (is_applied, failure) = (error.is_none(), error);
            }
        }
    };
    thread::Builder::new()
        .name("files".to_owned())
        .spawn(watch)
        .map(drop)
}

/// Returns the warning that a changed file cannot be used because of `error`.
pub fn unusable_file_warning(error: &str) -> String {
    format!("a changed file cannot be used, so the earlier settings stay: {error}")
}

/// Returns when a file was last written or renamed, or got another owner.
pub(crate) fn changed_at(path: &Path) -> Option<SystemTime> {
    let file = path.metadata().ok()?;
    Some(UNIX_EPOCH + Duration::new(file.ctime().try_into().ok()?, file.ctime_nsec().try_into().ok()?))
}
