//! Tests that the gateway enforces the tables of rights in `docs/reference/app-port.md`.

use serde_json::{Value, json};

use super::rig::{ALL_RIGHTS, CONVERSATION_TOPIC, Rig, User, caps, claims, jwt, now_s, signed_with, token};

const DOCUMENT: &str = include_str!("../../../../docs/reference/app-port.md");
const NO_LIMIT_OPTIONS: [&str; 2] = ["--app-limit", "messages=100000,reads=100000,sockets=1000"];

/// Finds the table whose first column is titled `name`. Returns its header and its rows.
pub(super) fn table(name: &str) -> (Vec<String>, Vec<Vec<String>>) {
    let lines = DOCUMENT
        .lines()
        .skip_while(|line| !line.starts_with(&format!("| {name} |")));
    let cells = |line: &str| {
        line.trim_matches('|')
            .split('|')
            .map(|cell| cell.trim().replace('`', ""))
            .collect()
    };
    let mut rows = lines.take_while(|line| line.starts_with('|')).map(cells);
    (rows.next().unwrap(), rows.skip(1).collect())
}

fn channels(column: &str) -> &'static [&'static str] {
    match column {
        "own conversation" => &[CONVERSATION_TOPIC],
        "another's conversation" => &["dm:bob:eve", "dm:bob:ada", "dm:ada:bob:eve", "dm:%61da:bob"],
        "granted channel" => &["room"],
        "pattern" => &[
            "dm:ada:b.>",
            "dm:ada:b.*",
            ">",
            "a.>.b",
            "room --start",
            "room\nPUB x y",
            "",
        ],
        "queue" => &["mail"],
        "Wiber's own topic" => &[
            "dead.mail.workers",
            "results.mail",
            "_inbox.00",
            "read markers",
            "job notes",
        ],
        "own # channel" => &["#ada"],
        "another's # channel" => &["#bob", "#"],
        other => panic!("no channels for the column {other}"),
    }
}

fn command(request: &str, channel: &str) -> (String, Value) {
    let data = match request {
        "call send" => json!({"channel": channel, "id": "m", "data": 1}),
        "call read" => json!({"channel": channel, "offset": 1}),
        "call conversations" => json!({}),
        "recovery" => {
            return (
                "subscribe".to_owned(),
                json!({"channel": channel, "recover": true}),
            );
        }
        "publish" => json!({"channel": channel, "data": 1}),
        _ => json!({"channel": channel}),
    };
    match request.strip_prefix("call ") {
        Some(method) => ("rpc".to_owned(), json!({"method": method, "data": data})),
        None => (request.to_owned(), data),
    }
}

fn is_permitted(user: &mut User, request: &str, channel: &str) -> bool {
    let (name, arguments) = command(request, channel);
    if request == "recovery" {
        user.ask("unsubscribe", &arguments).unwrap();
    }
    match user.ask(&name, &arguments) {
        Ok(answer) if request == "recovery" => answer["recovered"] == true,
        Ok(page) if request == "call conversations" => page["data"]["conversations"]
            .as_array()
            .unwrap()
            .iter()
            .any(|row| row["channel"] == channel),
        Ok(_) => true,
        Err(103) => false,
        Err(code) => panic!("{request} on {channel:?}: {code}"),
    }
}

fn rig_with_topics() -> Rig {
    let rig = Rig::new(&NO_LIMIT_OPTIONS);
    rig.backend_request("PUT", "/api/queues/mail", "{}");
    for topic in [CONVERSATION_TOPIC, "dm:bob:eve", "dm:bob:ada", "room", "mail"] {
        rig.publish(topic, "hi");
    }
    rig
}

#[test]
fn every_request_on_every_kind_of_channel_follows_the_table() {
    let (rig, (head, rows)) = (rig_with_topics(), table("request"));
    for (place, column) in head.iter().enumerate().skip(2) {
        let is_granted = !column.ends_with("conversation");
        for channel in channels(column) {
            let mut ada = rig.user(
                "ada",
                &if is_granted {
                    caps(&["*"], &ALL_RIGHTS)
                } else {
                    json!({})
                },
            );
            for row in &rows {
                assert_eq!(
                    is_permitted(&mut ada, &row[0], channel),
                    row[place] == "yes",
                    "{} on {channel:?}",
                    row[0]
                );
            }
            if is_granted {
                let asked = json!({"channel": channel, "token": token("ada", &json!({"channel": channel, "allow": ALL_RIGHTS}))});
                let mut ada = rig.user("ada", &json!({}));
                let [subscribed, refreshed] =
                    ["subscribe", "sub_refresh"].map(|name| ada.ask(name, &asked).is_ok());
                let connected = rig
                    .unauthenticated_socket()
                    .connect(&token("ada", &json!({"channels": [channel]})))
                    .unwrap();
                assert_eq!(
                    [subscribed, refreshed, connected["subs"][channel].is_object()],
                    [rows[0][place] == "yes"; 3],
                    "{channel:?}"
                );
            }
        }
    }
    assert_eq!(
        rig.backend_request("GET", "/api/topics/mail", "")["high_watermark"],
        1
    );
}

