//! Tests pipelining, where a client sends requests and messages without waiting for answers. Also tests atomic batches
//! of the maximum size.

use super::*;

fn publish_command(subject: &str, reply: &str, headers: &str, body: &str) -> String {
    let block = format!("NATS/1.0\r\n{}\r\n", headers.replace('\n', "\r\n"));
    let (head, bytes) = (block.len(), block.len() + body.len());
    format!("HPUB {subject} {reply} {head} {bytes}\r\n{block}{body}\r\n")
}

impl Client {
    fn next_json(&mut self) -> Value {
        let [line, answer] = self.message();
        serde_json::from_str(&answer).unwrap_or_else(|_| panic!("{line} {answer}"))
    }

    /// Sends a batch of 1,000 empty messages, each with its subject and headers, and returns the answer.
    fn send_batch(&mut self, message: impl Fn(u32) -> (String, String)) -> Value {
        for number in 1..=1_000 {
            let (subject, headers) = message(number);
            let (reply, commit) = if number == 1_000 {
                ("_INBOX.a", "Nats-Batch-Commit: 1\n")
            } else {
                ("", "")
            };
            let headers = format!("Nats-Batch-Id: b\nNats-Batch-Sequence: {number}\n{headers}{commit}");
            self.conn.send(publish_command(&subject, reply, &headers, ""));
        }
        self.next_json()
    }
}

#[test]
fn messages_take_effect_behind_the_requests_before_them() {
    let cluster = start_cluster();
    for at in 0..3 {
        let (mut client, name) = (Client::connect_to(&cluster, at), format!("S{at}"));
        client.send_and_flush("SUB _INBOX.a 1");
        let api = |verb: &str, body: Value| {
            publish_command(&format!("$JS.API.{verb}"), "_INBOX.a", "", &body.to_string())
        };
        let consumer = json!({ "durable_name": "c", "deliver_policy": "new", "ack_policy": "explicit" });
        let message = publish_command(&name, "", "", "x");
        client.conn.send(
            [
                &*api(&format!("STREAM.CREATE.{name}"), json!({ "name": name })),
                &message,
                &api(&format!("STREAM.INFO.{name}"), json!({})),
                &message,
                &api(
                    &format!("CONSUMER.CREATE.{name}.c"),
                    json!({ "stream_name": name, "config": consumer }),
                ),
                &message,
                &api(&format!("CONSUMER.INFO.{name}.c"), json!({})),
                &message,
            ]
            .concat(),
        );
        let [_, stream, created, later] = [(); 4].map(|()| client.next_json());
        let counts = [
            &stream["state"]["messages"],
            &created["num_pending"],
            &later["num_pending"],
        ];
        assert_eq!(counts, [1, 0, 1], "{stream} {created} {later}");
    }
}

#[test]
fn a_batch_is_refused_if_its_wildcards_would_stall_the_node() {
    const EXPECT_SEQUENCE_HEADER: &str = "Nats-Expected-Last-Subject-Sequence: 0\n";
    let cluster = start_cluster();
    let mut client = Client::connect_to(&cluster, cluster.wait_for_leader());
    client.add_stream("S", json!({ "subjects": ["s.>"], "allow_atomic": true }));
    client.send_and_flush("SUB _INBOX.a 1");
    let long = "x.".repeat(500);
    let stored = client.send_batch(|number| (format!("s.{long}{number}"), EXPECT_SEQUENCE_HEADER.to_owned()));
    assert_eq!(stored["count"], 1_000, "{stored}");
    let expecting = |subjects: &str| {
        format!("{EXPECT_SEQUENCE_HEADER}Nats-Expected-Last-Subject-Sequence-Subject: {subjects}\n")
    };
    let narrow = client.send_batch(|number| (format!("s.{number}.a"), expecting(&format!("s.{number}.*"))));
    assert_eq!(narrow["count"], 1_000, "{narrow}");
    let touched = client.send_batch(|number| (format!("s.new.{number}"), expecting("s.new.*")));
    assert_eq!(touched["error"]["err_code"], 10164, "{touched}");
    let wide = client.send_batch(|number| (format!("s.new.{number}"), expecting(&format!("s.x.*.{long}y"))));
    assert_eq!(wide["error"]["err_code"], 10003, "{wide}");
}

#[test]
fn a_consumer_with_many_filters_finds_its_messages_in_short_steps() {
    let cluster = start_cluster();
    let mut client = Client::connect_to(&cluster, 0);
    client.add_stream("S", json!({ "subjects": ["s.>"] }));
    let filters: Vec<_> = (0..256).map(|number| format!("s.*.wanted.{number}")).collect();
    for (name, metadata) in [("plain", json!({})), ("ordered", json!({ "wiber.order": "key" }))] {
        client.add_consumer(
            "S",
            name,
            json!({ "ack_policy": "explicit", "filter_subjects": filters, "metadata": metadata }),
        );
    }
    client
        .conn
        .send(publish_command("s.a.other.1", "", "", "").repeat(2_000));
    client.request("s.a.wanted.255", "", "7");
    for name in ["plain", "ordered"] {
        client.conn.send(format!(
            "SUB {name} {name}\r\nPUB $JS.API.CONSUMER.MSG.NEXT.S.{name} {name} 0\r\n\r\n"
        ));
        while client.line() != "7" {}
    }
}
