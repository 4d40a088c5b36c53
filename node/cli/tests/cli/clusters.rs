//! Tests that commands never switch to a different cluster. Also tests that a running reader reports it when its
//! cluster is restored from a backup, or when its topic's offsets start over.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use rustix::process::Signal;

use crate::cluster::{Cluster, Process, TIMEOUT, code_and_output, wait_for};

#[test]
fn no_command_uses_the_address_of_another_cluster() {
    let (own, other) = (Cluster::start(2), Cluster::start(1));
    let run = |addresses: &str, words: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_wiber"));
        code_and_output(&command.args(words).args(["--addr", addresses]).output().unwrap())
    };
    let addresses = format!("{},{},{}", other.address(0), own.address(0), own.address(1));
    let ok = |words: &[&str]| {
        let (code, out, errors) = run(&addresses, words);
        assert_eq!(code, Some(0), "{errors}");
        out
    };
    ok(&["pub", "t", "hello"]);
    ok(&["bench", "--count", "1"]);
    assert_eq!(ok(&["history", "t", "-f", "%s"]), "hello");
    assert!(!other.ok("topics --json").contains("high_watermark"));
    assert!(ok(&["members"]).contains("n2"));
    assert!(ok(&["switch-format"]).contains("already"));
    let (file, status) = (own.path("backup"), own.status(0).unwrap());
    let backup = ["backup", file.to_str().unwrap()];
    assert!(ok(&backup).contains(status["cluster_id"].as_str().unwrap()));

    let (code, _, errors) = run(&format!("{},{}", other.address(0), own.address(0)), &backup);
    assert_eq!(code, Some(1));
    assert!(errors.contains("two clusters"), "{errors}");
}

#[test]
fn no_command_uses_another_cluster_than_its_file_names() {
    let cluster = Cluster::start(1);
    let own = cluster.status(0).unwrap()["cluster_id"].clone();
    let file = fs::read_to_string(cluster.config()).unwrap();
    let pin = |id: &str| fs::write(cluster.config(), format!("{file}cluster_id: {id}\n")).unwrap();
    pin(&own.to_string());
    cluster.ok("pub t hello");
    pin("\"91be0c5d27f84a6e8d13b7a0c4e2f659\"");
    for (words, expected) in [
        (&["topics", "delete", "t", "--yes"][..], 2),
        (&["members"], 2),
        (&["status"], 1),
    ] {
        let (code, _, errors) = cluster.run(words);
        assert_eq!(code, Some(expected), "{errors}");
        assert!(errors.contains(own.as_str().unwrap()), "{errors}");
    }
    pin(&own.to_string());
    assert_eq!(cluster.stdout_of(&["history", "t", "-f", "%s"]), "hello");
}

#[test]
fn a_reader_that_waits_for_its_cluster_does_not_take_another_one() {
    let mut cluster = Cluster::start(1);
    cluster.kill_all();
    let (file, config) = (
        fs::read_to_string(cluster.config()).unwrap(),
        cluster.path("pinned.yaml"),
    );
    fs::write(
        &config,
        file + "cluster_id: \"91be0c5d27f84a6e8d13b7a0c4e2f659\"\n",
    )
    .unwrap();
    let errors = cluster.path("errors");
    let mut command = Command::new(env!("CARGO_BIN_EXE_wiber"));
    command.args(["sub", "t", "--config"]).arg(config);
    let _reader = Process::spawn(command.stderr(fs::File::create(&errors).unwrap()));
    let says = |words| fs::read_to_string(&errors).ok()?.contains(words).then_some(());
    wait_for("the reader waits", TIMEOUT, || says("refused"));
    cluster.start_node(0);
    wait_for("the reader refuses the node", TIMEOUT, || says("not in 91be0c5d"));
}

/// A running `wiber sub t`.
struct Reader {
    process: Process,
    errors: std::path::PathBuf,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

impl Reader {
    fn start(cluster: &Cluster, name: &str, words: &[&str]) -> Self {
        let errors = cluster.path(name);
        let mut command = cluster.command(&[&["sub", "--from-start", "-f", "%s\\n"], words].concat());
        command
            .stdout(Stdio::piped())
            .stderr(fs::File::create(&errors).expect("a file"));
        let mut process = Process::spawn(&mut command);
        let lines = BufReader::new(process.child.stdout.take().expect("piped")).lines();
        Self {
            process,
            errors,
            lines,
        }
    }

    fn expect_lines(&mut self, texts: &str) {
        for text in texts.split(' ') {
            assert_eq!(self.lines.next().expect("a line").expect("UTF-8"), text);
        }
    }

    fn await_stderr(&self, words: &str) {
        wait_for(words, TIMEOUT, || {
            fs::read_to_string(&self.errors)
                .expect("a file")
                .contains(words)
                .then_some(())
        });
    }
}

#[test]
fn readers_report_a_restore_and_a_topic_that_began_again_and_miss_nothing() {
    let mut cluster = Cluster::start(1);
    let publish = |cluster: &Cluster, texts: &str| {
        let (code, _, errors) = cluster.publish_lines(&["t"], texts.replace(' ', "\n").as_bytes());
        assert_eq!(code, Some(0), "{errors}");
    };
    let file = cluster.path("backup").display().to_string();
    publish(&cluster, "kept");
    cluster.stdout_of(&["backup", &file]);
    let mut readers = [
        Reader::start(&cluster, "topic", &["t"]),
        Reader::start(&cluster, "pattern", &["*"]),
        Reader::start(&cluster, "member", &["t", "--group", "g", "--no-ack"]),
    ];
    publish(&cluster, "lost");
    // Suspend the readers until the restored topic has grown past their offsets.
    for reader in &mut readers {
        reader.expect_lines("kept lost");
        reader.process.signal(Signal::STOP);
    }
    cluster.kill(0);
    fs::remove_dir_all(cluster.data_root()).unwrap();
    cluster.stdout_of(&[
        "restore",
        &file,
        "--data-root",
        cluster.data_root().to_str().unwrap(),
    ]);
    cluster.start_node(0);
    publish(&cluster, "a b c");
    for (reader, texts) in readers.iter_mut().zip(["a b c", "a b c", "kept a b c"]) {
        reader.process.signal(Signal::CONT);
        reader.await_stderr("replaced by the new cluster");
        reader.expect_lines(texts);
        reader.process.signal(Signal::STOP);
    }

    cluster.kill(0);
    cluster.start_node(0);
    cluster.ok("topics delete t --yes");
    cluster.ok("topics create t --from-one");
    publish(&cluster, "1 2 3 4 5");
    for reader in &mut readers {
        reader.process.signal(Signal::CONT);
    }
    let [topic, pattern, member] = &mut readers;
    topic.await_stderr("began at 1 again");
    member.await_stderr("began at 1 again");
    for reader in [topic, pattern, member] {
        reader.expect_lines("1 2 3 4 5");
    }
}
