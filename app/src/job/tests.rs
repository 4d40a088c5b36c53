use serde_json::{Value, json};
use wiber_api::job_page::{Content, JobTexts};
use wiber_protocol::job::{JobRecord, Steered};

use super::{
    actions::action_result_text,
    contents::formatted,
    copying::edited_data,
    headline::job_headline,
    state::merge_texts,
    waterfall::{rows::layout, scale::Scale},
};
use crate::ui::clock::Clock;

const DAY_MS: i64 = 86_400_000;

fn job(state: &str, fields: &Value) -> JobRecord {
    let mut all = json!({"id": "j", "state": state, "attempts": [], "enqueued_ms": 0});
    all.as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    serde_json::from_value(all).unwrap()
}

fn attempt(started_ms: i64, outcome: &str, error: Option<&str>) -> Value {
    json!({"attempt": 1, "worker": "w", "worker_host": "web-2", "started_ms": started_ms, "ended_ms": started_ms + 10, "outcome": outcome, "error": error})
}

fn step(kind: &str, started_ms: i64, ended_ms: Option<i64>) -> Value {
    json!({"name": "s", "kind": kind, "state": ended_ms.map_or("open", |_| "done"), "started_ms": started_ms, "ended_ms": ended_ms})
}

#[test]
fn the_headline_says_what_became_of_the_job_or_what_it_waits_for() {
    let failed = attempt(0, "failed", Some("Traceback:\n  File x\nOSError: down"));
    let (paused, backoff) = (
        "the job cannot start, because its queue is paused",
        "the job waits for its next attempt",
    );
    let mut join = step("join", 0, None);
    join["children"] =
        json!({"total": 100_000, "open": 7, "done": 99_993, "dead": 0, "cancelled": 0, "lost": 0});
    let check = |state, fields: Value, expected: &str| {
        let told = job_headline("q", &job(state, &fields), None, Clock::default());
        assert_eq!((told.verb + &told.rest).replace('\u{a0}', " "), expected);
    };
    check(
        "delayed",
        json!({"due_ms": 3 * DAY_MS}),
        "is delayed until 4 Jan, 00:00:00",
    );
    check("delayed", json!({}), "waits for the job that has its unique name");
    check("waiting", json!({}), "waits until a worker takes it");
    check("waiting", json!({"held_up": paused}), &paused[8..]);
    check("running", json!({"attempts": [failed]}), "runs on web-2");
    check(
        "retrying",
        json!({"attempts": [failed], "held_up": backoff}),
        "waits to retry: OSError: down",
    );
    check(
        "retrying",
        json!({"attempts": [failed], "held_up": paused}),
        &paused[8..],
    );
    check(
        "retrying",
        json!({"attempts": [attempt(0, "deferred", None)], "held_up": backoff}),
        "was put off by its worker",
    );
    check(
        "sleeping",
        json!({"sleeps_in": step("wait", 0, None)}),
        "waits for the signal “s”",
    );
    check(
        "sleeping",
        json!({"sleeps_in": join}),
        "waits for 7 of its 100,000 children",
    );
    check("dead", json!({"attempts": [failed]}), "is dead: OSError: down");
    check(
        "dead",
        json!({"attempts": [failed, attempt(20, "timed_out", None)]}),
        "is dead: its worker did not answer in time",
    );
    check(
        "done",
        json!({"attempts": [failed], "ended_ms": 1_500}),
        "is done after 1.5 s",
    );
    check("cancelled", json!({}), "was cancelled before it started");
    check(
        "cancelled",
        json!({"successor": "k"}),
        "was replaced by a newer job",
    );
    check("lost", json!({}), "was lost before its end");
}

#[test]
fn an_older_error_is_not_given_to_a_newer_attempt() {
    let texts = JobTexts {
        job: job(
            "dead",
            &json!({"attempts": [attempt(0, "failed", Some("old"))], "error": "old"}),
        ),
        ..JobTexts::default()
    };
    let outline = job(
        "dead",
        &json!({"attempts": [attempt(0, "failed", None), attempt(50, "failed", None)]}),
    );
    let record = merge_texts(outline, Some(&texts));
    assert_eq!(record.attempts[0].error.as_deref(), Some("old"));
    assert_eq!(job_headline("q", &record, None, Clock::default()).rest, "");
}

