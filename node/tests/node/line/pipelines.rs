//! Tests that pipelined commands (sent without waiting for answers) take effect in order. Also tests `RECEIPT`.

use serde_json::Value;

use crate::{
    line::start_single_node,
    support::{cluster::Cluster, conn::Conn},
};

/// Sends all commands of `script` at once, with `#` replaced by `name`. Checks that each command's `OK` or `ERR` line
/// begins with the expected text. Returns all other lines.
#[track_caller]
fn check_pipeline(conn: &mut Conn, name: &str, script: &[(&str, &str)]) -> Vec<String> {
    let commands: Vec<_> = script
        .iter()
        .map(|(command, _)| command.replace('#', name))
        .collect();
    conn.send(commands.join("\n") + "\n");
    let mut others = Vec::new();
    for (command, (_, expected)) in commands.iter().zip(script) {
        let mut line = conn.line();
        while !line.starts_with("OK") && !line.starts_with("ERR") {
            others.push(std::mem::replace(&mut line, conn.line()));
        }
        assert!(
            line.starts_with(&expected.replace('#', name)),
            "{command}: {line}"
        );
    }
    others
}

fn receipt(line: &str) -> String {
    let record: Value = serde_json::from_str(line.strip_prefix("RECORD ").expect("a record")).expect("JSON");
    record["receipt"].as_str().expect("a receipt").to_owned()
}

#[test]
fn no_write_overtakes_and_no_read_misses_an_earlier_command_on_any_node() {
    let cluster = Cluster::start_with_long_timeouts();
    for round in 0..9 {
        let (conn, name) = (&mut cluster.conn(round % 3), &format!("t{round}"));
        let jobs = check_pipeline(
            conn,
            name,
            &[
                ("READ # --local", "OK read_end 0 "),
                ("GROUP # g --set", "OK group_set"),
                ("PUB # one", "OK"),
                ("PUB # two", "OK"),
                ("PULL # g --max 9 --wait 60000", "OK pulled 2"),
                ("ACK # g 2", "OK acked"),
                ("PUB # three", "OK"),
            ],
        );
        check_pipeline(
            conn,
            name,
            &[
                (
                    &format!("REJECT # g --receipt {}", receipt(&jobs[0])),
                    "OK rejected 1",
                ),
                ("GROUP # g --delete", "OK group_deleted"),
                ("GROUPS #", "OK groups_end 0"),
                ("READ dead.#.g --local", "OK read_end 1 "),
                ("GROUP # h --set --start", "OK group_set"),
                ("TOPIC # --delete", "OK topic_deleted # 3"),
                ("TOPIC # --create --from-one", "OK topic_created"),
                ("GROUPS #", "OK groups_end 0"),
            ],
        );
    }
}

#[test]
fn a_waiting_pull_delays_no_write() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    check_pipeline(
        conn,
        "t",
        &[
            ("GROUP # g --set", "OK"),
            ("GROUP # h --set", "OK"),
            ("PULL # g --wait 300000", "OK pulled 1"),
            ("PULL # h --wait 300000", "OK pulled 1"),
            ("PUB # job", "OK"),
        ],
    );
    check_pipeline(
        conn,
        "t",
        &[
            ("PULL # g --wait 300000", "OK pulled 0"),
            ("READ #", "OK read_end 1 "),
            ("PUB # job", "OK"),
        ],
    );
}

#[test]
fn a_member_that_drains_or_leaves_has_done_so_before_its_next_command() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    check_pipeline(
        conn,
        "t",
        &[
            ("PUB # 1", "OK"),
            ("PUB # 2", "OK"),
            ("GROUP # g --set --start", "OK"),
        ],
    );
    check_pipeline(conn, "t", &[("WORK # g --max-in-flight 1", "OK")]);
    receipt(&conn.line());
    check_pipeline(
        conn,
        "t",
        &[
            ("DRAIN # g", "OK draining true"),
            ("NACK # g 1", "OK nacked"),
            ("PULL # g", "OK pulled 1"),
            ("ACK # g 1", "OK acked"),
            ("PULL # g", "OK pulled 1"),
        ],
    );
}

#[test]
fn a_node_tells_which_receipt_has_answered_also_after_a_restart() {
    let mut cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    check_pipeline(
        conn,
        "t",
        &[("PUB # job", "OK"), ("GROUP # g --set --start", "OK")],
    );
    let pull =
        |conn: &mut Conn| receipt(&check_pipeline(conn, "t", &[("PULL # g --wait 9000", "OK pulled 1")])[0]);
    let unanswered = pull(conn);
    check_pipeline(conn, "t", &[("GROUP # g --seek 1", "OK")]);
    let nacked = pull(conn);
    check_pipeline(conn, &nacked, &[("NACK t g --receipt #", "OK")]);
    let acked = pull(conn);
    check_pipeline(
        conn,
        &acked,
        &[
            ("ACK t g --receipt #", "OK"),
            ("ACK t g --receipt #", "ERR receipt_expired"),
        ],
    );
    cluster.kill(0);
    cluster.start_node(0);
    for (receipt, last) in [
        (&*unanswered, "unanswered"),
        (&nacked, "nacked"),
        (&acked, "acked"),
        ("wrong", "unknown"),
    ] {
        cluster.await_answer(
            0,
            &format!("RECEIPT t g --receipt {receipt}"),
            &format!("OK receipt \"{last}\""),
        );
    }
}

#[test]
fn a_stop_gives_back_the_later_records_and_a_detached_worker_keeps_the_others() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    let setup = ("GROUP # g --set --start --max-deliveries 1", "OK");
    check_pipeline(
        conn,
        "t",
        &[("PUB # 1", "OK"), ("PUB # 2", "OK"), setup, ("WORK # g", "OK")],
    );
    let [taken, _] = [conn.line(), conn.line()].map(|line| receipt(&line));
    let pulled = check_pipeline(
        conn,
        &taken,
        &[
            ("STOP t g --after wrong", "OK stopped false"),
            ("STOP t g --after # --detach", "OK stopped true"),
            ("STOP t g", "OK stopped false"),
            ("PULL t g --max 2", "OK pulled 1"),
            ("ACK t g --receipt #", "OK acked t g 1"),
        ],
    );
    assert!(pulled[0].contains(r#""offset":2"#), "{pulled:?}");
}

#[test]
fn a_dead_letter_stands_in_for_its_original_with_every_field() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    conn.send(
        b"PUBLISH t 2 --key k --ttl 900000 --header z=1 --header dead-error=own --header a=2\n\xff\0\n",
    );
    assert!(conn.line().starts_with("OK "));
    check_pipeline(conn, "t", &[("GROUP # g --set --start", "OK")]);
    let mut deliveries = Vec::new();
    // Reject the job and requeue it from the dead letters, three times. This must not change the job: all three
    // deliveries must be equal, except for the receipt.
    for _ in 0..3 {
        let job = check_pipeline(conn, "t", &[("PULL # g --wait 9000", "OK pulled 1")]).remove(0);
        check_pipeline(
            conn,
            &receipt(&job),
            &[
                ("REJECT t g --receipt # --error no", "OK"),
                ("TOPIC t --purge", "OK"),
            ],
        );
        cluster.await_answer(0, "REDRIVE t g --all", r#"OK redriven {"count":1"#);
        deliveries.push(job.replace(&receipt(&job), ""));
    }
    assert_eq!(deliveries[1..], deliveries[..2]);
}
