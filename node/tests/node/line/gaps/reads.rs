//! Tests `READ` and `HISTORY` on topics with gaps, by offset, by key and as a table.

use super::*;

#[test]
fn reads_count_records_and_get_past_gaps() {
    let (_cluster, mut conn) = start_with_keys("abbbccdd");
    ask_ok(&mut conn, "TOPIC t --purge --key d");
    for (arguments, offsets, next) in [
        ("t --from 1", vec![1, 4, 6], 9),
        ("t --from 1 --limit 2", vec![1, 4], 6),
        ("t --from 2 --limit 2", vec![4, 6], 9),
        ("t --from 1 --bytes 1", vec![1], 4),
        ("t --from 7", vec![], 9),
        ("t --since 1", vec![1, 4, 6], 9),
        ("t --last 2", vec![4, 6], 9),
        ("t --last 5", vec![1, 4, 6], 9),
    ] {
        assert_eq!(read(&mut conn, arguments), (offsets, next), "{arguments}");
    }
    assert_eq!(conn.history("t", 2).len(), 2);
}

#[test]
fn a_key_has_a_value_until_its_tombstone_and_later_pages_of_the_table_show_the_tombstone() {
    let cluster = start_single_node();
    let mut conn = cluster.conn(0);
    publish_keys(&mut conn, "t", "abacb");
    ask_ok(&mut conn, "PUBLISH t 0 --key c --end-key\n");
    ask_ok(&mut conn, "PUB t no key");
    for (arguments, offsets, next) in [
        ("t --key a", vec![3], 8),
        ("t --key c", vec![], 8),
        ("t --key z", vec![], 8),
        ("t --key c --last 5", vec![4, 6], 8),
        ("t --key b --from 1 --limit 1", vec![2], 5),
        ("t --table", vec![3, 5], 8),
        ("t --table --limit 1", vec![3], 5),
        ("t --table --from 5", vec![5, 6], 8),
        ("unknown --table", vec![], 1),
    ] {
        assert_eq!(read(&mut conn, arguments), (offsets, next), "{arguments}");
    }
}

#[test]
fn long_reads_continue_over_several_selections() {
    let (cluster, mut conn) = start_with_keys("aa");
    ask_all_ok(
        &mut conn,
        (0..17_000).map(|key| format!("PUBLISH t 1 --key {key}\nv")),
    );
    let history = conn.history("t", 16_500);
    assert_eq!(history, conn.history("t", 99_999)[501..]);
    assert_eq!(
        read(&mut conn, "t --last 1500 --limit 1500").0,
        (15_503..=17_002).collect::<Vec<_>>()
    );
    assert_eq!(
        subscriber(&cluster, 0, "t --table")
            .read_lines_until("LIVE t")
            .len(),
        17_001
    );
}

#[test]
fn records_that_are_replaced_during_a_read_do_not_leave_it_empty() {
    let (cluster, mut conn) = start_with_keys("ab");
    ask_ok(&mut conn, "TOPIC bounded --create --max-records 2");
    publish_keys(&mut conn, "bounded", "ab");
    let mut publisher = cluster.conn(0);
    let reader = std::thread::spawn(move || {
        for _ in 0..100 {
            assert_eq!(read(&mut conn, "t --key a --local").0.len(), 1);
            assert_eq!(read(&mut conn, "t --table --local").0.len(), 2);
            assert_eq!(read(&mut conn, "bounded --last 9 --local").0.len(), 2);
            assert_eq!(conn.history("bounded", 9).len(), 2);
        }
    });
    while !reader.is_finished() {
        publish_keys(&mut publisher, "t", "abab");
        publish_keys(&mut publisher, "bounded", "abab");
    }
    reader.join().expect("every read is complete");
}
