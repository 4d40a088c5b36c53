//! Rooms, blocks, deleting, and the jobs of `--app-queue`.

use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use super::rig::{ALL_RIGHTS, CONVERSATION_TOPIC, Outcome, Rig, User, caps, token};

pub(super) const ROOM: &str = "order.42";

pub(super) fn with_calls() -> Value {
    json!({"calls": ["participants", "leave", "block", "unblock", "delete"]})
}

pub(super) fn add(rig: &Rig, user: &str, options: &Value) {
    rig.backend_request(
        "PUT",
        &format!("/api/rooms/{ROOM}/participants/{user}"),
        &options.to_string(),
    );
}

fn remove(rig: &Rig, user: &str) {
    rig.backend_request("DELETE", &format!("/api/rooms/{ROOM}/participants/{user}"), "");
}

fn offsets(user: &mut User, mut asked: Value) -> Outcome {
    asked["channel"] = ROOM.into();
    let page = user.call("history", &asked)?;
    let publications = page["publications"].as_array().into_iter().flatten();
    Ok(publications.map(|each| each["offset"].clone()).collect())
}

pub(super) fn first_row(user: &mut User) -> Value {
    user.call("conversations", &json!({})).expect("a list")["conversations"][0].take()
}

pub(super) fn next_news(user: &mut User, kind: &str) -> Value {
    loop {
        let news = user.next_push()["pub"]["data"].take();
        if news["type"] == kind {
            return news;
        }
    }
}

/// Returns which of the requests that need `sub`, `pub`, `hst` and `prs` are permitted.
fn permitted(user: &mut User, id: &str) -> [bool; 4] {
    let channel = json!({"channel": ROOM});
    user.ask("unsubscribe", &channel)
        .expect("this is always permitted");
    let outcomes = [
        [
            user.subscribe(ROOM),
            user.call("read", &json!({"channel": ROOM, "offset": 1})),
        ],
        [user.send(ROOM, id, "hi"), user.call("typing", &channel)],
        [user.call("history", &channel), user.ask("history", &channel)],
        [
            user.ask("presence", &channel),
            user.call("participants", &channel),
        ],
    ];
    outcomes.map(|[one, other]| {
        assert!(
            one.as_ref().err() == other.as_ref().err() && matches!(one, Ok(_) | Err(103)),
            "{one:?} {other:?}"
        );
        one.is_ok()
    })
}

#[test]
fn only_the_list_decides_in_a_room_also_after_its_topic_is_deleted() {
    let rig = Rig::new(&[]);
    let mut claims = caps(&["*"], &ALL_RIGHTS);
    claims["calls"] = with_calls()["calls"].take();
    let [mut ada, mut max] =
        [("ada", with_calls()), ("max", claims)].map(|(name, claims)| rig.user(name, &claims));
    max.subscribe(ROOM).unwrap();
    max.subscribe("lobby").unwrap();
    for right in ALL_RIGHTS {
        add(&rig, "ada", &json!({"allow": [right]}));
        assert_eq!(permitted(&mut ada, right), ALL_RIGHTS.map(|each| each == right));
    }
    // Typing bypasses the log, so it can arrive before the unsubscribe. A message must not.
    let ended = std::iter::repeat_with(|| max.next_push())
        .find(|push| push["pub"]["tags"]["event"] != "typing")
        .unwrap();
    assert_eq!(ended["unsubscribe"]["code"], 2000, "{ended}");
    assert_eq!(permitted(&mut max, "1"), [false; 4]);

    rig.backend_request("DELETE", &format!("/api/topics/{ROOM}"), "");
    rig.publish(ROOM, "again");
    assert_eq!(
        [permitted(&mut ada, "2"), permitted(&mut max, "2")],
        [[false; 4]; 2]
    );
    rig.publish("lobby", "still there");
    assert_eq!(max.next_push()["pub"]["data"], "still there");
}