#[test]
fn a_step_of_5_ms_is_visible_beside_a_wait_of_three_days() {
    let fields = json!({"attempts": [attempt(0, "slept", None)], "steps": [step("step", 0, Some(5)), step("wait", 10, None)]});
    let (rows, scale) = layout(&job("sleeping", &fields), 3 * DAY_MS, 0..0);
    let widths: Vec<_> = rows
        .iter()
        .map(|row| {
            format!(
                "{:.0}",
                scale.percent(row.times.end) - scale.percent(row.times.start)
            )
        })
        .collect();
    assert_eq!(widths, ["0", "80", "40", "20"]);
}

#[test]
fn skipped_steps_are_one_row_and_leave_the_axis_alone() {
    let steps: Vec<_> = (0..1_000)
        .map(|at| step("step", at * 5, Some(at * 5 + 4)))
        .collect();
    let job = job("done", &json!({"steps": steps}));
    let (rows, scale) = layout(&job, DAY_MS, 8..992);
    assert_eq!((rows.len(), &*rows[9].name), (18, "984\u{a0}more steps"));
    assert_eq!(scale, layout(&job, 2 * DAY_MS, 0..0).1);
}

proptest::proptest! {
    #[test]
    fn the_axis_keeps_the_order_of_times_and_folds_no_work(parts in proptest::collection::vec((0..30_u32, 0..20_i64), 0..30)) {
        let (mut work, mut end) = (Vec::new(), 0);
        for (pause, busy) in parts {
            end += (1 << pause) - 1 + busy;
            work.push(end - busy..end);
        }
        let scale = Scale::new(0..end, &work);
        let places = work.iter().flat_map(|of| [of.start, of.end]).map(|ms| scale.percent(ms));
        assert!(places.is_sorted_by(|left, right| *left <= right + 0.01));
        assert!(scale.folds.iter().all(|fold| work.iter().all(|of| of.end <= fold.start || fold.end <= of.start)));
    }
}

#[test]
fn edited_data_keeps_its_numbers_and_line_ends_and_must_stay_json() {
    let json = r#"{"n":12345678901234567890123,"x":1e999,"p":1.10}"#;
    assert_eq!(edited_data("{}", json, None).unwrap(), json);
    assert_eq!(edited_data("a\r\nb", "a\nc", None).unwrap(), "a\r\nc");
    assert!(
        edited_data("{}", "{", None).is_err() && edited_data("7", "x", Some("application/json")).is_err()
    );
    assert!(edited_data("7", "x", None).is_ok());
}

#[test]
fn huge_and_binary_data_is_cut_and_cannot_be_edited() {
    let huge = format!("[ \"{}\"]", "é".repeat(500_000));
    for (bytes, expected) in [
        (huge.as_bytes(), "JSON, the first 131 kB of 1.0 MB"),
        (&[0xff; 600][..], "binary, the first 512 B of 600 B"),
    ] {
        let content = Content::from_bytes(bytes);
        assert!(
            formatted(&content, "data", "")
                .replace('\u{a0}', " ")
                .contains(expected)
        );
        assert_eq!(content.whole_text(), None);
    }
}

#[test]
fn an_action_that_changed_nothing_is_no_success() {
    let mut answer = Steered::default();
    assert!(action_result_text("cancel", &answer).is_err());
    answer.skipped = 1;
    assert!(
        action_result_text("retry", &answer)
            .unwrap_err()
            .detail
            .contains("unique name")
    );
}

#[test]
fn a_deferral_is_not_red_and_a_parked_key_is() {
    let class = |state, fields: Value| job_headline("q", &job(state, &fields), None, Clock::default()).class;
    let (deferred, parked) = (
        "the job cannot start, because its queue is deferred",
        "the job cannot start, because a dead job parks its key: retry or cancel the dead job",
    );
    let put_off = json!({"attempts": [attempt(0, "deferred", None)]});
    assert_eq!(class("retrying", put_off), "q");
    assert_eq!(class("waiting", json!({"held_up": deferred})), "q");
    assert_eq!(class("waiting", json!({"held_up": parked})), "alarm");
}
