//! Tests `wiber backup` and `wiber restore` with real nodes. A backup taken while clients publish must contain every
//! message that was acknowledged before the backup began. An incomplete backup must not be restored.

use std::{
    fs,
    io::Write as _,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
};

use rustix::process::Signal;

use crate::cluster::{Cluster, Process, TIMEOUT, code_and_output, node_binary, wait_for};

/// Runs `wiber restore` for the nodes of `target`.
pub(crate) fn restore(target: &Cluster, backup: &Path) -> (Option<i32>, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_wiber"));
    command
        .arg("restore")
        .arg(backup)
        .arg("--config")
        .arg(target.config());
    command.arg("--data-root").arg(target.data_root());
    code_and_output(&command.output().expect("the command runs"))
}

/// Runs `wiber restore -` with `backup` as stdin.
fn restore_piped(target: &Cluster, backup: &[u8]) -> (Option<i32>, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_wiber"));
    command.args(["restore", "-", "--config"]).arg(target.config());
    command.arg("--data-root").arg(target.data_root());
    let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut running = pipes.stderr(Stdio::piped()).spawn().expect("the command runs");
    // Ignore a write error, because the command may exit before it has read everything.
    drop(running.stdin.take().expect("piped").write_all(backup));
    code_and_output(&running.wait_with_output().expect("the command ends"))
}

fn path(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// Publishes numbered lines, 100 at a time, until `stop` is set. `acknowledged` counts them.
fn publish(cluster: &Cluster, stop: &AtomicBool, acknowledged: &AtomicUsize) {
    while !stop.load(Ordering::Relaxed) {
        let first = acknowledged.load(Ordering::Relaxed);
        let lines: Vec<String> = (first..first + 100).map(|n| format!("{n}\n")).collect();
        let (code, _, stderr) = cluster.publish_lines(&["lines"], lines.concat().as_bytes());
        assert_eq!(code, Some(0), "{stderr}");
        acknowledged.fetch_add(100, Ordering::Relaxed);
    }
}

#[test]
fn a_backup_under_load_has_everything_that_was_acknowledged_before() {
    let cluster = Cluster::start(3);
    let file = cluster.path("backup");
    let (stop, acknowledged) = (AtomicBool::new(false), AtomicUsize::new(0));
    let before = thread::scope(|scope| {
        scope.spawn(|| publish(&cluster, &stop, &acknowledged));
        wait_for("messages", TIMEOUT, || {
            (acknowledged.load(Ordering::Relaxed) >= 300).then_some(())
        });
        let once = cluster.run(&["pub", "once", "hello", "--id", "hello-1"]);
        assert_eq!(once.0, Some(0), "{}", once.2);
        let before = acknowledged.load(Ordering::Relaxed);
        let (code, stdout, stderr) = cluster.run(&["backup", path(&file)]);
        stop.store(true, Ordering::Relaxed);
        assert_eq!(code, Some(0), "{stderr}");
        assert!(stdout.starts_with("stored cluster "), "{stdout}");
        before
    });
    assert!(!file.with_added_extension("partial").exists());
    let mode = fs::metadata(&file).expect("a backup").permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "only its owner may read a backup");
    let original = cluster.run(&["history", "lines", "--offset", "1", "--json"]).1;

    let mut restored = Cluster::configure(3);
    let (code, stdout, stderr) = restore(&restored, &file);
    assert_eq!(code, Some(0), "{stderr}");
    assert!(
        stdout.contains("wiber-node --id n1 --config ") && stdout.contains("--id n3 "),
        "{stdout}"
    );
    restored.start_node(0);
    restored.start_node_with(1, &["--rebuild"]);
    restored.start_node_with(2, &["--rebuild"]);
    restored.wait_for_leader();
    let lines = restored.run(&["history", "lines", "--offset", "1", "--json"]).1;
    assert!(original.starts_with(&lines), "the restored messages differ");
    assert!(
        lines.lines().count() >= before,
        "{} of {before}",
        lines.lines().count()
    );
    let again = restored.run(&["pub", "once", "hello", "--id", "hello-1"]);
    assert_eq!(again.1, "duplicate hello-1 offset 1\n", "{}", again.2);
}

#[test]
fn a_backup_replaces_only_files() {
    let cluster = Cluster::start(1);
    let (file, link, folder) = (
        cluster.path("backup"),
        cluster.path("link"),
        cluster.path("folder"),
    );
    fs::write(&file, "an older backup").expect("a file");
    std::os::unix::fs::symlink(&file, &link).expect("a link");
    let (code, _, stderr) = cluster.run(&["backup", path(&link)]);
    assert_eq!(code, Some(0), "{stderr}");
    assert!(link.is_symlink() && fs::metadata(&file).expect("a file").len() > 100);

    fs::create_dir(&folder).expect("a folder");
    let socket = cluster.path("socket");
    let _listener = std::os::unix::net::UnixListener::bind(&socket).expect("a socket");
    for other in [folder, socket] {
        let (code, _, stderr) = cluster.run(&["backup", path(&other)]);
        assert_eq!(code, Some(1));
        assert!(stderr.contains("is not a file"), "{stderr}");
        assert!(other.exists() && !other.with_added_extension("partial").exists());
    }
}

#[test]
fn an_interrupted_backup_leaves_no_file() {
    let cluster = Cluster::start(1);
    cluster.signal(0, Signal::STOP);
    let (file, partial) = (cluster.path("backup"), cluster.path("backup.partial"));
    let mut running = Process::spawn(&mut cluster.command(&["backup", path(&file)]));
    wait_for("the backup begins", TIMEOUT, || partial.exists().then_some(()));
    running.signal(Signal::INT);
    assert_eq!(running.wait().code(), Some(130));
    assert!(!partial.exists() && !file.exists());
}

