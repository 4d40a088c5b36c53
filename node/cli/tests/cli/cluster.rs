//! Starts a cluster of real nodes, and runs the `wiber` command against it.

use std::{
    io::Write as _,
    ops::{Deref, DerefMut},
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

pub(crate) use wiber_testkit::{Process, TIMEOUT, wait_for};

/// The node's executable. Cargo puts it into the same directory as the `wiber` executable.
pub(crate) fn node_binary() -> PathBuf {
    let path = Path::new(env!("CARGO_BIN_EXE_wiber")).with_file_name("wiber-node");
    assert!(
        path.is_file(),
        "{} is missing: cargo build -p wiber-node",
        path.display()
    );
    path
}

pub(crate) struct Cluster(wiber_testkit::Cluster);

impl Cluster {
    /// Writes a configuration with `count` nodes, without starting them.
    pub(crate) fn configure(count: usize) -> Self {
        Self(wiber_testkit::Cluster::new(node_binary(), count))
    }

    /// Starts `count` nodes and waits for their leader.
    pub(crate) fn start(count: usize) -> Self {
        Self::start_with(count, "")
    }

    /// Like [`Self::start`], with additional settings in the configuration.
    pub(crate) fn start_with(count: usize, settings: &str) -> Self {
        let mut cluster = wiber_testkit::Cluster::new(node_binary(), count);
        cluster.append_config(settings);
        cluster.start();
        Self(cluster)
    }

    /// Prepares a `wiber` command with this cluster's configuration.
    pub(crate) fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_wiber"));
        command
            .args(&words[..1])
            .arg("--config")
            .arg(self.config())
            .args(&words[1..])
            .stdin(Stdio::null());
        command
    }

    pub(crate) fn wiber(&self, words: &[&str]) -> Output {
        self.command(words).output().expect("the command runs")
    }

    /// Runs a `wiber` command. Returns its exit code, stdout and stderr.
    pub(crate) fn run(&self, words: &[&str]) -> (Option<i32>, String, String) {
        code_and_output(&self.wiber(words))
    }

    /// Runs `wiber pub` with `input` on stdin. Returns its exit code, stdout and stderr.
    pub(crate) fn publish_lines(&self, words: &[&str], input: &[u8]) -> (Option<i32>, String, String) {
        let mut child = self
            .command(&[&["pub"], words].concat())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts");
        let mut stdin = child.stdin.take().expect("piped");
        stdin.write_all(input).expect("it reads");
        drop(stdin);
        code_and_output(&child.wait_with_output().expect("it ends"))
    }

    /// Runs a `wiber` command that must succeed. Returns its stdout.
    #[track_caller]
    pub(crate) fn stdout_of(&self, words: &[&str]) -> String {
        let (code, out, errors) = self.run(words);
        assert_eq!(code, Some(0), "{errors}");
        out
    }

    /// Repeats [`Self::ok`] until it prints `expected`.
    #[track_caller]
    pub(crate) fn await_output(&self, line: &str, expected: &str) {
        wait_for(&format!("`{expected}` from `{line}`"), TIMEOUT, || {
            (self.ok(line).trim_end() == expected).then_some(())
        });
    }

    /// Runs `wiber` with the words of `line`. It must succeed. Returns its stdout.
    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> String {
        self.stdout_of(&line.split(' ').collect::<Vec<_>>())
    }
}

impl Deref for Cluster {
    type Target = wiber_testkit::Cluster;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

pub(crate) fn code_and_output(output: &Output) -> (Option<i32>, String, String) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("UTF-8");
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

/// Returns `count` numbered lines.
pub(crate) fn numbered_lines(count: u32) -> String {
    (1..=count).fold(String::new(), |text, number| text + &format!("line {number}\n"))
}
