//! Tests that a panic fails its test, even if the test's own code notices nothing (`.cargo/watch-panics`).

use std::{
    env,
    process::{Command, Stdio},
    thread,
};

use rustix::process::Signal;
use wiber_testkit::{TIMEOUT, wait_for};

use crate::home::{TestGateway, send_signal};

const RUNNER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.cargo/run");
/// Set for the process in which a test provokes its panic.
const PROVOKE_VARIABLE: &str = "WIBER_TEST_PROVOKES_PANIC";
/// A test that has no panic.
const OTHER_TEST: &str = "panics::each_test_is_watched";

/// Runs the current test again, as `cargo test` and as nextest do. There it calls `provoke`. Checks that this test
/// fails with `message`, and that another test of the same run passes.
fn assert_fails_with(message: &str, provoke: impl FnOnce()) {
    if env::var_os(PROVOKE_VARIABLE).is_some() {
        return provoke();
    }
    let name = thread::current().name().unwrap().to_owned();
    let failed_run = |command: &mut Command| {
        let output = command.env(PROVOKE_VARIABLE, "1").output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(101), "{said}");
        let is_report = |line: &str| line.starts_with("unexpected panic: ") && line.contains(message);
        assert!(said.lines().any(is_report), "{said}");
        said
    };
    let runner = || {
        let mut command = Command::new(RUNNER);
        command.arg(env::current_exe().unwrap()).args(["--exact", &name]);
        command.env_remove("NEXTEST").env_remove("RUST_TEST_NOCAPTURE");
        command
    };
    let said = failed_run(runner().env("NEXTEST", "1"));
    assert!(said.contains("1 passed"), "the test's own code must pass: {said}");
    let said = failed_run(runner().arg(OTHER_TEST));
    assert!(said.contains(&format!("test {name} ... FAILED")), "{said}");
    assert!(said.contains(&format!("test {OTHER_TEST} ... ok")), "{said}");
}

#[test]
fn each_test_is_watched() {
    assert!(
        env::var_os(wiber_panics::FILE_VARIABLE).is_some(),
        "cargo has not started this test through .cargo/run"
    );
}

#[test]
fn a_panic_in_a_task_of_the_test_fails_it() {
    assert_fails_with("in two lines", || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let task = runtime.spawn(async { panic!("in two\nlines") });
        runtime.block_on(task).unwrap_err();
    });
}

#[test]
fn expecting_one_panic_allows_no_other() {
    assert_fails_with("a surprise", || {
        println!("expected panic: a plan");
        thread::spawn(|| panic!("a plan")).join().unwrap_err();
        thread::spawn(|| panic!("a surprise")).join().unwrap_err();
    });
}

#[test]
fn a_panic_in_a_program_without_output_fails_the_test() {
    assert_fails_with("TOKIO_WORKER_THREADS", || {
        let home = TestGateway::without_gateway(1);
        let mut gateway = home.command();
        gateway.env("TOKIO_WORKER_THREADS", "0").stderr(Stdio::null());
        gateway.status().unwrap();
    });
}

#[test]
fn a_panic_that_a_fake_node_survives_fails_the_test() {
    assert_fails_with("a task broke", || {
        let home = TestGateway::new(1);
        home.post("/cluster/start", "");
        send_signal(Signal::USR1, home.pid_of("n1"));
        wait_for("the panic", TIMEOUT, || {
            home.node_stderr("n1").contains("a task broke").then_some(())
        });
    });
}

#[test]
fn a_panic_in_a_node_of_a_gateway_fails_the_test() {
    assert_fails_with("a deliberate bug", || drop(TestGateway::with_panicked_node()));
}
