//! What the dashboard looks up about people and reports. `end2end/tests/people.spec.ts` has the plain cases.

use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use super::rig::Rig;

fn get(rig: &Rig, path: &str) -> Value {
    rig.backend_request("GET", path, "")
}

fn post(rig: &Rig, path: &str, body: &Value) -> Value {
    rig.backend_request("POST", path, &body.to_string())
}

fn say(rig: &Rig, from: &str, to: &str, text: &str) -> Value {
    let message = json!({"from": from, "to": to, "text": text});
    post(rig, "/api/conversations/messages", &message)["offset"].take()
}

fn column<'a>(rows: &'a Value, key: &str) -> Vec<&'a Value> {
    rows.as_array().unwrap().iter().map(|row| &row[key]).collect()
}

#[test]
fn a_search_lists_the_whole_name_first_and_follows_sockets_and_erasures() {
    let rig = Rig::new(&[]);
    for number in 0..60 {
        say(&rig, &format!("a max {number}"), "max", "hi");
    }
    let found = get(&rig, "/api/people?find=MAX");
    assert_eq!(found["people"][0], json!({"name": "max", "sockets": 0}));
    assert_eq!(found["has_more_people"], true);

    let only_online = rig.user("Zoë", &json!({}));
    let is_listed =
        || get(&rig, "/api/people?find=zo%C3%8B")["people"] == json!([{"name": "Zoë", "sockets": 1}]);
    wait_for("the user is found", TIMEOUT, || is_listed().then_some(()));
    drop(only_online);
    wait_for("the user has gone", TIMEOUT, || (!is_listed()).then_some(()));

    let first = get(&rig, "/api/people/person?name=max");
    assert_eq!(first["facts"]["conversations"], 60);
    assert!(first["next_after"].is_string(), "{first}");
    post(&rig, "/api/users/erase", &json!({"user": "max"}));
    assert_eq!(get(&rig, "/api/people?find=max")["people"], json!([]));
}

#[test]
fn reports_come_in_pages_and_keep_what_was_edited_or_erased() {
    let rig = Rig::new(&["--app-reports", "complaints"]);
    let report = |channel: &str, offset: &Value, user: &str| {
        let body = json!({"queue": "complaints", "channel": channel, "offset": offset, "user": user, "reason": "rude"});
        post(&rig, "/api/chat/report", &body);
    };
    for _ in 0..11 {
        report(
            "dm:bob:maxine",
            &say(&rig, "maxine", "bob", &"spam ".repeat(500)),
            "bob",
        );
    }
    let offset = say(&rig, "max", "ada", "a threat");
    report("dm:ada:max", &offset, "ada");
    let edit = json!({"channel": "dm:ada:max", "offset": offset, "user": "max", "data": "a greeting"});
    post(&rig, "/api/chat/edit", &edit);

    let first = get(&rig, "/api/reports");
    let second = get(
        &rig,
        &format!("/api/reports?next={}", first["next"].as_str().unwrap()),
    );
    let counts = [&first, &second].map(|page| column(&page["reports"], "id").len());
    assert_eq!((counts, &second["next"]), ([10, 2], &Value::Null));

    let of_max = || get(&rig, "/api/reports?person=max")["reports"].take();
    let edited = of_max();
    assert_eq!(column(&edited, "reporter"), ["ada"]);
    assert_eq!(column(&edited[0]["versions"], "text"), ["a threat"]);
    assert_eq!(column(&edited[0]["context"], "text"), ["a greeting"]);

    for number in 0..5 {
        let edit =
            json!({"channel": "dm:ada:max", "offset": offset, "user": "max", "data": number.to_string()});
        post(&rig, "/api/chat/edit", &edit);
    }
    report("dm:ada:max", &offset, "ada");
    let reports = of_max();
    let mut older_edits = column(&reports, "older_edits");
    older_edits.sort_by_key(|count| count.as_u64());
    assert_eq!(older_edits, [0, 2]);

    // The next message gets the reported one's offset.
    post(&rig, "/api/users/erase", &json!({"user": "max"}));
    say(&rig, "ada", "max", "innocent");
    let erased = of_max();
    assert_eq!(erased[0]["versions"][0]["text"], "a threat");
    assert_eq!(erased[0]["is_stored"], false);
}
