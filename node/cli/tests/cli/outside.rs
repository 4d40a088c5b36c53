//! Builds a program with the library.

use std::{fs, path::Path, process::Command};

use crate::cluster::{Cluster, Process, code_and_output};

/// Builds the examples outside the workspace, as a user would. Inside the workspace, other crates and
/// `.cargo/config.toml` could hide a missing feature or setting of the library.
#[test]
fn the_examples_of_the_manual_work_outside_the_workspace() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let example = fs::read_to_string(root.join("node/client/examples/hello.rs")).unwrap();
    assert!(
        fs::read_to_string(root.join("docs/topics/rust.md"))
            .unwrap()
            .contains(&example)
    );

    let project = tempfile::tempdir().unwrap();
    let manifest = format!(
        "[package]\nname = 'hello'\nedition = '2021'\n[workspace]\n[profile.dev]\ndebug = false\nincremental = false\n\
         [dependencies]\nwiber-client.path = '{}'\ntokio = {{ version = '1', features = ['macros', 'rt'] }}\n",
        root.join("node/client").display()
    );
    fs::create_dir_all(project.path().join("src/bin")).unwrap();
    let (_, worker) = include_str!("../../../client/examples/worker.rs")
        .split_once('\n')
        .unwrap();
    assert!(include_str!("../../../../docs/jobs/work.md").contains(worker));
    fs::write(project.path().join("src/bin/worker.rs"), worker).unwrap();
    fs::write(project.path().join("src/main.rs"), example).unwrap();
    fs::write(project.path().join("Cargo.toml"), manifest).unwrap();
    // Reuse the workspace's lock file, because those versions are already downloaded.
    fs::copy(root.join("Cargo.lock"), project.path().join("Cargo.lock")).unwrap();
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("outside");
    // Run the build with `nice`, so that it does not take CPU time from the tests that run beside it.
    let mut build = Command::new("nice");
    build
        .args(["-n", "10", env!("CARGO"), "build", "--offline", "--target-dir"])
        .arg(&target);
    let (code, _, errors) = code_and_output(&build.current_dir(&project).output().unwrap());
    assert_eq!(code, Some(0), "{errors}");

    let cluster = Cluster::start(1);
    let output = Command::new(target.join("debug/hello"))
        .arg(cluster.address(0).to_string())
        .output();
    let (_, out, errors) = code_and_output(&output.unwrap());
    assert_eq!(out, "1: hello\n", "{errors}");

    cluster.ok("pub words hello");
    let _worker =
        Process::spawn(Command::new(target.join("debug/worker")).arg(cluster.address(0).to_string()));
    cluster.await_output("history shouted -f %s", "HELLO");
}
