//! Tests what the gateway sends to a phone behind a proxy, which takes all output at once.

use serde_json::json;

use super::rig::{CONVERSATION_TOPIC, Rig, User};

const MISSED: usize = 200;

/// Returns a user who has begun to recover `MISSED` messages of 2 KB.
fn recovering_user(rig: &Rig) -> User {
    let messages = vec![json!({"topic": CONVERSATION_TOPIC, "text": "x".repeat(2_000)}); MISSED];
    rig.backend_request("POST", "/api/batch", &json!({"messages": messages}).to_string());
    let mut ada = rig.user("ada", &json!({}));
    ada.ask(
        "subscribe",
        &json!({"channel": CONVERSATION_TOPIC, "recover": true}),
    )
    .unwrap();
    ada
}

#[test]
fn a_recovery_stays_close_to_what_the_client_has_confirmed_so_an_answer_passes_it() {
    let rig = Rig::new(&[]);
    let mut ada = recovering_user(&rig);
    while ada.receive().unwrap() != json!({}) {}
    let mut received = std::mem::take(&mut ada.pushes).len();
    // Only the first ping is answered. The calls give the recovery ample time.
    let mut unanswered_pings = 0;
    for id in 1..=10 {
        let data = json!({"channel": "dm:ada:eve", "id": format!("m{id}"), "data": "hi"});
        ada.socket
            .send(&json!({"id": id, "rpc": {"method": "send", "data": data}}).to_string());
        loop {
            let frame = ada.socket.json();
            received += usize::from(frame["push"].is_object());
            unanswered_pings += usize::from(frame == json!({}));
            if frame["id"] == id {
                break;
            }
        }
    }
    assert!(
        received < MISSED / 4,
        "{received} records were ahead of an answer"
    );
    (0..unanswered_pings).for_each(|_| ada.socket.send("{}"));
    for offset in received + 1..=MISSED {
        assert_eq!(ada.next_push()["pub"]["offset"], offset);
    }
}

#[test]
fn the_first_ping_precedes_a_large_frame() {
    let rig = Rig::new(&[]);
    let mut ada = rig.user("ada", &json!({"channels": ["room"]}));
    rig.publish("room", &"x".repeat(300_000));
    assert_eq!(ada.socket.text(), "{}");
    assert_eq!(ada.next_push()["pub"]["offset"], 1);
}

#[test]
fn a_client_that_ignores_pings_still_recovers_everything() {
    let rig = Rig::new(&[]);
    let mut ada = recovering_user(&rig);
    for offset in 1..=MISSED {
        let frame = ada.socket.json_where(|frame| frame["push"].is_object());
        assert_eq!(frame["push"]["pub"]["offset"], offset);
    }
}

#[test]
#[cfg(target_os = "linux")]
fn tcp_probes_the_backend_but_no_user() {
    use wiber_testkit::{TIMEOUT, wait_for};

    let rig = Rig::new(&[]);
    let ada = rig.user("ada", &json!({}));
    let backend = crate::socket::Socket::open(rig.home.port, "/live/records/room");
    // The kernel's table shows the timer 00 for none, and 02 for that of the probes.
    for (client, timer) in [(&ada.socket.stream, "00:"), (&backend.stream, "02:")] {
        let ports =
            [client.peer_addr(), client.local_addr()].map(|end| format!(":{:04X}", end.unwrap().port()));
        wait_for(timer, TIMEOUT, || {
            let table = std::fs::read_to_string("/proc/self/net/tcp").unwrap();
            let mut rows = table
                .lines()
                .map(|line| line.split_whitespace().collect::<Vec<_>>());
            let row = rows.find(|row| row[1].ends_with(&ports[0]) && row[2].ends_with(&ports[1]))?;
            row[5].starts_with(timer).then_some(())
        });
    }
}
