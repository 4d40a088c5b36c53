//! Tests the metrics and logs of the gateway and of real nodes, and the files in `config/monitoring`.

use std::{
    fs::{self, File},
    process::Command,
};

use rustix::process::Signal;
use serde_json::{Value, json};
use wiber_protocol::status::STATUS_TOPICS;
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{home::TestGateway, socket::Socket, tools};

const MONITORING_FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../config/monitoring");
const ALERTS: &str = include_str!("../../../config/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../config/monitoring/grafana.json");

/// Starts real nodes, with a message in the topic `lobby` and the consumer group `billing`.
pub(crate) fn cluster_with_traffic(nodes: usize) -> TestGateway {
    let mut home = TestGateway::without_gateway(nodes);
    home.use_real_nodes();
    home.start_gateway();
    assert_eq!(home.post("/cluster/start", "").json()["status"], "ok");
    publish(&home, "lobby");
    let mut member = Socket::open(home.port, "/live/records/lobby?group=billing&start=true");
    wait_for("a delivery", TIMEOUT, || {
        (member.json()["event"] == "record").then_some(())
    });
    home
}

fn publish(home: &TestGateway, topic: &str) {
    let path = format!("/api/topics/{topic}/records?id=first");
    wait_for("a publish", TIMEOUT, || {
        (home.post(&path, "hello").status == 200).then_some(())
    });
}

fn scrape(home: &TestGateway, path: &'static str) -> String {
    let (status, text) = wait_for(path, TIMEOUT, || home.cluster.get(0, path));
    assert_eq!(status, 200, "{text}");
    text
}

