//! Tests with the data that commit 6999ccec wrote, in log format 4. It contains the data of [`super::format_3`], plus
//! queues, lanes and schedules. The archive's `expected.json` contains the answers of that release, and the receipts of
//! the running jobs.

use serde_json::Value;

use super::{
    format_2::{NAME_SUFFIXES, assert_includes, expected_json},
    format_3::{self, EndJob, acknowledge_by_offset, finish},
    restored_from, restored_from_file,
};
use crate::support::{
    cluster::{Cluster, unpack_released},
    conn::Conn,
    rows::parse_record,
};

pub(crate) const ARCHIVE: &str = "6999ccec-format4.tar.xz";
const TOPICS: usize = 37;

#[test]
fn the_folders_of_6999ccec_are_kept() {
    let cluster = Cluster::open_released(ARCHIVE);
    check_released_data(&cluster);
}

#[test]
fn the_folders_of_6999ccec_and_a_new_backup_are_kept() {
    let cluster = Cluster::open_released(ARCHIVE);
    check_queues(&cluster, &expected_json(ARCHIVE)["answers"]);
    check_with(&restored_from(cluster, 3), ARCHIVE, TOPICS, acknowledge_by_offset);
}

#[test]
fn a_backup_by_6999ccec_is_restored() {
    let unpacked = unpack_released(ARCHIVE);
    let cluster = restored_from_file(&unpacked.path().join("backup.wiber"), 3);
    check_with(&cluster, ARCHIVE, TOPICS, acknowledge_by_offset);
}

/// Checks that each node gives the same answers as the release that wrote the data, and that the data can still be
/// used.
pub(crate) fn check_released_data(cluster: &Cluster) {
    check_folders(cluster, ARCHIVE, TOPICS);
}

/// Like [`check_released_data`], but for any `archive` of data folders. Archives of later releases contain the same
/// data and more, so `topics` says how many topics to expect.
pub(super) fn check_folders(cluster: &Cluster, archive: &str, topics: usize) {
    check_with(cluster, archive, topics, finish);
    let receipts = &expected_json(archive)["receipts"];
    for ending in NAME_SUFFIXES {
        let receipt = receipts[ending][1].as_str().expect("a receipt");
        continue_queues(&mut cluster.conn(cluster.wait_for_leader()), ending, receipt);
    }
}

pub(super) fn check_with(cluster: &Cluster, archive: &str, topics: usize, end_job: EndJob) {
    let mut expected = expected_json(archive);
    check_queues(cluster, &expected["answers"]);
    for ending in NAME_SUFFIXES {
        expected["receipts"][ending] = expected["receipts"][ending][0].take();
    }
    format_3::check_with(cluster, &expected, topics, end_job);
}

fn check_queues(cluster: &Cluster, answers: &Value) {
    for at in cluster.running() {
        let conn = &mut cluster.conn(at);
        for ending in NAME_SUFFIXES {
            let queue = format!("mails{ending}");
            let expected = &answers[&queue];
            let listed = ask_json(conn, &format!("JOBS {queue} workers"));
            assert_includes(&listed["counts"], &expected[0]);
            assert_each_includes(&listed["jobs"], &expected[1]);
            let lanes = ask_json(conn, &format!("LANES {queue} workers"));
            assert_each_includes(&lanes["lanes"], &expected[2]);
            assert_each_includes(&ask_json(conn, &format!("DELAYED {queue}")), &expected[3]);
            let settings = ask_json(conn, &format!("GROUP {queue} workers --set"));
            assert_includes(&settings, &expected[4]);
        }
        assert_each_includes(&ask_json(conn, "SCHEDULES")["schedules"], &answers["schedules"]);
    }
}

/// Unblocks three waiting jobs, one at a time, and checks that each is delivered only then. The first job has the same
/// key as the running job. The second is in a paused lane. The third is in the paused queue `held`.
fn continue_queues(conn: &mut Conn, ending: &str, receipt: &str) {
    let (mails, held) = (format!("mails{ending}"), format!("held{ending}"));
    for (queue, release, offset) in [
        (&mails, format!("ACK {mails} workers --receipt {receipt}"), 8),
        (&mails, format!("LANE {mails} workers --lane spam --paused no"), 7),
        (&held, format!("RESUME {held} workers"), 1),
    ] {
        conn.check_answer(&format!("PULL {queue} workers"), "OK pulled 0");
        let answer = conn.ask(&release);
        assert!(answer.starts_with("OK "), "{release}: {answer}");
        let job = parse_record(&conn.ask(&format!("PULL {queue} workers --wait 10000")));
        assert_eq!(job["offset"], offset, "after {release}");
        conn.expect("OK pulled 1");
    }
}

/// Returns the JSON of an answer `OK <word> <JSON>`.
#[track_caller]
pub(super) fn ask_json(conn: &mut Conn, command: &str) -> Value {
    let answer = conn.ask(command);
    let json = answer.strip_prefix("OK ").and_then(|rest| rest.split_once(' '));
    serde_json::from_str(json.expect(&answer).1).expect(&answer)
}

#[track_caller]
pub(super) fn assert_each_includes(found: &Value, expected: &Value) {
    let [found, expected] = [found, expected].map(|list| list.as_array().expect("a list"));
    assert_eq!(found.len(), expected.len(), "{found:?}");
    for (found, expected) in found.iter().zip(expected) {
        assert_includes(found, expected);
    }
}
