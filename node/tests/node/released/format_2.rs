//! Tests with the data that commit df23b53e wrote, in log format 2. The archive's `expected.json` contains the answers
//! of that release.

use std::{fmt::Write as _, fs};

use async_nats::jetstream::{self, Context, consumer::PullConsumer};
use futures_util::TryStreamExt as _;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;

use super::{groups, read_topic, receive_deliveries, restored_from, restored_from_file};
use crate::support::{
    TIMEOUT,
    cluster::{Cluster, unpack_released},
    conn::Conn,
    wait_for,
};

pub(crate) const ARCHIVE: &str = "df23b53e-format2.tar.xz";

/// The archive holds two sets of the same data, whose names end in these suffixes. The first set has been moved by log
/// cleaning. The second is still in its original log entries.
pub(super) const NAME_SUFFIXES: [&str; 2] = ["", "2"];

#[test]
fn the_folders_of_df23b53e_are_kept() {
    check_released_data(&Cluster::open_released(ARCHIVE));
}

#[test]
fn a_backup_by_df23b53e_is_restored() {
    let unpacked = unpack_released(ARCHIVE);
    check_released_data(&restored_from_file(&unpacked.path().join("backup.wiber"), 3));
}

#[test]
fn a_new_backup_of_the_folders_of_df23b53e_is_restored() {
    check_released_data(&restored_from(Cluster::open_released(ARCHIVE), 3));
}

/// Checks that each node gives the same answers as the release that wrote the data. Then checks that the data can still
/// be worked with.
pub(crate) fn check_released_data(cluster: &Cluster) {
    check_against(cluster, &expected_json(ARCHIVE), 17);
}

pub(super) fn expected_json(archive: &str) -> Value {
    let expected = fs::read(unpack_released(archive).path().join("expected.json")).expect("a file");
    serde_json::from_slice(&expected).expect("JSON")
}

/// Like [`check_released_data`], but also works for the archives of later releases, which contain more data. `topics`
/// is the number of topics in the archive.
pub(super) fn check_against(cluster: &Cluster, expected: &Value, topics: usize) {
    assert_eq!(expected["topics"].as_object().expect("topics").len(), topics);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    for at in cluster.running() {
        let mut conn = cluster.conn(at);
        check_topics(&mut conn, expected);
        check_groups(&mut conn, &expected["groups"]);
        runtime.block_on(async { check_streams(&connect(cluster, at).await, &expected["nats"]).await });
    }
    for ending in NAME_SUFFIXES {
        continue_topics(cluster, ending);
        runtime.block_on(async { continue_streams(&connect(cluster, 0).await, ending).await });
    }
}

/// Checks that `found` has every key of `expected` with the same value. Later versions may add keys.
#[track_caller]
pub(crate) fn assert_includes(found: &Value, expected: &Value) {
    match expected.as_object() {
        Some(keys) => (keys.iter()).for_each(|(key, value)| {
            if value.is_object() {
                assert_includes(&found[key], value);
            } else {
                assert_eq!(&found[key], value, "`{key}` of {expected}");
            }
        }),
        None => panic!("not an object: {expected}"),
    }
}

fn sha256(bytes: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    digest.as_ref().iter().fold(String::new(), |mut hex, byte| {
        write!(hex, "{byte:02x}").expect("writing to a string cannot fail");
        hex
    })
}

fn check_topics(conn: &mut Conn, expected: &Value) {
    for (name, topic) in expected["topics"].as_object().expect("topics") {
        let answer = conn.ask(&format!("TOPICS {name}"));
        let found = answer.strip_prefix("TOPIC ").expect(&answer);
        assert_includes(&serde_json::from_str(found).expect("JSON"), topic);
        conn.expect("OK topics_end 1");

        let start = topic["log_start_offset"].as_u64().expect("an offset");
        let found = read_topic(conn, name, start);
        let records = expected["records"][name].as_array().expect("records");
        assert_eq!(found.len(), records.len(), "the records of {name}");
        for (mut found, record) in found.into_iter().zip(records) {
            // `expected.json` stores the SHA-256 of each body over 64 bytes, so hash these bodies before comparing.
            for key in ["text", "data"] {
                if let Some(body) = found[key].as_str().filter(|body| body.len() > 64) {
                    found[key] = sha256(body.as_bytes()).into();
                }
            }
            assert_includes(&found, record);
        }
    }
}