#[test]
fn each_request_needs_exactly_its_right() {
    let (rig, (_, mut rows)) = (rig_with_topics(), table("request"));
    rows.retain(|row| ALL_RIGHTS.contains(&&*row[1]));
    for right in ALL_RIGHTS {
        let mut more = caps(&[CONVERSATION_TOPIC], &[right]);
        more["conversations"] = false.into();
        let mut by_caps = rig.user("ada", &more);
        let mut by_claim = rig.user(
            "ada",
            &json!({"conversations": false, "channels": [CONVERSATION_TOPIC]}),
        );
        let mut by_token = rig.user("ada", &json!({"conversations": false}));
        let granting = token("ada", &json!({"channel": CONVERSATION_TOPIC, "allow": [right]}));
        assert_eq!(
            by_token.ask("subscribe", &json!({"channel": "room", "token": granting})),
            Err(103)
        );
        by_token
            .ask(
                "subscribe",
                &json!({"channel": CONVERSATION_TOPIC, "token": granting}),
            )
            .unwrap();
        for row in &rows {
            assert_eq!(
                is_permitted(&mut by_caps, &row[0], CONVERSATION_TOPIC),
                row[1] == right,
                "{} with {right}",
                row[0]
            );
        }
        for row in &rows[1..] {
            assert_eq!(
                is_permitted(&mut by_token, &row[0], CONVERSATION_TOPIC),
                row[1] == right || row[1] == "sub",
                "{}",
                row[0]
            );
            assert_eq!(
                is_permitted(&mut by_claim, &row[0], CONVERSATION_TOPIC),
                row[1] == "sub",
                "{}",
                row[0]
            );
        }
        assert!(is_permitted(&mut by_token, "unsubscribe", CONVERSATION_TOPIC));
        assert!(
            rows.iter()
                .all(|row| !is_permitted(&mut by_token, &row[0], CONVERSATION_TOPIC))
        );
    }
}

fn bad_token(kind: &str, is_for_channel: bool) -> String {
    let channel = (is_for_channel != (kind == "of the other kind")).then_some("room");
    let mut changes = caps(&["*"], &ALL_RIGHTS);
    changes["channel"] = channel.into();
    match kind {
        "expired" => changes["exp"] = (now_s() - 1).into(),
        "past its expire_at" => changes["expire_at"] = (now_s() - 1).into(),
        "not valid yet" => changes["iat"] = (now_s() + 600).into(),
        "with more channels than the [limit](#limits)" => {
            changes["channels"] = (0..501).map(|n| format!("r{n}")).collect();
        }
        "for another client" => changes["client"] = "other".into(),
        "from before a removal" => changes["iat"] = (now_s() - 3_600).into(),
        "unsigned" => return jwt("none", &claims("ada", &changes), |_| []),
        "signed with another key" => return signed_with("another", &claims("ada", &changes)),
        "signed with another key, and expired" => {
            changes["exp"] = (now_s() - 1).into();
            return signed_with("another", &claims("ada", &changes));
        }
        "without exp" => changes["exp"] = Value::Null,
        "of another user" => changes["sub"] = "bob".into(),
        other => assert_eq!(other, "of the other kind"),
    }
    token("ada", &changes)
}

