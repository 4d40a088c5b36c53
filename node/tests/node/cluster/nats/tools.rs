//! Tests the answers that the NATS tools rely on. Also tests that certain requests have no effect.

use super::*;

const SECOND_NS: u64 = 1_000_000_000;

/// Waits for a message of a consumer of the stream `S`, and returns its first line.
fn pull(cluster: &Cluster, consumer: &str) -> String {
    let mut client = Client::connect_to(cluster, 0);
    client.conn.send(format!(
        "SUB _INBOX.p 1\r\nPUB $JS.API.CONSUMER.MSG.NEXT.S.{consumer} _INBOX.p 0\r\n\r\n"
    ));
    client.line()
}

#[test]
fn a_description_has_the_versions_and_as_many_replicas_as_were_asked_for() {
    let mut cluster = start_cluster();
    let leader = cluster.wait_for_leader();
    let mut client = Client::connect_to(&cluster, leader);
    client.add_stream("S", json!({ "num_replicas": 3, "allow_msg_ttl": true }));
    client.add_stream("TWO", json!({ "num_replicas": 2 }));
    client.add_consumer("S", "c", json!({}));
    let mut current = |name: &str| -> Vec<Value> {
        let info = client.call_jetstream_api(name, &json!({}));
        let metadata = &info["config"]["metadata"];
        let needed = if name == "STREAM.INFO.S" { "1" } else { "0" };
        assert_eq!(
            [&metadata["_nats.level"], &metadata["_nats.req.level"]],
            ["4", needed]
        );
        let replicas = info["cluster"]["replicas"].as_array().expect("replicas");
        replicas
            .iter()
            .map(|replica| replica["current"].clone())
            .collect()
    };
    wait_for("two replicas", TIMEOUT, || {
        (current("CONSUMER.INFO.S.c") == [true, true]).then_some(())
    });
    cluster.kill((leader + 1) % 3);
    wait_for("a lost replica", TIMEOUT, || {
        (current("STREAM.INFO.S") == [true, false]).then_some(())
    });
    assert_eq!(current("STREAM.INFO.TWO"), [true]);
}

#[test]
fn a_fast_batch_a_dry_run_and_a_request_for_a_newer_server_store_nothing() {
    let cluster = start_cluster();
    let mut client = Client::connect_to(&cluster, 0);
    client.add_stream("S", json!({ "allow_atomic": true, "allow_msg_schedules": true }));
    client
        .conn
        .send("SUB _INBOX.b.> 1\r\nPUB S _INBOX.b.5.fail.1.0.$FI 1\r\nx\r\n");
    assert!(client.message()[1].contains("10205"));
    let block = "NATS/1.0\r\nNats-Trace-Dest: a\r\nNats-Trace-Only: true\r\n\r\n";
    client
        .conn
        .send(format!("HPUB S {0} {0}\r\n{block}\r\n", block.len()));
    let batch = "Nats-Batch-Id: b\nNats-Batch-Sequence: 1\nNats-Batch-Commit: 1\n";
    for (subject, headers) in [("$JS.API.STREAM.DELETE.S", ""), ("S", batch)] {
        let answer = client.request(subject, &format!("{headers}Nats-Required-Api-Level: 5\n"), "");
        assert_eq!(answer["error"]["err_code"], 10185);
    }
    let answer = cluster
        .conn(0)
        .ask("PUBLISH S 1 --header Nats-Schedule=@hourly\nx");
    assert!(answer.contains("only from a NATS client"), "{answer}");
    assert_eq!(client.request("S", "Nats-Required-Api-Level: 5\n", "x")["seq"], 1);
}

#[test]
fn an_atomic_batch_takes_four_mebibytes_of_bodies_and_names_its_limit_at_the_commit() {
    let cluster = start_cluster();
    let mut client = Client::connect_to(&cluster, 0);
    client.add_stream("S", json!({ "allow_atomic": true }));
    let mut commit = |count: usize, bytes: usize| {
        let (headers, body) = (
            |number| format!("Nats-Batch-Id: b\nNats-Batch-Sequence: {number}\n"),
            "x".repeat(bytes),
        );
        for number in 1..count {
            let block = format!("NATS/1.0\n{}\n", headers(number)).replace('\n', "\r\n");
            let (head, all) = (block.len(), block.len() + bytes);
            client
                .conn
                .send(format!("HPUB S {head} {all}\r\n{block}{body}\r\n"));
        }
        client.request("S", &(headers(count) + "Nats-Batch-Commit: 1\n"), &body)
    };
    assert_eq!(commit(1_000, 5_000)["error"]["err_code"], 10199);
    assert_eq!(commit(1_000, 4_194)["seq"], 1_000);
}

#[test]
fn a_new_ack_wait_reaches_the_messages_that_are_out() {
    let cluster = start_cluster();
    let mut client = Client::connect_to(&cluster, 0);
    client.add_stream("S", json!({}));
    client.request("S", "", "1");
    let config = |ack_wait: u64| json!({ "ack_policy": "explicit", "ack_wait": ack_wait });
    for ack_wait in [3_600 * SECOND_NS, SECOND_NS] {
        client.add_consumer("S", "c", config(ack_wait));
        assert!(pull(&cluster, "c").starts_with("HMSG S 1 $JS.ACK.S.c."));
    }
}

#[test]
fn a_start_time_is_exact_to_the_nanosecond_and_a_single_attempt_is_no_redelivery() {
    let cluster = start_cluster();
    let mut client = Client::connect_to(&cluster, 0);
    client.add_stream("S", json!({}));
    client.request("S", "", "1");
    let stored = client.call_jetstream_api("STREAM.INFO.S", &json!({}))["state"]["last_ts"].take();
    for (name, nanoseconds, pending) in [("at", "000Z", 1), ("after", "001Z", 0)] {
        let time = stored.as_str().expect("a time").replace('Z', nanoseconds);
        client.add_consumer(
            "S",
            name,
            json!({ "deliver_policy": "by_start_time", "opt_start_time": time }),
        );
        assert_eq!(
            client.call_jetstream_api(&format!("CONSUMER.INFO.S.{name}"), &json!({}))["num_pending"],
            pending
        );
    }
    client.add_consumer(
        "S",
        "once",
        json!({ "ack_policy": "explicit", "max_deliver": 1, "ack_wait": SECOND_NS / 10 }),
    );
    pull(&cluster, "once");
    let info = wait_for("the end of the attempt", TIMEOUT, || {
        Some(client.call_jetstream_api("CONSUMER.INFO.S.once", &json!({})))
            .filter(|info| info["num_ack_pending"] == 0)
    });
    assert_eq!(info["num_redelivered"], 0);
}

#[test]
fn a_filter_counts_only_its_own_subjects_whether_or_not_the_stream_has_others() {
    let cluster = start_cluster();
    let mut client = Client::connect_to(&cluster, 0);
    client.add_stream("S", json!({ "subjects": ["a", "a.>", "b.>"] }));
    client.add_consumer("S", "c", json!({ "filter_subject": "a.>" }));
    for (subject, pending) in [("a.1", 1), ("a.2.3", 2), ("b.1", 2), ("a", 2)] {
        client.request(subject, "", "x");
        assert_eq!(
            client.call_jetstream_api("CONSUMER.INFO.S.c", &json!({}))["num_pending"],
            pending
        );
    }
}
