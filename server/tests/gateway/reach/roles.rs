//! Tests the roles against the manual's table "Every route".

use wiber_testkit::{TIMEOUT, wait_for};

use super::{ask_as, bearer, start_public_gateway, token};
use crate::{
    home::{TestGateway, real_node},
    http::send_request,
    socket::upgrade,
};

const DOCUMENT: &str = include_str!("../../../../docs/reference/rights.md");
const ROLE_COLUMNS: [Option<&str>; 4] = [None, Some("look"), Some("publish"), Some("operate")];
/// Valid arguments for every server function.
const ARGUMENTS: &str = r#"{"convo":"t","message":"m","count":1,"node":"n1","id":"n1","action":"stop"}"#;

/// Returns each request in the table as `(method, path, allowed)`. `allowed` has one entry per column: no token,
/// `look`, `publish` and `operate`.
pub(super) fn table() -> Vec<(&'static str, String, Vec<bool>)> {
    let mut lines = DOCUMENT.lines().skip_while(|line| !line.starts_with("| what |"));
    assert!(
        lines
            .next()
            .unwrap()
            .ends_with("| no token | look | publish | operate |")
    );
    let mut requests = Vec::new();
    for row in lines.skip(1).take_while(|line| !line.is_empty()) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        for request in cells[2].split(", ") {
            let (method, path) = request.trim_matches('`').split_once(' ').unwrap();
            let path = fill_path_variables(path);
            requests.push((
                method,
                path,
                cells[3..7].iter().map(|cell| *cell == "yes").collect(),
            ));
        }
    }
    requests
}

/// Replaces the variables of a path with values.
fn fill_path_variables(path: &str) -> String {
    path.replace("{id}", "n1")
        .replace("{action}", "stop")
        .replace(['{', '}'], "")
}

fn status_of(home: &TestGateway, method: &str, path: &str, lines: &[(&str, &str)]) -> u16 {
    match method {
        "WS" => upgrade(home.port, path, lines).0,
        // Use HEAD, because the body of an event stream never ends.
        "GET" if path.starts_with("/api/events/") => send_request(home.port, "HEAD", path, lines, "").status,
        "POST" => send_request(home.port, method, path, lines, ARGUMENTS).status,
        _ => send_request(home.port, method, path, lines, "").status,
    }
}

#[test]
fn every_cell_of_the_table_is_true_for_bearer_and_cookie() {
    let home = start_public_gateway("http://wiber.example");
    for (method, path, cells) in table() {
        for (role, is_allowed) in ROLE_COLUMNS.into_iter().zip(cells) {
            let token = role.map_or("0".repeat(32), |role| token(&home, role));
            let (bearer, cookie) = (format!("Bearer {token}"), format!("wiber-80={token}"));
            let mut ways = vec![vec![("authorization", &*bearer)], vec![("cookie", &*cookie)]];
            ways.extend(role.is_none().then(Vec::new));
            for lines in ways {
                // Most of these requests are made while no node runs, so even a permitted request can get an error
                // status.
                let expected: &[u16] = match (is_allowed, role) {
                    (true, _) if method == "WS" => &[101],
                    (true, _) => &[200, 400, 422, 503],
                    (false, None) => &[401],
                    (false, Some(_)) => &[403],
                };
                let status = status_of(&home, method, &path, &lines);
                assert!(
                    expected.contains(&status),
                    "{method} {path} as {role:?} with {lines:?}: {status}"
                );
            }
        }
    }
}

#[test]
fn the_openapi_document_has_the_prefix_and_the_roles_of_the_table() {
    let home = start_public_gateway("https://wiber.example/wiber");
    assert_eq!(home.get("/wiber/api/openapi.json").json()["code"], "unauthorized");
    let document = ask_as(&home, "look", "GET", "/wiber/api/openapi.json", "").json();
    assert_eq!(document["servers"][0]["url"], "/wiber");
    assert_eq!(
        document["components"]["securitySchemes"]["cookie"]["name"],
        "wiber-443"
    );
    let table = table();
    for (path, methods) in document["paths"].as_object().unwrap() {
        let path = fill_path_variables(&path.replace("{convo}", "topic").replace("{pattern}", "topic"));
        for (method, operation) in methods.as_object().unwrap() {
            let Some(role) = operation["security"][0]["bearer"][0].as_str() else {
                assert!(path == "/login" || path == "/logout", "{path}");
                continue;
            };
            let row = table.iter().find(|row| {
                row.0.replace("WS", "GET") == method.to_uppercase()
                    && row.1.trim_end_matches("?person=name") == path
            });
            let (.., cells) = row.unwrap_or_else(|| panic!("the table lacks {method} {path}"));
            assert_eq!(
                ROLE_COLUMNS[cells.iter().position(|yes| *yes).unwrap()],
                Some(role),
                "{path}"
            );
        }
    }
}

