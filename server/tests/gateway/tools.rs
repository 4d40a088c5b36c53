//! Runs third-party programs that check the gateway.

use std::process::{Command, Stdio};

/// Returns whether `program` is on `PATH`. If the program is missing, panics in CI. Outside CI, prints that the test is
/// skipped.
pub(crate) fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).any(|folder| folder.join(program).is_file());
    require(program, found)
}

/// Like [`is_installed`], for a module of Python.
pub(crate) fn has_python_module(module: &str) -> bool {
    let import = Command::new("python3")
        .args(["-c", &format!("import {module}")])
        .output();
    require(module, import.is_ok_and(|output| output.status.success()))
}

fn require(program: &str, found: bool) -> bool {
    if !found {
        assert!(
            !std::env::var("CI").is_ok_and(|ci| ci == "true"),
            "{program} is not installed"
        );
        eprintln!("skipped: {program} is not installed");
    }
    found
}

/// Runs a command. Panics with its output if it fails.
pub(crate) fn assert_succeeds(command: &mut Command) {
    let output = command.stdout(Stdio::piped()).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    assert!(
        output.status.success(),
        "{command:?}:\n{}",
        String::from_utf8_lossy(&text)
    );
}
