//! Tests NATS clients that are connected to different nodes: whether they receive each other's messages, and what they
//! learn about the nodes.

use super::*;

#[test]
fn each_member_of_a_queue_group_gets_its_share_on_any_node() {
    let cluster = start_cluster();
    let [mut near, mut far] = [0, 1].map(|at| Client::connect_to(&cluster, at));
    near.send_and_flush("SUB jobs workers 1");
    far.send_and_flush("SUB jobs workers 1\nSUB jobs workers 2\nSUB jobs workers 3");
    near.await_subscriptions_of(&mut far);
    let share = near.send_and_flush(&vec!["PUB jobs 0\n"; 2_000].join("\n")).len() / 2;
    assert!((350..650).contains(&share), "{share} of 2,000");
}

#[test]
fn every_subscriber_of_a_push_consumer_gets_every_message_in_order() {
    let cluster = start_cluster();
    let mut readers = Vec::from([0, 1, 2].map(|at| Client::connect_to(&cluster, at)));
    let mut admins = [0, 1, 2].map(|at| Client::connect_to(&cluster, at));
    for reader in &mut readers {
        reader.send_and_flush("SUB out 1");
        for admin in &mut admins {
            admin.await_subscriptions_of(reader);
        }
    }
    admins[0].add_stream("S", json!({}));
    admins[0].add_consumer("S", "c", json!({ "deliver_subject": "out" }));
    // Unsubscribe the readers one by one, and check each time that the remaining readers still receive all messages.
    // The test does not know which node delivers the messages. Going through all readers ensures that the reader on
    // that node also leaves at some point.
    while !readers.is_empty() {
        for number in 0..20 {
            admins[1].request("S", "", &number.to_string());
        }
        for reader in &mut readers {
            let bodies = std::iter::repeat_with(|| reader.line()).filter_map(|line| line.parse::<u32>().ok());
            assert!(bodies.take(20).eq(0..20));
        }
        readers.remove(0).send_and_flush("UNSUB 1");
    }
    admins[2].add_stream("COPY", json!({ "subjects": ["copy"] }));
    admins[2].add_consumer("S", "d", json!({ "deliver_subject": "copy" }));
    admins[2].await_state("COPY", [60, 60]);
    admins[2].add_consumer("COPY", "circle", json!({ "deliver_subject": "S" }));
    wait_for("the circle is cut", TIMEOUT, || {
        ((0..3)
            .map(|at| metric(&cluster, at, "wiber_nats_dropped_total"))
            .sum::<u64>()
            >= 60)
            .then_some(())
    });
    admins[2].await_state("S", [60, 60]);
}

#[test]
fn a_lame_duck_is_not_ready_and_not_named_until_it_is_back() {
    let mut cluster = start_cluster();
    let [mut staying, mut worker] = [0, 1].map(|at| Client::connect_to(&cluster, at));
    staying.await_subscriptions_of(&mut worker);
    staying.send_and_flush(r#"CONNECT {"verbose":false,"protocol":1,"name":null}"#);
    worker.add_stream("S", json!({}));
    worker.add_consumer("S", "c", json!({}));
    worker.send_and_flush("SUB inbox 1\nPUB $JS.API.CONSUMER.MSG.NEXT.S.c inbox 0\n");
    assert_eq!(
        worker.call_jetstream_api("CONSUMER.INFO.S.c", &json!({}))["num_waiting"],
        1
    );
    let mut named = || serde_json::from_str::<Value>(&staying.line()[5..]).unwrap()["connect_urls"].take();

    cluster.signal(1, Signal::USR2);
    assert_eq!(named(), json!([cluster.nats_address(2)]));
    assert_eq!(cluster.get(1, "/readyz").unwrap().0, 503);
    cluster.stop(1);
    worker.conn.read_lines_until("NATS/1.0 409 Server Shutdown\r");

    // Assign a new NATS port to the stopped node. The other nodes keep running, so they do not read the changed
    // configuration file.
    let [old, new] = [1, 3].map(|at| format!("nats: {}", cluster.nats_address(0).port() - at));
    let config = std::fs::read_to_string(cluster.config()).unwrap();
    std::fs::write(cluster.config(), config.replace(&old, &new)).unwrap();
    cluster.start_node(1);
    assert!(named()[0].as_str().unwrap().ends_with(&new[6..]));
}
