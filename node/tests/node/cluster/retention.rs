//! Tests retention: every node must delete the same records, and a node that was down must catch up.

use serde_json::Value;
use wiber_folder::backup;

use crate::support::{TIMEOUT, backup::Backup, cluster::Cluster, conn::Conn, rows::parse_rows, wait_for};

/// The size of a large message. About 64 of these messages fill an index segment. Retention only deletes whole
/// segments.
const MESSAGE_BYTES: usize = (1 << 20) - 1_000;

fn publish_large(conn: &mut Conn, count: usize) {
    let text = "x".repeat(MESSAGE_BYTES);
    for _ in 0..count {
        let answer = conn.ask(&format!("PUB large {text}"));
        assert!(answer.starts_with("OK published "), "{answer}");
    }
}

fn topic_offsets(status: &Value, name: &str) -> Option<(u64, u64)> {
    let topics = status["topics"].as_array()?;
    let topic = topics.iter().find(|topic| topic["name"] == name)?;
    Some((
        topic["log_start_offset"].as_u64()?,
        topic["high_watermark"].as_u64()?,
    ))
}

fn parse_offset_range(answer: &str) -> (u64, u64) {
    let range = answer
        .strip_prefix("ERR offset_out_of_range ")
        .and_then(|range| range.split_once(' '));
    let (start, end) = range.unwrap_or_else(|| panic!("{answer}"));
    (start.parse().expect("an offset"), end.parse().expect("an offset"))
}

#[test]
fn retention_deletes_the_same_records_everywhere_and_a_node_that_was_down_catches_up() {
    let mut cluster = Cluster::with_long_timeouts();
    cluster.append_config("retention: { max_bytes: 1MiB }\n");
    for at in 0..3 {
        cluster.start_node(at);
    }
    let leader = cluster.wait_for_leader();
    let down = cluster.follower();
    let answer = cluster.conn(leader).ask("PUB small before");
    assert!(answer.starts_with("OK published "), "{answer}");
    cluster.settled_history("small");
    cluster.kill(down);

    publish_large(&mut cluster.conn(leader), 80);
    let (start, end) = wait_for("retention deletes the oldest messages", TIMEOUT, || {
        let (start, end) = topic_offsets(&cluster.status(leader)?, "large")?;
        (start > 1).then_some((start, end))
    });
    assert_eq!(end, 80);
    let other = (0..3)
        .find(|at| *at != leader && *at != down)
        .expect("three nodes");
    for at in [leader, other] {
        wait_for("the node deletes the start of its log", TIMEOUT, || {
            let status = cluster.status(at)?;
            (status["first_log_index"].as_u64()? > 1 && topic_offsets(&status, "large")? == (start, end))
                .then_some(())
        });
        let mut conn = cluster.conn(at);
        assert_eq!(
            parse_offset_range(&conn.ask("READ large --from 1 --limit 5")),
            (start, end)
        );
        assert_eq!(
            parse_offset_range(&conn.ask("SUBSCRIBE large --from 1")),
            (start, end)
        );
        let left = conn.history("large", 1_000);
        assert_eq!(left.len() as u64, end - start + 1);
        assert!(conn.history("small", 10).is_empty());
        conn.check_answer("PING", "PONG");
    }

    // The restarted node needs log entries that the other nodes have deleted. So it must first install a snapshot.
    cluster.start_node(down);
    wait_for("the node that was down has caught up", TIMEOUT, || {
        (topic_offsets(&cluster.status(down)?, "large")? == (start, end)).then_some(())
    });
    assert_eq!(
        parse_rows(&cluster.settled_history("large")).len() as u64,
        end - start + 1
    );

    // All records of the topic `small` were deleted. The next record must still get the next offset and not start again
    // at 1.
    let answer = cluster.conn(leader).ask("PUB small after");
    assert!(answer.contains(" 2 "), "{answer}");
    let before = cluster.settled_history("small");
    cluster.kill_all();
    for at in 0..3 {
        cluster.start_node(at);
    }
    cluster.wait_for_leader();
    wait_for("the same history as before", TIMEOUT, || {
        (cluster.settled_history("small") == before).then_some(())
    });
    for at in 0..3 {
        assert_eq!(
            topic_offsets(&cluster.status(at).expect("a status"), "large"),
            Some((start, end))
        );
    }
}

#[test]
fn retention_keeps_the_log_until_a_backup_has_read_it() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.append_config("retention: { max_bytes: 1MiB }\n");
    cluster.start();
    let first_index = |cluster: &Cluster| cluster.status(0)?["first_log_index"].as_u64();
    let before = first_index(&cluster).expect("a status");
    // The backup stalls until the test reads it, because 50 MB do not fit into the connection's buffers.
    publish_large(&mut cluster.conn(0), 50);
    let backup = Backup::begin(&cluster, 0);
    publish_large(&mut cluster.conn(0), 30);
    wait_for("retention deletes the oldest messages", TIMEOUT, || {
        cluster.node_folder(0).join("index/cut").is_file().then_some(())
    });
    let file = cluster.path("backup");
    backup.store(&file);
    let stored = backup::check(&file).expect("a whole backup");
    assert_eq!(stored.first_index, 0);
    assert!(stored.last_index >= 50, "{stored:?}");
    wait_for("the node deletes the start of its log", TIMEOUT, || {
        (first_index(&cluster)? > before).then_some(())
    });
}
