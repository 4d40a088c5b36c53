//! Tests how tokens are made, shown and replaced.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, symlink},
};

use rustix::process::Signal;
use wiber_testkit::{TIMEOUT, wait_for};

use super::{ask_as, bearer, output_of, start_public_gateway, token};
use crate::{
    home::TestGateway,
    http::send_request,
    socket::{Frame, upgrade},
    start::start_error,
};

/// Runs a gateway, and opens a login link twice: once normally, and once from another site, which is refused. Returns
/// the gateway's standard error.
fn errors_of_a_run(home: &mut TestGateway) -> String {
    let log = fs::File::create(home.path("log")).unwrap();
    let mut command = home.command();
    command.env("RUST_LOG", "trace").stderr(log);
    home.launch(command);
    let link = format!("/?token={}", token(home, "look"));
    assert_eq!(home.get(&link).status, 303);
    assert_eq!(
        send_request(home.port, "GET", &link, &[("sec-fetch-site", "cross-site")], "").status,
        403
    );
    home.end_gateway(Signal::TERM);
    fs::read_to_string(home.path("log")).unwrap()
}

#[test]
fn tokens_are_private_and_reach_no_log() {
    let mut home = TestGateway::without_gateway(1);
    let log = errors_of_a_run(&mut home);
    assert!(log.contains("--show-tokens"), "{log}");
    let shown = output_of(
        home.command()
            .args(["--show-tokens", "--public-url", "https://h/w"]),
    );
    for role in ["look", "publish", "operate"] {
        let token = token(&home, role);
        assert!(!log.contains(&token), "{log}");
        assert!(
            shown.contains(&format!("{role:<8} https://h/w/?token={token}\n")),
            "{shown}"
        );
        assert_eq!(
            fs::metadata(home.path(&format!("data/{role}.token")))
                .unwrap()
                .mode()
                & 0o777,
            0o600
        );
    }
}

#[test]
fn a_replaced_token_stops_working_and_its_sockets_close() {
    let home = start_public_gateway("http://wiber.example");
    let (old, other) = (bearer(&home, "look"), token(&home, "operate"));
    let lines = [("authorization", &*old)];
    let (_, mut socket) = upgrade(home.port, "/live/cluster", &lines);
    let shown = output_of(home.command().args(["--replace-token", "look"]));
    assert!(shown.contains(&token(&home, "look")));
    wait_for("the socket closes", TIMEOUT, || {
        (socket.frame() == Frame::Close(1008)).then_some(())
    });
    assert_eq!(
        send_request(home.port, "GET", "/api/cluster", &lines, "").status,
        401
    );
    assert_eq!(ask_as(&home, "look", "GET", "/api/cluster", "").status, 200);
    assert_eq!(token(&home, "operate"), other);
}

#[test]
fn a_read_error_of_a_token_file_neither_drops_nor_replaces_the_token() {
    let home = start_public_gateway("http://wiber.example");
    let old = bearer(&home, "look");
    let status = || send_request(home.port, "GET", "/api/cluster", &[("authorization", &old)], "").status;
    // Make the token file unreadable by replacing it with a link to a directory, which even root cannot read as a file.
    // Use a rename, so that the file is never missing.
    let (link, file) = (home.path("data/link"), home.path("data/look.token"));
    symlink(".", &link).unwrap();
    fs::rename(&link, &file).unwrap();
    wait_for("a failed read", TIMEOUT, || {
        home.log()
            .contains("cannot read the token of the role look")
            .then_some(())
    });
    assert_eq!(status(), 200);
    assert!(file.is_symlink());

    fs::remove_file(file).unwrap();
    wait_for("a deleted token is refused", TIMEOUT, || {
        (status() == 401).then_some(())
    });
}

#[test]
fn a_token_file_may_begin_with_a_byte_order_mark() {
    let (home, own) = (start_public_gateway("http://wiber.example"), "t".repeat(32));
    fs::write(home.path("data/look.token"), format!("\u{feff}{own}\r\n")).unwrap();
    let header = format!("Bearer {own}");
    wait_for("the new token", TIMEOUT, || {
        let answer = send_request(
            home.port,
            "GET",
            "/api/cluster",
            &[("authorization", &header)],
            "",
        );
        (answer.status == 200).then_some(())
    });
}

#[test]
fn replacing_a_token_in_the_wrong_folder_is_an_error() {
    let text = start_error(&TestGateway::without_gateway(1), |command| {
        command.args(["--replace-token", "all"]);
    });
    assert!(text.contains("check --data-root"), "{text}");
}

#[test]
fn an_empty_token_file_admits_nobody_and_leaves_local_use_working() {
    let mut home = TestGateway::without_gateway(1);
    fs::create_dir(home.path("data")).unwrap();
    fs::write(home.path("data/operate.token"), "\n").unwrap();
    home.start_gateway();
    assert_eq!(home.get("/api/cluster").status, 200);
    assert_eq!(home.post("/login", "token=").status, 401);
    let public = home
        .command()
        .env("WIBER_PUBLIC_URL", "http://h")
        .status()
        .unwrap();
    assert_eq!(public.code(), Some(2));
}

#[test]
fn another_origin_needs_a_token_or_the_ticket_of_its_stream() {
    let mut home = TestGateway::without_gateway(1);
    home.start_gateway_with(&["--allow-origin", "https://Shop.example/"]);
    let cookie = format!("wiber-{}={}", home.port, token(&home, "operate"));
    let made = ask_as(&home, "publish", "POST", "/api/events/a.%2A/ticket", "").json();
    let ticket = made["ticket"].as_str().unwrap();
    for (path, ticket, status) in [
        ("events/a.*", ticket, 200),
        ("events/a.b", ticket, 401),
        ("events/a.*", &format!("9{ticket}"), 401),
        ("topics/a.*/records", ticket, 401),
    ] {
        let answer = send_request(
            home.port,
            "HEAD",
            &format!("/api/{path}?ticket={ticket}"),
            &[("origin", "https://shop.example"), ("cookie", &cookie)],
            "",
        );
        assert_eq!(
            (answer.status, answer.header("access-control-allow-origin")),
            (status, Some("https://shop.example")),
            "{path}"
        );
    }
}
