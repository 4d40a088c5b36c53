//! The figure "Who gets the workers". For each lane, it shows the newest attempts on a time axis, the lane's share, and why
//! the lane waits.

use leptos::prelude::*;
use serde::de::IgnoredAny;
use serde_json::json;
use wiber_api::{
    attention::describe_lane_wait,
    role::UserRole,
    sort::sort_by_key,
    words::{as_float, count_with_noun, duration_from_us, group_digits, percent_encode, rough_duration},
};
use wiber_protocol::{
    jobs::JobState,
    lanes::{LaneList, LaneRun, LaneWait, ListedLane},
};

use super::{
    Group,
    actions::{Actions, Filter},
    headline::describe_settings,
    jobs::href,
    scale::percent_of,
};
use crate::{
    markup::{Markup, markup},
    reactive::memo,
    rest::{self, Body, Refresh},
    role::has_role,
    ui::{
        parts::{count_or_none, paragraph, section, span, text_if},
        sheet::{Columns, Row, action, anchor, sheet},
    },
};

const COLUMNS: Columns = &[
    ("lane-name", "lane"),
    ("lane-runs", "attempts"),
    ("lane-share", "share"),
    ("num", "running"),
    ("num", "waiting"),
    ("num", "retrying"),
    ("lane-why", "waits for"),
    ("acts", "actions"),
];
const MAX_ROWS: usize = 12;
/// The figure spans at most this time.
const MAX_SPAN_MS: i64 = 60_000;
/// Maximum number of rows in which a lane of the figure draws overlapping attempts.
const MAX_LINES: usize = 4;

/// The start and the end of the figure, in Unix milliseconds.
#[derive(Clone, Copy)]
struct TimeRange(i64, i64);

impl TimeRange {
    fn from_runs(runs: &[LaneRun], now_ms: i64) -> Self {
        let end = runs
            .iter()
            .map(|run| run.end_ms.unwrap_or(now_ms.max(run.start_ms)))
            .max()
            .unwrap_or(now_ms);
        Self(
            runs.first()
                .map_or(end, |run| run.start_ms)
                .clamp(end - MAX_SPAN_MS, end - 1),
            end,
        )
    }

    /// Returns the start and the end of the visible part of an attempt, or `None` if the attempt ended before this time
    /// range.
    fn visible_part(self, run: &LaneRun) -> Option<(i64, i64)> {
        let end = run.end_ms.unwrap_or(self.1);
        (end >= self.0).then(|| (run.start_ms.max(self.0), end.max(run.start_ms)))
    }

