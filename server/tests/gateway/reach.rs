//! Tests how the gateway is reached from elsewhere: tokens, roles, a path prefix, HTTPS and another machine.

mod audit;
mod clients;
mod contents;
mod listening;
mod login;
mod other_machine;
mod roles;
mod tickets;
mod tokens;

use std::{fs, process::Command};

use crate::{
    home::Home,
    http::{Answer, ask},
};

/// Starts a gateway that needs a token for every request.
fn public(url: &str) -> Home {
    let mut home = Home::without_gateway(1);
    home.start_gateway_with(&["--public-url", url]);
    home
}

fn token(home: &Home, role: &str) -> String {
    fs::read_to_string(home.path(&format!("data/{role}.token")))
        .unwrap()
        .trim()
        .to_owned()
}

pub(crate) fn bearer(home: &Home, role: &str) -> String {
    format!("Bearer {}", token(home, role))
}

pub(crate) fn ask_as(home: &Home, role: &str, method: &str, path: &str, body: &str) -> Answer {
    ask(
        home.port,
        method,
        path,
        &[("authorization", &bearer(home, role))],
        body,
    )
}

/// Runs a command that must succeed, and returns its output.
fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns whether a shell command works on this machine. If not, the test is skipped, or fails in CI.
fn works(command: &str) -> bool {
    let works = Command::new("sh")
        .args(["-c", command])
        .output()
        .unwrap()
        .status
        .success();
    if !works {
        assert!(
            std::env::var("CI").as_deref() != Ok("true"),
            "this test needs `{command}`"
        );
        eprintln!("skipped: this test needs `{command}`");
    }
    works
}
