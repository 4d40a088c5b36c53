//! Writes to stdout and stderr.
//!
//! On a terminal, the commands remove control characters from messages and names, because the terminal would obey them.
//! A pipe gets every byte of a message unchanged.

use std::{
    ffi::OsStr,
    fs::{File, Permissions},
    io::{self, IsTerminal as _, Write as _},
    os::{
        fd::AsFd as _,
        unix::fs::{MetadataExt as _, PermissionsExt as _},
    },
};

use anyhow::Context as _;

use crate::grid::Style;

/// Whether stdout is a terminal that understands escape sequences.
pub(crate) fn on_terminal() -> bool {
    io::stdout().is_terminal() && !is_set("TERM", |term| term == "dumb")
}

/// If stdout is a file, takes all permissions on it from the accounts that are neither its owner nor in its group.
pub(crate) fn close_stdout_to_others() {
    let close = || {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let found = file.metadata()?;
        if found.is_file() && found.mode() & 0o007 != 0 {
            file.set_permissions(Permissions::from_mode(found.mode() & !0o007))?;
        }
        io::Result::Ok(())
    };
    if let Err(error) = close() {
        warn(&format!("cannot close the output to other accounts: {error}"));
    }
}

/// Returns the style for stdout: colours on a terminal, unless `NO_COLOR` is set (<https://no-color.org>).
pub(crate) fn style() -> Style {
    Style {
        coloured: on_terminal() && !is_set("NO_COLOR", |value| !value.is_empty()),
    }
}

fn is_set(name: &str, counts: impl Fn(&OsStr) -> bool) -> bool {
    std::env::var_os(name).is_some_and(|value| counts(&value))
}

/// Writes `text` to stdout and flushes it. Returns false if stdout was closed. To redraw a table without flicker, pass
/// the whole table at once.
pub(crate) fn print(text: &str) -> anyhow::Result<bool> {
    print_bytes(text.as_bytes())
}

/// Like [`print()`], but for bytes that need not be valid UTF-8.
pub(crate) fn print_bytes(bytes: &[u8]) -> anyhow::Result<bool> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(error).context("cannot write to stdout"),
    }
}

/// Prints a one-line warning on stderr.
pub(crate) fn warn(text: &str) {
    let line = format!("wiber: {}\n", crate::exit::one_line(text));
    // If stderr is closed, the warning is lost.
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Returns a line `NATS: nats://host:port,…` with the nodes' NATS addresses. Returns an empty string if there are no
/// addresses.
pub(crate) fn nats_line(addresses: impl Iterator<Item = String>) -> String {
    let urls: Vec<_> = addresses
        .map(|address| format!("nats://{}", address.escape_debug()))
        .collect();
    if urls.is_empty() {
        String::new()
    } else {
        format!("NATS: {}\n", urls.join(","))
    }
}