fn check_groups(conn: &mut Conn, expected: &Value) {
    // `GROUPS` lists a NATS consumer from a summary that can lag behind the log. So wait until the listing has the
    // expected values.
    let is_current = |group: &Value| {
        expected.as_object().into_iter().flatten().any(|(_, of)| {
            ["topic", "group", "lag", "outstanding"]
                .iter()
                .all(|key| of[key] == group[key])
        })
    };
    let count = expected.as_object().expect("groups").len();
    let found = wait_for("all groups are listed", TIMEOUT, || {
        let mut all = groups(conn);
        // Ignore the groups that the upgrade tests add.
        all.retain(|group| !group["topic"].as_str().expect("a name").starts_with("served"));
        Some(all).filter(|all| all.len() == count && all.iter().all(is_current))
    });
    for group in found {
        let name = ["topic", "group"].map(|key| group[key].as_str().expect("a name"));
        let mut expected = expected[name.join(" ")].clone();
        expected.as_object_mut().expect("a group").remove("counts");
        assert_includes(&group, &expected);
    }
}

/// Publishes and consumes records to check state that no listing shows: the ids for deduplication, the keys, and a
/// group's position.
fn continue_topics(cluster: &Cluster, ending: &str) {
    let mut conn = cluster.conn(cluster.wait_for_leader());
    conn.check_answer(
        &format!("PUB jobs{ending} --id j1 another text"),
        "ERR id_conflict j1",
    );
    let jobs = receive_deliveries(cluster, &format!("jobs{ending}"), "workers", 2);
    assert_eq!(jobs, [(11, 1), (12, 1)]);

    let prices = format!("prices{ending}");
    conn.send(format!("PUBLISH {prices} 1 --id new-1 --key tea\n6"));
    assert!(conn.line().starts_with("OK published new-1 7 "));
    let offsets = read_topic(&mut conn, &prices, 1)
        .into_iter()
        .map(|record| record["offset"].clone());
    assert_eq!(
        offsets.collect::<Value>(),
        json!([2, 5, 6, 7]),
        "the old price is replaced"
    );
}

pub(super) async fn connect(cluster: &Cluster, at: usize) -> Context {
    let client = async_nats::connect(cluster.nats_address(at).to_string()).await;
    let mut context = jetstream::new(client.expect("a client"));
    context.set_timeout(TIMEOUT);
    context
}

async fn check_streams(context: &Context, expected: &Value) {
    for ending in NAME_SUFFIXES {
        for (stream, consumer) in [("ORDERS", "billing"), ("WORK", "w")] {
            let name = format!("{stream}{ending}");
            let stream = context.get_stream(&name).await.expect("a stream");
            let consumer = stream.consumer_info(consumer).await.expect("a consumer");
            let (config, state) = (&stream.cached_info().config, &stream.cached_info().state);
            let found = json!([
                config.subjects,
                config.max_messages,
                state.messages,
                state.bytes,
                state.first_sequence,
                state.last_sequence,
                consumer.config.filter_subject,
                consumer.config.ack_wait.as_secs_f64(),
                consumer.config.max_deliver,
                consumer.delivered.stream_sequence,
                consumer.delivered.consumer_sequence,
                consumer.ack_floor.stream_sequence,
                consumer.num_ack_pending,
                consumer.num_pending,
            ]);
            assert_eq!(found, expected[&name], "{name}");
        }

        let name = format!("conf{ending}");
        let bucket = context.get_key_value(&name).await.expect("a bucket");
        let history = bucket.history("a").await.expect("a history");
        let history = history.map_ok(|entry| json!([entry.revision, String::from_utf8_lossy(&entry.value)]));
        let history: Vec<Value> = history.try_collect().await.expect("entries");
        assert_eq!(Value::from(history), expected[&name], "{name}");
        assert_eq!(bucket.get("gone").await.expect("an answer"), None);

        let name = format!("files{ending}");
        let store = context.get_object_store(&name).await.expect("an object store");
        let mut object = store.get("blob").await.expect("an object");
        let mut bytes = Vec::new();
        object.read_to_end(&mut bytes).await.expect("its chunks");
        assert_eq!(sha256(&bytes), expected[&name], "{name}");
    }
}

/// Checks that each consumer continues with the message after its pending deliveries, and that the work queue deletes
/// acknowledged messages.
async fn continue_streams(context: &Context, ending: &str) {
    for (stream, consumer, next, left) in [("ORDERS", "billing", 13, 30), ("WORK", "w", 5, 5)] {
        acknowledge_next(context, &format!("{stream}{ending}"), consumer, next, left).await;
    }
}

/// Acknowledges the next message of a consumer, which must have the sequence `next`. The stream must then have `left`
/// messages.
pub(super) async fn acknowledge_next(context: &Context, stream: &str, consumer: &str, next: u64, left: u64) {
    let mut stream = context.get_stream(stream).await.expect("a stream");
    let consumer: PullConsumer = stream.get_consumer(consumer).await.expect("a consumer");
    let messages = consumer.fetch().max_messages(1).messages().await;
    let message = messages.expect("a request").try_next().await;
    let message = message.expect("an answer").expect("a message");
    let info = message.info().expect("metadata");
    assert_eq!((info.stream_sequence, info.delivered), (next, 1));
    message.double_ack().await.expect("a confirmation");
    assert_eq!(stream.info().await.expect("an answer").state.messages, left);
}