#[test]
fn only_a_whole_backup_is_restored_and_only_where_no_data_is() {
    let cluster = Cluster::start(1);
    assert_eq!(cluster.run(&["pub", "t", "hello"]).0, Some(0));
    let file = cluster.path("backup");
    let piped = cluster.wiber(&["backup", "-"]);
    assert_eq!(piped.status.code(), Some(0));
    let whole = piped.stdout;

    let target = Cluster::configure(3);
    let refused = |bytes: &[u8], reason: &str| {
        fs::write(&file, bytes).expect("a file");
        for (code, _, stderr) in [restore(&target, &file), restore_piped(&target, bytes)] {
            assert_eq!(code, Some(1), "{stderr}");
            assert!(stderr.contains(reason) && stderr.lines().count() == 1, "{stderr}");
            assert!(!target.data_root().exists(), "{stderr}");
        }
    };
    refused(&whole[..whole.len() - 1], "it is incomplete");
    refused(&whole[..whole.len() / 2], "it is incomplete");
    refused(b"", "it is not a backup");
    refused(&fs::read(node_binary()).expect("a file"), "it is not a backup");
    for at in [20, 100, whole.len() / 2, whole.len() - 3] {
        let mut changed = whole.clone();
        changed[at] ^= 1;
        refused(&changed, "it is damaged");
    }

    fs::write(&file, &whole).expect("a file");
    fs::create_dir_all(target.node_folder(1).join("log")).expect("a folder");
    let (code, _, stderr) = restore(&target, &file);
    assert_eq!(code, Some(1));
    assert!(stderr.contains("n2 exists"), "{stderr}");
    assert!(!target.node_folder(0).exists());
    fs::remove_dir_all(target.node_folder(1)).expect("a folder");
    let (code, _, stderr) = restore_piped(&target, &whole);
    assert_eq!(code, Some(0), "{stderr}");

    // A restore into another data root must fail too, because the nodes of this configuration are still running.
    let mut command = cluster.command(&["restore", path(&file)]);
    command.arg("--data-root").arg(cluster.path("elsewhere"));
    let (code, _, stderr) = code_and_output(&command.output().expect("the command runs"));
    assert_eq!(code, Some(1));
    assert!(stderr.contains("n1 runs and is in cluster"), "{stderr}");
    assert!(!cluster.path("elsewhere").exists());
}

#[test]
fn a_restore_replaces_stopped_nodes_only_by_a_whole_backup_and_keeps_their_data() {
    use std::os::unix::fs::{MetadataExt as _, chown, symlink};

    let mut cluster = Cluster::configure(3);
    let (disk, file) = (cluster.path("disk"), cluster.path("backup"));
    for folder in [&disk, &cluster.node_folder(0)] {
        fs::create_dir_all(folder).expect("a folder");
    }
    symlink(&disk, cluster.node_folder(1)).expect("a link");
    (0..3).for_each(|at| cluster.start_node(at));
    cluster.ok("status --wait 1m");
    cluster.ok("pub t before");
    cluster.stdout_of(&["backup", path(&file)]);
    cluster.ok("pub t after");
    let whole = fs::read(&file).expect("a backup");
    let replace = |cluster: &Cluster, id: &str| {
        let mut command = cluster.command(&["restore", path(&file), "--replace", "--id", id]);
        code_and_output(
            &command
                .arg("--data-root")
                .arg(cluster.data_root())
                .output()
                .expect("it runs"),
        )
    };
    let identities =
        |cluster: &Cluster| [0, 1, 2].map(|at| fs::read(cluster.node_folder(at).join("identity.json")).ok());
    let old = identities(&cluster);

    cluster.kill(0);
    cluster.kill(1);
    cluster.signal(2, Signal::STOP);
    let (code, _, errors) = replace(&cluster, "n1");
    assert!(
        code == Some(1) && errors.contains("n3 is in use by another node"),
        "{errors}"
    );
    cluster.kill(2);
    fs::write(&file, &whole[..whole.len() - 1]).expect("a file");
    assert!(replace(&cluster, "n1").2.contains("it is incomplete"));
    assert_eq!(identities(&cluster), old);

    fs::write(&file, &whole).expect("a file");
    let first = cluster.node_folder(0);
    fs::set_permissions(&first, fs::Permissions::from_mode(0o710)).expect("a folder");
    // Ignore the error, because only root can change the owner.
    drop(chown(&first, Some(4_242), None));
    let owner = first.metadata().expect("a folder").uid();
    let (code, said, errors) = replace(&cluster, "n1");
    assert_eq!(code, Some(0), "{errors}");
    let places = said.lines().filter_map(|line| line.split_once(" is in "));
    let kept: Vec<_> = places
        .map(|(_, place)| fs::read(Path::new(place).join("identity.json")).ok())
        .collect();
    assert_eq!(kept, old, "{said}");
    assert_eq!(first.metadata().expect("a folder").mode() & 0o777, 0o710);
    assert_eq!(first.join("log").metadata().expect("a folder").uid(), owner);
    // Restore once more, this time into the node whose folder is a symbolic link.
    assert_eq!(replace(&cluster, "n2").0, Some(0));
    assert!(cluster.node_folder(1).is_symlink() && disk.join("identity.json").exists());
    (0..3).for_each(|at| cluster.start_node(at));
    cluster.ok("status --wait 1m");
    assert_eq!(cluster.ok("history t -f %s"), "before");
}
