//! The list of schedules, with the outcomes of their last runs. The user can pause a queue's schedule or run it immediately.

mod runs;

use leptos::prelude::*;
use serde::de::IgnoredAny;
use wiber_api::{bidi::isolate_bidi, role::UserRole, words::percent_encode};
use wiber_protocol::schedule::{ScheduleDetails, SchedulePage};

use crate::{
    live::use_live,
    markup::{Markup, markup},
    pages,
    reactive::memo,
    rest::{self, Loaded, Refresh},
    role::has_role,
    ui::{
        calendar::Zone,
        controls::{button, text},
        parts::{Operation, section, span, text_if},
        sheet::{Columns, Row, action, anchor, bdi, sheet},
        stale::to_the_second,
        values::exact_span,
    },
};

const COLUMNS: Columns = &[
    ("schedule-name", "schedule"),
    ("", "when"),
    ("runs", "runs"),
    ("", "last run"),
    ("", "next run"),
    ("acts", "actions"),
];

fn api_path(of: &ScheduleDetails) -> String {
    format!(
        "/api/queues/{}/schedules/{}",
        percent_encode(&of.topic),
        percent_encode(&of.name)
    )
}

fn times(of: &ScheduleDetails) -> Markup {
    let times = match (&of.cron, of.every_ms) {
        (Some(cron), _) => {
            markup!("<code>{cron}</code> <em>{}</em>", of.zone.as_deref().unwrap_or_default(); cron)
        }
        (None, ms) => markup!("every {}", exact_span(ms.unwrap_or(0))),
    };
    let abandoned = of
        .abandoned
        .then_some("No connected worker declares it any more. It still runs.");
    let warnings = of.warning.as_deref().into_iter().chain(abandoned);
    let warnings = warnings.map(|warning| markup!("<p class=alarm>! {warning}</p>"; warning));
    [times].into_iter().chain(warnings).collect()
}

/// Returns the callback that handles the buttons in the schedule rows.
fn button_handler(page: Loaded<SchedulePage>, operation: Operation) -> Callback<(String, String)> {
    Callback::new(move |(pressed, path): (String, String)| {
        let (verb, told) = match pressed.as_str() {
            "pause" => ("pause", "Paused."),
            "resume" => ("resume", "Resumed."),
            _ => ("run", "Enqueued an extra run."),
        };
        operation.start(async move {
            rest::send::<IgnoredAny>("POST", &format!("{path}/{verb}"), None).await?;
            page.reload();
            Ok(told.to_owned())
        });
    })
}

/// Shows the schedules of `topic`, or of all topics if `topic` is empty. `queues` lists the topics that are known to be
/// queues with stored job details.
pub(crate) fn schedules(topic: String, queues: Memo<Vec<String>>) -> AnyView {
    let (live, may_operate, shows_topic) = (use_live(), has_role(UserRole::Operate), topic.is_empty());
    let (after, operation) = (RwSignal::new(None::<String>), Operation::default());
    let page = rest::load::<SchedulePage>(Refresh::Seconds(2), move || {
        let query = [
            ("queue", (!shows_topic).then(|| topic.clone())),
            ("after", after.get()),
        ];
        let given = query
            .into_iter()
            .filter_map(|(key, value)| Some(format!("{key}={}", percent_encode(&value?))));
        format!("/api/overview/schedules?{}", given.collect::<Vec<_>>().join("&"))
    });
    let date = move |ms| {
        let zone = Zone(live.utc_offset_min());
        format!("{} {} {}", zone.date(ms).0, to_the_second(live, ms), zone.name())
    };
    let row = move |of: &ScheduleDetails| {
        let is_queue = queues.read().contains(&of.topic) || of.runs.iter().any(|run| run.state.is_some());
        let mut name = bdi(&of.name);
        if shows_topic {
            let href = if is_queue {
                pages::queue(&of.topic)
            } else {
                pages::topic(&of.topic)
            };
            name.push(&markup!(" <em>in</em> {}", anchor(&href, &of.topic)));
        }
        let object = format!("{} in {}", isolate_bidi(&of.name), isolate_bidi(&of.topic));
        let verbs = [if of.paused { "resume" } else { "pause" }, "run now"];
        let offered = verbs.iter().filter(|_| is_queue && may_operate);
        let cells = vec![
            name,
            times(of),
            runs::marks(of, &date),
            runs::last_run_text(of, &date),
            runs::next_run_text(of, live.now_ms(), &date),
            offered.map(|verb| action(verb, &object)).collect(),
        ];
        (api_path(of), cells)
    };
    let rows: Memo<Vec<Row>> = memo(move || page.read(|page| page.schedules.iter().map(row).collect()));
    let next = move || page.read(|page| page.next_after.clone());
    let below = vec![
        button(
            "word",
            text(move || text_if(after.read().is_some(), "first schedules")),
            move || after.set(None),
        ),
        button(
            "word",
            text(move || text_if(next().is_some(), "further schedules")),
            move || after.set(next()),
        ),
        operation.note(),
        span(
            "alarm",
            memo(move || page.error.get().map_or_default(|error| error.detail)),
        ),
    ];
    let content = vec![
        sheet(
            COLUMNS,
            rows,
            memo(String::new),
            Some(button_handler(page, operation)),
        ),
        view! { <div class="sheet-form small">{below}</div> }.into_any(),
    ];
    let hint = "The last ten runs, the newest at the right. A tick is done, a cross has failed, a ring has not ended.";
    let section = section("schedules", "Schedules", hint.into_any(), content);
    view! { <div id="schedules" hidden=move || rows.read().is_empty() && after.read().is_none()>{section}</div> }.into_any()
}
