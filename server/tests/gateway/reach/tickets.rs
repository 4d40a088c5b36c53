//! Tests that a ticket allows reading the topic or pattern that it was issued for, and nothing else.

use super::ask_as;
use crate::{home::TestGateway, http::send_request, socket::upgrade, topics::call};

const ORIGIN: (&str, &str) = ("origin", "https://shop.example");

#[test]
fn a_ticket_reads_only_its_keys_and_joins_no_group() {
    let mut home = TestGateway::without_gateway(1);
    home.start_real_nodes(&["--allow-origin", ORIGIN.1]);
    let [all, ada, acme] = ["", "?key=ada", "?keys=acme.*"].map(|query| {
        let made = ask_as(
            &home,
            "operate",
            "POST",
            &format!("/api/events/t/ticket{query}"),
            "",
        );
        made.json()["ticket"].as_str().unwrap().to_owned()
    });
    for (ticket, target, refusal) in [
        (&all, "t?start=true&heartbeat=true", None),
        (&all, "t?key=bob", None),
        (&all, "u?", Some(401)),
        (&all, "t?group=g", Some(403)),
        (&all, "t?%67roup=g", Some(403)),
        (&ada, "t?key=ada", None),
        (&ada, "t?", Some(401)),
        (&ada, "t?key=bob", Some(401)),
        (&ada, "t?keys=ada", Some(401)),
        (&ada, "t?key=ada&keys=*", Some(401)),
        (&ada, "t?key=ada&key=bob", Some(422)),
        (&acme, "t?keys=acme.*", None),
        (&acme, "t?keys=*.*", Some(401)),
    ] {
        let target = format!("{target}&ticket={ticket}");
        for headers in [&[ORIGIN][..], &[]] {
            let socket = upgrade(home.port, &format!("/live/records/{target}"), headers).0;
            let stream =
                send_request(home.port, "HEAD", &format!("/api/events/{target}"), headers, "").status;
            assert_eq!(
                (socket, stream),
                (refusal.unwrap_or(101), refusal.unwrap_or(200)),
                "{target}"
            );
        }
    }
    for path in ["/live/topic/t", "/ws/t", "/live/cluster"] {
        assert_eq!(
            upgrade(home.port, &format!("{path}?ticket={all}"), &[ORIGIN]).0,
            401,
            "{path}"
        );
    }
    send_request(
        home.port,
        "POST",
        &format!("/api/events/t/ticket?ticket={all}"),
        &[ORIGIN],
        "",
    )
    .error_detail(401);

    let (_, mut socket) = upgrade(
        home.port,
        &format!("/live/records/t?start=true&key=ada&ticket={ada}"),
        &[ORIGIN],
    );
    socket.json_where(|frame| frame["event"] == "connected");
    socket.send(r#"{"ack":1}"#);
    for key in ["bob", "ada"] {
        call(&home, &format!("POST t/records?key={key}"), key, 200);
    }
    assert_eq!(socket.json()["payload"]["text"], "ada");
}

#[test]
fn a_limit_that_a_ticket_cannot_have_is_refused() {
    let home = TestGateway::new(1);
    for (target, body) in [
        ("t/ticket?from=5", ""),
        ("t/ticket?key=", ""),
        ("t/ticket?key=a&keys=b", ""),
        ("t.*/ticket?key=a", ""),
        ("t/ticket", r#"{"key":"a"}"#),
    ] {
        home.post(&format!("/api/events/{target}"), body)
            .error_detail(422);
    }
}
