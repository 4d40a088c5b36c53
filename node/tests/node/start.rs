//! Tests that a node refuses to start when it should: it must print one line on standard error, exit with code 2, and
//! create no files.

use std::{
    fs,
    net::TcpListener,
    os::unix::fs::MetadataExt as _,
    path::Path,
    process::{Command, Stdio},
};

use wiber_testkit::{Process, node_command};

use crate::support::{NODE, TIMEOUT, cluster::Cluster, wait_for};

/// Runs a node and checks that the start fails. The only line on standard error must contain all `words`.
#[track_caller]
fn assert_refused(command: &mut Command, words: &[&str]) {
    let mut node = Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::piped()));
    let status = node.wait();
    let stderr = std::io::read_to_string(node.child.stderr.take().expect("piped")).expect("UTF-8");
    assert_eq!(status.code(), Some(2), "{stderr}");
    assert_eq!(stderr.lines().count(), 1, "stderr must be one line: {stderr}");
    assert!(stderr.ends_with('\n'), "{stderr:?}");
    for word in words {
        assert!(
            stderr.contains(word),
            "stderr does not contain `{word}`: {stderr}"
        );
    }
}

fn real_node_command(id: &str, config: &Path, data_root: &Path) -> Command {
    node_command(Path::new(NODE), id, config, data_root)
}

#[test]
fn an_unknown_id_is_refused() {
    let cluster = Cluster::with_nodes(3);
    assert_refused(
        &mut real_node_command("n9", &cluster.config(), &cluster.data_root()),
        &["n9", "n1, n2, n3"],
    );
    assert_refused(
        &mut real_node_command("../n1", &cluster.config(), &cluster.data_root()),
        &["../n1"],
    );
    assert!(!cluster.data_root().exists());
}

#[test]
fn a_missing_option_or_file_is_refused() {
    let cluster = Cluster::with_nodes(1);
    assert_refused(&mut Command::new(NODE), &["--id"]);
    assert_refused(
        real_node_command("n1", &cluster.config(), &cluster.data_root()).arg("--nonsense"),
        &["--nonsense"],
    );
    assert_refused(
        &mut real_node_command("n1", Path::new("no/such.yaml"), &cluster.data_root()),
        &["no/such.yaml"],
    );
    assert!(!cluster.data_root().exists());
}

#[test]
fn a_bad_configuration_is_refused_with_file_and_line() {
    let good = "nodes:\n  - { id: n1, host: 127.0.0.1, port: 9101 }\n";
    let cases = [
        ("", 1),
        ("nodes: []\n", 1),
        ("# c\n- n1\n", 2),
        ("nodes:\n  - { id: n1, host: 127.0.0.1 }\n", 2),
        ("nodes:\n  - { id: n1, port: 9101 }\n", 2),
        ("nodes:\n  - { host: 127.0.0.1, port: 9101 }\n", 2),
        ("nodes:\n  - { id: n1, host: 127.0.0.1, port: 0 }\n", 2),
        ("nodes:\n  - { id: n1, host: 127.0.0.1, port: 64536 }\n", 2),
        ("nodes:\n  - id: n1\n    host: 127.0.0.1\n    port: '9101'\n", 4),
        ("nodes:\n  - id: n1\n    host: 127.0.0.1\n    port: 9101.5\n", 4),
        (
            "nodes:\n  - id: n1\n    host: 127.0.0.1\n    port: 9101\n    weight: 1\n",
            5,
        ),
        (
            &format!("{good}  - {{ id: n1, host: 127.0.0.1, port: 9102 }}\n"),
            3,
        ),
        (
            &format!("{good}  - {{ id: n2, host: 127.0.0.1, port: 9101 }}\n"),
            3,
        ),
        (&format!("{good}timeout: 5\n"), 3),
        (&format!("{good}  - {{ id: n2\n"), 3),
        (&format!("{good}\t- n2\n"), 3),
    ];
    let folder = tempfile::tempdir().expect("a folder");
    let (config, data_root) = (folder.path().join("cluster.yaml"), folder.path().join("data"));
    for (text, line) in cases {
        fs::write(&config, text).expect("a configuration");
        assert_refused(
            &mut real_node_command("n1", &config, &data_root),
            &[&format!("{}:{line}: ", config.display())],
        );
        assert!(
            !data_root.exists(),
            "the node created files with this configuration:\n{text}"
        );
    }
}

