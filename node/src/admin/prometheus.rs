//! `GET /metrics`, and the query that selects the metrics.

use axum::{
    extract::{Query, State},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use wiber_protocol::{jobs::RESULTS_PREFIX, topic_op::CONVERSATION_PREFIX};
use wiber_telemetry::metrics::{CONTENT_TYPE, Kind, render_process};

use super::{Admin, login::MonitorAccess};
use crate::admin::metrics;

pub(super) async fn handle(
    State(admin): State<Admin>,
    MonitorAccess(report): MonitorAccess,
    Query(query): Query<Vec<(String, String)>>,
) -> Response {
    let mut all_topics = false;
    for (name, value) in &query {
        match (name.as_str(), value.as_str()) {
            ("topics", "recent" | "all") => all_topics = value == "all",
            ("topics", _) => {
                let reason = "`topics` must be `recent` or `all`\n";
                return (StatusCode::BAD_REQUEST, reason).into_response();
            }
            // Ignore unknown parameters, because existing scrapers may send parameters of their own.
            _ => {}
        }
    }
    // Render on the blocking pool. Rendering thousands of topics and reading the files of `/proc` would otherwise delay
    // the publishes on this thread.
    let rendered = tokio::task::spawn_blocking(move || {
        let mut status = if all_topics {
            report.status_with_all_topics()
        } else {
            report.status()
        };
        let findings = report.troubled_groups();
        metrics::add_troubled_groups(&mut status, &findings.troubles);
        let mut page = metrics::render(&status, report.counters(), report.untraced_rpc_count());
        metrics::render_jobs(&mut page, &status, |group| report.group_job_counts(group));
        metrics::render_sleeping_jobs(&mut page, &status, &findings);
        metrics::render_troubles(&mut page, &status, &findings.troubles);
        metrics::render_names(&mut page, &report.figure_totals());
        let expiry = "wiber_certificate_expiry_timestamp_seconds";
        page.gauge(
            expiry,
            "When the first of the node's certificate, its chain and its CAs expires. Only with TLS.",
        );
        if let Some(expires_s) = admin.gate.certificate_expires_s() {
            page.sample(expiry, &[], expires_s);
        }
        let age = "wiber_backup_age_seconds";
        page.gauge(age, "The age of the newest moment that a backup can restore. Only after `wiber backup` has reported one, or after a restore. 100 years while nothing can be restored.");
        let ages = status.backups.unwrap_or_default();
        for (kind, age_ms) in [("continuous", ages.continuous_ms), ("file", ages.file_ms)] {
            if let Some(age_ms) = age_ms {
                page.sample(age, &[("kind", kind)], age_ms / 1_000);
            }
        }
        let help = "The schedules whose last run was refused, or whose next one is overdue. Only the leader counts them.";
        page.write_single_metric(
            Kind::Gauge,
            "wiber_schedules_failing",
            help,
            report.failing_schedules(),
        );
        page.write_single_metric(
            Kind::Gauge,
            "wiber_participants",
            "The rows of people in conversations and rooms, each with a read marker.",
            report.participant_count(),
        );
        let [rows, max_rows] = report.room_rows();
        for (name, help, value) in [
            (
                "wiber_room_rows",
                "The rooms, their present and former participants, and the blocks.",
                rows,
            ),
            ("wiber_room_rows_max", "The limit of wiber_room_rows.", max_rows),
            (
                "wiber_app_queue_waiting_channels",
                "The conversations and rooms whose messages wait for their jobs.",
                report.unannounced_count(),
            ),
        ] {
            page.write_single_metric(Kind::Gauge, name, help, value);
        }
        let has_failed = report.has_warning(crate::reload::RELOAD_WARNING_NAME);
        page.write_single_metric(
            Kind::Gauge,
            "wiber_reload_failed",
            "1 while a changed configuration or certificate cannot be used.",
            u8::from(has_failed),
        );
        render_process(&mut page);
        // Filter the finished text, so that the rule covers every metric.
        let lines = page.text.split_inclusive('\n');
        lines
            .filter(|line| !names_conversation(line) && !names_room(line, |name| report.is_room(name)))
            .collect::<String>()
    });
    match rendered.await {
        Ok(text) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
        Err(error) => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("cannot collect the metrics: {error}\n"),
        )
            .into_response(),
    }
}

/// Whether a line contains a conversation's name, also within a name such as `dead.dm:ada:bob.push`.
fn names_conversation(line: &str) -> bool {
    line.match_indices(CONVERSATION_PREFIX)
        .any(|(at, _)| !line[..at].ends_with(char::is_alphanumeric))
}

/// Whether a series is about a room, or about its dead letters or results.
fn names_room(line: &str, is_room: impl Fn(&str) -> bool) -> bool {
    let Some(mut topic) = topic_label(line) else {
        return false;
    };
    loop {
        if is_room(&topic) {
            return true;
        }
        let of_results = topic.strip_prefix(RESULTS_PREFIX);
        let Some(origin) = topic.strip_prefix("dead.").or(of_results) else {
            return false;
        };
        // The name of a group follows, which can have dots, too.
        if origin.match_indices('.').any(|(end, _)| is_room(&origin[..end])) {
            return true;
        }
        topic = origin.to_owned();
    }
}

/// Returns the topic or the queue of a series.
fn topic_label(line: &str) -> Option<String> {
    let (_, value) = line
        .split_once("topic=\"")
        .or_else(|| line.split_once("queue=\""))?;
    let mut signs = value.chars();
    let mut name = String::new();
    loop {
        match signs.next()? {
            '"' => return Some(name),
            '\\' => name.push(signs.next()?),
            sign => name.push(sign),
        }
    }
}