    /// Returns the time that workers have spent on these attempts. Each counts at least a millisecond.
    fn busy_ms<'a>(self, runs: impl Iterator<Item = &'a LaneRun>) -> u64 {
        runs.filter_map(|run| self.visible_part(run))
            .map(|(start, end)| (end - start).max(1).cast_unsigned())
            .sum()
    }

    fn draw<'a>(self, runs: impl Iterator<Item = &'a LaneRun>) -> Markup {
        let (mut ends, percent) = ([i64::MIN; MAX_LINES], |ms| {
            100.0 * as_float(ms) / as_float(self.1 - self.0)
        });
        let placed = runs.filter_map(|run| {
            let (start, end) = self.visible_part(run)?;
            let earliest = (0..MAX_LINES).min_by_key(|line| ends[*line])?;
            let line = ends.iter().position(|busy| *busy <= start).unwrap_or(earliest);
            ends[line] = end;
            let class = match run.end_ms {
                None => "is-running",
                _ if run.has_failed => "is-failed",
                _ => "",
            };
            Some((line, markup!(r#"<i class="{class}" style="left:{:.1}%;width:{:.1}%;--line-of:{line}"></i>"#, percent(start - self.0), percent(end - start); class, line)))
        });
        let (lines, bars): (Vec<_>, Vec<_>) = placed.unzip();
        let count = lines.into_iter().max().unwrap_or(0) + 1;
        markup!(r#"<div aria-hidden="true" style="--lines:{count}">{}</div>"#, bars.iter().collect::<Markup>(); count)
    }
}

fn wait_reason(group: &str, lane: &ListedLane, now_ms: i64) -> Markup {
    let until = lane
        .until_ms
        .filter(|ms| ms - now_ms >= 1_000)
        .map(|ms| format!(", {} more", rough_duration((ms - now_ms).cast_unsigned())));
    let cause = lane.why.map_or_default(|why| describe_lane_wait(group, why));
    let class = text_if(lane.why == Some(LaneWait::NoWorker), "alarm");
    markup!(r#"<span class="{class}">{}{}</span>"#, cause.replace('\'', "’"), until.unwrap_or_default(); class)
}

/// Returns the lanes with the largest shares and backlogs. They are sorted by name, so that the rows keep their places.
fn rows(group: Group, list: &LaneList, now_ms: i64, may_operate: bool) -> Vec<Row> {
    let window = TimeRange::from_runs(&list.runs, now_ms);
    let runs_of = |name: &str| {
        list.runs
            .iter()
            .filter(|run| run.lane == name)
            .collect::<Vec<_>>()
            .into_iter()
    };
    let mut lanes = list.lanes.clone();
    for run in list.runs.iter().filter(|run| window.visible_part(run).is_some()) {
        if lanes.iter().all(|lane| lane.lane != run.lane) {
            lanes.push_mut(ListedLane::default()).lane.clone_from(&run.lane);
        }
    }
    let mut lanes: Vec<_> = lanes
        .iter()
        .map(|lane| (window.busy_ms(runs_of(&lane.lane)), lane))
        .collect();
    let longest = lanes
        .iter()
        .map(|(_, lane)| lane.waiting)
        .max()
        .filter(|most| *most > 0);
    sort_by_key(&mut lanes, |(busy_ms, lane)| {
        (Some(lane.waiting) != longest, !busy_ms, !lane.waiting)
    });
    lanes.truncate(MAX_ROWS);
    sort_by_key(&mut lanes, |(_, lane)| lane.lane.clone());
    let all_ms = window.busy_ms(list.runs.iter());
    let row = |(busy_ms, lane): (u64, &ListedLane)| {
        let (name, share) = (&lane.lane, percent_of(busy_ms, all_ms));
        let jobs = href(
            group,
            &Filter {
                state: JobState::Waiting,
                lane: name.clone(),
                ..Filter::default()
            },
            0,
        );
        // If the lane is on a later page of the list, its counts are not loaded and are shown as "?".
        let is_unknown = list.next_after.as_ref().is_some_and(|last| name > last);
        let count = |count| {
            Markup::from_part(&if is_unknown {
                "?".to_owned()
            } else {
                count_or_none(count)
            })
        };
        let cells = vec![
            markup!(
                "{} <em>{}</em>",
                anchor(&jobs, name),
                describe_settings(&lane.settings.chosen(), |name| name != "paused")
            ),
            window.draw(runs_of(name)),
            markup!(r#"<span><b>{share:.0} %</b><i style="width:{share:.0}%"></i></span>"#; share),
            count(lane.running),
            count(lane.waiting),
            count(lane.retrying),
            wait_reason(&group.name.read(), lane, now_ms),
            may_operate
                .then(|| action(if lane.settings.paused { "resume" } else { "pause" }, name))
                .into_iter()
                .collect(),
        ];
        (name.clone(), cells)
    };
    lanes.into_iter().map(row).collect()
}

pub(super) fn lanes(group: Group, actions: Actions) -> AnyView {
    let (may_read, may_operate) = (has_role(UserRole::Publish), has_role(UserRole::Operate));
    let is_shown = memo(move || may_read && group.read(|_, group| group.has_lanes));
    let list = rest::load::<LaneList>(Refresh::Seconds(1), move || {
        text_if(is_shown.get(), group.api_path() + "/lanes")
    });
    let now_ms = move || group.all.read(|topic| topic.at_ms);
    let rows: Memo<Vec<Row>> = memo(move || list.read(|list| rows(group, list, now_ms(), may_operate)));
    let hint = memo(move || {
        list.read(|list| {
            let TimeRange(start, end) = TimeRange::from_runs(&list.runs, now_ms());
            let ago = text_if(
                now_ms() - end >= 3_000,
                format!(", until {} ago", rough_duration((now_ms() - end).unsigned_abs())),
            );
            text_if(
                !list.runs.is_empty(),
                format!(
                    "Each bar is an attempt, red if it failed. The figure spans {}{ago}.",
                    duration_from_us((end - start) * 1_000)
                ),
            )
        })
    });
    let extent = memo(move || {
        let (shown, all) = (rows.read().len() as u64, list.read(|list| list.lane_count));
        text_if(
            all > shown,
            format!(
                "The busiest {} of {}.",
                group_digits(shown),
                count_with_noun(all, "lane", "lanes")
            ),
        )
    });
    let act = Callback::new(move |(verb, lane): (String, String)| {
        let path = format!("{}/lanes/{}", group.api_path(), percent_encode(&lane));
        actions.run(async move {
            rest::send::<IgnoredAny>(
                "PUT",
                &path,
                Some(Body::json(&json!({ "paused": verb == "pause" }))),
            )
            .await?;
            list.reload();
            Ok(String::new())
        });
    });
    let nothing = memo(move || {
        list.error
            .get()
            .map_or("No lane has jobs.".to_owned(), |error| error.detail)
    });
    let content = vec![
        sheet(COLUMNS, rows, nothing, Some(act)),
        paragraph("small q", extent),
    ];
    view! { <div hidden=move || !is_shown.get()>{section("board-lanes", "Who gets the workers", span("", hint), content)}</div> }.into_any()
}
