//! Tests how the gateway is reached from elsewhere: tokens, roles, a path prefix, HTTPS and another machine.

mod audit;
mod clients;
mod contents;
mod listening;
mod login;
mod other_machine;
mod own_machine;
mod roles;
mod tickets;
mod tokens;

use std::{fs, process::Command};

use crate::{
    home::TestGateway,
    http::{Answer, send_request},
};

/// Starts a gateway that needs a token for every request.
fn start_public_gateway(url: &str) -> TestGateway {
    let mut home = TestGateway::without_gateway(1);
    home.start_gateway_with(&["--public-url", url]);
    home
}

fn token(home: &TestGateway, role: &str) -> String {
    fs::read_to_string(home.path(&format!("data/{role}.token")))
        .unwrap()
        .trim()
        .to_owned()
}

pub(crate) fn bearer(home: &TestGateway, role: &str) -> String {
    format!("Bearer {}", token(home, role))
}

pub(crate) fn ask_as(home: &TestGateway, role: &str, method: &str, path: &str, body: &str) -> Answer {
    send_request(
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

/// Returns whether a shell command works on this machine. If it does not, the test fails in CI and is skipped
/// elsewhere.
fn is_command_available(command: &str) -> bool {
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
