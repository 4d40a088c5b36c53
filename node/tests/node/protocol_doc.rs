//! Runs the examples of `docs/reference/protocol.md`. All examples use the same node. Each example has its own
//! connection.
//!
//! The test sends the lines that start with `>` and expects the lines that start with `<`. In an expected line, `…`
//! stands for any text. The lines between two commands may arrive in any order, because a record can arrive before or
//! after an answer.

use crate::support::{cluster::Cluster, conn::Conn};

const DOCUMENT: &str = include_str!("../../../docs/reference/protocol.md");
const CODE_FENCE: &str = "```";

/// Returns whether `line` matches `pattern`. Each `…` in the pattern matches any text.
fn matches_pattern(pattern: &str, line: &str) -> bool {
    let mut parts = pattern.split('…');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = line.strip_prefix(first) else {
        return false;
    };
    let mut last = None;
    for part in parts {
        if let Some(before) = last.replace(part) {
            let Some((_, behind)) = rest.split_once(before) else {
                return false;
            };
            rest = behind;
        }
    }
    match last {
        None => rest.is_empty(),
        Some(last) => rest.ends_with(last),
    }
}

/// Sends the commands of an example and checks the answers of the node.
#[track_caller]
fn run_example(block: &[&str], conn: &mut Conn) {
    let mut rest = block;
    while !rest.is_empty() {
        let sent = rest.iter().take_while(|line| line.starts_with("> ")).count();
        let (commands, behind) = rest.split_at(sent);
        let heard = behind.iter().take_while(|line| line.starts_with("< ")).count();
        let (expected, behind) = behind.split_at(heard);
        assert!(
            sent + heard > 0,
            "a line must start with `> ` or `< `: {:?}",
            rest.first()
        );
        rest = behind;
        for command in commands {
            conn.send(format!("{}\n", &command[2..]));
        }
        let mut expected: Vec<&str> = expected.iter().map(|line| &line[2..]).collect();
        while !expected.is_empty() {
            let line = conn.line();
            let Some(at) = expected
                .iter()
                .position(|pattern| matches_pattern(pattern, &line))
            else {
                panic!("after {commands:?}\nexpected one of {expected:#?}\ngot {line}");
            };
            expected.remove(at);
        }
    }
}

#[test]
fn the_examples_of_the_protocol_documentation_are_correct() {
    let cluster = Cluster::start(1);
    let mut blocks = 0;
    let mut lines = DOCUMENT.lines();
    while let Some(line) = lines.next() {
        if line != "```wiber" {
            continue;
        }
        let block: Vec<&str> = lines.by_ref().take_while(|line| *line != CODE_FENCE).collect();
        run_example(&block, &mut cluster.conn(0));
        blocks += 1;
    }
    assert!(blocks > 5, "the document has only {blocks} examples");
}

#[test]
fn an_ellipsis_matches_any_text() {
    assert!(matches_pattern("OK published … 1 …", "OK published n1-5 1 77"));
    assert!(matches_pattern("RECORD {\"a\":…}", "RECORD {\"a\":1,\"b\":2}"));
    assert!(matches_pattern("x …\"offset\":1,…z", "x {\"offset\":1,\"y\"z"));
    assert!(matches_pattern("same", "same") && !matches_pattern("same", "same too"));
    assert!(!matches_pattern("OK … 2", "OK 1 3") && !matches_pattern("OK …", "ERR 1"));
}
