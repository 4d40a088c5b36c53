//! Tests with the data that commit 13e8c139 wrote, in log format 7. It contains the data of [`super::format_6`], plus
//! rooms, blocks, deleted messages, and jobs that were replaced, cancelled or purged.

use serde_json::Value;

use super::{
    format_2::{NAME_SUFFIXES, assert_includes, expected_json},
    format_4::{self, ask_json},
    format_5, format_6, restored_from, restored_from_file,
};
use crate::support::{
    cluster::{Cluster, unpack_released},
    conn::Conn,
    rows::parse_record,
};

pub(crate) const ARCHIVE: &str = "13e8c139-format7.tar.xz";
const TOPICS: usize = 65;

#[test]
fn the_folders_of_13e8c139_are_kept() {
    let cluster = Cluster::open_released(ARCHIVE);
    check_released_data(&cluster);
}

#[test]
fn the_folders_of_13e8c139_and_a_new_backup_are_kept() {
    let cluster = Cluster::open_released(ARCHIVE);
    check_answers(&cluster);
    check_answers(&restored_from(cluster, 1));
}

#[test]
fn a_backup_by_13e8c139_is_restored() {
    let unpacked = unpack_released(ARCHIVE);
    check_answers(&restored_from_file(&unpacked.path().join("backup.wiber"), 1));
}

/// Compares each node's answers with those of the release, then continues to work with the data.
pub(crate) fn check_released_data(cluster: &Cluster) {
    check_answers(cluster);
    format_4::check_folders(cluster, ARCHIVE, TOPICS);
    format_5::continue_jobs(cluster);
    let saved = &expected_json(ARCHIVE)["saved"];
    let conn = &mut cluster.conn(cluster.wait_for_leader());
    for ending in NAME_SUFFIXES {
        let receipt = saved[ending]["receipt"].as_str().expect("a receipt");
        continue_queues(conn, ending, receipt);
        let answer = conn.ask(&format!(r#"SEND order.42{ending} late{ending} new "hello""#));
        assert!(answer.starts_with("OK published new 11 "), "{answer}");
    }
}

/// Compares each node's answers with those of the release. Changes no data.
fn check_answers(cluster: &Cluster) {
    format_6::check_lists(cluster, ARCHIVE);
    format_5::check_jobs(cluster, ARCHIVE);
    let answers = &expected_json(ARCHIVE)["answers"];
    for at in cluster.running() {
        let conn = &mut cluster.conn(at);
        check_rooms(conn, answers);
        check_lists(conn, answers);
        check_jobs(conn, answers);
        check_refusals(conn);
    }
}

/// Returns the answers whose names begin with `prefix`. Expects `count` of them.
#[track_caller]
fn answers_with<'a>(answers: &'a Value, prefix: &str, count: usize) -> Vec<(&'a String, &'a Value)> {
    let all = answers.as_object().expect("answers");
    let found: Vec<_> = all.iter().filter(|(name, _)| name.starts_with(prefix)).collect();
    assert_eq!(found.len(), count, "the answers for {prefix}");
    found
}

fn check_rooms(conn: &mut Conn, answers: &Value) {
    let listed = ask_json(conn, "ROOMS");
    let mut rooms = listed["rooms"].as_array().expect("rooms").clone();
    // Ignore the rooms that the upgrade tests add.
    rooms.retain(|room| !room["room"].as_str().expect("a name").starts_with("served"));
    format_4::assert_each_includes(&rooms.into(), &answers["rooms"]);

    for (room, expected) in answers_with(answers, "order.42", 2) {
        let mut participants = expected["participants"].clone();
        // Only a gateway knows who is present.
        for participant in participants.as_array_mut().expect("participants") {
            participant.as_object_mut().expect("an object").remove("present");
        }
        let found = ask_json(conn, &format!("ROOM LIST {room}"));
        format_4::assert_each_includes(&found["participants"], &participants);
    }
}

/// Compares each person's list with the one that the release's gateway showed.
fn check_lists(conn: &mut Conn, answers: &Value) {
    for (name, seen) in answers_with(answers, "seen by ", 16) {
        let person = name.trim_start_matches("seen by ");
        let page = ask_json(conn, &format!("CONVERSATIONS {person} --rooms"));
        let found = page["conversations"].as_array().expect("a list");
        let expected = seen["list"].as_array().expect("a list");
        assert_eq!(found.len(), expected.len(), "the list of {person}: {page}");
        for (found, row) in found.iter().zip(expected) {
            assert_eq!(found["topic"], row["channel"], "the list of {person}");
            assert_eq!(found["high_watermark"], row["offset"], "{row}");
            assert_eq!(found["last"]["text"], row["last"]["text"], "{row}");
            for key in ["read", "unread", "room", "participants", "allow", "blocked"] {
                assert_eq!(found[key], row[key], "{key} in {row}");
            }
        }
    }
}

fn check_jobs(conn: &mut Conn, answers: &Value) {
    for (queue, count) in [("docs", 8), ("spam", 8), ("sync", 2)] {
        for (name, status_and_job) in answers_with(answers, queue, count) {
            let job = ask_json(conn, &format!("JOB {}", name.replace('/', " ")));
            assert_includes(&job, &status_and_job[1]);
        }
    }
}

/// Checks that the people who could not write in the release still cannot.
fn check_refusals(conn: &mut Conn) {
    for ending in NAME_SUFFIXES {
        for (topic, person) in [
            (format!("dm:ada{ending}:max{ending}"), "max"),
            (format!("order.42{ending}"), "mute"),
            (format!("order.42{ending}"), "gone"),
            (format!("order.42{ending}"), "wiped"),
            (format!("ticket.left{ending}"), "ada"),
        ] {
            let answer = conn.ask(&format!(r#"SEND {topic} {person}{ending} refused "hello""#));
            assert!(
                answer.starts_with("ERR not_permitted"),
                "{person} in {topic}: {answer}"
            );
        }
    }
}

/// Ends the running job `save-1` with its `receipt`, so that its replacement gets the key. Also runs the only job that
/// the purged queue has.
fn continue_queues(conn: &mut Conn, ending: &str, receipt: &str) {
    let docs = format!("docs{ending}");
    conn.check_answer(&format!("PULL {docs} workers"), "OK pulled 0");
    conn.check_answer(
        &format!("ACK {docs} workers --receipt {receipt}"),
        &format!("OK acked {docs} workers 1"),
    );
    for (queue, id) in [(docs, "save-2"), (format!("spam{ending}"), "later")] {
        let job = parse_record(&conn.ask(&format!("PULL {queue} workers --max 10 --wait 10000")));
        assert_eq!(job["id"], id);
        conn.expect("OK pulled 1");
    }
}
