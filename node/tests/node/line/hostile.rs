//! Tests invalid input, such as HTTP requests, lines without an end, and bytes that are not UTF-8.

use std::time::Duration;

use crate::{
    line::start_single_node,
    support::rows::{id_in_answer, parse_row, parse_rows},
};

const MAX_BODY_BYTES: usize = 1 << 20;

#[test]
fn a_browser_cannot_publish() {
    let cluster = start_single_node();
    for request in [
        "POST / HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 20\r\n\r\nPUB t hello\nPUB t hi\n",
        "GET /PUB%20t%20hello HTTP/1.1\r\nHost: x\r\nPUB t hello\r\n\r\n",
        "OPTIONS / HTTP/1.1\r\n\r\nPUB t hello\r\n",
        "PUB /x HTTP/1.1\r\nHost: x\r\n\r\nPUB t hello\r\n",
    ] {
        let mut conn = cluster.conn(0);
        conn.send(request);
        conn.expect_end();
    }
    // The node must recognise an HTTP request even if the first line of the request is too long.
    let mut conn = cluster.conn(0);
    let path = "x".repeat(2 << 20);
    let _ =
        conn.try_send(format!("POST /{path} HTTP/1.1\r\nHost: x\r\n\r\nPUB t hello\r\nPING\r\n").as_bytes());
    while let Ok(answer) = conn.try_line() {
        assert!(
            answer.starts_with("ERR usage: "),
            "the node may answer only a usage error: {answer}"
        );
    }
    let mut conn = cluster.conn(0);
    conn.check_answer("HISTORY t 9", "OK history_end");
    let answer = conn.ask("PUB t HTTP/1.1");
    assert!(
        id_in_answer(&answer, "published").is_some(),
        "`HTTP/1.1` in a message is allowed: {answer}"
    );
    let answer = cluster.conn(0).ask("PUB t HTTP/1.1");
    assert!(
        id_in_answer(&answer, "published").is_some(),
        "`HTTP/1.1` in a message is allowed in the first line: {answer}"
    );
}

#[test]
fn a_line_that_is_too_long_is_refused() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    let largest = "x".repeat(MAX_BODY_BYTES);
    let answer = conn.ask(&format!("PUB t {largest}"));
    assert!(id_in_answer(&answer, "published").is_some(), "{answer}");
    assert_eq!(parse_row(&conn.history("t", 1)[0]).text, largest);
    let answer = conn.ask(&format!("PUB t {largest}x"));
    assert!(answer.starts_with("ERR usage: "), "{answer}");

    // A line of 16 MiB is too long. The node must not crash, and must not execute a part of the line as a command.
    let mut endless = cluster.conn(0);
    let mut line = vec![b'x'; 16 << 20];
    line.extend_from_slice(b"\nPUB t smuggled\n");
    let _ = endless.try_send(&line);
    if let Ok(answer) = endless.try_line() {
        assert!(answer.starts_with("ERR usage: "), "{answer}");
    }
    let mut other = cluster.conn(0);
    other.check_answer("PING", "PONG");
    assert!(other.history("t", 9).len() <= 2);
}

#[test]
fn commands_that_are_not_utf_8_are_refused() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    conn.send(b"PUB t \xff\xfe\nPUB \xc3 a\nPING\n");
    for _ in 0..2 {
        let answer = conn.line();
        assert!(answer.starts_with("ERR "), "{answer}");
    }
    conn.expect("PONG");
    conn.check_answer("HISTORY t 9", "OK history_end");
}

#[test]
fn long_names_and_control_characters_in_names_are_refused() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    let long = "x".repeat(300);
    for line in [
        format!("PUB {long} a"),
        format!("PUB t --id {long} a"),
        format!("SUB {long}"),
        format!("HISTORY {long} 1"),
        "PUB a\u{7}b a".to_owned(),
        "PUB t --id a\u{1b}b a".to_owned(),
    ] {
        let answer = conn.ask(&line);
        assert!(answer.starts_with("ERR usage: "), "{answer}");
    }
    let topic = "x".repeat(200);
    assert!(id_in_answer(&conn.ask(&format!("PUB {topic} --id {topic} a")), "published").is_some());
}

#[test]
fn a_line_can_arrive_in_pieces_and_an_incomplete_line_is_ignored() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    for byte in b"PUB t --id m-1 gr\xc3\xbc\xc3\x9fe\r\nPING\r\n" {
        conn.send([*byte]);
        std::thread::sleep(Duration::from_millis(1));
    }
    assert!(id_in_answer(&conn.line(), "published").is_some());
    conn.expect("PONG");
    let mut half = cluster.conn(0);
    half.send("PUB t --id m-2 cut off in the mid");
    half.end_sending();
    half.expect_end();
    let rows = parse_rows(&conn.history("t", 9));
    assert_eq!(rows.len(), 1, "the node ran an incomplete line: {rows:?}");
    assert_eq!(rows[0].text, "grüße");
}

#[test]
fn a_client_that_closes_its_sending_side_still_gets_its_answers() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    conn.send("PUB t --id m-1 a\nPING\n");
    conn.end_sending();
    assert!(id_in_answer(&conn.line(), "published").is_some());
    conn.expect("PONG");
    conn.expect_end();
}
