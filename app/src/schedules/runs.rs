//! The last runs of a schedule. Each outcome is drawn with its own shape, so that readers can tell outcomes apart
//! without colour.

use wiber_api::words::rough_duration;
use wiber_protocol::{
    job::JobStatus,
    schedule::{RunOutcome, ScheduleDetails, ScheduleRun},
};

use crate::{
    markup::{Markup, markup},
    pages,
    ui::{
        parts::link_rel,
        sheet::{anchor, bdi},
    },
};

/// Returns the label, the CSS class and the SVG path of the mark for a run's outcome.
fn outcome(run: &ScheduleRun) -> (&'static str, &'static str, &'static str) {
    const CROSS: &str = "M2 2l8 8M10 2l-8 8";
    const DASH: &str = "M2 6h8";
    const RING: &str = "M2 6a4 4 0 1 0 8 0a4 4 0 1 0-8 0";
    match (run.outcome, run.state) {
        (RunOutcome::Refused, _) => ("refused", "alarm", CROSS),
        (RunOutcome::Skipped, _) => ("skipped", "qq", DASH),
        (_, None) => ("published", "q", "M5 5h2v2h-2z"),
        (_, Some(JobStatus::Done)) => ("done", "committed", "M1 6.5l3.5 3.5l6.5-8"),
        (_, Some(JobStatus::Cancelled)) => ("cancelled", "qq", DASH),
        (_, Some(JobStatus::Retrying)) => ("retrying", "alarm", "M6 1v6.5M6 9.5v2"),
        (_, Some(state)) if state.has_ended() => (state.word(), "alarm", CROSS),
        (_, Some(state)) => (state.word(), "follower", RING),
    }
}

fn job_href(of: &ScheduleDetails, run: &ScheduleRun) -> Option<String> {
    let id = run.job_id.as_deref().unwrap_or_default();
    run.state.map(|_| pages::job(&of.topic, id, run.serial))
}

/// Returns the newest run. Before log format 5 a schedule has no list of runs, so the run is then built from its
/// `last_*` fields.
fn newest_run(of: &ScheduleDetails) -> Option<ScheduleRun> {
    of.runs.first().cloned().or_else(|| {
        let mut run = ScheduleRun::new(of.last_run_ms?, of.last_outcome?);
        run.error.clone_from(&of.last_error);
        Some(run)
    })
}

/// Draws a mark for each run, the newest last.
pub(super) fn marks(of: &ScheduleDetails, date: &dyn Fn(i64) -> String) -> Markup {
    let marks = of.runs.iter().rev().map(|run| {
        let (word, class, path) = outcome(run);
        let mark = markup!(
            r#"<svg class="{class}" viewBox="-6 -6 24 24" role="img"><title>{word}, {}</title><path d="{path}"/></svg>"#,
            date(run.at_ms); class, word, path
        );
        match job_href(of, run) {
            Some(href) => markup!(r#"<a href="{href}" rel="{}">{mark}</a>"#, link_rel(&href).unwrap_or_default(); href, mark),
            None => mark,
        }
    });
    marks.collect()
}

/// Describes the newest run in words.
pub(super) fn last_run_text(of: &ScheduleDetails, date: &dyn Fn(i64) -> String) -> Markup {
    let Some(run) = newest_run(of) else {
        return markup!("<em>never</em>");
    };
    let (word, class, _) = outcome(&run);
    let message = of.last_offset.filter(|_| run.outcome == RunOutcome::Stored);
    let href = job_href(of, &run).or(message.map(|offset| pages::record(&of.topic, offset)));
    let word = href.map_or_else(|| Markup::from_part(&word), |href| anchor(&href, word));
    let why = match (run.outcome, &run.error) {
        (RunOutcome::Skipped, _) => markup!("<p>The run before had not ended.</p>"),
        (_, Some(error)) => markup!("<p class=alarm>{}</p>", bdi(error)),
        _ => Markup::default(),
    };
    markup!(r#"<b class="{class}">{word}</b> <em class=nw>{}</em>{why}"#, date(run.at_ms); class, word, why)
}

pub(super) fn next_run_text(of: &ScheduleDetails, now_ms: i64, date: &dyn Fn(i64) -> String) -> Markup {
    match u64::try_from(of.next_run_ms - now_ms) {
        _ if of.paused => markup!("<b>paused</b>"),
        Ok(ms) => markup!(
            "in {} <em class=nw>{}</em>",
            rough_duration(ms),
            date(of.next_run_ms)
        ),
        Err(_) => markup!("due"),
    }
}
