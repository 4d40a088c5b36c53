//! What the cluster knows of people: `seen`, quiet messages, exact counts, and the rows in the news.

use serde_json::{Value, json};

use super::rig::{CONVERSATION_TOPIC, Outcome, Rig, User, caps};

fn send(user: &mut User, id: &str, mut more: Value) -> Outcome {
    (more["channel"], more["id"], more["data"]) = (CONVERSATION_TOPIC.into(), id.into(), id.into());
    user.call("send", &more).map(|mut sent| sent["offset"].take())
}

fn list(user: &mut User) -> Value {
    user.call("conversations", &json!({"limit": 1})).unwrap()
}

fn read_and_unread(user: &mut User) -> [Value; 2] {
    let page = list(user);
    ["read", "unread"].map(|key| page["conversations"][0][key].clone())
}

#[test]
fn a_late_outbox_marks_only_what_was_seen_and_nothing_in_another_history() {
    let rig = Rig::new(&[]);
    let [mut ada, mut bob] = ["ada", "bob"].map(|name| rig.user(name, &json!({})));
    let epoch = ada.subscribe(CONVERSATION_TOPIC).unwrap()["epoch"].take();
    for id in ["1", "2", "3"] {
        send(&mut bob, id, json!({})).unwrap();
    }
    for (id, offset) in [("a", 4), ("b", 5), ("a", 4)] {
        assert_eq!(
            send(&mut ada, id, json!({"seen": 1, "epoch": epoch})),
            Ok(offset.into())
        );
    }
    assert_eq!(
        [read_and_unread(&mut ada), read_and_unread(&mut bob)],
        [[1, 2], [3, 2]]
    );

    assert_eq!(send(&mut ada, "c", json!({"seen": 6})), Err(112));
    assert_eq!(
        send(&mut ada, "c", json!({"seen": 3, "epoch": "other-7"})),
        Err(112)
    );
    let read = |epoch: &Value| json!({"channel": CONVERSATION_TOPIC, "offset": 3, "epoch": epoch});
    assert_eq!(ada.call("read", &read(&"other-7".into())), Err(112));
    assert_eq!(read_and_unread(&mut ada), [1, 2]);
    assert_eq!(ada.call("read", &read(&epoch)), Ok(json!({"read": 5})));

    // A purged message of Ada could have been the first copy. Bob had sent nothing after what he has seen.
    rig.backend_request(
        "POST",
        &format!("/api/topics/{CONVERSATION_TOPIC}/purge"),
        r#"{"before":5}"#,
    );
    assert_eq!(send(&mut ada, "c", json!({"seen": 3})), Err(112));
    assert_eq!(send(&mut ada, "a", json!({"seen": 1})), Ok(4.into()));
    let late = r#"{"from":"bob","to":"ada","text":"hi","seen":3}"#;
    assert_eq!(
        rig.backend_request("POST", "/api/conversations/messages", late)["offset"],
        6
    );
    assert_eq!(read_and_unread(&mut bob), [3, 1]);
}

#[test]
fn a_quiet_message_is_delivered_and_changes_nothing_in_the_list() {
    let rig = Rig::new(&[]);
    let [mut ada, mut bob] = ["ada", "bob"].map(|name| rig.user(name, &json!({})));
    send(&mut bob, "hello", json!({})).unwrap();
    rig.publish("dm:ada:cy", "newer");
    ada.subscribe(CONVERSATION_TOPIC).unwrap();
    send(&mut bob, "like", json!({"quiet": true})).unwrap();
    assert_eq!(ada.next_push()["pub"]["tags"]["quiet"], "true");
    let history = ada
        .call("history", &json!({"channel": CONVERSATION_TOPIC}))
        .unwrap();
    assert_eq!(
        [0, 1].map(|at| history["publications"][at]["tags"]["quiet"].as_str()),
        [None, Some("true")]
    );
    let history = rig.backend_request("GET", "/api/conversations/messages?person=ada&with=bob", "");
    assert_eq!(
        [0, 1].map(|at| history["messages"][at]["quiet"].as_bool()),
        [None, Some(true)]
    );
    let page = ada.call("conversations", &json!({})).unwrap();
    let row = &page["conversations"][1];
    assert_eq!(
        [
            &row["offset"],
            &row["unread"],
            &row["last"]["offset"],
            &page["unread_total"]
        ],
        [2, 1, 1, 2]
    );
}

#[test]
fn the_total_and_the_rows_in_the_news_keep_to_the_rights_of_each_token() {
    let rig = Rig::new(&[]);
    let mut narrow = caps(&["dm:ada:b*"], &["sub"]);
    narrow["conversations"] = false.into();
    let mut devices = [caps(&["dm:ada:max"], &[]), narrow].map(|claims| rig.user("ada", &claims));
    rig.backend_request("PUT", "/api/queues/dm:ada:bot", "{}");
    for topic in ["dm:ada:max", "dm:bob:ada", "dm:ada:bot", "dm:ada:cy", "dm:ada:cy"] {
        rig.publish(topic, "hi");
    }
    for device in &mut devices {
        device.subscribe("#ada").unwrap();
    }
    rig.publish("dm:ada:bot", "a job");
    send(&mut rig.user("bob", &json!({})), "hello", json!({})).unwrap();
    for (device, (total, text)) in devices.iter_mut().zip([(3, Some("hello")), (1, None)]) {
        let mut all_news = std::iter::repeat_with(|| device.next_push()["pub"]["data"].take());
        let news = all_news
            .by_ref()
            .inspect(|news| assert_ne!(news["channel"], "dm:ada:bot"))
            .find(|news| news["channel"] == CONVERSATION_TOPIC)
            .unwrap();
        let page = list(device);
        assert_eq!(news["conversation"], page["conversations"][0]);
        assert_eq!(news["conversation"]["last"]["text"].as_str(), text);
        assert_eq!(page["unread_total"], total);
    }
}
