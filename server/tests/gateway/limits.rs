//! Tests the limits of a request.

use std::{io::Write as _, net::TcpStream};

use wiber_testkit::TIMEOUT;

use crate::{
    home::TestGateway,
    http::{connect, is_closed_within, read_until, send_request},
};

#[test]
fn a_head_beyond_its_limits_is_refused_in_json() {
    let home = TestGateway::new(1);
    let with = |count, bytes| {
        send_request(
            home.port,
            "GET",
            "/api/cluster",
            &vec![("x", &*"x".repeat(bytes)); count],
            "",
        )
    };
    assert_eq!([with(1, 32_600).status, with(98, 1).status], [200; 2]);
    for answer in [
        with(1, 32_768),
        with(99, 1),
        home.get(&format!("/api/{}", "x".repeat(200_000))),
    ] {
        assert!(answer.error_detail(431).contains("32 KiB"));
    }
}

/// Asks on a connection that stays open, as a load balancer does.
fn ask_again(pooled: &mut TcpStream) {
    pooled
        .write_all(b"HEAD /api/cluster HTTP/1.1\r\nhost: localhost\r\n\r\n")
        .unwrap();
    read_until(pooled, "\r\n\r\n");
}

#[test]
fn an_idle_connection_outlasts_a_head_that_never_ends() {
    let home = TestGateway::new(1);
    let mut pooled = connect(home.port);
    ask_again(&mut pooled);
    assert!(is_closed_within(&mut connect(home.port), TIMEOUT));
    ask_again(&mut pooled);
}

#[test]
fn an_idle_connection_ends_after_the_idle_timeout() {
    let mut home = TestGateway::without_gateway(1);
    home.start_gateway_with(&["--idle-timeout", "1"]);
    let mut pooled = connect(home.port);
    ask_again(&mut pooled);
    assert!(is_closed_within(&mut pooled, TIMEOUT));
}
