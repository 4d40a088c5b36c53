//! Tests the injection of clock faults through the page's server function.

use serde_json::Value;
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    home::TestGateway,
    http::{Answer, send_request},
    reach::bearer,
};

fn inject_fault(home: &TestGateway, body: &str) -> Answer {
    send_request(
        home.port,
        "POST",
        "/api/fn/clock_fault",
        &[("content-type", "application/json")],
        body,
    )
}

fn clock(home: &TestGateway, id: &str) -> Value {
    let view = home.get("/api/cluster").json();
    let nodes = view["nodes"].as_array().unwrap();
    let node = nodes.iter().find(|node| node["id"] == id).unwrap();
    node["status"]["clock"].clone()
}

#[test]
fn a_clock_fault_can_be_injected_and_removed_if_the_gateway_allows_faults() {
    let mut home = TestGateway::without_gateway(2);
    home.start_gateway_with(&["--allow-faults"]);
    home.post("/cluster/start", "");
    let answer = inject_fault(&home, r#"{"node":"n2","skew_ms":5000,"drift_ppm":20.5}"#);
    assert_eq!(
        (answer.status, answer.text()),
        (200, r#"{"skew_ms":5000.0,"drift_ppm":20.5,"offset_ms":5000.0}"#)
    );
    wait_for("the fault in the cluster view", TIMEOUT, || {
        (clock(&home, "n2")["injected"]["skew_ms"] == 5_000.0).then_some(())
    });
    assert_eq!(clock(&home, "n1")["injected"], Value::Null);
    let view = home.get("/api/cluster").text().to_owned();
    assert!(view.contains("clock was made false on purpose: 5.000"), "{view}");

    let back = inject_fault(&home, r#"{"node":"n2","skew_ms":0,"drift_ppm":0}"#);
    assert_eq!(back.text(), r#"{"skew_ms":0.0,"drift_ppm":0.0,"offset_ms":0.0}"#);
    wait_for("the event in the cluster view", TIMEOUT, || {
        home.get("/api/cluster")
            .text()
            .contains("clock is no longer made false.")
            .then_some(())
    });
}

#[test]
fn a_form_injects_a_fault_and_redirects_to_the_page() {
    let home = TestGateway::new(1);
    home.set_fake_behaviour("n1", "faults");
    home.post("/cluster/start", "");
    let answer = send_request(
        home.port,
        "POST",
        "/api/fn/clock_fault",
        &[
            ("content-type", "application/x-www-form-urlencoded"),
            ("accept", "text/html"),
            ("referer", "http://127.0.0.1/time"),
        ],
        "node=n1&skew_ms=-250.5&drift_ppm=0",
    );
    assert_eq!(answer.status, 302, "{}", answer.text());
    assert!(answer.header("location").unwrap().contains("/time"));
    wait_for("the fault in the cluster view", TIMEOUT, || {
        (clock(&home, "n1")["injected"]["skew_ms"] == -250.5).then_some(())
    });
}

#[test]
fn a_rejected_fault_is_answered_with_the_reason() {
    let home = TestGateway::new(2);
    home.post("/api/nodes/n1/start", "");
    let refused = |body: &str, status: u16| {
        let answer = inject_fault(&home, body);
        assert_eq!(answer.status, status, "{}", answer.text());
        answer.json()["detail"].as_str().unwrap().to_owned()
    };
    assert_eq!(
        refused(r#"{"node":"n1","skew_ms":1}"#, 403),
        "n1 was not started with --allow-faults."
    );
    assert_eq!(refused(r#"{"node":"n2","skew_ms":1}"#, 400), "n2 is not running.");
    assert!(refused(r#"{"node":"n9","skew_ms":1}"#, 404).starts_with("There is no node n9"));
    assert_eq!(
        refused(r#"{"node":"n1","drift_ppm":1001}"#, 422),
        "drift_ppm must be from -1000 to 1000, not 1001."
    );
    home.set_fake_behaviour("n1", "faults");
    assert_eq!(
        refused(r#"{"node":"n1","skew_ms":13}"#, 422),
        "n1 rejected the clock fault: an unlucky number"
    );
}

/// Regression test: a server function did not tell its REST route that the request came from the local machine. The
/// route therefore always refused the request.
#[test]
fn a_local_operator_may_switch_faults_on_by_the_server_function() {
    let mut home = TestGateway::without_gateway(1);
    let mut command = home.command();
    command.env(wiber_protocol::status::FAULTS_KEY_VARIABLE, "the key of wiber up");
    home.launch(command);
    let allowed = home.post("/api/fn/allow_faults", "");
    assert_eq!(allowed.json()["can_allow"], true, "{}", allowed.text());
    let proxied = [
        ("x-real-ip", "192.0.2.1"),
        ("authorization", &bearer(&home, "operate")),
    ];
    send_request(home.port, "POST", "/api/fn/allow_faults", &proxied, "").error_detail(403);
}
