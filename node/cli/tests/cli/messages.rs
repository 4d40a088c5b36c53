//! `wiber pub` and `wiber history` with real nodes.

mod topics;
mod typed;

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    process::{Command, Stdio},
};

use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::{Cluster, Process, TIMEOUT, code_and_output, numbered_lines, wait_for};

#[test]
fn a_message_is_published_once_under_its_id_and_read_back() {
    let cluster = Cluster::start(1);
    assert_eq!(
        cluster.stdout_of(&["history", "lobby"]),
        "",
        "an unknown topic is empty"
    );
    let said = cluster.stdout_of(&["pub", "lobby", "hello", "there", "--id", "m-1"]);
    assert!(said.starts_with("published m-1 offset 1 lamport "), "{said}");
    let again = cluster.stdout_of(&["pub", "lobby", "hello there", "--id", "m-1"]);
    assert_eq!(again, "duplicate m-1 offset 1\n");
    let (code, out, errors) = cluster.run(&["pub", "lobby", "else", "--id", "m-1"]);
    assert_eq!((code, out.as_str()), (Some(1), ""));
    assert!(errors.contains("id_conflict m-1"), "{errors}");
    assert_eq!(
        cluster.stdout_of(&["history", "lobby", "-f", "%t %o %k %s\\n"]),
        "lobby 1 m-1 hello there\n"
    );
    let json: Value =
        serde_json::from_str(&cluster.stdout_of(&["history", "lobby", "--json", "--local"])).expect("JSON");
    assert_eq!(
        (&json["id"], &json["text"]),
        (&"m-1".into(), &"hello there".into())
    );
    let readable = cluster.stdout_of(&["history", "lobby"]);
    assert!(
        readable.starts_with("     1  20") && readable.ends_with("  hello there\n"),
        "{readable}"
    );
}

/// Backslashes and control characters in a text from `wiber pub` must come back unchanged. In particular, `HISTORY`
/// must not add escapes.
#[test]
fn the_text_of_a_message_is_unchanged_in_every_format_of_a_record() {
    let cluster = Cluster::start(1);
    for text in ["plain", r"back\slash", "a\rb"] {
        cluster.stdout_of(&["pub", "t", text]);
    }
    assert_eq!(
        cluster.stdout_of(&["history", "t", "-f", "%s\n"]),
        "plain\nback\\slash\na\rb\n"
    );
    let mut node = TcpStream::connect(("127.0.0.1", cluster.port(0))).expect("a node");
    node.write_all(b"HISTORY t 3\nQUIT\n").expect("it reads");
    let mut shown = String::new();
    node.read_to_string(&mut shown).expect("UTF-8");
    for text in ["plain", r"back\slash", "a\rb"] {
        assert!(shown.contains(&format!(" logical {text}\n")), "{shown:?}");
    }
}

#[test]
fn a_history_of_a_pattern_is_rejected_unless_a_topic_has_that_name() {
    let cluster = Cluster::start(1);
    cluster.stdout_of(&["pub", "orders.eu", "hi"]);
    for pattern in ["orders.*", "orders.>"] {
        let (code, out, errors) = cluster.run(&["history", pattern]);
        assert_eq!((code, out.as_str()), (Some(2), ""), "{errors}");
        assert_eq!(
            errors,
            format!(
                "wiber: `{pattern}` is a pattern, but history needs a single topic; use: \
                 wiber sub '{pattern}' --from-start\n"
            )
        );
    }
    cluster.stdout_of(&["pub", "orders.*", "of an odd name"]);
    assert_eq!(
        cluster.stdout_of(&["history", "orders.*", "-f", "%s\n"]),
        "of an odd name\n"
    );
}

#[test]
fn a_very_long_topic_name_lengthens_only_its_own_line() {
    let cluster = Cluster::start(1);
    let longest = "x".repeat(249);
    for topic in ["short", &longest] {
        cluster.stdout_of(&["pub", topic, "hi"]);
        cluster.stdout_of(&["sub", topic, "--group", "g", "--from-start", "--count", "1"]);
    }
    for list in ["topics", "groups"] {
        let table = cluster.stdout_of(&[list]);
        let widths: Vec<usize> = table.lines().map(str::len).collect();
        assert_eq!(widths.len(), 3, "{table}");
        assert!(widths[0] < 140 && widths[1] < 140 && widths[2] > 249, "{table}");
    }
}

