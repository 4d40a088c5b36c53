//! Tests with the data that commit aed63070b wrote, in log format 8. It also has edits, reactions, titles, settings and an
//! imported chat.

use serde_json::{Value, json};

use super::{format_4::ask_json, restored_from, restored_from_file};
use crate::support::cluster::{Cluster, unpack_released};

pub(crate) const ARCHIVE: &str = "aed63070-format8.tar.xz";
const EXPORT: &str = include_str!("../../released/aed63070-chats.jsonl");

#[test]
fn the_folders_of_aed63070_and_a_new_backup_are_kept() {
    let cluster = Cluster::open_released(ARCHIVE);
    check_chats(&cluster);
    check_chats(&restored_from(cluster, 1));
}

#[test]
fn a_backup_by_aed63070_is_restored() {
    let unpacked = unpack_released(ARCHIVE);
    check_chats(&restored_from_file(&unpacked.path().join("backup.wiber"), 1));
}

#[test]
fn an_export_by_aed63070_is_imported() {
    let cluster = Cluster::start(1);
    let import = json!({"lines": EXPORT.lines().collect::<Vec<_>>()});
    let summary = ask_json(&mut cluster.conn(0), &format!("CALL import {import}"));
    assert_eq!(summary["mistakes"], json!([]));
    let messages = released_lines().filter(|line| line["type"] == "message");
    assert_eq!(summary["messages"], messages.count());
}

/// Returns the lines between the first and the last one, which only mark the file.
fn released_lines() -> impl Iterator<Item = Value> {
    let lines = EXPORT.lines().map(|line| line.parse::<Value>().expect("JSON"));
    lines.filter(|line| line["type"] != "export" && line["type"] != "end")
}

/// Checks that each node exports every line that the release has exported.
pub(crate) fn check_chats(cluster: &Cluster) {
    for at in cluster.running() {
        let conn = &mut cluster.conn(at);
        let mut found = Vec::new();
        let mut after = Value::Null;
        loop {
            let mut page = ask_json(conn, &format!("CALL export {}", json!({"after": after})));
            found.append(page["lines"].as_array_mut().expect("lines"));
            after = page["next_after"].take();
            if after.is_null() {
                break;
            }
        }
        for line in released_lines() {
            assert!(found.contains(&line), "node {at} lacks {line}");
        }
    }
}
