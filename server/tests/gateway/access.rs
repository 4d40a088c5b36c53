//! Tests the gateway's access control: requests from other sites must be rejected on every path.

use std::{
    io::Write as _,
    net::{Shutdown, TcpStream},
    time::Duration,
};

use crate::{
    home::TestGateway,
    http::{Answer, connect, is_closed_within, read_answer, send_request},
    socket::upgrade,
};

const MUTATING_REQUESTS: [(&str, &str); 11] = [
    ("/cluster/start", ""),
    ("/cluster/node/n1/kill", ""),
    ("/cluster/node/n1/restart", ""),
    ("/dm/dm:a:b", r#"{"message":"hi"}"#),
    ("/api/nodes/n1/stop", ""),
    ("/api/fn/start_cluster", "{}"),
    ("/api/fn/publish", r#"{"convo":"dm:a:b","message":"hi"}"#),
    ("/api/topics/orders/records", "hi"),
    ("/api/topics/orders/request", "hi"),
    ("/api/groups/orders/billing/seek", r#"{"next_offset":1}"#),
    ("/api/groups/orders/billing/ack", r#"{"offset":1}"#),
];
const SOCKET_PATHS: [&str; 6] = [
    "/ws/dm:a:b",
    "/ws/node/n1/logs",
    "/live/cluster",
    "/live/topic/dm:a:b",
    "/live/records/orders.*?start=true",
    "/live/records/orders?group=billing",
];

/// The path of a consumer group. The tests send DELETE requests to it.
const GROUP: &str = "/api/groups/orders/billing";

#[test]
fn a_foreign_page_cannot_change_anything_or_open_a_socket() {
    let home = TestGateway::new(1);
    let port = home.port.to_string();
    let foreign = [
        "http://evil.example",
        "null",
        "http://localhost:1",
        &format!("https://localhost:{port}"),
    ];
    for origin in foreign {
        for (path, body) in MUTATING_REQUESTS {
            let why = send_request(home.port, "POST", path, &[("origin", origin)], body).error_detail(403);
            assert!(why.contains(origin), "{why}");
        }
        send_request(home.port, "DELETE", GROUP, &[("origin", origin)], "").error_detail(403);
        let read = send_request(home.port, "GET", "/api/cluster", &[("origin", origin)], "");
        assert_eq!(read.status, 200);
        let allowed = read.header("access-control-allow-origin");
        assert_eq!(
            allowed, None,
            "without this header, no browser shows the answer to {origin}"
        );
        for path in SOCKET_PATHS {
            assert_eq!(
                upgrade(home.port, path, &[("origin", origin)]).0,
                403,
                "{path} {origin}"
            );
        }
    }
    for (path, body) in MUTATING_REQUESTS {
        let lines = [("sec-fetch-site", "cross-site"), ("content-type", "text/plain")];
        send_request(home.port, "POST", path, &lines, body).error_detail(403);
    }
    for path in ["/api/topics", "/api/groups", "/api/topics/orders/records"] {
        send_request(home.port, "GET", path, &[("sec-fetch-site", "cross-site")], "").error_detail(403);
    }
    assert_eq!(home.process("n1")["state"], "stopped", "nothing was started");
}

#[test]
fn the_own_page_and_scripts_are_accepted() {
    let home = TestGateway::new(1);
    for name in ["localhost", "127.0.0.1", "0.0.0.0"] {
        let own = format!("{name}:{}", home.port);
        let origin = format!("http://{own}");
        for lines in [
            vec![("host", own.as_str())],
            vec![("host", &own), ("origin", &origin)],
            vec![("host", name)],
        ] {
            let answer = send_request(home.port, "POST", "/cluster/node/n1/kill", &lines, "");
            assert_eq!(answer.error_detail(400), "n1 is not running.");
            let ended = send_request(home.port, "DELETE", GROUP, &lines, "");
            assert_eq!(ended.error_detail(503), "No node of the cluster is running.");
            for path in SOCKET_PATHS {
                assert_eq!(upgrade(home.port, path, &lines).0, 101, "{path} {lines:?}");
            }
        }
    }
}

#[test]
fn a_foreign_host_name_that_resolves_to_the_gateway_is_rejected() {
    let home = TestGateway::new(1);
    let rebound = [("host", "evil.example"), ("origin", "http://evil.example")];
    for path in [
        "/",
        "/cluster/nodes",
        "/api/cluster",
        "/api/topics",
        "/pkg/wiber.js",
    ] {
        send_request(home.port, "GET", path, &rebound, "").error_detail(403);
    }
    for path in SOCKET_PATHS {
        assert_eq!(upgrade(home.port, path, &rebound).0, 403, "{path}");
    }
    for (method, path) in [("POST", "/cluster/start"), ("DELETE", GROUP)] {
        send_request(home.port, method, path, &[("host", "evil.example")], "").error_detail(403);
    }
}

#[test]
fn every_answer_has_the_security_headers() {
    let home = TestGateway::new(1);
    let is_guarded = |answer: &Answer| {
        assert_eq!(answer.header("x-content-type-options"), Some("nosniff"));
        assert_eq!(answer.header("cross-origin-resource-policy"), Some("same-origin"));
        assert!(answer.header("access-control-allow-origin").is_none());
        let policy = answer.header("content-security-policy").unwrap().to_owned();
        assert!(
            policy.contains("default-src 'none'") && policy.contains("frame-ancestors 'none'"),
            "{policy}"
        );
        policy
    };
    let page = home.get("/");
    let policy = is_guarded(&page);
    let nonce = policy
        .split("'nonce-")
        .nth(1)
        .and_then(|rest| rest.split('\'').next())
        .unwrap();
    let scripts: Vec<_> = page.text().split("<script").skip(1).collect();
    assert!(!scripts.is_empty());
    for script in scripts {
        let tag = script.split('>').next().unwrap();
        assert!(
            tag.contains(&format!("nonce=\"{nonce}\"")),
            "the policy would block <script{tag}>"
        );
    }
    let again = is_guarded(&home.get("/"));
    assert_ne!(policy, again, "every answer has its own nonce");
    for answer in [
        home.get("/cluster/nodes"),
        home.get("/nowhere"),
        home.post("/dm/x", "rubbish"),
    ] {
        is_guarded(&answer);
    }
    is_guarded(&send_request(
        home.port,
        "GET",
        "/",
        &[("host", "evil.example")],
        "",
    ));
}

/// Waits for the answer to an incomplete request. Then shuts down the sending side, so that the gateway closes the
/// connection at once.
fn early_answer(stream: &mut TcpStream) -> Answer {
    stream.peek(&mut [0]).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    read_answer(stream, "a request with a large body")
}

#[test]
fn the_size_of_a_body_is_limited() {
    let home = TestGateway::new(1);
    for path in ["/dm/dm:a:b", "/api/fn/publish", "/api/topics/t/records"] {
        let head = format!("POST {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n");
        let mut announced = connect(home.port);
        announced
            .write_all(format!("{head}content-length: 5000000\r\n\r\n").as_bytes())
            .unwrap();
        assert_eq!(
            early_answer(&mut announced).error_detail(413),
            "The request body is larger than 4194304 bytes."
        );

        let mut in_chunks = connect(home.port);
        let chunk = format!("100000\r\n{}\r\n", "x".repeat(1 << 20));
        in_chunks
            .write_all(format!("{head}transfer-encoding: chunked\r\n\r\n").as_bytes())
            .unwrap();
        for _ in 0..4 {
            in_chunks.write_all(chunk.as_bytes()).unwrap();
        }
        // This chunk makes the body one byte larger than the limit.
        in_chunks.write_all(b"1\r\nx\r\n").unwrap();
        assert_eq!(early_answer(&mut in_chunks).status, 413, "{path}");
    }
}

#[test]
fn a_request_head_that_never_ends_is_rejected() {
    let home = TestGateway::new(1);
    let mut endless = connect(home.port);
    endless
        .write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n")
        .unwrap();
    let mut large = connect(home.port);
    large.write_all(b"GET / HTTP/1.1\r\nx: ").unwrap();
    let sent = large.write_all(&vec![b'x'; 1 << 20]);
    assert!(sent.is_err() || is_closed_within(&mut large, Duration::from_secs(5)));
    assert!(
        is_closed_within(&mut endless, Duration::from_secs(25)),
        "an incomplete head is closed after a timeout (slowloris)"
    );
}
