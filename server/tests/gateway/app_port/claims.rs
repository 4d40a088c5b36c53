//! Tests that each claim is honoured at a connect and at a refresh, or that the operator is told of it.

use serde_json::json;
use wiber_testkit::{TIMEOUT, wait_for};

use super::{
    rig::{CONVERSATION_TOPIC, Rig, now_s, token},
    rights::table,
};

#[test]
fn the_log_names_each_ignored_claim_of_the_table_once() {
    let (rig, (_, rows)) = (Rig::new(&[]), table("claim"));
    let mut ignored = std::collections::BTreeSet::new();
    for (column, command, channel) in [(1, "refresh", None), (2, "subscribe", Some("room"))].repeat(2) {
        let mut claims = json!({"channel": channel});
        for claim in rows
            .iter()
            .filter(|row| row[column] == "ignored")
            .flat_map(|row| row[0].split(", "))
        {
            claims[claim] = if claim == "conversations" {
                json!(true)
            } else {
                json!([])
            };
            ignored.insert(claim);
        }
        rig.user("ada", &json!({}))
            .ask(
                command,
                &json!({"channel": "room", "token": token("ada", &claims)}),
            )
            .unwrap();
    }
    for claim in &ignored {
        assert_eq!(rig.logged(&format!("the claim `{claim}`")), 1);
    }
    assert_eq!(rig.logged("which Wiber ignores"), ignored.len());
}

#[test]
fn the_log_names_each_cause_for_refusing_a_correctly_signed_token_once() {
    let rig = Rig::new(&[]);
    let connects = [
        (
            json!({"aud": "authenticated"}),
            "the gateway needs --app-audience",
        ),
        (json!({"aud": 7}), "`aud` is malformed"),
        (json!({"exp": 1}), "it has expired"),
    ];
    let subscribes = [
        (
            token("bob", &json!({"channel": "room"})),
            "`sub` names another user",
        ),
        (
            token("ada", &json!({"channel": "room", "client": "old"})),
            "`client` names another connection",
        ),
    ];
    for _ in 0..3 {
        for (claims, _) in &connects {
            rig.unauthenticated_socket()
                .connect(&token("ada", claims))
                .unwrap_err();
        }
        for (token, _) in &subscribes {
            let mut ada = rig.user("ada", &json!({}));
            ada.ask("subscribe", &json!({"channel": "room", "token": token}))
                .unwrap_err();
        }
    }
    // The log keeps its order, so this line follows all repetitions.
    rig.user("ada", &json!({"jti": "last"}));
    rig.logged("`jti`");
    for cause in connects
        .map(|(_, cause)| cause)
        .into_iter()
        .chain(subscribes.map(|(_, cause)| cause))
    {
        assert_eq!(rig.logged(cause), 1, "{cause}");
    }
}

#[test]
fn expire_at_ends_a_socket_or_subscription_instead_of_exp() {
    let rig = Rig::new(&[]);
    // Retry, because on a slow machine the tokens can expire before they are used.
    let [mut short, mut refreshed, mut endless] = wait_for("sockets with short tokens", TIMEOUT, || {
        let (soon, mut all) = (now_s() + 3, [(); 3].map(|()| rig.unauthenticated_socket()));
        let ending = token("ada", &json!({"expire_at": soon}));
        all[0].connect(&ending).ok()?;
        all[1].connect(&token("ada", &json!({}))).ok()?;
        all[1].ask("refresh", &json!({"token": ending})).ok()?;
        assert_eq!(
            all[2]
                .connect(&token("ada", &json!({"exp": soon, "expire_at": 0})))
                .ok()?["expires"],
            false
        );
        let paid = token("ada", &json!({"channel": "paid", "expire_at": soon}));
        all[2]
            .ask("subscribe", &json!({"channel": "paid", "token": paid}))
            .ok()?;
        Some(all)
    });
    assert_eq!(
        [short.socket.close_code(), refreshed.socket.close_code()],
        [3005; 2]
    );
    assert_eq!(endless.next_push()["unsubscribe"]["code"], 2501);
    let late = json!({"channel": "paid", "token": token("ada", &json!({"channel": "paid"}))});
    assert_eq!(endless.ask("sub_refresh", &late), Err(100));
    endless.send(CONVERSATION_TOPIC, "1", "still here").unwrap();
}

#[test]
fn a_refresh_replaces_channels_and_info() {
    let rig = Rig::new(&[]);
    let mut ada = rig.user(
        "ada",
        &json!({"channels": [CONVERSATION_TOPIC, "dm:ada:eve"], "info": "old"}),
    );
    let new = token(
        "ada",
        &json!({"channels": [CONVERSATION_TOPIC, "room"], "info": "new"}),
    );
    let client = ada.ask("refresh", &json!({"token": new})).unwrap()["client"].take();
    rig.publish("room", "hi");
    for (channel, event) in [
        ("dm:ada:eve", "unsubscribe"),
        ("room", "subscribe"),
        ("room", "pub"),
    ] {
        let push = ada.next_push();
        assert!(push["channel"] == channel && push[event].is_object(), "{push}");
    }
    let present = ada
        .ask("presence", &json!({"channel": CONVERSATION_TOPIC}))
        .unwrap();
    assert_eq!(present["presence"][client.as_str().unwrap()]["conn_info"], "new");
    let bound = token("ada", &json!({"channel": "paid", "client": client}));
    ada.ask("subscribe", &json!({"channel": "paid", "token": bound}))
        .unwrap();
}

#[test]
fn a_token_connects_with_more_channels_than_a_burst_of_reads() {
    let rig = Rig::new(&["--app-limit", "reads=1"]);
    let channels: Vec<_> = (0..20).map(|number| format!("room.{number}")).collect();
    let connected = rig
        .unauthenticated_socket()
        .connect(&token("ada", &json!({"channels": channels})))
        .unwrap();
    assert_eq!(connected["subs"].as_object().unwrap().len(), 20);
}

#[test]
fn the_sdks_for_go_and_dart_reconnect_where_they_would_hang_under_any_name() {
    let rig = Rig::new(&[]);
    let [go, dart, refreshing, subscribing] = ["go", "dart", "shop", "shop"].map(|name| {
        let mut user = rig.unauthenticated_socket();
        user.ask(
            "connect",
            &json!({"token": token("ada", &json!({})), "name": name}),
        )
        .unwrap();
        user
    });
    let early = token("ada", &json!({"nbf": now_s() + 600}));
    for mut user in [go, refreshing] {
        assert_eq!(user.ask("refresh", &json!({"token": early})), Err(3004));
    }
    for mut user in [dart, subscribing] {
        wait_for("a subscription with a short token", TIMEOUT, || {
            let short = token("ada", &json!({"channel": "paid", "exp": now_s() + 2}));
            user.ask("subscribe", &json!({"channel": "paid", "token": short}))
                .ok()
        });
        assert_eq!(user.socket.close_code(), 3010);
    }
}

#[test]
fn another_devices_subscriptions_do_not_fail_a_refresh() {
    let rig = Rig::new(&["--app-limit", "subscriptions=1"]);
    let claim = json!({"channels": ["room"]});
    let (_phone, mut laptop) = (rig.user("ada", &claim), rig.user("ada", &json!({})));
    laptop
        .ask("refresh", &json!({"token": token("ada", &claim)}))
        .unwrap();
    assert_eq!(rig.logged("leaving out \"room\""), 1);
}