#[test]
fn a_port_in_use_is_refused() {
    let cluster = Cluster::with_nodes(1);
    for port in [
        cluster.port(0),
        cluster.port(0) + 100,
        cluster.port(0) + 200,
        cluster.port(0) + 1000,
    ] {
        let _taken = TcpListener::bind(("127.0.0.1", port)).expect("a free port");
        assert_refused(
            &mut real_node_command("n1", &cluster.config(), &cluster.data_root()),
            &[&port.to_string()],
        );
        assert!(!cluster.data_root().exists(), "the node created files");
    }
}

#[test]
fn a_second_process_on_a_data_directory_is_refused_and_the_first_continues() {
    let cluster = Cluster::start(1);
    // The second process gets other ports, so that only its data directory is in use.
    let elsewhere = Cluster::with_nodes(1);
    assert_refused(
        &mut real_node_command("n1", &elsewhere.config(), &cluster.data_root()),
        &[&cluster.node_folder(0).display().to_string()],
    );
    let answer = cluster.conn(0).ask("PUB t a");
    assert!(answer.starts_with("OK published "), "{answer}");
    assert!(!elsewhere.data_root().exists());
}

#[test]
fn a_node_keeps_its_data_in_one_directory_that_other_accounts_cannot_read() {
    let cluster = Cluster::start(1);
    wait_for("the node notes its cluster", TIMEOUT, || {
        cluster.data_root().join("n1.cluster").exists().then_some(())
    });
    let mut names: Vec<_> = fs::read_dir(cluster.data_root())
        .expect("a folder")
        .map(|entry| entry.expect("an entry").file_name())
        .collect();
    names.sort();
    assert_eq!(names, [".gitignore", "n1", "n1.cluster"]);
    assert_eq!(cluster.node_folder(0).metadata().unwrap().mode() & 0o007, 0);
}

#[test]
fn a_node_whose_folder_is_missing_founds_no_new_cluster() {
    for count in [1, 2] {
        let mut cluster = Cluster::start(count);
        for at in 0..count {
            let note = cluster.node_folder(at).with_extension("cluster");
            wait_for("the node notes its cluster", TIMEOUT, || {
                note.exists().then_some(())
            });
            cluster.stop(at);
            fs::remove_dir_all(cluster.node_folder(at)).unwrap();
        }
        if count == 1 {
            let mut command = real_node_command("n1", &cluster.config(), &cluster.data_root());
            assert_refused(&mut command, &["has been in the cluster", "`*.cluster`"]);
        } else {
            (0..count).for_each(|at| cluster.start_node(at));
            cluster.await_log_line(0, "has been in the cluster");
            assert_eq!(cluster.leader(), None);
        }
    }
}

#[test]
fn a_node_that_strangers_could_reach_is_refused() {
    let cluster = Cluster::with_nodes(1);
    cluster.open_nats_ports();
    let command = || real_node_command("n1", &cluster.config(), &cluster.data_root());
    let words = ["without TLS and logins", "`wiber certs`"];
    assert_refused(command().env("WIBER_NATS_LISTEN", "0.0.0.0"), &words);
    let config = fs::read_to_string(cluster.config()).unwrap();
    fs::write(
        cluster.config(),
        config.replace("port:", "listen: 0.0.0.0, port:"),
    )
    .unwrap();
    assert_refused(&mut command(), &words);
    assert!(!cluster.data_root().exists());
}

#[test]
fn nats_settings_that_cannot_work_are_refused() {
    let cluster = Cluster::with_nodes(1);
    let command = || real_node_command("n1", &cluster.config(), &cluster.data_root());
    assert_refused(
        command().env("WIBER_NATS_LISTEN", "127.0.0.1:4222"),
        &["without a port"],
    );

    let users = [1, 2, 3, 4].map(|at| {
        format!(
            "  - {{ name: u{at}, token: true, password_hash: \"pbkdf2-sha256:600000:{at:032}:{at:064}\" }}\n"
        )
    });
    let config = fs::read_to_string(cluster.config()).unwrap() + "insecure: true\nusers:\n" + &users.concat();
    fs::write(cluster.config(), config).unwrap();
    assert_refused(&mut command(), &["at most 3 users"]);
}
