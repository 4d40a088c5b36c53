//! Uses every setting of groups, topics and streams that the release supports, and also its rooms and blocks. These
//! requests must not switch the log format, and each version must be able to read the data that the other version
//! stored.

use serde_json::{Value, json};

use crate::{
    cluster::nats::Client,
    released::{format_2::assert_includes, groups},
    support::{TIMEOUT, cluster::Cluster, rows::parse_record, wait_for},
};

/// The state that earlier rounds of requests have created. Each round has its own topics.
#[derive(Default)]
pub(super) struct FeatureRounds {
    rounds: usize,
    /// The receipt of the job that the last round has left running.
    receipt: Option<String>,
}

impl FeatureRounds {
    /// Checks the data of the earlier rounds and finishes the running job. Then runs another round of requests.
    pub(super) fn check_and_add_round(&mut self, cluster: &Cluster) {
        for at in cluster.running() {
            wait_for("the node answers a strong read", TIMEOUT, || {
                cluster.conn(at).can_read_strongly("served").then_some(())
            });
        }
        for round in 0..self.rounds {
            check_round(cluster, round);
            check_room(cluster, round);
        }
        let round = self.rounds;
        if let Some(receipt) = self.receipt.take() {
            let topic = format!("served.kept.{}", round - 1);
            wait_for("the running job is finished", TIMEOUT, || {
                let mut conn = cluster.conn(0);
                conn.check_answer(
                    &format!("BATCH 1 --ack {topic} g --receipt {receipt}"),
                    "OK batch 1",
                );
                let answer = conn.ask(&format!("PUBLISH served.done 1 --id done-{round}\nx"));
                assert!(!answer.starts_with("ERR receipt_expired"), "{answer}");
                answer.starts_with("OK ").then_some(())
            });
        }
        add_group(cluster, &format!("served.jobs.{round}"));
        add_topic(cluster, &format!("served.kept.{round}"));
        let (name, [stream, consumer]) = (format!("served{round}"), nats_settings());
        let mut client = Client::connect_to(cluster, 0);
        client.add_stream(&name, stream);
        client.add_consumer(&name, "c", consumer);
        self.receipt = Some(start_job(cluster, &format!("served.kept.{round}")));
        add_room(cluster, round);
        self.rounds += 1;
    }
}

fn add_group(cluster: &Cluster, topic: &str) {
    for job in 0..2 {
        cluster.await_answer(0, &format!("PUB {topic} --id {topic}-{job} x"), "OK ");
    }
    let subscribe = format!("SUBSCRIBE {topic} --group g --ack-timeout 3600000 --max-deliveries 7");
    wait_for("a member joins", TIMEOUT, || {
        let answer = cluster.conn(cluster.wait_for_leader()).ask(&subscribe);
        answer.starts_with("OK subscribed").then_some(())
    });
    cluster.await_answer(0, &format!("GROUP {topic} g --seek 3"), "OK group_moved");
}

fn add_topic(cluster: &Cluster, topic: &str) {
    for command in [
        format!("TOPIC {topic} --create --max-records 5 --discard new --keep-per-key 2 --description kept"),
        format!("TOPIC {topic} --set --max-age 3600000 --max-bytes 1000 --deny-delete yes"),
        format!("PUBLISH {topic} 1 --id {topic}-1 --key a.1 --ttl 3600000\nx"),
        format!("PUBLISH {topic} 1 --id {topic}-2 --key a.2 --delay 3600000\nx"),
    ] {
        cluster.await_answer(0, &command, "OK ");
    }
}

/// Returns the settings of a stream and of its consumer.
fn nats_settings() -> [Value; 2] {
    let hour = 3_600_000_000_000_u64;
    let mut stream = json!({ "max_msgs": 9, "max_bytes": 9000, "max_msgs_per_subject": 3, "discard": "new" });
    let mut consumer =
        json!({ "ack_policy": "explicit", "ack_wait": hour, "max_deliver": 4, "max_ack_pending": 6 });
    stream["retention"] = json!("interest");
    stream["max_age"] = json!(hour);
    consumer["backoff"] = json!([hour, 2 * hour]);
    consumer["metadata"] = json!({ "wiber.order": "key", "wiber.dead_letters": "true" });
    [stream, consumer]
}

