//! The limits of one user, and of all users together.

use serde_json::json;
use wiber_protocol::gateway::UserOutage;
use wiber_testkit::{TIMEOUT, wait_for};

use super::rig::{CONVERSATION_TOPIC, PATH, Rig, User, token};
use crate::{
    home::TestGateway,
    socket::{Socket, upgrade},
};

#[test]
fn a_user_has_one_allowance_over_all_sockets_and_reconnects() {
    let rig = Rig::new(&["--app-limit", "sockets=2,subscriptions=1,size=10,conversations=1"]);
    let [mut ada, mut phone, mut bob] = ["ada", "ada", "bob"].map(|name| rig.user(name, &json!({})));
    assert_eq!(
        rig.unauthenticated_socket().connect(&token("ada", &json!({}))),
        Err(3013)
    );
    ada.subscribe(CONVERSATION_TOPIC).unwrap();
    assert_eq!(phone.subscribe("#ada"), Err(111));
    assert_eq!(ada.send(CONVERSATION_TOPIC, "1", "12345678901"), Err(106));
    ada.send(CONVERSATION_TOPIC, "1", "1234567890").unwrap();
    drop((ada, phone));
    wait_for("ada has left", TIMEOUT, || {
        (rig.metric("app_users") == 1 && rig.metric("app_subscriptions") == 0).then_some(())
    });
    let mut ada = rig.user("ada", &json!({}));
    ada.subscribe("#ada").unwrap();
    assert_eq!(ada.send("dm:ada:eve", "1", "hi"), Err(111));
    ada.send(CONVERSATION_TOPIC, "2", "hi").unwrap();
    bob.send("dm:bob:eve", "1", "hi").unwrap();
    assert_eq!(
        ["sockets", "subscriptions", "size", "conversations"].map(|cause| rig.refusals(cause)),
        [1; 4]
    );
}

#[test]
fn a_flood_is_refused_for_its_user_only() {
    let rig = Rig::new(&["--app-limit", "messages=1,reads=1"]);
    let [mut ada, mut bob] = ["ada", "bob"].map(|name| rig.user(name, &json!({})));
    for (command, cause) in [("publish", "messages"), ("history", "reads")] {
        let asked = json!({"channel": CONVERSATION_TOPIC, "data": 1});
        assert_eq!((0..30).find_map(|_| ada.ask(command, &asked).err()), Some(111));
        assert!(bob.ask(command, &asked).is_ok() && rig.refusals(cause) == 1);
    }
}

#[test]
fn all_users_together_leave_topics_and_connections_to_the_backend() {
    let home = TestGateway::without_gateway(1);
    home.cluster.append_config("limits:\n  max_topics: 20\n");
    let rig = Rig::from_home(home, 256, &[]);
    let mut users = Vec::new();
    while let (101, socket) = upgrade(rig.port, PATH, &[]) {
        let (mut user, name) = (
            User {
                socket,
                pushes: [].into(),
            },
            format!("u{}", users.len()),
        );
        user.connect(&token(&name, &json!({}))).unwrap();
        assert!(matches!(
            user.send(&format!("dm:shop:{name}"), "1", "hi"),
            Ok(_) | Err(100)
        ));
        users.push(user);
    }
    assert_eq!(users.len() as u64, rig.metric("app_sockets_max"));
    assert!(rig.refusals("topics") > 0 && rig.refusals("connections") == 1);
    users[0].send("dm:shop:u0", "2", "hi").unwrap();
    rig.publish("orders", "hi");
    Socket::open(rig.home.port, "/live/records/orders");
    rig.await_outage(UserOutage::Topics, true);
    rig.await_outage(UserOutage::Connections, true);
}

#[test]
fn strangers_give_way_to_users_and_a_silent_user_is_closed() {
    let rig = Rig::from_home(TestGateway::without_gateway(1), 256, &["--ping-interval", "1"]);
    let mut strangers: Vec<_> = (0..rig.metric("app_sockets_max") / 2)
        .map(|_| rig.unauthenticated_socket())
        .collect();
    assert_eq!(strangers[0].socket.close_code(), 3013);
    let mut ada = rig.user("ada", &json!({}));
    assert_eq!(ada.socket.text(), "{}");
    assert_eq!(ada.socket.close_code(), 3012);
}

#[test]
fn a_days_bytes_count_repeats_outlast_a_socket_and_show_who_stores_most() {
    let rig = Rig::new(&["--app-limit", "bytes=10kB"]);
    let send = |name, bytes| {
        rig.user(name, &json!({}))
            .send(CONVERSATION_TOPIC, "1", "x".repeat(bytes))
            .err()
    };
    assert_eq!(
        [4_000, 4_000, 4_000, 10_000].map(|bytes| send("bob", bytes)),
        [None, None, Some(111), Some(106)]
    );
    assert_eq!(send("ada", 4_000), None);
    let most = rig.backend_request("GET", "/api/clients", "")["app_users"]["storing_most"].take();
    assert_eq!(
        json!([most[0]["user"], most[0]["refused"], most[1]["user"]]),
        json!(["bob", 1, "ada"])
    );
    assert_eq!((rig.refusals("bytes"), rig.logged("the user \"bob\"")), (2, 1));
    assert!(!rig.home.get("/api/metrics").text().contains("bob"));
}

#[test]
fn a_repeated_list_costs_its_rows_and_not_the_size_of_their_last_messages() {
    let rig = Rig::new(&["--app-limit", "reads=10"]);
    for number in 0..20 {
        rig.publish(&format!("dm:ada:u{number}"), &"x".repeat(200_000));
    }
    let mut ada = rig.user("ada", &json!({}));
    // The first list uses four fifths of the user's burst. If the others cost as much, they would take 80 s.
    let until = std::time::Instant::now() + TIMEOUT;
    for _ in 0..=20 {
        let list = ada.call("conversations", &json!({})).unwrap();
        assert_eq!(list["conversations"][19]["last"]["text"], "x".repeat(200) + "…");
        assert!(std::time::Instant::now() < until, "the lists are slowed down");
    }
}