#[test]
fn a_bad_token_gets_the_code_of_the_table_and_allows_no_request() {
    let (rig, (head, rows), (columns, requests)) = (rig_with_topics(), table("token"), table("request"));
    let mut removed = rig.user("ada", &json!({}));
    rig.backend_request("POST", "/api/users/remove", r#"{"user":"ada"}"#);
    assert_eq!(removed.socket.close_code(), 3503);
    assert_eq!(
        rig.unauthenticated_socket()
            .connect(&token("ada", &json!({"iat": null}))),
        Err(3503)
    );
    for row in &rows {
        for (name, code) in head.iter().zip(row).skip(1).filter(|(_, code)| !code.is_empty()) {
            let mut user = if name == "connect" {
                rig.unauthenticated_socket()
            } else {
                rig.user("ada", &json!({}))
            };
            if name == "sub_refresh" {
                user.ask(
                    "subscribe",
                    &json!({"channel": "room", "token": token("ada", &json!({"channel": "room"}))}),
                )
                .unwrap();
            }
            let asked = json!({"channel": "room", "token": bad_token(&row[0], name.starts_with("sub"))});
            assert_eq!(
                user.ask(name, &asked),
                Err(code.parse().unwrap()),
                "{name} with a token {}",
                row[0]
            );
        }
        let code = match row[1].parse() {
            // The socket stays open, and the commands behind its `connect` get a temporary error.
            Ok(109) => 100,
            Ok(close_code) => close_code,
            Err(_) => continue,
        };
        let connect = json!({"id": 2, "connect": {"token": bad_token(&row[0], false)}});
        for request in &requests {
            for column in &columns[2..] {
                let (mut user, (name, arguments)) = (
                    rig.unauthenticated_socket(),
                    command(&request[0], channels(column)[0]),
                );
                user.socket
                    .send(&format!("{connect}\n{}", json!({"id": 1, &name: arguments})));
                assert_eq!(
                    user.answer(&name),
                    Err(code),
                    "{} with a token {}",
                    request[0],
                    row[0]
                );
            }
        }
    }
    assert_eq!(rig.metric("app_messages_total"), 0);
    assert!(!rig.home.log().contains("eyJ"), "a token is in the log");
}

#[test]
fn lists_and_news_name_no_conversation_that_is_not_granted() {
    let rig = Rig::new(&[]);
    let mut more = caps(&["dm:ada:yes*"], &["sub"]);
    more["conversations"] = false.into();
    let mut ada = rig.user("ada", &more);
    ada.subscribe("#ada").unwrap();
    for other in ["no1", "yes1", "no2", "no3", "yes2", "no4"] {
        rig.publish(&format!("dm:ada:{other}"), "secret");
    }
    assert_eq!(
        [(); 2].map(|()| ada.next_push()["pub"]["data"]["channel"].take()),
        ["dm:ada:yes1", "dm:ada:yes2"]
    );
    let mut after = Value::Null;
    for expected in ["yes2", "yes1"] {
        let mut page = ada
            .call("conversations", &json!({"limit": 1, "after": after}))
            .unwrap();
        assert_eq!(page["conversations"][0]["with"], expected);
        assert!(
            !page.to_string().contains(":no") && !page.to_string().contains("secret"),
            "{page}"
        );
        after = page["next_after"].take();
    }
    assert!(after.is_null());
}

#[test]
fn a_topic_that_becomes_a_queue_is_closed() {
    let rig = rig_with_topics();
    let mut ada = rig.user("ada", &caps(&["*"], &ALL_RIGHTS));
    assert!(is_permitted(&mut ada, "publish", "room") && is_permitted(&mut ada, "subscribe", "room"));
    rig.backend_request("PUT", "/api/queues/room", "{}");
    assert_eq!(ada.next_push()["unsubscribe"]["code"], 2000);
    assert!(!is_permitted(&mut ada, "publish", "room"));
}

#[test]
fn a_literal_cap_decides_the_rights_in_an_own_conversation() {
    let (rig, (_, mut rows)) = (rig_with_topics(), table("request"));
    rows.retain(|row| !row[1].is_empty());
    let wildcard = |allow: &[&str]| caps(&["dm:*"], allow)["caps"][0].take();
    let literal = |name: &str, allow: &[&str]| json!({"channels": [name], "allow": allow});
    for (caps, is_open) in [
        (json!([wildcard(&[])]), true),
        (json!([literal(CONVERSATION_TOPIC, &ALL_RIGHTS)]), true),
        (json!([literal(CONVERSATION_TOPIC, &[])]), false),
        (json!([literal("dm:bob:ada", &[])]), false),
        (
            json!([
                wildcard(&ALL_RIGHTS),
                literal(CONVERSATION_TOPIC, &ALL_RIGHTS),
                literal(CONVERSATION_TOPIC, &[])
            ]),
            false,
        ),
    ] {
        let mut ada = rig.user("ada", &json!({"caps": caps}));
        for row in &rows {
            assert_eq!(
                is_permitted(&mut ada, &row[0], CONVERSATION_TOPIC),
                is_open,
                "{} with {caps}",
                row[0]
            );
        }
        assert!(
            !is_permitted(&mut ada, "publish", "dm:bob:ada")
                && is_permitted(&mut ada, "publish", "dm:ada:eve")
        );
    }
    for right in ALL_RIGHTS {
        let caps = json!([wildcard(&ALL_RIGHTS), literal(CONVERSATION_TOPIC, &[right])]);
        let mut ada = rig.user("ada", &json!({"caps": caps}));
        for (request, needed) in ["subscribe", "publish", "history", "presence"]
            .into_iter()
            .zip(ALL_RIGHTS)
        {
            let is_allowed = is_permitted(&mut ada, request, CONVERSATION_TOPIC);
            assert_eq!(is_allowed, right == needed, "{request} with {right}");
        }
    }
}

#[test]
fn a_wildcard_grants_conversations_only_if_it_begins_as_they_do() {
    let rig = rig_with_topics();
    for (pattern, is_granted) in [("*", false), ("*bob", false), ("d*", false), ("dm:*", true)] {
        let mut eve = rig.user("eve", &caps(&[pattern], &ALL_RIGHTS));
        assert_eq!(
            is_permitted(&mut eve, "history", CONVERSATION_TOPIC),
            is_granted,
            "{pattern}"
        );
    }
}
