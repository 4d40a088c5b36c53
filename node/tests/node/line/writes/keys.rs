//! Tests publishes with keys.

use super::{field_values, offset, publish, texts};
use crate::{line::start_single_node, support::cluster::Cluster};

#[test]
fn one_of_several_publishers_that_expect_the_same_value_wins() {
    let cluster = Cluster::start_with_long_timeouts();
    let mut conns: Vec<_> = (0..6).map(|at| cluster.conn(at % 3)).collect();
    for value in 0..10 {
        for conn in &mut conns {
            conn.send(format!("PUBLISH t 0 --key k --expect-key {value}\n"));
        }
        let lost = format!("ERR key_mismatch {}", value + 1);
        let won = conns
            .iter_mut()
            .filter_map(|conn| Some(conn.line()).filter(|answer| *answer != lost));
        assert_eq!(won.map(|answer| offset(&answer)).collect::<Vec<_>>(), [value + 1]);
    }
}

#[test]
fn a_key_keeps_its_newest_value_until_a_tombstone() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    conn.check_answer("TOPIC t --create --keep-per-key 1", "OK topic_created t");
    let first = "PUBLISH t 1 --id m --key k --expect-key 0\na";
    publish(conn, first);
    publish(conn, "PUBLISH t 1 --key %22%0A%20%C3%A9\nb");
    publish(conn, "PUBLISH t 0 --key k");
    conn.check_answer(first, "OK duplicate m 1");
    conn.check_answer("PUBLISH t 1 --id m --key other\na", "ERR id_conflict m");
    assert_eq!(texts(conn, "t"), ["b", ""]);
    assert_eq!(field_values(conn, "READ t", "key"), ["\"\n é", "k"]);
    assert_eq!(field_values(conn, "TOPICS", "keys"), [2]);
    publish(conn, "PUBLISH t 0 --key k --end-key --expect-key 3");
    conn.check_answer("PUBLISH t 0 --key k --expect-key 4", "ERR key_mismatch 0");
    assert_eq!(publish(conn, "PUBLISH t 0 --key k --expect-key 0"), 5);
}
