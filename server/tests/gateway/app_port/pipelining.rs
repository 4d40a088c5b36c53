//! A socket that sends commands without waiting for their answers.

use rustix::process::Signal;
use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use super::rig::{CONVERSATION_TOPIC, Rig, token};
use crate::home::send_signal;

#[test]
fn subscriptions_begin_together_and_other_commands_pass_them() {
    let rig = Rig::new(&[]);
    let (mut ada, node) = (rig.user("ada", &json!({})), rig.home.pid_of("n1"));
    send_signal(Signal::STOP, node);
    let commands: Vec<_> = (2..102)
        .map(|id| json!({"id": id, "subscribe": {"channel": format!("dm:ada:u{id}")}}).to_string())
        .collect();
    for frame in commands.chunks(70) {
        ada.socket.send(&frame.join("\n"));
    }
    ada.socket.send(r#"{"id":1,"ping":{}}"#);
    let (first, begun) = (ada.socket.json(), rig.metric("app_subscriptions"));
    send_signal(Signal::CONT, node);
    assert_eq!((&first["id"], begun), (&json!(1), 100));
    for _ in &commands {
        let answer = ada.socket.json_where(|frame| *frame != json!({}));
        assert!(answer["subscribe"].is_object(), "{answer}");
    }
    for channel in ["dm:ada:u101", "dm:ada:u2", "dm:ada:u101"] {
        rig.publish(channel, "hi");
        assert_eq!(ada.next_push()["channel"], channel);
    }
}

#[test]
fn a_list_does_not_show_the_marker_of_a_later_read_or_send() {
    let rig = Rig::new(&[]);
    let mut ada = rig.user("ada", &json!({}));
    let call =
        |id: u64, method, data: Value| json!({"id": id, "rpc": {"method": method, "data": data}}).to_string();
    for round in 0..10 {
        rig.publish(CONVERSATION_TOPIC, "bob: hi");
        let mut commands = vec![call(3, "history", json!({"channel": CONVERSATION_TOPIC})); 10];
        commands.push(call(1, "conversations", json!({})));
        commands.push(if round % 2 == 0 {
            call(2, "read", json!({"channel": CONVERSATION_TOPIC, "offset": 1_000}))
        } else {
            call(
                2,
                "send",
                json!({"channel": CONVERSATION_TOPIC, "id": format!("m{round}"), "data": "hi"}),
            )
        });
        ada.socket.send(&commands.join("\n"));
        let replies = std::iter::repeat_with(|| ada.receive().unwrap());
        let answers = replies.filter(|reply| reply["id"] == 1 || reply["id"] == 2);
        let [list, _] = answers.take(2).collect::<Vec<_>>().try_into().unwrap();
        assert_eq!(list["rpc"]["data"]["unread_total"], 1, "{list}");
    }
}

#[test]
fn sends_keep_their_order_show_in_later_reads_and_outlast_a_close() {
    let rig = Rig::new(&[]);
    let call =
        |id: u64, method, data: Value| json!({"id": id, "rpc": {"method": method, "data": data}}).to_string();
    let send = |id| {
        call(
            id,
            "send",
            json!({"channel": CONVERSATION_TOPIC, "id": format!("m{id}"), "data": id}),
        )
    };
    let mut commands = vec![json!({"id": 2, "connect": {"token": token("ada", &json!({}))}}).to_string()];
    commands.extend((10..20).map(send));
    commands.push(call(1, "history", json!({"channel": CONVERSATION_TOPIC})));
    let mut ada = rig.unauthenticated_socket();
    ada.socket.send(&commands.join("\n"));
    ada.socket.close();
    let page = ada.answer("rpc").unwrap();
    let stored = page["data"]["publications"].as_array().unwrap();
    assert!(
        stored.iter().map(|got| got["data"].as_u64().unwrap()).eq(10..20),
        "{page}"
    );

    rig.user("ada", &json!({})).socket.send(&send(20));
    let mut bob = rig.user("bob", &json!({}));
    wait_for("the message of a dropped connection", TIMEOUT, || {
        let page = bob.call("history", &json!({"channel": CONVERSATION_TOPIC}));
        (page.unwrap()["offset"] == 11).then_some(())
    });
}

#[test]
fn a_burst_of_pushes_keeps_its_order_and_loses_no_command() {
    const PUSHES: u64 = 300;
    let rig = Rig::new(&[]);
    let mut ada = rig.user("ada", &json!({}));
    ada.subscribe(CONVERSATION_TOPIC).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| (0..PUSHES).for_each(|_| rig.publish(CONVERSATION_TOPIC, "bob: hi")));
        for offset in 1..=PUSHES {
            assert_eq!(ada.next_push()["pub"]["offset"], offset);
            // Pushes that come this fast usually wait to share their writes, and this command then ends a wait.
            if offset % 20 == 0 {
                ada.subscribe(&format!("dm:ada:u{offset}")).unwrap();
            }
        }
    });
    assert_eq!(rig.metric("app_subscriptions"), 1 + PUSHES / 20);
}
