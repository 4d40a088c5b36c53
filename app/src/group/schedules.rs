//! The list of schedules, with their last and next runs.

use leptos::prelude::*;
use wiber_api::{role::UserRole, words::roughly};
use wiber_protocol::schedule::{RunOutcome, ScheduleDetails, SchedulePage};

use crate::{
    live::use_live,
    markup::{Markup, markup},
    pages,
    reactive::memo,
    rest::{self, Refresh},
    role::may,
    ui::{
        calendar::Zone,
        parts::{paragraph, section, text_if},
        sheet::{Columns, Row, anchor, sheet},
        values::exact_span,
    },
};

const COLUMNS: Columns = &[
    ("", "schedule"),
    ("", "topic"),
    ("m", "when"),
    ("", "last run"),
    ("", "next run"),
];
const MAX_ROWS: usize = 100;

fn row(of: &ScheduleDetails, now_ms: i64, date: &dyn Fn(i64) -> String) -> Row {
    let ago = of
        .last_run_ms
        .map(|ms| format!("{} ago", roughly((now_ms - ms).max(0).cast_unsigned())));
    let last = match (ago, of.last_outcome, of.last_offset) {
        (None, ..) => Markup::of(&"never"),
        (Some(ago), Some(RunOutcome::Stored), Some(offset)) => {
            anchor(&pages::record(&of.topic, offset), &ago)
        }
        (Some(ago), Some(RunOutcome::Skipped), _) => {
            markup!("{ago}, skipped: the run before had not ended"; ago)
        }
        (Some(ago), Some(RunOutcome::Refused), _) => {
            markup!("{ago}, <span class=alarm>refused: {}</span>", of.last_error.as_deref().unwrap_or_default(); ago)
        }
        (Some(ago), ..) => Markup::of(&ago),
    };
    let times = match (&of.cron, of.every_ms) {
        (Some(cron), _) => format!("{cron} {}", of.zone.as_deref().unwrap_or_default()),
        (None, ms) => format!("every {}", exact_span(ms.unwrap_or(0))),
    };
    let next = match u64::try_from(of.next_run_ms - now_ms) {
        _ if of.paused => Markup::of(&"paused"),
        Ok(ms) => markup!("in {} <em>{}</em>", roughly(ms), date(of.next_run_ms)),
        Err(_) => Markup::of(&"due"),
    };
    (
        of.name.clone(),
        vec![
            Markup::of(&of.name),
            anchor(&pages::topic(&of.topic), &of.topic),
            match &of.warning {
                Some(warning) => markup!("{times} <span class=alarm>! {warning}</span>"; times, warning),
                None => Markup::of(&times),
            },
            last,
            next,
        ],
    )
}

/// Shows the schedules that are `wanted`, if there are any.
pub(super) fn schedules(wanted: impl Fn(&ScheduleDetails) -> bool + Send + Sync + 'static) -> AnyView {
    let (live, may_read) = (use_live(), may(UserRole::Publish));
    let page = rest::load::<SchedulePage>(Refresh::Seconds(5), move || text_if(may_read, "/api/schedules"));
    let rows: Memo<Vec<Row>> = memo(move || {
        let date = |ms| {
            format!(
                "{} {}",
                Zone(live.utc_offset_min()).date(ms).0,
                &live.time_of_day(ms)[..8]
            )
        };
        page.read(|page| {
            page.schedules
                .iter()
                .filter(|of| wanted(of))
                .take(MAX_ROWS)
                .map(|of| row(of, live.now_ms(), &date))
                .collect()
        })
    });
    let extent = memo(move || {
        let is_cut = rows.read().len() == MAX_ROWS || page.read(|page| page.next_after.is_some());
        text_if(is_cut, "There may be more: wiber schedules lists all.")
    });
    let content = vec![
        sheet(COLUMNS, rows, memo(String::new), None),
        paragraph("small q", extent),
    ];
    let section = section(
        "sheet-page",
        "Schedules",
        "Each run publishes one message.".into_any(),
        content,
    );
    view! { <div hidden=move || rows.read().is_empty()>{section}</div> }.into_any()
}
