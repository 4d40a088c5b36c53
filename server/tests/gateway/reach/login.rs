//! Tests login links, the login page, the cookie and the path prefix.

use wiber_testkit::{TIMEOUT, wait_for};

use super::{ask_as, bearer, start_public_gateway, token};
use crate::{home::TestGateway, http::send_request};

#[test]
fn a_link_from_another_site_is_exchanged_for_a_cookie() {
    let home = start_public_gateway("https://wiber.example/w");
    let token = token(&home, "look");
    let click = [
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-mode", "navigate"),
        ("sec-fetch-dest", "document"),
    ];
    let answer = send_request(
        home.port,
        "GET",
        &format!("/w/timeline?token={token}&at=5"),
        &click,
        "",
    );
    assert_eq!(
        (answer.status, answer.header("location")),
        (303, Some("/w/timeline?at=5"))
    );
    let (session, attributes) = answer.header("set-cookie").unwrap().split_once("; ").unwrap();
    assert_eq!(
        attributes,
        "Max-Age=2592000; Path=/w; HttpOnly; SameSite=Lax; Secure"
    );
    assert!(!session.contains(&token));
    let cookies = format!("other=\u{fc}; wiber-443=of-another-gateway; {session}");
    let lines = [("cookie", &*cookies), ("authorization", "Basic b2Y6cHJveHk=")];
    let page = send_request(home.port, "GET", "/w/timeline", &lines, "");
    assert!(page.text().contains("Your role is look") && !page.text().contains(&token));
}

#[test]
fn each_port_of_a_host_has_its_own_cookie() {
    let home = TestGateway::new(1);
    let link = format!("/?token={}", token(&home, "look"));
    for port in [9000, 9001] {
        let answer = send_request(
            home.port,
            "GET",
            &link,
            &[("host", &format!("myhost:{port}"))],
            "",
        );
        let cookie = answer.header("set-cookie").unwrap();
        assert!(
            cookie.starts_with(&format!("wiber-{port}=")) && !cookie.contains("Secure"),
            "{cookie}"
        );
    }
}

#[test]
fn the_login_form_takes_a_token_or_a_link_and_never_leads_to_another_site() {
    let home = start_public_gateway("http://wiber.example");
    let page = send_request(
        home.port,
        "GET",
        "/time?token=wrong",
        &[("accept", "text/html")],
        "",
    );
    assert_eq!((page.status, page.header("set-cookie")), (401, None));
    assert!(page.text().contains("not valid") && page.text().contains(r#"value="/time""#));
    assert!(
        home.get("/api/cluster")
            .header("www-authenticate")
            .unwrap()
            .starts_with("Bearer")
    );
    assert_eq!(home.post("/login", "token=").status, 401);
    let token = token(&home, "look");
    for (next, location) in [
        ("/time", "/time"),
        ("//evil.example", "/"),
        ("/%5Cevil.example", "/"),
        ("/%09/evil.example", "/"),
        ("http://evil.example", "/"),
        ("/%0D%0Aheader:1", "/"),
    ] {
        for before in ["+", "http://wiber.example/%3Ftoken%3D"] {
            let answer = home.post("/login", &format!("token={before}{token}&next={next}"));
            assert_eq!(answer.header("location"), Some(location), "{next}");
        }
    }
}

#[test]
fn every_address_has_the_prefix_whether_or_not_the_proxy_removes_it() {
    let home = start_public_gateway("http://wiber.example/a/b");
    for prefix in ["/a/b", ""] {
        for path in ["/", "/timeline", "/time", "/terminals", "/dm/t", "/login"] {
            let page = ask_as(&home, "operate", "GET", &format!("{prefix}{path}"), "");
            assert_eq!(page.status, 200, "{prefix}{path}");
            assert!(page.text().contains(r#"href="/a/b/""#));
            for start in ["=\"/", "(\"/", "('/"] {
                for rest in page.text().replace(r#"value="/""#, "").split(start).skip(1) {
                    assert!(rest.starts_with("a/b"), "{path}: /{rest:.60}");
                }
            }
        }
        let path = format!("{prefix}/api/fn/stop_cluster");
        assert_eq!(ask_as(&home, "look", "POST", &path, "").json()["status"], 403);
        let form = [
            ("authorization", &*bearer(&home, "operate")),
            ("accept", "text/html"),
        ];
        assert_eq!(
            send_request(home.port, "POST", &path, &form, "").header("location"),
            Some("/a/b/")
        );
    }
}

#[test]
fn a_session_outlives_a_restart_and_ends_alone() {
    let mut home = start_public_gateway("http://wiber.example");
    let session = |answer: crate::http::Answer| {
        answer
            .header("set-cookie")
            .unwrap()
            .split(';')
            .next()
            .unwrap()
            .to_owned()
    };
    let first = session(home.get(&format!("/?token={}", token(&home, "look"))));
    let second = session(home.get(&format!("/?token={}", token(&home, "look"))));
    let statuses = |home: &TestGateway| {
        [&first, &second]
            .map(|cookie| send_request(home.port, "GET", "/api/cluster", &[("cookie", cookie)], "").status)
    };
    assert_eq!(statuses(&home), [200, 200]);
    assert_eq!(
        send_request(home.port, "POST", "/logout", &[("cookie", &first)], "").status,
        303
    );
    assert_eq!(statuses(&home), [401, 200]);
    home.end_gateway(rustix::process::Signal::TERM);
    home.start_gateway_with(&["--public-url", "http://wiber.example"]);
    assert_eq!(statuses(&home), [401, 200]);
    std::fs::remove_dir_all(home.path("data/gateway.sessions")).unwrap();
    wait_for("all sessions have ended", TIMEOUT, || {
        (statuses(&home) == [401, 401]).then_some(())
    });
}
