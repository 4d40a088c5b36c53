//! Tests failed starts of the gateway: it must print one line on standard error and exit with the code 2.

use std::{fs, net::TcpListener, process::Stdio};

use crate::home::TestGateway;

/// Starts the gateway and checks that the start fails: the exit code is 2, and no data directory was created. Returns
/// the only line on standard error.
pub(crate) fn start_error(home: &TestGateway, change: impl FnOnce(&mut std::process::Command)) -> String {
    let mut command = home.command();
    change(&mut command);
    let output = command.stderr(Stdio::piped()).output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{text}");
    assert_eq!(text.lines().count(), 1, "{text}");
    assert!(output.stdout.is_empty());
    assert!(
        !home.path("data").exists(),
        "the gateway created no data directory"
    );
    text
}

#[test]
fn an_invalid_configuration_is_reported_with_file_line_and_reason() {
    let home = TestGateway::without_gateway(1);
    let path = home.path("cluster.yaml");
    fs::write(&path, "nodes:\n  - { id: n1, host: 127.0.0.1, port: 70000 }\n").unwrap();
    let text = start_error(&home, |_| {});
    assert!(text.contains(&format!("{}:2:", path.display())), "{text}");
    fs::remove_file(&path).unwrap();
    assert!(start_error(&home, |_| {}).contains(&format!("cannot read {}", path.display())));
}

#[test]
fn a_port_in_use_is_reported() {
    let home = TestGateway::without_gateway(1);
    let taken = TcpListener::bind("0.0.0.0:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let text = start_error(&home, |command| {
        command.env("GATEWAY_PORT", port.to_string());
    });
    assert!(text.contains(&format!("cannot listen on port {port}")), "{text}");
}

#[test]
fn the_variable_that_allows_faults_accepts_any_boolean() {
    let home = TestGateway::without_gateway(1);
    // Delete the configuration file, so that every start fails. The gateway checks `WIBER_ALLOW_FAULTS` first, so an
    // error about the missing file proves that the value was accepted.
    let path = home.path("cluster.yaml");
    fs::remove_file(&path).unwrap();
    for word in ["1", "true", "0", ""] {
        let text = start_error(&home, |command| {
            command.env("WIBER_ALLOW_FAULTS", word);
        });
        assert!(
            text.contains(&format!("cannot read {}", path.display())),
            "{text}"
        );
    }
}

#[test]
fn the_port_option_overrides_the_environment_variable() {
    let home = TestGateway::without_gateway(1);
    let taken = TcpListener::bind("0.0.0.0:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let text = start_error(&home, |command| {
        command.args(["--port", &port]);
    });
    assert!(text.contains(&port), "{text}");
}

#[test]
fn a_password_in_a_url_is_neither_in_the_error_nor_in_the_help() {
    let (home, url) = (TestGateway::without_gateway(1), "https://ann:s3cret@example.org");
    let error = start_error(&home, |command| {
        command.env("WIBER_PUBLIC_URL", url);
    });
    assert!(error.contains("https://…@example.org"), "{error}");
    let mut command = home.command();
    let help = command
        .env("WIBER_PUBLIC_URL", url)
        .arg("--help")
        .stdout(Stdio::piped())
        .output();
    let help = String::from_utf8(help.unwrap().stdout).unwrap();
    assert!(
        help.contains("WIBER_PUBLIC_URL") && !help.contains("s3cret"),
        "{help}"
    );
}
