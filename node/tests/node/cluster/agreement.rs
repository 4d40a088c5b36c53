//! Tests that followers forward publishes to the leader, and that all nodes return the same records in the same order.

use crate::{
    cluster::{addresses, assert_complete},
    support::{
        TIMEOUT,
        cluster::Cluster,
        publisher::Publishers,
        rows::{assert_gapless, id_in_answer, parse_rows},
        wait_for,
    },
};

#[test]
fn a_follower_forwards_publishes_and_answers_redirected() {
    let cluster = Cluster::start_with_long_timeouts();
    let leader = cluster.wait_for_leader();
    let follower = cluster.follower();
    let (mut there, mut here) = (cluster.conn(leader), cluster.conn(follower));

    here.check_answer("PUB t --id m-1 hello", "OK REDIRECTED m-1");
    here.check_answer("PUB t --id m-1 hello", "OK duplicate m-1");
    there.check_answer("PUB t --id m-1 hello", "OK duplicate m-1");
    here.check_answer("PUB t --id m-1 other", "ERR id_conflict m-1");
    let answer = here.ask("PUB t no id");
    let made = id_in_answer(&answer, "REDIRECTED").expect(&answer);

    let answer = there.ask("PUB t --id m-2 hello");
    assert_eq!(
        id_in_answer(&answer, "published").as_deref(),
        Some("m-2"),
        "{answer}"
    );
    here.check_answer("PUB t --id m-2 hello", "OK duplicate m-2");

    let ids: Vec<String> = parse_rows(&cluster.settled_history("t"))
        .into_iter()
        .map(|row| row.id)
        .collect();
    assert_eq!(ids, ["m-1".to_owned(), made, "m-2".to_owned()]);
}

#[test]
fn a_message_published_through_a_follower_is_visible_to_the_next_command() {
    let cluster = Cluster::start_with_long_timeouts();
    let mut conn = cluster.conn(cluster.follower());
    for at in 1..=100 {
        conn.send(format!(
            "PUB t{at} --id m-{at} text\nHISTORY t{at} 9\nSUB t{at}\n"
        ));
        conn.expect(&format!("OK REDIRECTED m-{at}"));
        assert_eq!(
            conn.read_lines_until("OK history_end").len(),
            1,
            "the client does not see its own message"
        );
        // The answer to `SUB` must arrive before any record.
        conn.expect(&format!("OK subscribed t{at}"));
    }
    conn.check_answer("PING", "PONG");
}

#[test]
fn a_follower_answers_a_thousand_commands_in_order() {
    let cluster = Cluster::start_with_long_timeouts();
    let mut conn = cluster.conn(cluster.follower());
    let lines: Vec<String> = (0..500)
        .map(|at| format!("PUB t --id m-{at} text {at}\nPING\n"))
        .collect();
    conn.send(lines.concat());
    for at in 0..500 {
        conn.expect(&format!("OK REDIRECTED m-{at}"));
        conn.expect("PONG");
    }
    let rows = parse_rows(&cluster.settled_history("t"));
    assert_gapless(&rows);
    assert!(
        rows.iter()
            .enumerate()
            .all(|(at, row)| row.id == format!("m-{at}")),
        "the records are not in the order in which they were sent"
    );
}

#[test]
fn a_follower_delivers_to_its_subscribers() {
    let cluster = Cluster::start_with_long_timeouts();
    let mut subscribers: Vec<_> = (0..3).map(|at| cluster.conn(at)).collect();
    for conn in &mut subscribers {
        conn.check_answer("SUB t", "OK subscribed t");
    }
    let mut publishers: Vec<_> = (0..3).map(|at| cluster.conn(at)).collect();
    for at in 0..30 {
        let answer = publishers[at % 3].ask(&format!("PUB t text {at}"));
        assert!(answer.starts_with("OK "), "{answer}");
    }
    let lines: Vec<Vec<String>> = subscribers
        .iter_mut()
        .map(|conn| (0..30).map(|_| conn.line()).collect())
        .collect();
    assert_gapless(&parse_rows(&lines[0]));
    assert!(
        lines.iter().all(|of| *of == lines[0]),
        "the subscribers received different lines"
    );
}

#[test]
fn all_nodes_return_identical_lines() {
    let cluster = Cluster::start_with_long_timeouts();
    let publishers = Publishers::start(6, addresses(&cluster, 3), "t");
    wait_for("600 messages", TIMEOUT, || {
        (publishers.acknowledged() >= 600).then_some(())
    });
    let acknowledged = publishers.stop();
    // `settled_history` also checks that all nodes return exactly the same lines.
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
}
