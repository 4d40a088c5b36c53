//! Tests advance requests, which ask for a NATS consumer's next messages before those exist. The worker connects to
//! each node in turn.

use super::*;

const PULL: &str = "PUB $JS.API.CONSUMER.MSG.NEXT.S.c inbox 0\n";

/// Creates the stream `S` and its consumer `c`, and returns a client for publishing. The consumer's `ack_wait` is an
/// hour, so no delivery times out during a test.
fn set_up_producer(cluster: &Cluster) -> Client {
    let mut producer = Client::connect_to(cluster, 0);
    producer.send_and_flush("SUB stored 1");
    producer.add_stream("S", json!({}));
    producer.add_consumer(
        "S",
        "c",
        json!({ "ack_policy": "explicit", "ack_wait": 3_600_000_000_000_u64 }),
    );
    producer
}

fn publish(producer: &mut Client, body: &str) {
    producer
        .conn
        .send(format!("PUB S stored {}\r\n{body}\r\n", body.len()));
    assert!(producer.message()[1].contains("seq"));
}

fn leave_pull_waiting(worker: &mut Client) {
    worker.send_and_flush(PULL);
    worker.call_jetstream_api("CONSUMER.INFO.S.c", &json!({}));
}

fn finish_first_attempt(worker: &mut Client, expected: &str) {
    let [line, body] = worker.message();
    let reply = line.split(' ').nth(3).expect("a reply subject");
    assert!(
        body == expected && reply.starts_with("$JS.ACK.S.c.1."),
        "{line} {body}"
    );
    worker.conn.send(format!("PUB {reply} inbox 0\r\n\r\n"));
    assert_eq!(worker.message(), ["MSG inbox 1 0", ""]);
}

#[test]
fn a_message_and_its_delivery_to_a_busy_worker_share_an_entry() {
    let cluster = start_cluster();
    let mut producer = set_up_producer(&cluster);
    let entries = || {
        (0..3)
            .map(|at| metric(&cluster, at, "wiber_last_log_index"))
            .max()
            .unwrap()
    };
    for at in 0..3 {
        let mut worker = Client::connect_to(&cluster, at);
        worker.send_and_flush("SUB inbox 1");
        wait_for("ten jobs with fewer than three entries each", TIMEOUT, || {
            let before = entries();
            for _ in 0..10 {
                leave_pull_waiting(&mut worker);
                publish(&mut producer, "job");
                finish_first_attempt(&mut worker, "job");
            }
            (entries() - before <= 25).then_some(())
        });
        worker.send_and_flush("UNSUB 1");
    }
}

#[test]
fn a_worker_that_leaves_its_pull_costs_no_attempt() {
    let cluster = start_cluster();
    let mut producer = set_up_producer(&cluster);
    for at in 0..3 {
        let mut leaving = Client::connect_to(&cluster, at);
        leaving.send_and_flush("SUB inbox 1");
        leave_pull_waiting(&mut leaving);
        publish(&mut producer, "first");
        finish_first_attempt(&mut leaving, "first");
        leaving.send_and_flush("UNSUB 1\nSUB left 2\nPUB $JS.API.CONSUMER.MSG.NEXT.S.c left 0\n");
        leaving.call_jetstream_api("CONSUMER.INFO.S.c", &json!({}));
        leaving.send_and_flush("UNSUB 2");
        publish(&mut producer, "second");

        let mut next = Client::connect_to(&cluster, (at + 1) % 3);
        next.conn
            .send(format!("SUB inbox 1\n{PULL}\n").replace('\n', "\r\n"));
        finish_first_attempt(&mut next, "second");
        next.send_and_flush("UNSUB 1");
    }
}
