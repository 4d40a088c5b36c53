//! Tests the lists of conversations, read markers, and paging backwards.

use wiber_protocol::chat::{conversation::ConversationPage, list_lines::ConversationReply};

use crate::{
    line::start_single_node,
    support::{cluster::Cluster, conn::Conn},
};

fn ask_ok(conn: &mut Conn, command: &str) {
    let answer = conn.ask(command);
    assert!(answer.starts_with("OK "), "{command}: {answer}");
}

fn parse_page(line: &str) -> ConversationPage {
    match ConversationReply::parse(line) {
        Some(ConversationReply::Page(page) | ConversationReply::Changed(page)) => page,
        _ => panic!("no page: {line}"),
    }
}

/// Returns `<other person> <unread> <read by the other>` of each conversation.
fn conversation_summaries(line: &str) -> Vec<String> {
    let all = parse_page(line).conversations.into_iter();
    all.map(|each| format!("{} {} {}", each.with, each.unread, each.read_by_other))
        .collect()
}

#[test]
fn lists_and_markers_are_the_same_on_all_nodes_and_after_a_restart() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let conn = &mut cluster.conn(0);
    for topic in [
        "dm:ada:bob",
        "dm:bob:c%20d",
        "dm:ada:eve",
        "dm:bob:bob",
        "dm:eve:bob",
        "dm:ada:bob",
    ] {
        ask_ok(conn, &format!("PUBLISH {topic} 7 --header sender=bob\nada: hi"));
    }
    conn.check_answer("MARK dm:ada:bob ada 99", "OK marked 2");
    conn.check_answer("MARK dm:ada:bob ada 1", "OK marked 2");
    conn.check_answer("MARK dm:ada:bob bob 1", "OK marked 1");
    conn.check_answer("MARK dm:no:one no 1", "OK marked 0");
    assert!(conn.ask("MARK dm:ada:bob eve 1").starts_with("ERR usage"));
    let all = conn.ask("CONVERSATIONS bob");
    assert_eq!(
        conversation_summaries(&all),
        ["ada 1 2", "eve 1 0", "bob 1 0", "c d 1 0"]
    );
    let first = parse_page(&conn.ask("CONVERSATIONS bob --limit 2"));
    assert_eq!(
        first.conversations[0].last.as_ref().unwrap().sender.as_deref(),
        Some("bob")
    );
    assert_eq!(first.conversations[1].sorted_topic.as_deref(), Some("dm:bob:eve"));
    let second = conn.ask(&format!(
        "CONVERSATIONS bob --limit 2 --after {}",
        first.next_after.unwrap()
    ));
    assert_eq!(
        (
            &conversation_summaries(&second)[..],
            parse_page(&second).next_after
        ),
        (&conversation_summaries(&all)[2..], None)
    );
    cluster.kill_all();
    (0..3).for_each(|at| cluster.start_node(at));
    (0..3).for_each(|at| cluster.await_answer(at, "CONVERSATIONS bob", &all));
}

#[test]
fn a_watch_tells_of_messages_reads_and_deletions_and_a_marker_ends_with_its_offsets() {
    let cluster = start_single_node();
    let (conn, watch) = (&mut cluster.conn(0), &mut cluster.conn(0));
    assert!(conversation_summaries(&watch.ask("CONVERSATIONS bob --watch")).is_empty());
    for (command, expected) in [
        ("PUB dm:ada:bob a", "ada 1 0"),
        ("MARK dm:ada:bob ada 1", "ada 1 1"),
        ("MARK dm:ada:bob bob 1", "ada 0 1"),
        ("TOPIC dm:ada:bob --delete", ""),
        ("TOPIC dm:ada:bob --create --from-one", "ada 0 0"),
        ("PUB dm:ada:bob b", "ada 1 0"),
        ("TOPIC dm:ada:bob --purge", "ada 0 0"),
    ] {
        ask_ok(conn, command);
        assert_eq!(
            conversation_summaries(&watch.line()).concat(),
            expected,
            "{command}"
        );
    }
}

#[test]
fn markers_are_hidden_and_never_evicted() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.append_config("limits: { max_tracked_records: 8 }");
    cluster.start();
    let (conn, mut live, mut later) = (&mut cluster.conn(0), cluster.conn(0), cluster.conn(0));
    ask_ok(&mut live, "SUBSCRIBE >");
    for number in 0..9 {
        ask_ok(conn, &format!("PUB dm:{number}:bob hi"));
        conn.check_answer(&format!("MARK dm:{number}:bob bob 1"), "OK marked 1");
    }
    assert_eq!(
        conversation_summaries(&conn.ask("CONVERSATIONS bob --limit 3")),
        ["8 0 0", "7 0 0", "6 0 0"]
    );
    for key in 0..6 {
        ask_ok(conn, &format!("PUBLISH t 0 --key {key}"));
    }
    ask_ok(&mut later, "SUBSCRIBE > --since 0");
    for mut subscriber in [live, later] {
        assert!(
            subscriber
                .skip_while(|line| line.contains(r#""topic":"dm:"#))
                .contains(r#""topic":"t""#)
        );
    }
    conn.send("TOPICS\n");
    assert_eq!(
        conn.skip_while(|line| !line.starts_with("OK ")),
        "OK topics_end 10"
    );
    wiber_testkit::wait_for("only messages are counted", wiber_testkit::TIMEOUT, || {
        (cluster.status(0)?["record_count"] == 15).then_some(())
    });
    assert!(
        !cluster
            .status(0)
            .expect("a status")
            .to_string()
            .contains("read markers")
    );
}

#[test]
fn a_page_before_an_offset_is_full_in_spite_of_gaps() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    ask_ok(conn, "TOPIC t --create --keep-per-key 1");
    for key in ["a", "b", "x", "c", "x", "x"] {
        ask_ok(conn, &format!("PUBLISH t 0 --key {key}"));
    }
    for (before, offsets) in [(99, &[4, 6][..]), (6, &[2, 4]), (2, &[1]), (0, &[])] {
        conn.send(format!("READ t --last 2 --before {before}\n"));
        for offset in offsets {
            assert!(conn.line().contains(&format!(r#""offset":{offset},"#)));
        }
        assert!(conn.line().starts_with("OK read_end 6 "));
    }
    assert!(
        conn.ask("READ t --from 1 --before 3")
            .starts_with("ERR usage: --before")
    );
}
