//! Tests with the data that commit cb5e3030 wrote, in log format 3. It contains the data of [`super::format_2`], plus
//! jobs in every state. The archive's `expected.json` contains the answers of that release, and the receipts of the
//! running jobs.

use async_nats::jetstream::Context;
use serde_json::{Value, json};

use super::{
    format_2::{NAME_SUFFIXES, acknowledge_next, assert_includes, check_against, connect, expected_json},
    restored_from, restored_from_file,
};
use crate::support::{
    cluster::{Cluster, unpack_released},
    conn::Conn,
    rows::parse_record,
};

pub(crate) const ARCHIVE: &str = "cb5e3030-format3.tar.xz";
const TOPICS: usize = 29;

#[test]
fn the_folders_of_cb5e3030_are_kept() {
    let cluster = Cluster::open_released(ARCHIVE);
    check_released_data(&cluster);
}

#[test]
fn a_backup_by_cb5e3030_is_restored() {
    let unpacked = unpack_released(ARCHIVE);
    let cluster = restored_from_file(&unpacked.path().join("backup.wiber"), 3);
    check_with(&cluster, &expected_json(ARCHIVE), TOPICS, acknowledge_by_offset);
}

#[test]
fn a_new_backup_of_the_folders_of_cb5e3030_is_restored() {
    let cluster = Cluster::open_released(ARCHIVE);
    let restored = restored_from(cluster, 3);
    check_with(&restored, &expected_json(ARCHIVE), TOPICS, acknowledge_by_offset);
}

/// Checks that each node gives the same answers as the earlier release that wrote the data. Then checks that the
/// cluster can go on working with that data.
pub(crate) fn check_released_data(cluster: &Cluster) {
    check_with(cluster, &expected_json(ARCHIVE), TOPICS, finish);
}

/// A function that ends the running job of a topic. It is given the job's receipt.
pub(super) type EndJob = fn(&mut Conn, &str, &str);

/// Like [`check_released_data`], but also works for the archives of later releases, which contain more data. `topics`
/// is the number of topics in the archive.
pub(super) fn check_with(cluster: &Cluster, expected: &Value, topics: usize, end_job: EndJob) {
    let answers = &expected["answers"];
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    for at in cluster.running() {
        runtime.block_on(async { check_streams(&connect(cluster, at).await, &answers["nats 3"]).await });
    }
    check_against(cluster, answers, topics);
    for ending in NAME_SUFFIXES {
        let (topic, receipt) = (format!("bills{ending}"), &expected["receipts"][ending]);
        let mut conn = cluster.conn(cluster.wait_for_leader());
        let answer = conn.ask(&format!("GROUP {topic} pay --set"));
        let settings = serde_json::from_str(answer.strip_prefix("OK group_set ").expect(&answer));
        assert_includes(&settings.expect("JSON"), &answers[&topic]["config"]);
        assert_eq!(pull(&mut conn, &topic), [""; 0], "every key is locked");
        end_job(&mut conn, &topic, receipt.as_str().expect("a receipt"));
        continue_jobs(&mut conn, &topic);
        runtime.block_on(async {
            let context = connect(cluster, 0).await;
            // The other consumer, `a`, has already acknowledged this message. So the stream deletes the message when
            // `b` acknowledges it too.
            acknowledge_next(&context, &format!("NEWS{ending}"), "b", 4, 8).await;
            // The consumer continues at message 3, because message 1 is a dead letter and the key of message 2 is
            // locked.
            acknowledge_next(&context, &format!("KEYED{ending}"), "c", 3, 6).await;
        });
    }
}

/// Compares the info of NATS streams and consumers with `expected`. Each key of `expected` is either `<stream>` or
/// `<stream> <consumer>`.
async fn check_streams(context: &Context, expected: &Value) {
    for (name, expected) in expected.as_object().expect("streams") {
        let (kind, request) = if name.contains(' ') {
            ("CONSUMER", json!({}))
        } else {
            ("STREAM", json!({ "subjects_filter": ">" }))
        };
        let subject = format!("{kind}.INFO.{}", name.replace(' ', "."));
        let info: Value = context.request(subject, &request).await.expect("an answer");
        assert_includes(&info["config"], &expected[0]);
        if kind == "STREAM" {
            assert_includes(&info["state"], &expected[1]);
            continue;
        }
        let found = json!([
            expected[0],
            info["delivered"]["stream_seq"],
            info["ack_floor"]["stream_seq"],
            info["num_ack_pending"],
            info["num_pending"],
            info["paused"],
        ]);
        assert_eq!(&found, expected, "{name}");
    }
}

pub(super) fn finish(conn: &mut Conn, topic: &str, receipt: &str) {
    conn.check_answer(
        &format!("BATCH 1 --ack {topic} pay --receipt {receipt}"),
        "OK batch 1",
    );
    let answer = conn.ask(&format!("PUBLISH paid.{topic} 2 --id {topic}-1\nok"));
    assert!(
        answer.starts_with(&format!("OK published {topic}-1 1 ")),
        "{answer}"
    );
}

/// Acknowledges the job by its offset, after checking that its receipt is refused. A restored cluster accepts no
/// receipts of the original cluster.
pub(super) fn acknowledge_by_offset(conn: &mut Conn, topic: &str, receipt: &str) {
    let answer = conn.ask(&format!("ACK {topic} pay --receipt {receipt}"));
    assert!(answer.starts_with("ERR receipt_expired"), "{answer}");
    conn.check_answer(&format!("ACK {topic} pay 1"), &format!("OK acked {topic} pay 1"));
}

/// Continues to process the archive's jobs. There are three keys with two jobs each. For one key, the first job is
/// done. For another, it waits for a retry. For the third, it is dead and blocks the second job.
fn continue_jobs(conn: &mut Conn, topic: &str) {
    assert_eq!(pull(conn, topic), ["running 2"]);
    let answer = conn.ask(&format!("REDRIVE {topic} pay --all"));
    assert!(answer.starts_with(r#"OK redriven {"count":1"#), "{answer}");
    assert_eq!(pull(conn, topic), ["parked 1"]);
}

/// Returns the texts of the jobs that the group `pay` delivers now.
fn pull(conn: &mut Conn, topic: &str) -> Vec<String> {
    let mut texts = Vec::new();
    let mut line = conn.ask(&format!("PULL {topic} pay --max 10"));
    while line.starts_with("RECORD ") {
        texts.push(parse_record(&line)["text"].as_str().expect("a text").to_owned());
        line = conn.line();
    }
    assert_eq!(line, format!("OK pulled {}", texts.len()));
    texts
}
