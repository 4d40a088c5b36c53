//! Tests signing keys, token expiry and refreshes, and what the app port reveals to unauthenticated clients.

use std::{fs, io::Write as _, process::Command};

use ring::{rand::SystemRandom, signature};
use serde_json::json;
use wiber_testkit::{TIMEOUT, wait_for};

use super::rig::{CONVERSATION_TOPIC, PATH, Rig, SECRET, caps, claims, jwt, now_s, signed_with, token};
use crate::{
    home::TestGateway,
    http::send_request,
    socket::upgrade,
    tools::{assert_succeeds, is_installed},
};

#[test]
fn keys_rotate_and_a_public_key_is_never_a_secret() {
    if !is_installed("openssl") {
        return;
    }
    let (rig, ada, random) = (Rig::new(&[]), claims("ada", &json!({})), SystemRandom::new());
    let [ec, ed] = [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ED25519]
        .map(|kind| rcgen::KeyPair::generate_for(kind).unwrap());
    assert_succeeds(
        Command::new("openssl")
            .args(["genpkey", "-algorithm", "RSA", "-out"])
            .arg(rig.home.path("rsa")),
    );
    let rsa = rcgen::KeyPair::from_pem(&fs::read_to_string(rig.home.path("rsa")).unwrap()).unwrap();
    let (public, new) = (
        [&ec, &ed, &rsa].map(rcgen::KeyPair::public_key_pem).concat(),
        SECRET.to_uppercase(),
    );
    fs::write(rig.home.path("secret"), format!("{SECRET}2\n{public}{new}\n")).unwrap();
    let connect = |token: String| rig.unauthenticated_socket().connect(&token).map(drop);
    wait_for("the new secret", TIMEOUT, || {
        connect(signed_with(&new, &ada)).ok()
    });
    assert_eq!(connect(signed_with(SECRET, &ada)), Err(3500));
    let fixed = signature::EcdsaKeyPair::from_pkcs8(
        &signature::ECDSA_P256_SHA256_FIXED_SIGNING,
        ec.serialized_der(),
        &random,
    )
    .unwrap();
    assert_eq!(
        connect(jwt("ES256", &ada, |text| fixed.sign(&random, text).unwrap())),
        Ok(())
    );
    for (name, pair) in [("EdDSA", &ed), ("RS256", &rsa)] {
        let sign = |text: &[u8]| rcgen::SigningKey::sign(pair, text).unwrap();
        assert_eq!(connect(jwt(name, &ada, sign)), Ok(()));
        assert_eq!(connect(jwt(name, &ada, |_| sign(b"other"))), Err(3500));
        assert_eq!(connect(signed_with(pair.public_key_raw(), &ada)), Err(3500));
        assert_eq!(connect(signed_with(pair.public_key_pem(), &ada)), Err(3500));
    }
    for line in public.lines().chain([""]) {
        assert_eq!(connect(signed_with(line, &ada)), Err(3500));
    }
}

#[test]
fn a_claim_that_cannot_be_honoured_makes_the_token_invalid() {
    let rig = Rig::new(&["--app-audience", "chat"]);
    rig.user("ada", &json!({"aud": "chat", "exp": 9.9e9}));
    for (name, value) in [
        ("aud", json!(null)),
        ("aud", json!("shop")),
        ("sub", json!("")),
        ("sub", json!(42)),
        ("exp", json!(now_s() * 1_000)),
        ("nbf", json!(now_s() + 7_200)),
        ("expire_at", json!(now_s() * 1_000)),
        ("iat", json!(now_s() * 1_000)),
        ("conversations", json!("false")),
        ("info", json!("i".repeat(1_024))),
        (
            "caps",
            json!([{"channels": ["a.+"], "match": "regex", "allow": []}]),
        ),
    ] {
        assert_eq!(
            rig.unauthenticated_socket()
                .connect(&token("ada", &json!({"aud": "chat", name: value}))),
            Err(3500),
            "{name}"
        );
    }
}