/// Makes a group for workers, and returns the receipt of its first job.
fn start_job(cluster: &Cluster, topic: &str) -> String {
    for settings in [
        "--start --order key --backoff 1000,60000 --ack-timeout 3600000",
        "--on-exhausted hold --keys a.> --max-deliveries 9",
    ] {
        cluster.await_answer(0, &format!("GROUP {topic} g --set {settings}"), "OK group_set");
    }
    let job = parse_record(&cluster.conn(0).ask(&format!("PULL {topic} g --wait 10000")));
    job["receipt"].as_str().expect("a receipt").to_owned()
}

/// Makes a room with a deleted message, a quiet message and a former participant. Also makes a block.
fn add_room(cluster: &Cluster, round: usize) {
    let room = format!("served.room.{round}");
    for command in [
        format!("ROOM ADD {room} writer"),
        format!("ROOM ADD {room} reader --allow sub,hst --history all"),
        format!("ROOM ADD {room} former"),
        format!(r#"SEND {room} writer m-1 "kept""#),
        format!(r#"SEND {room} writer m-2 "deleted""#),
        format!(r#"SEND {room} writer m-3 --quiet "quiet""#),
        format!("DELETE {room} 2"),
        format!("ROOM REMOVE {room} former"),
        format!("BLOCK reader pest{round}"),
    ] {
        cluster.await_answer(0, &command, "OK ");
    }
}

fn check_room(cluster: &Cluster, round: usize) {
    let room = format!("served.room.{round}");
    for at in cluster.running() {
        let list = format!("CONVERSATIONS reader --rooms --topic {room}");
        let page = await_json_answer(cluster, at, &list, "OK conversations ");
        let expected = json!({
            "high_watermark": 4, "participants": 2, "allow": ["sub", "hst"], "unread": 1, "last": { "text": "kept" },
        });
        assert_includes(&page["conversations"][0], &expected);
        for refused in [
            format!("{room} former"),
            format!("dm:pest{round}:reader pest{round}"),
        ] {
            cluster.await_answer(at, &format!(r#"SEND {refused} m-1 "x""#), "ERR not_permitted");
        }
    }
}

fn check_round(cluster: &Cluster, round: usize) {
    let (jobs, kept) = (format!("served.jobs.{round}"), format!("served.kept.{round}"));
    for at in cluster.running() {
        let group = groups(&mut cluster.conn(at))
            .into_iter()
            .find(|group| group["topic"] == jobs);
        let expected = json!({ "next_offset": 3, "ack_timeout_ms": 3_600_000, "max_deliveries": 7 });
        assert_includes(&group.expect("a group"), &expected);
        let expected = json!({ "settings": {
            "max_age_ms": 3_600_000, "max_bytes": 1000, "max_records": 5, "discard": "new", "keep_per_key": 2,
            "deny_delete": true, "description": "kept",
        }});
        assert_includes(
            &await_json_answer(cluster, at, &format!("TOPICS {kept}"), "TOPIC "),
            &expected,
        );
        let mut client = Client::connect_to(cluster, at);
        let names = [
            format!("STREAM.INFO.served{round}"),
            format!("CONSUMER.INFO.served{round}.c"),
        ];
        for (name, expected) in names.iter().zip(nats_settings()) {
            assert_includes(&client.call_jetstream_api(name, &json!({}))["config"], &expected);
        }
    }
    let expected = json!({
        "created": false, "ack_timeout_ms": 3_600_000, "max_deliveries": 9, "backoff_ms": [1000, 60_000],
        "order": "key", "on_exhausted": "hold", "keys": "a.>",
    });
    let settings = await_json_answer(cluster, 0, &format!("GROUP {kept} g --set"), "OK group_set ");
    assert_includes(&settings, &expected);
}

/// Repeats a command until its answer begins with `prefix`. Returns the rest of the answer, parsed as JSON.
fn await_json_answer(cluster: &Cluster, at: usize, command: &str, prefix: &str) -> Value {
    wait_for(&format!("`{prefix}` to `{command}`"), TIMEOUT, || {
        serde_json::from_str(cluster.conn(at).ask(command).strip_prefix(prefix)?).ok()
    })
}
