//! Tests that whatever the limits allow survives a reconnect, and that no temporary cause gets a final code.

use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use super::rig::{CONVERSATION_TOPIC, Rig, User, caps, token};

/// The default limit of subscriptions, each with a name of the longest length.
fn channels() -> Vec<String> {
    (0..500).map(|number| format!("{number:x>249}")).collect()
}

/// Waits for this many answers, and checks that none is an error.
fn take_answers(user: &mut User, count: usize) -> Vec<Value> {
    let replies = std::iter::repeat_with(|| user.receive().unwrap());
    let answers: Vec<_> = replies.filter(|reply| reply["id"].is_u64()).take(count).collect();
    assert_eq!(answers.iter().find(|answer| answer["error"].is_object()), None);
    answers
}

#[test]
fn one_frame_may_have_connect_and_all_subscriptions_with_their_tokens_at_the_lowest_rates() {
    let rig = Rig::new(&["--app-limit", "reads=1,messages=1"]);
    let mut commands = vec![json!({"id": 1, "connect": {"token": token("ada", &json!({}))}}).to_string()];
    for (channel, id) in channels().iter().zip(2..) {
        let token = token("ada", &json!({"channel": channel, "other": "x".repeat(1_200)}));
        commands.push(json!({"id": id, "subscribe": {"channel": channel, "token": token}}).to_string());
    }
    let mut ada = rig.unauthenticated_socket();
    let frame = commands.join("\n");
    assert!(frame.len() > 1 << 20);
    ada.send_long(&frame);
    take_answers(&mut ada, commands.len());
    assert_eq!(rig.metric("app_subscriptions"), 500);
}

#[test]
fn connect_may_name_all_subscriptions_in_its_claims_and_with_their_positions() {
    let rig = Rig::new(&[]);
    let channels = channels();
    let mut claims = caps(
        &channels.iter().map(String::as_str).collect::<Vec<_>>(),
        &["sub", "hst"],
    );
    claims["channels"] = json!(channels);
    let position = json!({"recover": true, "offset": u64::MAX, "epoch": "e".repeat(64)});
    let subs: Value = channels
        .iter()
        .map(|channel| (channel.clone(), position.clone()))
        .collect();
    let mut ada = rig.unauthenticated_socket();
    ada.send_long(&json!({"id": 1, "connect": {"token": token("ada", &claims), "subs": subs}}).to_string());
    assert_eq!(
        ada.answer("connect").unwrap()["subs"].as_object().unwrap().len(),
        500
    );
}

#[test]
fn one_frame_may_have_any_number_of_the_largest_messages() {
    let rig = Rig::new(&[]);
    let send = |id: u64| {
        let data = json!({"channel": CONVERSATION_TOPIC, "id": format!("m{id}"), "data": "é".repeat(32_000)});
        json!({"id": id, "rpc": {"method": "send", "data": data}}).to_string()
    };
    let mut ada = rig.user("ada", &json!({}));
    ada.send_long(&(1..=20).map(send).collect::<Vec<_>>().join("\n"));
    assert_eq!(take_answers(&mut ada, 20)[19]["rpc"]["data"]["offset"], 20);
}

#[test]
fn a_dead_socket_gives_way_at_a_limit_long_before_its_regular_pings_fail() {
    let rig = Rig::new(&["--app-limit", "subscriptions=1,sockets=2"]);
    let [mut lost_phone, mut new_phone] = [(); 2].map(|()| rig.user("ada", &json!({})));
    lost_phone.subscribe(CONVERSATION_TOPIC).unwrap();
    assert_eq!(new_phone.subscribe(CONVERSATION_TOPIC), Err(111));
    let [mut lost_laptop, mut tablet] = [(); 2].map(|()| rig.user("bob", &json!({})));
    let connect_bob = || rig.unauthenticated_socket().connect(&token("bob", &json!({})));
    assert_eq!(connect_bob(), Err(3013));
    assert_eq!(tablet.receive(), Ok(json!({})));
    // Regular pings would close the lost sockets after 50 s, and only after a second one had been sent.
    for lost in [&mut lost_phone, &mut lost_laptop] {
        assert_eq!(lost.socket.text(), "{}");
        assert_eq!(lost.socket.close_code(), 3012);
    }
    wait_for("the room of the lost sockets", TIMEOUT, || {
        (rig.metric("app_sockets") == 2).then_some(())
    });
    new_phone.subscribe(CONVERSATION_TOPIC).unwrap();
    connect_bob().unwrap();
    tablet.subscribe("#bob").unwrap();
}

#[test]
fn what_an_sdk_sends_too_early_too_late_or_twice_gets_a_temporary_error() {
    let rig = Rig::new(&[]);
    let mut ada = rig.unauthenticated_socket();
    let asked = json!({"channel": "room", "token": token("ada", &json!({"channel": "room"}))});
    let error_of = |user: &mut User, command: &str| {
        user.socket.send(&json!({"id": 1, command: asked}).to_string());
        let error = user.receive().unwrap()["error"].take();
        json!([error["code"], error["temporary"]])
    };
    assert_eq!(error_of(&mut ada, "subscribe"), json!([100, true]));
    ada.connect(&token("ada", &json!({}))).unwrap();
    assert_eq!(error_of(&mut ada, "sub_refresh"), json!([100, true]));
    ada.ask("subscribe", &asked).unwrap();
    assert_eq!(error_of(&mut ada, "subscribe"), json!([105, true]));
    assert_eq!(ada.ask("send", &json!({"data": 1})), Err(108));
    ada.subscribe("#ada").unwrap();
    let mut claimed = rig.user("ada", &json!({"channels": ["room"]}));
    assert_eq!(error_of(&mut claimed, "subscribe"), json!([105, false]));
}
