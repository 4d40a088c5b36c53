//! Tests with the data that commit 75adc23c wrote, in log format 6. It contains the data of [`super::format_5`], plus
//! conversations with read markers.

use serde_json::Value;
use wiber_protocol::chat::conversation::people_of;
use wiber_testkit::{TIMEOUT, wait_for};

use super::{
    format_2::{NAME_SUFFIXES, expected_json},
    format_4::{self, ask_json},
    restored_from, restored_from_file,
};
use crate::support::cluster::{Cluster, unpack_released};

pub(crate) const ARCHIVE: &str = "75adc23c-format6.tar.xz";
const TOPICS: usize = 49;

#[test]
fn the_markers_of_75adc23c_move_into_rows_and_into_a_new_backup() {
    let cluster = Cluster::open_released(ARCHIVE);
    check_released_data(&cluster);
    wait_for("the rows of four conversations", TIMEOUT, || {
        let (_, metrics) = cluster.get(0, "/metrics")?;
        metrics.contains("\nwiber_participants 8\n").then_some(())
    });
    check_lists(&cluster, ARCHIVE);
    check_lists(&restored_from(cluster, 1), ARCHIVE);
}

#[test]
fn a_backup_by_75adc23c_is_restored() {
    let unpacked = unpack_released(ARCHIVE);
    let cluster = restored_from_file(&unpacked.path().join("backup.wiber"), 1);
    check_lists(&cluster, ARCHIVE);
}

/// Compares each node's answers with those of the release, then continues to work with the data.
pub(crate) fn check_released_data(cluster: &Cluster) {
    format_4::check_folders(cluster, ARCHIVE, TOPICS);
    check_lists(cluster, ARCHIVE);
}

pub(super) fn check_lists(cluster: &Cluster, archive: &str) {
    let expected = expected_json(archive);
    let mut rows = Vec::new();
    for ending in NAME_SUFFIXES {
        let lists = expected["answers"][format!("people{ending}")]["lists"].as_array();
        rows.extend(lists.expect("lists").iter().filter_map(Value::as_array).flatten());
    }
    assert!(rows.len() >= 6);
    cluster.wait_for_leader();
    for at in cluster.running() {
        for row in &rows {
            let topic = row["channel"].as_str().expect("a name");
            let people = people_of(topic).expect("a conversation");
            let person = people[usize::from(row["with"] == *people[0])].replace(' ', "%20");
            let page = ask_json(
                &mut cluster.conn(at),
                &format!("CONVERSATIONS {person} --topic {topic}"),
            );
            for key in ["/read", "/read_by_other", "/unread", "/last/offset", "/last/text"] {
                assert_eq!(
                    page["conversations"][0].pointer(key),
                    row.pointer(key),
                    "{key} in {row}"
                );
            }
        }
    }
}
