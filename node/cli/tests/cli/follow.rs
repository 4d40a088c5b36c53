//! `wiber sub` with topics, patterns and consumer groups, and `wiber request` and `wiber reply`, with real nodes.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    process::Stdio,
};

use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::{Cluster, Process, TIMEOUT, numbered_lines, wait_for};

#[test]
fn a_subscription_starts_with_new_records_and_exits_with_0_at_an_interrupt_or_a_closed_pipe() {
    let cluster = Cluster::start(1);
    cluster.stdout_of(&["pub", "t", "before"]);
    let subscribe = |words: &[&str]| {
        let mut running = Process::spawn(
            cluster
                .command(&[&["sub", "t", "-f", "%s\\n"], words].concat())
                .stdout(Stdio::piped()),
        );
        let lines = BufReader::new(running.child.stdout.take().expect("piped"));
        (running, lines)
    };
    let (mut running, mut lines) = subscribe(&[]);
    let mut line = String::new();
    // The command receives only records that are published after it has connected. So keep publishing until the command
    // prints a record.
    let first = std::thread::scope(|scope| {
        let heard = scope.spawn(|| lines.read_line(&mut line));
        while !heard.is_finished() {
            cluster.stdout_of(&["pub", "t", "after"]);
        }
        heard.join().expect("no panic")
    });
    assert_eq!((first.expect("a line"), line.as_str()), (6, "after\n"));
    running.signal(Signal::INT);
    assert_eq!(running.wait().code(), Some(0));

    let (mut running, mut lines) = subscribe(&["--from-start"]);
    let mut line = String::new();
    lines.read_line(&mut line).expect("a line");
    assert_eq!(line, "before\n");
    drop(lines);
    cluster.stdout_of(&["pub", "t", "nobody reads this"]);
    assert_eq!(running.wait().code(), Some(0));
}

#[test]
fn a_subscription_continues_without_a_gap_after_a_restart_of_its_node() {
    let mut cluster = Cluster::start(1);
    let mut running = Process::spawn(
        cluster
            .command(&["sub", "t", "--from-start", "--count", "3", "-f", "%s\\n"])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped()),
    );
    let mut lines = BufReader::new(running.child.stdout.take().expect("piped")).lines();
    let mut remarks = BufReader::new(running.child.stderr.take().expect("piped")).lines();
    let mut hear = || lines.next().expect("it goes on").expect("UTF-8");
    cluster.stdout_of(&["pub", "t", "1"]);
    assert_eq!(hear(), "1");
    cluster.kill(0);
    let mut remark = || remarks.next().expect("it goes on").expect("UTF-8");
    assert!(remark().starts_with("wiber: n1: "));
    cluster.start_node(0);
    let (code, _, errors) = cluster.publish_lines(&["t"], b"2\n3\n");
    assert_eq!((code, errors.as_str()), (Some(0), ""));
    assert_eq!((hear(), hear()), ("2".to_owned(), "3".to_owned()));
    assert_eq!(remark(), "wiber: connected to n1, continuing at offset 2");
    assert_eq!(running.wait().code(), Some(0));
}

#[test]
fn running_commands_continue_when_all_nodes_have_new_addresses() {
    let mut cluster = Cluster::start(1);
    let mut subscriber = Process::spawn(
        cluster
            .command(&["sub", "t", "--from-start", "--count", "2", "-f", "%s\\n"])
            .stdout(Stdio::piped())
            .stderr(Stdio::null()),
    );
    let mut publisher = Process::spawn(
        cluster
            .command(&["pub", "t"])
            .stdin(Stdio::piped())
            .stderr(Stdio::null()),
    );
    let mut records = BufReader::new(subscriber.child.stdout.take().expect("piped")).lines();
    let mut messages = publisher.child.stdin.take().expect("piped");
    let mut hear = || records.next().expect("it goes on").expect("UTF-8");
    messages.write_all(b"before\n").expect("it reads");
    assert_eq!(hear(), "before");
    cluster.stop(0);
    cluster.move_node(0);
    cluster.start_node(0);
    messages.write_all(b"after\n").expect("it reads");
    assert_eq!(hear(), "after");
    drop(messages);
    assert_eq!(
        (publisher.wait().code(), subscriber.wait().code()),
        (Some(0), Some(0))
    );
}

#[test]
fn patterns_and_times_select_the_records() {
    let cluster = Cluster::start(1);
    for topic in ["orders.eu", "orders.us", "lobby"] {
        cluster.stdout_of(&["pub", topic, &format!("to {topic}")]);
    }
    let shown = cluster.stdout_of(&["sub", "orders.*", "--from-start", "-c", "2", "-f", "%t %o %s\\n"]);
    assert_eq!(shown, "orders.eu 1 to orders.eu\norders.us 1 to orders.us\n");
    let ordered = [
        "sub",
        ">",
        "--from-start",
        "--order",
        "100ms",
        "-c",
        "3",
        "-f",
        "%s\\n",
    ];
    assert_eq!(cluster.stdout_of(&ordered).lines().count(), 3);
    let readable = cluster.stdout_of(&["sub", ">", "--since", "10m", "--count", "3"]);
    assert!(readable.ends_with("  lobby  to lobby\n"), "{readable}");
    let time = cluster.stdout_of(&["history", "orders.us", "-f", "%C"]);
    let text = ["-f", "%s\\n"];
    let history = |words: &[&str]| cluster.stdout_of(&[&["history", "orders.us"], words, &text].concat());
    assert_eq!(history(&["--since", &time]), "to orders.us\n");
    assert_eq!(history(&["--since", "1h"]), "to orders.us\n");
    assert_eq!(history(&["--since", "2100-01-01T00:00:00Z"]), "");
    cluster.stdout_of(&["pub", "orders.us", "more"]);
    assert_eq!(history(&["--offset", "1", "-n", "1"]), "to orders.us\n");
    assert_eq!(history(&["--offset", "2"]), "more\n");
}

