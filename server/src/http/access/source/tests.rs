use super::*;

fn check_source(
    public_url: Option<&Url>,
    peer: &str,
    method: &Method,
    lines: &[(&'static str, &'static str)],
) -> Result<RequestOrigin, Denied> {
    let mut headers = HeaderMap::new();
    for (name, value) in lines {
        headers.append(*name, value.parse().unwrap());
    }
    RequestSource {
        peer: peer.parse().unwrap(),
        method,
        target_host: None,
        headers: &headers,
        own_port: 8080,
        own_scheme: "http",
        allowed_origins: &[],
        public_url,
    }
    .check()
}

fn check_local_source(
    method: &Method,
    lines: &[(&'static str, &'static str)],
) -> Result<RequestOrigin, Denied> {
    check_source(None, "127.0.0.1", method, lines)
}

#[test]
fn another_machine_is_remote_whatever_headers_it_sends() {
    for peer in ["192.168.1.7", "::ffff:10.0.0.1", "2001:db8::1"] {
        assert_eq!(
            check_source(None, peer, &Method::GET, &[("host", "localhost:8080")]),
            Ok(RequestOrigin::Remote)
        );
    }
    for peer in ["127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1"] {
        assert_eq!(
            check_source(None, peer, &Method::GET, &[("host", "localhost:8080")]),
            Ok(RequestOrigin::Local),
            "{peer}"
        );
    }
}

#[test]
fn scripts_are_accepted_under_every_own_name() {
    for host in [
        "localhost",
        "LOCALHOST:8080",
        "127.0.0.1:8080",
        "0.0.0.0:8080",
        "[::1]:8080",
        "127.0.0.1:9999",
    ] {
        assert_eq!(
            check_local_source(&Method::POST, &[("host", host)]),
            Ok(RequestOrigin::Local),
            "{host}"
        );
    }
}

#[test]
fn a_foreign_host_is_not_local_even_for_reads() {
    for host in [
        "evil.example",
        "evil.example:8080",
        "localhost.evil.example",
        "localhost.",
        "127.0.0.1.evil.example",
        "localhost:80x",
        "localhost:8080:1",
        "localhost@evil.example",
        "127.0.0.1:99999",
        "[::1]evil",
        "",
    ] {
        assert_ne!(
            check_local_source(&Method::GET, &[("host", host)]),
            Ok(RequestOrigin::Local),
            "{host}"
        );
    }
    assert!(check_local_source(&Method::GET, &[]).is_err(), "no host");
    assert!(
        check_local_source(&Method::GET, &[("host", "localhost"), ("host", "evil.example")]).is_err(),
        "two hosts"
    );
}

#[test]
fn only_the_own_page_may_change_anything_or_open_a_socket() {
    let own = [
        "http://localhost:8080",
        "http://127.0.0.1:8080",
        "http://0.0.0.0:8080",
        "http://[::1]:8080",
    ];
    let foreign = [
        "null",
        "http://evil.example",
        "https://localhost:8080",
        "http://localhost",
        "http://localhost:3000",
        "http://localhost:8080.evil.example",
        "http://evil.example:8080",
        "http://localhost:8080/",
        "",
    ];
    let upgrade = ("upgrade", "websocket");
    let host = ("host", "localhost:8080");
    for origin in own {
        assert_eq!(
            check_local_source(&Method::POST, &[host, ("origin", origin)]),
            Ok(RequestOrigin::Local),
            "{origin}"
        );
        assert_eq!(
            check_local_source(&Method::GET, &[host, upgrade, ("origin", origin)]),
            Ok(RequestOrigin::Local),
            "{origin}"
        );
    }
    for origin in foreign {
        for method in [Method::POST, Method::PUT, Method::DELETE, Method::PATCH] {
            assert!(
                check_local_source(&method, &[host, ("origin", origin)]).is_err(),
                "{origin}"
            );
        }
        assert!(
            check_local_source(&Method::GET, &[host, upgrade, ("origin", origin)]).is_err(),
            "{origin}"
        );
        assert_eq!(
            check_local_source(&Method::GET, &[host, ("origin", origin)]),
            Ok(RequestOrigin::Local),
            "reading: {origin}"
        );
    }
    assert_eq!(
        check_local_source(&Method::GET, &[host, upgrade]),
        Ok(RequestOrigin::Local),
        "a script's socket"
    );
    let twice = [
        host,
        ("origin", "http://localhost:8080"),
        ("origin", "http://evil.example"),
    ];
    assert!(check_local_source(&Method::POST, &twice).is_err());
}

#[test]
fn other_sites_may_link_to_the_page_and_nothing_else() {
    let host = ("host", "localhost:8080");
    for site in ["cross-site", "same-site"] {
        let site = ("sec-fetch-site", site);
        assert!(check_local_source(&Method::POST, &[host, site]).is_err());
        assert!(
            check_local_source(&Method::GET, &[host, site]).is_err(),
            "an image, a script"
        );
        let link = [
            host,
            site,
            ("sec-fetch-mode", "navigate"),
            ("sec-fetch-dest", "document"),
        ];
        assert_eq!(check_local_source(&Method::GET, &link), Ok(RequestOrigin::Local));
        assert!(check_local_source(&Method::POST, &link).is_err(), "a form");
        let frame = [
            host,
            site,
            ("sec-fetch-mode", "navigate"),
            ("sec-fetch-dest", "iframe"),
        ];
        assert!(check_local_source(&Method::GET, &frame).is_err());
    }
    for site in ["same-origin", "none"] {
        assert_eq!(
            check_local_source(&Method::POST, &[host, ("sec-fetch-site", site)]),
            Ok(RequestOrigin::Local)
        );
    }
}

#[test]
fn the_origin_of_a_forwarded_port_is_compared_with_the_host() {
    let post = |origin| check_local_source(&Method::POST, &[("host", "localhost:9000"), ("origin", origin)]);
    assert_eq!(post("http://localhost:9000"), Ok(RequestOrigin::Local));
    assert!(
        post("http://localhost:8080").is_err(),
        "another program on the user's machine"
    );
}

#[test]
fn a_request_that_a_proxy_has_marked_is_remote() {
    for name in PROXY_HEADERS {
        assert_eq!(
            check_local_source(&Method::GET, &[("host", "localhost"), (name, "127.0.0.1")]),
            Ok(RequestOrigin::Remote)
        );
    }
}

#[test]
fn a_public_url_decides_hosts_and_origins_and_makes_everybody_remote() {
    let url = "https://wiber.example/path/".parse().unwrap();
    let post = |host, origin| {
        check_source(
            Some(&url),
            "127.0.0.1",
            &Method::POST,
            &[("host", host), ("origin", origin)],
        )
    };
    for host in [
        "wiber.example",
        "WIBER.example:443",
        "127.0.0.1:8080",
        "10.0.0.1:8080",
    ] {
        assert_eq!(post(host, "https://wiber.example"), Ok(RequestOrigin::Remote));
        for origin in [
            "http://wiber.example",
            "https://wiber.example:444",
            "https://a.wiber.example",
            "null",
        ] {
            assert!(post(host, origin).is_err(), "{host} {origin}");
        }
    }
    assert_eq!(
        post("localhost:9000", "http://localhost:9000"),
        Ok(RequestOrigin::Remote)
    );
    assert!(post("evil.example:8080", "http://evil.example:8080").is_err());
}