#[test]
fn a_socket_ends_at_exp_unless_a_refresh_replaces_its_time_and_rights() {
    let rig = Rig::new(&[]);
    // Retry, because on a slow machine the tokens can expire before they are used.
    let (exp, mut idle, mut ada) = wait_for("sockets with short tokens", TIMEOUT, || {
        let (exp, mut more, mut idle, mut ada) = (
            now_s() + 3,
            caps(&["room"], &["sub"]),
            rig.unauthenticated_socket(),
            rig.unauthenticated_socket(),
        );
        more["exp"] = exp.into();
        assert!(idle.connect(&token("ada", &more)).ok()?["ttl"].as_u64() < Some(3));
        ada.connect(&token("ada", &more)).ok()?;
        ada.subscribe("room").ok()?;
        ada.ask("refresh", &json!({"token": token("ada", &json!({}))}))
            .ok()?;
        for (command, channel, exp) in [
            ("subscribe", "kept", exp),
            ("sub_refresh", "kept", exp + 3_600),
            ("subscribe", "short", exp),
        ] {
            ada.ask(
                command,
                &json!({"channel": channel, "token": token("ada", &json!({"channel": channel, "exp": exp}))}),
            )
            .ok()?;
        }
        Some((exp, idle, ada))
    });
    assert_eq!(idle.socket.close_code(), 3005);
    assert!(now_s() >= exp);
    for (channel, code) in [("room", 2000), ("short", 2501)] {
        let push = ada.next_push();
        assert_eq!(
            (&push["channel"], &push["unsubscribe"]["code"]),
            (&json!(channel), &json!(code))
        );
    }
    assert_eq!(
        ["room", "short", "kept"].map(|channel| ada.subscribe(channel)),
        [Err(103), Err(103), Err(105)]
    );
}

#[test]
fn a_bad_frame_ends_only_its_socket_and_the_port_has_no_other_route() {
    let mut rig = Rig::new(&[]);
    let mut bob = rig.user("bob", &json!({}));
    for frame in [
        "x",
        "[]",
        r#"{"id":1}"#,
        r#"{"ping":{}}"#,
        r#"{"id":1,"connect":{}}"#,
        r#"{"id":-1,"ping":{}}"#,
    ] {
        let mut ada = rig.user("ada", &json!({}));
        ada.socket.send(frame);
        assert_eq!(ada.socket.close_code(), 3501, "{frame}");
    }
    assert_eq!(
        rig.unauthenticated_socket().subscribe(CONVERSATION_TOPIC),
        Err(100)
    );
    let (_, mut binary) = upgrade(
        rig.port,
        PATH,
        &[
            ("sec-websocket-protocol", "centrifuge-protobuf"),
            ("origin", "https://shop.example"),
        ],
    );
    binary
        .stream
        .write_all(&[0x82, 0x82, 0, 0, 0, 0, b'{', b'}'])
        .unwrap();
    assert_eq!(binary.close_code(), 3501);
    let mut large = rig.unauthenticated_socket();
    large.send_long(&json!({"id": 1, "connect": {"token": "x".repeat(910_000)}}).to_string());
    assert_eq!(large.socket.close_code(), 1009);
    assert_eq!(rig.refusals("bad_request"), 8);
    for (frame, code) in [
        (&b"\x81\x01x"[..], 1002),
        (b"\x8b\x80\0\0\0\0", 1002),
        (b"\x88\x81\0\0\0\0\x03", 1002),
        (b"\x81\x81\0\0\0\0\xff", 1007),
        (b"\x88\x83\0\0\0\0\x03\xe8\xff", 1007),
    ] {
        for (port, path) in [(rig.port, PATH), (rig.home.port, "/live/records/room")] {
            let (_, mut socket) = upgrade(port, path, &[]);
            socket.stream.write_all(frame).unwrap();
            assert_eq!(socket.close_code(), code, "{frame:?} at {path}");
        }
    }
    for (path, status) in [
        ("/healthz", 200),
        (PATH, 400),
        ("/", 404),
        ("/api/topics", 404),
        ("/live/records/room", 404),
    ] {
        assert_eq!(
            send_request(rig.port, "GET", path, &[], "").status,
            status,
            "{path}"
        );
    }
    bob.send(CONVERSATION_TOPIC, "1", "still here").unwrap();
    assert!(rig.home.end_gateway(rustix::process::Signal::TERM).success());
    assert_eq!(bob.socket.close_code(), 3001);
}

#[test]
fn wrong_flags_stop_the_start_with_a_way_out() {
    let home = TestGateway::without_gateway(1);
    fs::write(home.path("short"), "hunter2").unwrap();
    for (flags, hint) in [
        ("", "--app-secret-file"),
        ("--app-secret-file short", "openssl rand"),
        ("--app-secret-file short --app-limit speed=1", "the names are"),
    ] {
        let status = home
            .command()
            .current_dir(home.path(""))
            .args(["--app-port", "0"])
            .args(flags.split_whitespace())
            .status();
        assert_eq!(status.unwrap().code(), Some(2));
        assert!(
            home.log().contains(hint) && !home.log().contains("hunter2"),
            "{flags}"
        );
    }
}
