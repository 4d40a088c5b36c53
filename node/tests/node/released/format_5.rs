//! Tests with the data that commit a80f61d9 wrote, in log format 5. It contains the data of [`super::format_4`], plus
//! jobs with steps, children, signals, unique names and priorities.

use serde_json::{Value, json};

use super::{
    format_2::{NAME_SUFFIXES, assert_includes, expected_json},
    format_3::acknowledge_by_offset,
    format_4::{self, ask_json},
    restored_from, restored_from_file,
};
use crate::support::{
    cluster::{Cluster, unpack_released},
    conn::Conn,
    rows::parse_record,
};

pub(crate) const ARCHIVE: &str = "a80f61d9-format5.tar.xz";
const TOPICS: usize = 43;

#[test]
fn the_folders_of_a80f61d9_are_kept() {
    let cluster = Cluster::open_released(ARCHIVE);
    check_released_data(&cluster);
}

#[test]
fn the_folders_of_a80f61d9_and_a_new_backup_are_kept() {
    let cluster = Cluster::open_released(ARCHIVE);
    check_jobs(&cluster, ARCHIVE);
    check_restored(&restored_from(cluster, 3));
}

#[test]
fn a_backup_by_a80f61d9_is_restored() {
    let unpacked = unpack_released(ARCHIVE);
    check_restored(&restored_from_file(&unpacked.path().join("backup.wiber"), 3));
}

/// Compares each node's answers with those of the release, then continues to work with the data.
pub(crate) fn check_released_data(cluster: &Cluster) {
    format_4::check_folders(cluster, ARCHIVE, TOPICS);
    check_jobs(cluster, ARCHIVE);
    continue_jobs(cluster);
}

fn check_restored(cluster: &Cluster) {
    format_4::check_with(cluster, ARCHIVE, TOPICS, acknowledge_by_offset);
    check_jobs(cluster, ARCHIVE);
    continue_jobs(cluster);
}

pub(super) fn check_jobs(cluster: &Cluster, archive: &str) {
    let expected = expected_json(archive);
    let answers = expected["answers"].as_object().expect("answers");
    let jobs: Vec<_> = answers
        .iter()
        .filter(|(name, _)| name.starts_with("shop"))
        .collect();
    assert_eq!(jobs.len(), 18);
    for at in cluster.running() {
        let conn = &mut cluster.conn(at);
        for (name, expected) in &jobs {
            let mut job = ask_json(conn, &format!("JOB {}", name.replace('/', " ")));
            let attempts = job["attempts"].as_array().into_iter().flatten();
            job["attempts"] = attempts.map(|of| json!([of["worker"], of["error"]])).collect();
            assert_includes(&job, expected);
        }
    }
}

pub(super) fn continue_jobs(cluster: &Cluster) {
    let conn = &mut cluster.conn(cluster.wait_for_leader());
    ask_json(conn, "WORKER new --steps");
    for ending in NAME_SUFFIXES {
        let (shop, parts) = (format!("shop{ending}"), format!("parts{ending}"));
        let duplicate = ask_json(conn, &format!("ENQUEUE {shop} 1 --unique doc-7\nx"));
        assert_eq!(duplicate["id"], "reminder");
        assert_eq!(first_step(conn, &shop, "early"), "bob");
        for id in ["high", "early", "low"] {
            assert_eq!(finish_next(conn, &shop), id);
        }
        for _ in 0..4 {
            finish_next(conn, &parts);
        }
        let join = ask_json(conn, &format!("CHILDREN {shop} --id parent --join pack"));
        assert_eq!(join["children"][3]["result"], "new", "{join}");
        assert_eq!(finish_next(conn, &shop), "parent");
        for (id, wake) in [
            ("asleep", format!("SIGNAL {shop} --id asleep --name signed")),
            ("dead", format!("JOB {shop} dead --retry")),
        ] {
            ask_json(conn, &wake);
            assert_eq!(first_step(conn, &shop, id), "old");
            assert_eq!(finish_next(conn, &shop), id);
        }
    }
}

fn first_step(conn: &mut Conn, queue: &str, id: &str) -> Value {
    ask_json(conn, &format!("STEPS {queue} --id {id}"))["steps"][0]["text"].take()
}

/// Finishes the next job of a queue, and returns its id.
fn finish_next(conn: &mut Conn, queue: &str) -> Value {
    let mut job = parse_record(&conn.ask(&format!("PULL {queue} workers --wait 10000")));
    conn.expect("OK pulled 1");
    let receipt = job["receipt"].as_str().expect("a receipt");
    let answer = conn.ask(&format!("DONE {queue} 3 --receipt {receipt}\nnew"));
    assert!(answer.starts_with("OK "), "{answer}");
    job["id"].take()
}