#[test]
fn a_participant_sees_only_their_time_and_the_news_agree_with_the_list() {
    let rig = Rig::new(&[]);
    let [mut ada, mut bob] = ["ada", "bob"].map(|name| rig.user(name, &with_calls()));
    add(&rig, "ada", &json!({}));
    ada.send(ROOM, "1", "before").unwrap();
    bob.subscribe("#bob").unwrap();
    add(&rig, "bob", &json!({}));
    let joined = next_news(&mut bob, "joined")["conversation"].take();
    assert_eq!(
        (&joined["unread"], &joined["last"], &joined["participants"]),
        (&0.into(), &Value::Null, &2.into())
    );

    ada.send(ROOM, "2", "during").unwrap();
    let row = next_news(&mut bob, "message")["conversation"].take();
    assert_eq!(
        (&row["unread"], &row["last"]["text"]),
        (&1.into(), &"during".into())
    );
    assert_eq!(row, first_row(&mut bob));
    for asked in [json!({}), json!({"after": 0}), json!({"before": 3})] {
        assert_eq!(offsets(&mut bob, asked), Ok(json!([2])));
    }
    let recovery = bob
        .ask("subscribe", &json!({"channel": ROOM, "recover": true}))
        .unwrap();
    assert!(
        recovery["recovered"] != true && recovery["data"]["start"] == 2,
        "{recovery}"
    );
    add(&rig, "bob", &json!({"history": "all"}));
    while bob.next_push()["unsubscribe"]["code"] != 2500 {}
    assert_eq!(bob.subscribe(ROOM).unwrap()["data"]["start"], 1);
    assert_eq!(
        (offsets(&mut bob, json!({})), first_row(&mut bob)["unread"].take()),
        (Ok(json!([1, 2])), 1.into())
    );

    remove(&rig, "bob");
    ada.send(ROOM, "3", "after").unwrap();
    assert_eq!(
        (bob.send(ROOM, "4", "hi"), offsets(&mut bob, json!({}))),
        (Err(103), Err(103))
    );
    rig.publish(CONVERSATION_TOPIC, "the end");
    let mut pushes = Vec::new();
    while pushes
        .last()
        .is_none_or(|push: &Value| push["pub"]["data"]["channel"] != CONVERSATION_TOPIC)
    {
        pushes.push(bob.next_push());
    }
    let pushes = Value::from(pushes).to_string();
    assert!(
        pushes.contains(r#""left""#) && pushes.contains("2000") && !pushes.contains("after"),
        "{pushes}"
    );
    assert_eq!(
        ada.call("leave", &json!({"channel": ROOM})),
        Ok(json!({"changed": true}))
    );
    assert_eq!(
        rig.user("ada", &json!({}))
            .call("leave", &json!({"channel": ROOM})),
        Err(103)
    );
}

#[test]
fn a_blocked_person_cannot_write_in_any_spelling_and_sees_no_presence_or_receipt() {
    let rig = Rig::new(&[]);
    let [mut ada, mut bob] = [("ada", with_calls()), ("bob", caps(&["*"], &ALL_RIGHTS))]
        .map(|(name, claims)| rig.user(name, &claims));
    bob.send(CONVERSATION_TOPIC, "1", "hi").unwrap();
    ada.subscribe("#ada").unwrap();
    ada.call("block", &json!({"user": "bob"})).unwrap();
    assert_eq!(next_news(&mut ada, "blocked")["conversation"]["blocked"], true);
    for channel in [CONVERSATION_TOPIC, "dm:bob:ada", "dm:%61da:bob"] {
        let asked = json!({"channel": channel});
        let outcomes = [
            bob.send(channel, "2", "hi"),
            bob.call("typing", &asked),
            bob.ask("presence_stats", &asked),
        ];
        assert_eq!(outcomes, [Err(103), Err(103), Err(103)], "{channel}");
    }
    bob.subscribe("#bob").unwrap();
    bob.ask(
        "subscribe",
        &json!({"channel": CONVERSATION_TOPIC, "join_leave": true}),
    )
    .unwrap();
    ada.subscribe(CONVERSATION_TOPIC).unwrap();
    ada.call("read", &json!({"channel": CONVERSATION_TOPIC, "offset": 1}))
        .unwrap();
    ada.call("typing", &json!({"channel": CONVERSATION_TOPIC}))
        .unwrap();
    assert_eq!(first_row(&mut bob)["read_by_other"], 0);
    // Both kinds of event reach Bob in order, so these two come after anything of Ada's.
    bob.subscribe("dm:bob:cy").unwrap();
    let mut cy = rig.user("cy", &json!({}));
    cy.call("typing", &json!({"channel": "dm:bob:cy"})).unwrap();
    cy.send("dm:bob:cy", "1", "hi").unwrap();
    let (mut has_typing, mut has_news) = (false, false);
    while !(has_typing && has_news) {
        let push = bob.next_push();
        assert!(!push.to_string().contains(r#""user":"ada""#), "{push}");
        has_typing |= push["pub"]["tags"]["event"] == "typing";
        has_news |= push["channel"] == "#bob";
    }
    assert_eq!(ada.call("block", &json!({"user": "ada"})), Err(107));
    ada.call("unblock", &json!({"user": "bob"})).unwrap();
    bob.send(CONVERSATION_TOPIC, "2", "hi").unwrap();
}

#[test]
fn a_blocker_leaves_for_the_blocked_person_and_returns_after_the_block() {
    let rig = Rig::new(&[]);
    let [mut ada, mut bob] = ["ada", "bob"].map(|name| rig.user(name, &with_calls()));
    let asked = json!({"channel": CONVERSATION_TOPIC, "join_leave": true});
    bob.ask("subscribe", &asked).unwrap();
    let mut next_move_of_ada = || {
        loop {
            let push = bob.next_push();
            let is_of_ada = |kind: &&str| push[*kind]["info"]["user"] == "ada";
            if let Some(kind) = ["join", "leave"].into_iter().find(is_of_ada) {
                return kind;
            }
        }
    };
    ada.subscribe(CONVERSATION_TOPIC).unwrap();
    assert_eq!(next_move_of_ada(), "join");
    for (call, expected) in [("block", "leave"), ("unblock", "join")] {
        ada.call(call, &json!({"user": "bob"})).unwrap();
        assert_eq!(next_move_of_ada(), expected);
    }
}

#[test]
fn a_deleted_message_is_replaced_by_its_notice_and_gets_no_second_life() {
    let rig = Rig::new(&[]);
    let [mut ada, mut bob] = ["ada", "bob"].map(|name| rig.user(name, &with_calls()));
    for name in ["ada", "bob"] {
        add(&rig, name, &json!({}));
    }
    for channel in [ROOM, CONVERSATION_TOPIC] {
        let message = |id: &str| json!({"channel": channel, "id": id, "data": id, "seen": 0});
        for id in ["kept", "regretted"] {
            ada.call("send", &message(id)).unwrap();
        }
        let delete = |offset: u64| json!({"channel": channel, "offset": offset});
        assert_eq!(
            [bob.call("delete", &delete(2)), ada.call("delete", &delete(3))],
            [Err(103), Err(107)]
        );
        for changed in [true, false] {
            assert_eq!(ada.call("delete", &delete(2)), Ok(json!({"changed": changed})));
        }
        assert_eq!(
            ada.call("send", &message("regretted")),
            Ok(json!({"offset": 2, "duplicate": true}))
        );
        let row = first_row(&mut bob);
        assert_eq!(
            (&row["unread"], &row["last"]["text"]),
            (&1.into(), &"kept".into())
        );

        bob.ask("subscribe", &json!({"channel": channel, "recover": true}))
            .unwrap();
        let [first, notice] = [(); 2].map(|()| bob.next_push()["pub"].take());
        assert_eq!(
            [
                &first["data"],
                &notice["tags"]["event"],
                &notice["tags"]["target"]
            ],
            ["kept", "deleted", "2"]
        );
    }
}

#[test]
fn after_an_erasure_every_device_loads_the_room_again_and_no_repeat_is_stored() {
    let rig = Rig::new(&[]);
    let [mut ada, mut bob, mut max] = ["ada", "bob", "max"].map(|name| rig.user(name, &with_calls()));
    for name in ["ada", "bob", "max"] {
        add(&rig, name, &json!({}));
    }
    let epoch = ada.subscribe(ROOM).unwrap()["epoch"].take();
    bob.subscribe("#bob").unwrap();
    let message = |id: &str| json!({"channel": ROOM, "id": id, "data": id, "seen": 0});
    max.call("send", &message("spam-1")).unwrap();
    ada.call("send", &message("kept")).unwrap();
    for id in ["spam-2", "spam-3"] {
        max.call("send", &message(id)).unwrap();
    }
    for offset in 1..=4 {
        assert_eq!(ada.next_push()["pub"]["offset"], offset);
    }
    let erased = rig.backend_request("POST", "/api/users/erase", r#"{"user":"max","rooms":true}"#);
    assert_eq!(erased["messages"], 3);

    assert_eq!(ada.next_push()["unsubscribe"]["code"], 2500);
    let row = next_news(&mut bob, "deleted")["conversation"].take();
    assert_eq!(
        (&row["unread"], &row["last"]["text"]),
        (&1.into(), &"kept".into())
    );
    let from = |offset: u64| json!({"channel": ROOM, "recover": true, "offset": offset, "epoch": epoch});
    assert_ne!(ada.ask("subscribe", &from(4)).unwrap()["recovered"], true);
    assert_eq!(bob.ask("subscribe", &from(5)).unwrap()["recovered"], true);
    assert_eq!(offsets(&mut ada, json!({})), Ok(json!([2, 5])));

    for name in ["max", "eve"] {
        add(&rig, name, &json!({}));
    }
    // The dedup window answers for the erased messages. An id that it lacks could be an older one.
    assert_eq!(max.call("send", &message("spam-1")).unwrap()["duplicate"], true);
    assert_eq!(max.call("send", &message("unknown")), Err(112));
    let mut eve = rig.user("eve", &json!({}));
    assert_eq!(eve.call("send", &message("new")).unwrap()["offset"], 6);
    assert_eq!(ada.next_push()["pub"]["data"], "new");
}

#[test]
fn a_stored_message_is_recognised_after_its_sender_is_muted_removed_or_blocked() {
    let rig = Rig::new(&[]);
    let mut ada = rig.user("ada", &json!({}));
    let message = |channel: &str, id: &str| json!({"channel": channel, "id": id, "data": "hi", "seen": 0});
    let check = |ada: &mut User, channel| {
        let outcomes = ["stored", "new"].map(|id| ada.call("send", &message(channel, id)));
        assert_eq!(outcomes, [Ok(json!({"offset": 1, "duplicate": true})), Err(103)]);
    };
    add(&rig, "ada", &json!({}));
    for channel in [ROOM, CONVERSATION_TOPIC] {
        ada.call("send", &message(channel, "stored")).unwrap();
    }
    add(&rig, "ada", &json!({"allow": ["sub"]}));
    check(&mut ada, ROOM);
    let rows = ada.call("conversations", &json!({})).unwrap()["conversations"].take();
    assert_eq!(
        [&rows[0]["allow"], &rows[1]["allow"]],
        [&Value::Null, &json!(["sub"])]
    );
    remove(&rig, "ada");
    check(&mut ada, ROOM);
    rig.backend_request("PUT", "/api/users/bob/blocks/ada", "");
    check(&mut ada, CONVERSATION_TOPIC);
}

#[test]
fn each_message_gets_one_job_and_a_full_queue_refuses_none() {
    let rig = Rig::new(&["--app-queue", "chat"]);
    let mut ada = rig.user("ada", &with_calls());
    let jobs = |count: usize| {
        wait_for("the jobs", TIMEOUT, || {
            let page = rig.backend_request("GET", "/api/topics/chat/records?from=1", "");
            let records = page["records"].as_array()?.iter();
            let jobs: Vec<Value> = records
                .map(|job| serde_json::from_str(job["text"].as_str()?).ok())
                .collect::<Option<_>>()?;
            (jobs.len() >= count).then_some(jobs)
        })
    };
    let job = |channel: &str, offset: u64, user: Option<&str>| json!({"channel": channel, "offset": offset, "user": user});
    rig.backend_request(
        "PATCH",
        "/api/topics/chat",
        r#"{"max_records": 1, "discard": "new"}"#,
    );
    add(&rig, "ada", &json!({}));
    ada.send(CONVERSATION_TOPIC, "1", "hi").unwrap();
    assert_eq!(jobs(1), [job(CONVERSATION_TOPIC, 1, Some("ada"))]);
    rig.publish("lobby", "no room");
    rig.publish(ROOM, "from the backend");
    ada.send(ROOM, "2", "deleted before its turn").unwrap();
    ada.call("delete", &json!({"channel": ROOM, "offset": 2}))
        .unwrap();
    ada.call(
        "send",
        &json!({"channel": ROOM, "id": "4", "data": 1, "quiet": true}),
    )
    .unwrap();
    rig.logged("the queue is full");
    rig.backend_request("PATCH", "/api/topics/chat", r#"{"max_records": 100}"#);
    assert_eq!(jobs(3)[1..], [job(ROOM, 1, None), job(ROOM, 4, Some("ada"))]);
}

#[test]
fn a_gateway_that_cannot_set_up_its_queue_admits_nobody_and_says_so() {
    let mut rig = Rig::new(&[]);
    add(&rig, "ada", &json!({}));
    assert!(rig.home.end_gateway(rustix::process::Signal::TERM).success());
    let rig = Rig::from_home(rig.home, 4_096, &["--app-queue", ROOM]);
    rig.logged("the topic is a room");
    rig.await_outage(wiber_protocol::gateway::UserOutage::Unavailable, true);
    let connected = rig.unauthenticated_socket().connect(&token("ada", &json!({})));
    assert!(connected.is_err(), "{connected:?}");
}