#[test]
fn a_member_of_a_group_acknowledges_the_records_that_it_prints() {
    let cluster = Cluster::start(3);
    let (code, ..) = cluster.publish_lines(&["t"], numbered_lines(10).as_bytes());
    assert_eq!(code, Some(0));
    let member = ["sub", "t", "--group", "g", "--from-start", "-f", "%o %d\\n"];
    let show = |words: &[&str]| cluster.stdout_of(&[&member, words].concat());
    assert_eq!(show(&["--no-ack", "-c", "2"]), "1 1\n2 1\n");
    assert_eq!(show(&["-c", "3", "--ack-timeout", "5s"]), "1 2\n2 2\n3 1\n");
    let group = || -> Value {
        let said: Value = serde_json::from_str(&cluster.stdout_of(&["groups", "--json"])).expect("JSON");
        assert_eq!(said["group_count"], 1);
        said["groups"][0].clone()
    };
    let line = group();
    assert_eq!((&line["next_offset"], &line["lag"]), (&4.into(), &7.into()));
    assert_eq!(line["ack_timeout_ms"], 5000);
    assert!(cluster.stdout_of(&["groups", "t"]).contains("\nt      g "));
    assert_eq!(
        cluster.stdout_of(&["groups", "seek", "t", "g", "10"]),
        "moved g of t to offset 10\n"
    );
    assert_eq!(show(&["-c", "1"]), "10 1\n");
    for (asked, there) in [("999999", "11"), ("0", "1"), ("10", "10")] {
        assert_eq!(
            cluster.stdout_of(&["groups", "seek", "t", "g", asked]),
            format!("moved g of t to offset {there}\n")
        );
    }
    assert_eq!(show(&["-c", "1"]), "10 1\n");
    assert_eq!(group()["lag"], 0);
    cluster.stdout_of(&["jobs", "add", "q", "x"]);
    for (topic, group, warns) in [("t", "g", false), ("q", "workers", true)] {
        let (code, _, errors) = cluster.run(&["groups", "seek", topic, group, "11"]);
        assert_eq!((code, errors.contains("no unique names")), (Some(0), warns));
    }
    cluster.stdout_of(&["groups", "delete", "q", "workers"]);
    assert_eq!(
        cluster.stdout_of(&["groups", "delete", "t", "g"]),
        "deleted g of t\n"
    );
    assert_eq!(cluster.stdout_of(&["groups"]), "no groups\n");
    let (code, _, errors) = cluster.run(&["groups", "delete", "t", "g"]);
    assert_eq!(code, Some(1));
    assert_eq!(errors, "wiber: there is no such group\n");
}

/// A command that has reached `--count` must receive no further records. Each extra delivery uses up an attempt, so a
/// record could become a dead letter without ever being printed.
#[test]
fn a_member_with_a_count_uses_up_no_delivery_attempt_of_other_records() {
    let cluster = Cluster::start(3);
    let (code, ..) = cluster.publish_lines(&["t"], numbered_lines(12).as_bytes());
    assert_eq!(code, Some(0));
    let mut shown = String::new();
    for count in ["1", "2", "1", "5", "3"] {
        shown += &cluster.stdout_of(&[
            "sub",
            "t",
            "--group",
            "g",
            "--from-start",
            "--max-deliveries",
            "1",
            "-c",
            count,
            "-f",
            "%o %d\\n",
        ]);
    }
    let expected: Vec<String> = (1..=12).map(|offset| format!("{offset} 1")).collect();
    assert_eq!(shown.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn a_request_is_answered_with_the_output_of_a_command() {
    let cluster = Cluster::start(1);
    let mut reply = cluster.command(&["reply", "shout", "--command", "tr a-z A-Z"]);
    let mut running = Process::spawn(&mut reply);
    wait_for("somebody answers", TIMEOUT, || {
        let said: Value = serde_json::from_str(&cluster.stdout_of(&["groups", "--json"])).ok()?;
        (said["groups"][0]["members"] == 1).then_some(())
    });
    assert_eq!(
        cluster.stdout_of(&["request", "shout", "hello", "there"]),
        "HELLO THERE\n"
    );
    let json = cluster.stdout_of(&["request", "shout", "again", "--json"]);
    let record: Value = serde_json::from_str(&json).expect("JSON");
    assert_eq!(record["text"], "AGAIN");
    running.signal(Signal::INT);
    assert_eq!(running.wait().code(), Some(0));
    let (code, out, errors) = cluster.run(&["request", "shout", "hello", "--timeout", "300ms"]);
    assert_eq!((code, out.as_str()), (Some(1), ""));
    assert_eq!(errors, "wiber: no reply came in time\n");
}
