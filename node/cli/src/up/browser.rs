//! Opens the page in the user's browser.

use std::{
    env,
    ffi::OsString,
    io::{self, IsTerminal as _},
    process::Stdio,
};

use tokio::process::Command;

use crate::output::warn;

/// Starts a browser if the user has a desktop. Does not wait for the browser.
pub(super) fn open(url: &str) {
    let Some(program) = browser_program() else { return };
    let mut command = Command::new(&program);
    command
        .arg(url)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    // Give the browser its own process group, so that it survives Ctrl-C.
    if let Err(error) = command.process_group(0).spawn() {
        warn(&format!(
            "cannot open the page with {}: {error}",
            program.display()
        ));
    }
}

fn browser_program() -> Option<OsString> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
    if let Some(browser) = variable("BROWSER") {
        return (browser != "none").then_some(browser);
    }
    if !io::stdout().is_terminal() || variable("SSH_CONNECTION").is_some() {
        return None;
    }
    if cfg!(target_os = "macos") {
        return Some("open".into());
    }
    variable("DISPLAY")
        .or_else(|| variable("WAYLAND_DISPLAY"))
        .map(|_| "xdg-open".into())
}