#[test]
fn a_binary_message_has_headers_and_is_stored_only_at_its_expected_offset() {
    let cluster = Cluster::start(1);
    let bytes: Vec<u8> = (0..=255).cycle().take(100_000).collect();
    let words = [
        "t",
        "--whole",
        "--header",
        "kind=a b%",
        "-H",
        "n=1",
        "--expect",
        "0",
        "--id",
        "w",
    ];
    let (code, out, errors) = cluster.publish_lines(&words, &bytes);
    assert_eq!((code, errors.as_str()), (Some(0), ""));
    assert!(out.starts_with("published w offset 1 lamport "), "{out}");
    let (code, out, _) = cluster.publish_lines(&words, &bytes);
    assert_eq!(
        (code, out.as_str()),
        (Some(0), "duplicate w offset 1\n"),
        "the id is checked before the offset"
    );
    let read = cluster.stdout_of(&["history", "t", "--json"]);
    let record: wiber_client::RecordDetails = serde_json::from_str(&read).expect("a record");
    assert_eq!(record.body().expect("base64"), bytes);
    let piped = cluster.wiber(&["history", "t", "-f", "%s"]);
    assert_eq!(piped.stdout, bytes);
    let header = |key: &str| record.headers.get(key).map(String::as_str);
    assert_eq!((header("kind"), header("n")), (Some("a b%"), Some("1")));
    let (code, _, errors) = cluster.run(&["pub", "t", "hi", "--expect", "0"]);
    assert_eq!(code, Some(1));
    assert_eq!(errors, "wiber: offset_mismatch: the topic's newest offset is 1\n");
    let (code, ..) = cluster.publish_lines(&["t", "--header", "line=yes"], b"a\nb\n");
    assert_eq!(code, Some(0));
    assert_eq!(
        cluster.stdout_of(&["history", "t", "-n", "2", "-f", "%o %h %s\\n"]),
        "2 line=yes a\n3 line=yes b\n"
    );
    let readable = cluster.stdout_of(&["history", "t", "-n", "1", "--headers"]);
    assert!(readable.ends_with("  line=yes  b\n"), "{readable}");
    let (code, _, errors) = cluster.publish_lines(&["t", "--whole"], &vec![0; (1 << 20) + 1]);
    assert_eq!(code, Some(1));
    assert!(errors.contains("too_large"), "{errors}");
}

#[test]
fn invalid_lines_are_reported_and_the_others_stored() {
    let cluster = Cluster::start(1);
    let (code, out, errors) = cluster.publish_lines(&["t"], b"a\n\n\xff\n\xff\nb");
    assert_eq!((code, out.as_str()), (Some(1), ""));
    assert_eq!(
        errors,
        "\
wiber: lines 3 to 4: the message is not UTF-8 text; save the file as UTF-8, or publish its bytes with --whole
wiber: 2 lines failed, 2 stored
"
    );
    assert_eq!(
        cluster.stdout_of(&["history", "t", "-f", "%o %s\\n"]),
        "1 a\n2 b\n"
    );
    let (code, out, _) = cluster.publish_lines(&["t", "-", "--json"], b"c\n\xff\nd\n");
    assert_eq!(code, Some(1));
    let states: Vec<(u64, String)> = out
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).expect("JSON"))
        .map(|said| {
            (
                said["line"].as_u64().expect("a number"),
                said["state"].as_str().expect("a state").to_owned(),
            )
        })
        .collect();
    let state = |number, state: &str| (number, state.to_owned());
    assert_eq!(
        states,
        [state(1, "published"), state(2, "failed"), state(3, "published")]
    );
}

#[test]
fn an_interrupt_reports_the_stored_lines_and_the_last_line_sent() {
    let cluster = Cluster::start(1);
    let mut running = Process::spawn(
        cluster
            .command(&["pub", "t"])
            .stdin(Stdio::piped())
            .stderr(Stdio::piped()),
    );
    let mut stdin = running.child.stdin.take().expect("piped");
    stdin.write_all(b"a\nb\nc").expect("it reads");
    wait_for("two lines are stored", TIMEOUT, || {
        (cluster.stdout_of(&["history", "t", "-f", "%s\n"]) == "a\nb\n").then_some(())
    });
    running.signal(Signal::INT);
    let mut errors = String::new();
    let mut stderr = running.child.stderr.take().expect("piped");
    stderr.read_to_string(&mut errors).expect("UTF-8");
    assert_eq!(errors, "wiber: interrupted: 2 stored, stopped after line 2\n");
    assert_eq!(running.wait().code(), Some(130));
}