#[test]
fn the_table_names_every_server_function() {
    let table = table();
    let endpoints: Vec<_> = include_str!("../../../../app/src/api.rs")
        .split("endpoint = \"")
        .skip(1)
        .collect();
    assert!(!endpoints.is_empty());
    for rest in endpoints {
        let path = format!("/api/fn/{}", rest.split('"').next().unwrap());
        assert!(table.iter().any(|(_, known, _)| *known == path), "{path}");
    }
}

#[test]
fn no_change_is_made_by_get_or_by_a_foreign_page_with_the_cookie() {
    let home = start_public_gateway("http://wiber.example");
    let cookie = format!("wiber-80={}", token(&home, "operate"));
    let table = table();
    for (method, path, _) in table.iter().filter(|(method, ..)| *method != "GET") {
        let foreign = [("cookie", &*cookie), ("origin", "http://wiber.example:81")];
        assert_eq!(status_of(&home, method, path, &foreign), 403, "{method} {path}");
        let is_readable = table
            .iter()
            .any(|(method, other, _)| matches!(*method, "GET" | "WS") && other == path);
        if !is_readable {
            assert_eq!(
                status_of(&home, "GET", path, &[("cookie", &cookie)]),
                405,
                "{path}"
            );
        }
    }
}

#[test]
fn the_role_look_gets_no_message_text_and_others_get_it_escaped() {
    let home = start_public_gateway("http://wiber.example");
    home.use_real_nodes();
    ask_as(&home, "operate", "POST", "/cluster/start", "");
    let message = r#"{"message":"</script><img src=x>swordfish","message_id":"m"}"#;
    wait_for("the message is stored", TIMEOUT, || {
        (ask_as(&home, "publish", "POST", "/dm/topic", message).status == 200).then_some(())
    });
    for path in ["/?convo=topic", "/dm/topic"] {
        let page = ask_as(&home, "publish", "GET", path, "");
        assert!(page.text().contains("&lt;img src=x&gt;swordfish") && !page.text().contains("<img"));
        let page = ask_as(&home, "look", "GET", path, "");
        assert!(page.text().contains("Messages are hidden") && !page.text().contains("swordfish"));
    }
}

/// Regression test: a consumer could change its group's settings by joining, without the required role `operate`.
#[test]
fn the_role_publish_gives_settings_only_to_a_new_group() {
    let home = real_node("");
    for (role, asked, expected) in [("publish", 3, 3), ("publish", 4, 3), ("operate", 4, 4)] {
        let path = format!("/live/records/t?group=g&max_deliveries={asked}&ack_timeout={asked}000");
        let (_, mut socket) = upgrade(home.port, &path, &[("authorization", &bearer(&home, role))]);
        assert_eq!(socket.json()["event"], "connected");
        let group = home.get("/api/groups").json()["groups"][0].take();
        assert!(
            group["max_deliveries"] == expected && group["ack_timeout_ms"] == expected * 1_000,
            "{role}: {group}"
        );
    }
}

#[test]
fn text_in_an_address_never_becomes_markup() {
    let home = TestGateway::new(1);
    let text = "%22%3E%3C%2Ftitle%3E%3C%2Fscript%3E%3Cimg%3E";
    for path in [
        "/dm/",
        "/dm/t?convo=",
        "/?convo=",
        "/?as=",
        "/timeline?event=",
        "/terminals?node=",
        "/",
    ] {
        let page = send_request(
            home.port,
            "GET",
            &format!("{path}{text}"),
            &[("accept", "text/html")],
            "",
        );
        assert!(
            page.text().contains("<main") && !page.text().contains("<img"),
            "{path}: {}",
            page.text()
        );
    }
    let login = home.post("/login", &format!("next=/{text}"));
    assert!(login.text().contains("&lt;img") && !login.text().contains("<img"));
}
