//! Tests that the current node can open the data of earlier versions and loses nothing. The data is in archives, which
//! `tests/released/README.md` describes. A new cluster that is restored from a backup of this data must pass the same
//! checks.

mod format_1;
pub(crate) mod format_2;
pub(crate) mod format_3;
pub(crate) mod format_4;
pub(crate) mod format_5;
pub(crate) mod format_6;
pub(crate) mod format_7;
pub(crate) mod format_8;

use std::{fs, path::Path};

use serde_json::Value;
use wiber_folder::restore;
use wiber_protocol::config::ClusterConfig;

use crate::support::{backup::Backup, cluster::Cluster, conn::Conn, rows::parse_record};

/// Makes a backup of a cluster, ends the cluster, and restores the backup as a new cluster of `count` nodes.
fn restored_from(released: Cluster, count: usize) -> Cluster {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("backup");
    Backup::begin(&released, 0).store(&file);
    drop(released);
    restored_from_file(&file, count)
}

fn restored_from_file(backup: &Path, count: usize) -> Cluster {
    let mut cluster = Cluster::with_nodes(count);
    cluster.open_nats_ports();
    let config = fs::read(cluster.config()).expect("a configuration");
    let config = ClusterConfig::parse_bytes(&config, "cluster.yaml").expect("a configuration");
    restore::restore(
        wiber_folder::backup::open(backup)
            .expect("a backup")
            .into_backup(),
        &config.nodes[0],
        &config,
        &cluster.data_root(),
        restore::ExistingDataPolicy::Refuse,
        0,
    )
    .expect("a backup");
    cluster.start();
    cluster.settled_history("jobs");
    cluster
}

/// Returns all messages of a topic from the offset `from` on.
#[track_caller]
fn read_topic(conn: &mut Conn, topic: &str, from: u64) -> Vec<Value> {
    let mut records = Vec::new();
    let mut next = from;
    loop {
        let mut line = conn.ask(&format!("READ {topic} --from {next} --limit 10000"));
        while line.starts_with("RECORD ") {
            records.push(parse_record(&line));
            line = conn.line();
        }
        let end = line.strip_prefix("OK read_end ").expect(&line);
        let numbers: Vec<u64> = end.split(' ').filter_map(|word| word.parse().ok()).collect();
        let [high_watermark, _, next_offset] = numbers[..] else {
            panic!("not the end of a read: {line}");
        };
        if next_offset > high_watermark {
            return records;
        }
        next = next_offset;
    }
}

/// Returns the consumer groups that `GROUPS` lists. Removes their counts, because older releases do not report them.
#[track_caller]
pub(crate) fn groups(conn: &mut Conn) -> Vec<Value> {
    conn.send("GROUPS\n");
    let mut groups = Vec::new();
    loop {
        let line = conn.line();
        let Some(group) = line.strip_prefix("GROUP ") else {
            assert_eq!(line, format!("OK groups_end {}", groups.len()));
            return groups;
        };
        let mut group: serde_json::Map<_, _> = serde_json::from_str(group).expect("JSON");
        group.remove("counts");
        groups.push(group.into());
    }
}

/// Joins `group` and waits for `count` records. Each record of `topic` must have the text `job <offset>`. Returns the
/// offset and the delivery attempt of each record.
#[track_caller]
fn receive_deliveries(cluster: &Cluster, topic: &str, group: &str, count: usize) -> Vec<(u64, u64)> {
    let mut member = cluster.conn(cluster.wait_for_leader());
    member.check_answer(
        &format!("SUBSCRIBE {topic} --group {group} --max-in-flight {count} --ack-timeout 60000"),
        &format!("OK subscribed {topic} group {group}"),
    );
    (0..count)
        .map(|_| {
            let record = parse_record(&member.line());
            let number = |key: &str| record[key].as_u64().expect("a number");
            assert_eq!(record["text"], format!("job {}", number("offset")));
            (number("offset"), number("delivery"))
        })
        .collect()
}