#[test]
fn an_interrupted_bench_prints_its_result() {
    let cluster = Cluster::start(1);
    let mut running = Process::spawn(
        cluster
            .command(&["bench", "--seconds", "3600", "--inflight", "8", "--json"])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped()),
    );
    wait_for("something is published", TIMEOUT, || {
        let newest = cluster.stdout_of(&["history", "bench", "-n", "1", "-f", "%o"]);
        (!newest.is_empty()).then_some(())
    });
    running.signal(Signal::INT);
    let (mut said, mut errors) = (String::new(), String::new());
    let (stdout, stderr) = (running.child.stdout.take(), running.child.stderr.take());
    stdout.expect("piped").read_to_string(&mut said).expect("UTF-8");
    stderr.expect("piped").read_to_string(&mut errors).expect("UTF-8");
    let result: Value = serde_json::from_str(&said).expect("JSON");
    assert!(result["acknowledged"].as_u64() > Some(0), "{said}");
    assert_eq!(errors, "wiber: interrupted: this is the result until then\n");
    assert_eq!(running.wait().code(), Some(130));
}

#[test]
fn a_file_is_published_by_lines_and_read_by_offset() {
    let cluster = Cluster::start(1);
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("lines");
    std::fs::write(&file, numbered_lines(1000)).expect("a file");
    let file = file.to_str().expect("UTF-8");
    let said = cluster.stdout_of(&["pub", "t", "--file", file, "-v"]);
    assert_eq!(said.lines().count(), 1000);
    assert!(said.lines().all(|line| line.starts_with("published ")));
    let text = ["-f", "%s\\n"];
    let check = |words: &[&str], expected: &str| {
        assert_eq!(cluster.stdout_of(&[words, &text].concat()), expected, "{words:?}");
    };
    check(&["history", "t", "-n", "2"], "line 999\nline 1000\n");
    check(&["history", "t", "-n", "100000"], &numbered_lines(1000));
    check(&["sub", "t", "--from-start", "--count", "2"], "line 1\nline 2\n");
    check(&["sub", "t", "--offset", "998", "--count", "1"], "line 998\n");
    check(
        &["sub", "t", "--last", "2", "--count", "2"],
        "line 999\nline 1000\n",
    );
}

#[test]
fn a_usage_error_is_one_line_with_exit_code_2() {
    for words in [
        &["pub"][..],
        &["pub", "two words", "hi"],
        &["pub", "t", "", "--addr", "127.0.0.1:1"],
        &["pub", "t", "hi", "--config", "no/such.yaml"],
        &["pub", "t", "--id", "m-1", "--addr", "127.0.0.1:1"],
        &["pub", "t", "hi", "--header", "no", "--addr", "127.0.0.1:1"],
        &["sub", "t.*", "--offset", "3", "--addr", "127.0.0.1:1"],
        &["sub", "t", "--since", "soon"],
        &["sub", "t.*", "--group", "g", "--addr", "127.0.0.1:1"],
        &["sub", "t", "--no-ack"],
        &["sub", "t", "--order", "2h"],
        &["groups", "seek", "t", "g"],
        &["request", "t"],
        &["reply", "t"],
        &["reply", "t.*", "--echo", "--addr", "127.0.0.1:1"],
        &["sub", "t", "--from-start", "--last", "3"],
        &["sub", "t", "-f", "%x", "--addr", "127.0.0.1:1"],
        &["history", "t", "-n", "many"],
        &["history", "t", "--json", "-f", "%s"],
    ] {
        let output = Command::new(env!("CARGO_BIN_EXE_wiber")).args(words).output();
        let (code, out, errors) = code_and_output(&output.expect("the command runs"));
        assert_eq!((code, out.as_str()), (Some(2), ""), "{words:?}");
        assert!(
            errors.starts_with("wiber: ") && errors.lines().count() == 1,
            "{words:?}: {errors}"
        );
    }
}
