//! Tests that answers do not leak message contents. The tests put a marker string into every part of some messages, and
//! into the errors of their jobs. The marker must never reach the role `look`. If the gateway's user is only allowed to
//! monitor these topics, the marker must not reach any role.

use std::{collections::BTreeSet, path::Path, process::Command};

use rustix::process::Signal;
use serde_json::json;
use wiber_api::recording::Recording;
use wiber_testkit::{TIMEOUT, wait_for};

use super::{ask_as, bearer, output_of, roles::table};
use crate::{
    home::TestGateway,
    http::Answer,
    recording::frames,
    socket::upgrade,
    steps::JobAttempt,
    topics::{batch, call},
};

const MARKER: &str = "swordfish";
const REPORT: &str = "/api/topics/topic/groups?group=group";
/// The topics that contain the marker.
const TOPICS: [&str; 3] = ["topic", "dead.topic.group", "stream"];

/// Stores the marker text in the [`TOPICS`], and returns the receipt of a pending job. Leaves the consumer group
/// `group` with a dead letter and two blocked keys: one blocked by a dead letter, one by a pending job.
fn plant_marker(home: &TestGateway) -> String {
    plant_sleeper(home);
    plant_job(home);
    call(home, "PUT /api/rooms/room/participants/ada", "", 200);
    let settings = r#"{"start":true,"order":"key","on_exhausted":"hold","ack_timeout_ms":600000}"#;
    call(home, "PUT /api/groups/topic/group", settings, 200);
    let filter = json!({"keys": MARKER, "lanes": 1}).to_string();
    call(home, "PUT /api/queues/name", &filter, 200);
    call(home, "PUT /api/groups/topic/filtered", &filter, 200);
    call(
        home,
        &format!("PUT /api/groups/topic/filtered/lanes/{MARKER}"),
        r#"{"weight":2}"#,
        200,
    );
    let matching =
        json!({"action": "count", "state": "waiting", "lane": MARKER, "find": MARKER, "kind": MARKER});
    call(
        home,
        "POST /api/groups/topic/filtered/matching",
        &matching.to_string(),
        200,
    );
    let message = |key| {
        let headers = json!({format!("{MARKER}-name"): format!("{MARKER}-value")});
        json!({"topic": "topic", "key": format!("{MARKER}-{key}"), "text": format!("{MARKER}-body"), "headers": headers})
    };
    batch(home, ["parked", "parked", "locked", "locked"].map(message), 200);
    let pull = || {
        call(
            home,
            "POST /api/groups/topic/group/pull",
            r#"{"wait_ms":20000}"#,
            200,
        )["records"][0]["receipt"]
            .take()
    };
    for verb in ["reject", "nack"] {
        let answer = json!({"receipt": pull(), "error": format!("{MARKER}-error")});
        call(
            home,
            &format!("POST /api/groups/topic/group/{verb}"),
            &answer.to_string(),
            200,
        );
    }
    // This pull also makes the group notice a message that must wait because its key is locked.
    let pulled = call(
        home,
        "POST /api/groups/topic/group/pull",
        r#"{"max":9,"wait_ms":20000}"#,
        200,
    );
    let receipt = pulled["records"][0]["receipt"].as_str().unwrap().to_owned();
    call(
        home,
        &format!("POST topic/records?key={MARKER}&delay_ms=600000"),
        MARKER,
        200,
    );
    call(home, "POST topic/purge", &json!({"key": MARKER}).to_string(), 200);
    for (subject, text) in [
        (
            "$JS.API.STREAM.CREATE.stream",
            r#"{"name":"stream","subjects":["events.>"]}"#,
        ),
        (&format!("events.{MARKER}"), MARKER),
        (
            "$JS.API.CONSUMER.CREATE.stream.c",
            &json!({"stream_name": "stream", "config": {"durable_name": "c", "filter_subject": format!("events.{MARKER}")}}).to_string(),
        ),
    ] {
        let request = json!({"subject": subject, "text": text});
        call(home, "POST /api/nats/request", &request.to_string(), 200);
    }
    wait_for("the role publish sees the marker in the report", TIMEOUT, || {
        let report = ask_as(home, "publish", "GET", REPORT, "");
        let has = |part: &str| report.text().contains(&format!("{MARKER}-{part}"));
        ["parked", "locked", "body", "error"]
            .into_iter()
            .all(has)
            .then_some(())
    });
    receipt
}