fn value(metrics: &str, series: &str) -> Option<f64> {
    metrics
        .lines()
        .find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

fn promtool() -> Command {
    let mut command = Command::new("promtool");
    command.current_dir(MONITORING_FOLDER);
    command
}

/// Returns the value of the metric `wiber_gateway_<series>`.
pub(crate) fn gateway_metric(home: &TestGateway, series: &str) -> usize {
    let (metrics, start) = (home.get("/api/metrics"), format!("wiber_gateway_{series} "));
    let value = metrics.text().lines().find_map(|line| line.strip_prefix(&start));
    value.unwrap().parse().unwrap()
}

#[test]
fn the_gateway_is_healthy_without_nodes_and_counts_requests_by_route() {
    let home = TestGateway::new(1);
    assert_eq!(home.get("/api/healthz").json(), json!({"status": "ok"}));
    for path in ["/api/history/a", "/api/history/b", "/unknown"] {
        home.get(path);
    }
    let _socket = Socket::open(home.port, "/live/cluster");
    let metrics = home.get("/api/metrics");
    for (series, expected) in [
        (
            r#"requests_total{route="/api/history/{convo}",method="GET",status="503"}"#,
            2.0,
        ),
        (
            r#"request_duration_seconds_count{route="other",method="GET"}"#,
            1.0,
        ),
        (r#"node_up{node="n1"}"#, 0.0),
        ("websockets_open", 1.0),
    ] {
        assert_eq!(
            value(metrics.text(), &format!("wiber_gateway_{series}")),
            Some(expected),
            "{series}"
        );
    }
}

#[test]
fn a_node_measures_its_publishes_and_lists_every_topic_on_request() {
    let home = cluster_with_traffic(1);
    for number in 0..STATUS_TOPICS {
        publish(&home, &format!("t{number}"));
    }
    for step in ["publish", "commit", "flush"] {
        // Retry, because the node may answer a publish before it has recorded the duration.
        wait_for(step, TIMEOUT, || {
            let metrics = scrape(&home, "/metrics");
            let total = |part| value(&metrics, &format!("wiber_{step}_duration_seconds_{part}")).unwrap();
            (total("count") > 64.0 && total("sum") > 0.0).then_some(())
        });
    }
    let metrics = scrape(&home, "/metrics");
    let oldest = r#"wiber_topic_high_watermark{topic="lobby"}"#;
    assert_eq!(value(&metrics, oldest), None);
    assert_eq!(value(&scrape(&home, "/metrics?topics=all"), oldest), Some(1.0));
    assert_eq!(home.cluster.get(0, "/metrics?topics=every").unwrap().0, 400);
}

#[test]
fn a_dead_letter_is_named_among_many_groups_with_more_lag() {
    let home = cluster_with_traffic(1);
    let call = |function: &str, arguments: Value| {
        let answer = home.post(&format!("/api/fn/{function}"), &arguments.to_string());
        assert_eq!(answer.status, 200, "{}", answer.text());
        answer.json()
    };
    for number in 0..120 {
        call(
            "put_group",
            json!({"topic": "lobby", "group": format!("g{number}"), "start": true}),
        );
    }
    let await_metric = |series: &str, least: f64| {
        wait_for(series, TIMEOUT, || {
            Some(scrape(&home, "/metrics")).filter(|metrics| value(metrics, series) >= Some(least))
        })
    };
    await_metric(r#"wiber_groups_in_trouble{trouble="no_member"}"#, 120.0);
    publish(&home, "pay");
    let mut member = Socket::open(home.port, "/live/records/pay?group=g&start=true");
    member.json_where(|frame| frame["event"] == "record");
    member.send(r#"{"reject":1}"#);
    let metrics = await_metric(
        r#"wiber_group_trouble_seconds{topic="pay",group="g",trouble="dead_letters"}"#,
        0.0,
    );
    assert_eq!(
        value(
            &metrics,
            r#"wiber_group_dead_letters_total{topic="pay",group="g"}"#
        ),
        Some(1.0)
    );
    assert_eq!(metrics.matches(r#",trouble="no_member"}"#).count(), 50);
    wait_for("the groups that the page's list leaves out", TIMEOUT, || {
        home.get("/api/attention")
            .text()
            .contains("more groups are")
            .then_some(())
    });
}

#[test]
fn promtool_accepts_the_metrics_and_all_queries_name_existing_ones() {
    let home = cluster_with_traffic(3);
    let node = wait_for("the group on the first node, which may lag", TIMEOUT, || {
        Some(scrape(&home, "/metrics")).filter(|metrics| metrics.contains("billing"))
    });
    let mut with_users = TestGateway::without_gateway(1);
    let secret = with_users.path("app.secret");
    fs::write(&secret, "0123456789abcdef".repeat(4)).unwrap();
    with_users.use_real_nodes();
    let mut command = with_users.command();
    command.args(["--app-port=0", "--app-secret-file"]).arg(secret);
    command.env("WIBER_INSECURE", "true");
    with_users.launch(command);
    with_users.start_cluster();
    let metrics = |gateway: &TestGateway| gateway.get("/api/metrics").text().to_owned();
    let of_users = wait_for("the size of the disk", TIMEOUT, || {
        Some(metrics(&with_users)).filter(|text| text.contains("app_free_bytes"))
    });
    let pages = [node, metrics(&home), of_users];
    let words = |text: &str| -> Vec<String> {
        text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
            .map(str::to_owned)
            .collect()
    };
    let known = words(&pages.concat());
    for word in words(&[ALERTS, DASHBOARD].concat()) {
        let is_metric =
            word.starts_with("wiber_") || cfg!(target_os = "linux") && word.starts_with("process_");
        assert!(!is_metric || known.contains(&word), "unknown metric {word}");
    }
    if tools::is_installed("promtool") {
        for page in pages {
            fs::write(home.path("metrics"), page).unwrap();
            tools::assert_succeeds(
                promtool()
                    .args(["check", "metrics"])
                    .stdin(File::open(home.path("metrics")).unwrap()),
            );
        }
    }
}

#[test]
fn the_alerts_fire_and_the_queries_of_the_dashboard_parse() {
    if !tools::is_installed("promtool") {
        return;
    }
    tools::assert_succeeds(promtool().args(["check", "config", "prometheus.yml"]));
    tools::assert_succeeds(promtool().args(["test", "rules", "alerts.test.yml"]));
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels
        .filter(|panel| panel["type"] != "row")
        .flat_map(|panel| panel["targets"].as_array().unwrap());
    let rule = |(number, target): (usize, &Value)| {
        let query = target["expr"].as_str().unwrap().replace("$__rate_interval", "1m");
        json!({"record": format!("query{number}"), "expr": query})
    };
    let rules: Vec<_> = targets.enumerate().map(rule).collect();
    assert!(rules.len() > 10, "the dashboard has queries");
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(
        &file,
        json!({"groups": [{"name": "dashboard", "rules": rules}]}).to_string(),
    )
    .unwrap();
    tools::assert_succeeds(promtool().args(["check", "rules"]).arg(file.path()));
}

/// Runs a gateway with one node. Returns the gateway's log, the node's log, and the first line of the node's terminal.
fn logs(options: &[&str], no_color: &str) -> [String; 3] {
    let mut home = TestGateway::without_gateway(1);
    home.use_real_nodes();
    let mut command = home.command();
    command
        .args(options)
        .env("NO_COLOR", no_color)
        .env_remove("RUST_LOG");
    home.launch(command);
    home.post("/cluster/start", "");
    let mut terminal = Socket::open(home.port, "/ws/node/n1/logs");
    let shown = wait_for("a line", TIMEOUT, || {
        terminal.json()["line"].as_str().map(str::to_owned)
    });
    drop(terminal);
    home.end_gateway(Signal::TERM);
    let read = |path| fs::read_to_string(path).unwrap();
    [
        read(home.path("gateway.log")),
        read(home.node_folder("n1").join("logs/console.log")),
        shown,
    ]
}

#[test]
fn json_logs_have_one_object_per_line_and_the_terminal_shows_text() {
    let [gateway, node, shown] = logs(&["--log-format", "json"], "");
    for (log, name) in [(gateway, None), (node, Some("n1"))] {
        assert!(!log.is_empty());
        for line in log.lines() {
            let line: Value = serde_json::from_str(line).unwrap();
            assert!(
                line["timestamp"].is_string() && line["message"].is_string(),
                "{line}"
            );
            assert_eq!(line["node"].as_str(), name);
        }
    }
    assert!(
        shown.contains("\x1b[32m INFO") && shown.contains(" starting node n1"),
        "{shown}"
    );
}

#[test]
fn no_color_removes_the_colours_of_all_logs() {
    for format in ["text", "json"] {
        for log in logs(&["--log-format", format], "1") {
            assert!(!log.is_empty() && !log.contains('\x1b'), "{log}");
        }
    }
}