/// Creates a sleeping job in the queue `queue`, with the marker text in its steps, its progress and a signal.
fn plant_sleeper(home: &TestGateway) {
    call(home, "POST /api/queues/queue/jobs", r#"{"id":"s"}"#, 200);
    let (run, named) = (
        JobAttempt::pull(home, "queue"),
        json!({"name": MARKER, "text": MARKER}),
    );
    call(
        home,
        "POST /api/queues/queue/jobs/s/signal",
        &named.to_string(),
        200,
    );
    run.send("step", named, 200);
    run.send("progress", json!({"fraction": 0.5, "text": MARKER}), 200);
    run.send(
        "join",
        json!({"name": MARKER, "children": [{"queue": "parts", "text": MARKER}]}),
        200,
    );
}

/// Creates a failed job that contains the marker text, in the queue `queue`. Also sends requests with the marker as an
/// id, so that the audit log records it.
fn plant_job(home: &TestGateway) {
    let job = json!({"id": "j", "name": "bill", "key": MARKER, "text": MARKER, "unique": MARKER});
    call(home, "POST /api/queues/queue/jobs", &job.to_string(), 200);
    let pulled = call(
        home,
        "POST /api/groups/queue/workers/pull",
        r#"{"wait_ms":20000}"#,
        200,
    );
    let failure = json!({"receipt": pulled["records"][0]["receipt"], "error": MARKER, "error_kind": MARKER});
    call(
        home,
        "POST /api/groups/queue/workers/nack",
        &failure.to_string(),
        200,
    );
    call(
        home,
        &format!("POST /api/queues/queue/jobs/{MARKER}/retry"),
        "",
        404,
    );
    let named = json!({"id": MARKER}).to_string();
    call(home, "POST /api/queues/queue/job/cancel", &named, 404);
    call(
        home,
        "POST /api/fn/retry_job",
        &json!({"queue": "queue", "id": MARKER}).to_string(),
        404,
    );
}

/// Sends the request with several sets of arguments for each of the [`TOPICS`], and returns all answers. Some answers
/// are refusals, because not every set fits every server function.
fn answers(home: &TestGateway, role: &str, method: &str, path: &str) -> Vec<Answer> {
    let mut requests = BTreeSet::new();
    // Also use the topic `open`. The gateway's user needs read access to a topic to list its jobs.
    for topic in TOPICS.into_iter().chain(["open"]) {
        let path = path
            .replace("/topics/topic", &format!("/topics/{topic}"))
            .replace("/groups/topic/", &format!("/groups/{topic}/"));
        let queue = if topic == "open" { topic } else { "queue" };
        let path = path.replace("/queues/queue/", &format!("/queues/{queue}/"));
        if method == "POST" {
            let arguments = [
                json!({}),
                json!({"id": "n1"}),
                json!({"person": "ada"}),
                json!({"room": "room"}),
                json!({"name": "name"}),
                json!({"queue": queue}),
                json!({"topic": topic}),
                json!({"topic": topic, "group": "group"}),
            ];
            requests.extend(arguments.map(|arguments| (path.clone(), arguments.to_string())));
            continue;
        }
        let query = match path.rsplit('/').next().unwrap() {
            "" => format!("convo={topic}"),
            "message" | "replay" => format!("topic={topic}&offset=1"),
            "groups" => "group=group".to_owned(),
            "job" | "children" => {
                let join = if queue == "open" { 0 } else { 2 };
                format!("serial={}&step={join}", wiber_protocol::job_op::serial_at(1))
            }
            "conversations" => "person=ada".to_owned(),
            "messages" => ["as=ada&with=bob", "as=ada&room=room"][usize::from(topic == "open")].to_owned(),
            "person" => "name=ada".to_owned(),
            "chat" => "topic=room".to_owned(),
            "log" => "index=1".to_owned(),
            _ => String::new(),
        };
        requests.extend([query, String::new()].map(|query| (format!("{path}?{query}"), String::new())));
    }
    let answer = |(path, body): (String, String)| ask_as(home, role, method, &path, &body);
    requests.into_iter().map(answer).collect()
}

/// Sends, as `role`, every request that the table of rights allows for the role `look`. No answer is allowed to
/// contain one of the `secrets`. Each request must succeed at least once, except those for the `refused` paths.
fn search_answers(home: &TestGateway, role: &str, secrets: &[&str], refused: &[&str]) {
    let check = |path: &str, text: &str| {
        let found = secrets.iter().find_map(|secret| text.find(secret));
        assert!(
            found.is_none(),
            "{path} as {role}: {:.200}",
            &text[found.unwrap()..]
        );
    };
    for (method, path, _) in table()
        .iter()
        .filter(|(method, _, cells)| cells[1] && *method != "WS")
    {
        let answers = answers(home, role, method, path);
        assert_eq!(
            answers.iter().any(|answer| answer.status == 200),
            !refused.contains(&path.as_str()),
            "{path}: {}",
            answers[0].text()
        );
        for answer in answers {
            if let Ok(file) = Recording::open(answer.body.clone()) {
                check(path, &format!("{:?} {:?}", file.metadata(), file.moments()));
                frames(&file).for_each(|frame| check(path, &format!("{frame:?}")));
            } else {
                check(path, answer.text());
            }
        }
    }
    // `/live/page` sends a part of the same view as `/live/cluster`.
    for path in ["/live/cluster", "/ws/node/n1/logs?batch=true&tail=10000"] {
        let (_, mut socket) = upgrade(home.port, path, &[("authorization", &bearer(home, role))]);
        check(path, &socket.text());
    }
}

#[test]
fn the_role_look_gets_no_part_of_a_message() {
    let mut home = TestGateway::without_gateway(1);
    home.start_real_nodes(&[]);
    let receipt = plant_marker(&home);
    call(
        &home,
        "POST /dm/dm:ada:bob",
        &json!({"message": MARKER}).to_string(),
        200,
    );
    let in_room = json!({"from": "ada", "room": "room", "text": MARKER});
    call(
        &home,
        "POST /api/conversations/messages",
        &in_room.to_string(),
        200,
    );
    call(
        &home,
        "PUT /api/rooms/room",
        &json!({"data": {"title": MARKER}}).to_string(),
        200,
    );
    let report = json!({"queue": "reports", "channel": "room", "offset": 1, "user": "ada", "reason": MARKER});
    call(&home, "POST /api/chat/report", &report.to_string(), 200);
    search_answers(&home, "look", &[MARKER, &receipt], &[]);
    for path in [
        "groups/queue/workers/jobs?state=retrying",
        "topics/queue/groups?group=workers",
        "queues/parts/jobs",
    ] {
        let answer = ask_as(&home, "look", "GET", &format!("/api/{path}"), "");
        assert!(
            answer.status == 200 && !answer.text().contains(MARKER),
            "{}",
            answer.text()
        );
    }
    let log = home.log();
    assert!(log.contains("/lanes/…") && !log.contains(MARKER), "{log}");
}

#[test]
fn a_gateway_shows_as_much_as_its_user_may_see() {
    let mut home = TestGateway::without_gateway(1);
    let certs = |options: &[&str]| {
        let wiber = Path::new(env!("CARGO_BIN_EXE_wiber-gateway")).with_file_name("wiber");
        output_of(
            Command::new(wiber)
                .args(["certs", "--config"])
                .arg(home.cluster.config())
                .args(options),
        )
    };
    certs(&[]);
    let user =
        certs(&["--user", "watcher"]).replace("subscribe: []", "subscribe: [open, room]\n    monitor: true");
    home.cluster
        .append_config(&format!("tls: {{ dir: certs }}\nusers:\n{user}"));
    // A gateway without a login has all rights at a node that trusts loopback.
    home.use_real_nodes();
    let mut command = home.command();
    command.env("WIBER_INSECURE", "true");
    home.launch(command);
    home.start_cluster();
    call(&home, "PUT /api/groups/open/group", "", 200);
    call(&home, "PUT /api/queues/open", "", 200);
    call(&home, "POST open/records", "hello", 200);
    let hidden_child = json!({"name": "all", "children": [{"queue": "parts", "name": MARKER}]});
    JobAttempt::pull(&home, "open").send("join", hidden_child, 200);
    let receipt = plant_marker(&home);
    // Keep publishing until the gateway shows the message. It looks only at the five newest traced messages, so other
    // messages can crowd this one out.
    wait_for("a readable message is traced", TIMEOUT, || {
        call(&home, "POST open/records", "hello", 200);
        (home.get("/api/trace/message").json()["message"]["excerpt"] == "hello").then_some(())
    });
    call(&home, "POST topic/records", MARKER, 200);
    home.end_gateway(Signal::KILL);
    let mut command = home.command();
    command.env("WIBER_USER", "watcher").env("WIBER_INSECURE", "true");
    home.launch(command);

    // Regression test: no message was shown if the newest traced message belonged to a forbidden topic.
    let followed = wait_for("a traced message", TIMEOUT, || {
        home.get("/api/trace/message").json()["message"]["excerpt"]
            .as_str()
            .map(str::to_owned)
    });
    assert_eq!(followed, "hello");
    assert_eq!(
        call(&home, "GET open/records", "", 200)["records"][0]["text"],
        "hello"
    );
    for request in [
        "GET topic/records",
        "GET topic/search",
        "GET topic/table",
        "GET topic/values",
        "GET topic/delayed",
        "GET topic/export",
        "GET /api/history/topic",
        "GET /api/queues/queue/jobs",
        "GET /api/queues/queue/job?id=s",
        "GET /api/queues/queue/jobs/s/steps",
        "GET /api/queues/queue/jobs/s/children/j",
        "GET /api/groups/topic/group/jobs",
        "GET /api/trace/message?topic=topic",
        "POST /api/groups/topic/group/pull",
        "POST open/records",
        "DELETE open",
    ] {
        call(&home, request, "", 403);
    }
    assert!(
        !home
            .get("/api/topics/topic/life?offset=1")
            .text()
            .contains(MARKER)
    );
    let search = wait_for("a whole search", TIMEOUT, || {
        Some(home.get(&format!("/api/jobs?find={MARKER}")).json()).filter(|search| search["next"].is_null())
    });
    assert!(
        search["jobs"] == json!([]) && search["unsearched_count"] == 3,
        "{search}"
    );
    // These need the right to read every chat.
    let refused = ["/api/people", "/api/people/person"];
    search_answers(&home, "operate", &[MARKER, &receipt], &refused);
}
