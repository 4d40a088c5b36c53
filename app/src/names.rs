//! Shows which job names have slowed down, and since when. Describes all queues in text, and a single queue in charts.

mod charts;
pub mod slowest;
mod texts;

use std::cmp::Reverse;

use leptos::{prelude::*, wasm_bindgen::JsCast as _, web_sys::HtmlElement};
use leptos_router::hooks::use_location;
use wiber_api::{
    slowdown::RunningTime,
    sort::sort_by_key,
    words::{count_with_noun, percent_encode},
};
use wiber_protocol::job::{Figures, NameFigures};

use self::charts::Span;
pub use self::slowest::Slowest;
use crate::{
    live::use_live,
    markup::{Markup, markup, markup_signal},
    pages,
    reactive::{each_name, memo},
    rest::{self, Loaded, Refresh},
    ui::{
        clock::Clock,
        controls::button,
        parts::{block, paragraph, parameter, text_if},
        sheet::{anchor, bdi},
    },
};

/// The number of job names that are drawn until the user asks for more.
const INITIAL_JOB_NAMES: usize = 6;
/// While the rest of the page loads, the section is kept in view for this many animation frames (about two seconds).
const SETTLING_FRAMES: u32 = 120;

#[derive(Clone, Default, PartialEq)]
struct Row {
    key: String,
    name: Markup,
    finding: String,
    charts: Markup,
}

/// Builds one row per job name. The `wanted` name comes first, followed by the names that have slowed down. The rest
/// are sorted by how much worker time they use.
fn rows(figures: &Figures, span: Span, clock: Clock, wanted: &str, most: usize) -> Vec<Row> {
    let Some(of) = figures.queues.first() else {
        return Vec::new();
    };
    let judged = |name| {
        (
            name,
            RunningTime::from_figures(&of.queue, name, &of.marks, figures.at_ms).unwrap_or_default(),
        )
    };
    let mut names: Vec<(&NameFigures, _)> = of.names.iter().map(judged).collect();
    sort_by_key(&mut names, |(name, time)| {
        // Sort by the logarithm of the total running time, so that job names with similar totals do not keep swapping
        // places.
        let work = Span::DAY.total(name).ran.sum_ms.checked_ilog2();
        (
            name.name.as_deref() != Some(wanted),
            time.slowdown.is_none(),
            Reverse(work),
        )
    });
    let row = |(name, time): &(&NameFigures, RunningTime)| Row {
        key: format!("{} {:?}", name.others, name.name),
        name: match &name.name {
            Some(name) => anchor(
                &format!("{}?name={}", pages::queue(&of.queue), percent_encode(name)),
                name,
            ),
            None => markup!("<em>{}</em>", texts::unnamed_job_label(name.others)),
        },
        finding: texts::slowdown_text(time, clock),
        charts: span.charts(name, &of.marks, time.slowdown.as_ref(), clock),
    };
    names.iter().take(most).map(row).collect()
}

fn row(rows: Memo<Vec<Row>>, key: String) -> AnyView {
    let row = memo(move || {
        rows.read()
            .iter()
            .find(|row| row.key == key)
            .cloned()
            .unwrap_or_default()
    });
    let name = memo(move || row.read().name.clone());
    view! {
        <div class="name-row">
            <div>
                <h3 inner_html=markup_signal(move || name.get())></h3>
                {paragraph("small alarm", memo(move || row.read().finding.clone()))}
            </div>
            <div class="board-charts" inner_html=markup_signal(move || row.read().charts.clone())></div>
        </div>
    }
    .into_any()
}

fn span_switch(span: Memo<Span>, chosen: RwSignal<Option<Span>>) -> AnyView {
    let buttons = Span::ALL.map(|of| {
        let is_pressed = memo(move || (span.get() == of).to_string());
        view! { <button type="button" class="word" aria-pressed=is_pressed on:click=move |_| chosen.set(Some(of))>{of.name()}</button> }.into_any()
    });
    view! { <div class="end needs-wasm" role="group" aria-label="Span of the charts">{Vec::from(buttons)}</div> }.into_any()
}

fn notes(loaded: Loaded<Figures>) -> String {
    let (stale, is_empty, full) = loaded.read(|of| {
        (
            of.stale,
            of.queues.iter().all(|queue| queue.names.is_empty()),
            of.full,
        )
    });
    texts::caveat(loaded.error.get(), stale, is_empty, is_empty && full)
}

/// Scrolls to `#names` once the statistics are drawn. The router cannot do this, because it looks for that element
/// before the statistics have arrived.
fn scroll_when_drawn(keys: Memo<Vec<String>>) {
    let (is_drawn, hash) = (memo(move || !keys.read().is_empty()), use_location().hash);
    Effect::new(move |_| {
        if is_drawn.get() && hash.get_untracked() == "#names" {
            keep_in_view(None, SETTLING_FRAMES);
        }
    });
}

/// Keeps the section in view for `frames` animation frames, because a list above it can load late and push it down.
/// Scrolls again whenever the section has moved. `top` is its position in the previous frame.
fn keep_in_view(top: Option<i32>, frames: u32) {
    request_animation_frame(move || {
        if let Some(section) = document().get_element_by_id("names").filter(|_| frames > 0) {
            let now = Some(section.unchecked_ref::<HtmlElement>().offset_top());
            if now != top {
                section.scroll_into_view();
            }
            keep_in_view(now, frames - 1);
        }
    });
}

pub(crate) fn load_figures(queue: String) -> Loaded<Figures> {
    rest::load(Refresh::Seconds(10), move || {
        format!("/api/queues/{}/figures", percent_encode(&queue))
    })
}

fn worst_finding(figures: &Figures, clock: Clock) -> Option<Markup> {
    let of = figures.queues.first()?;
    let times = of
        .names
        .iter()
        .filter_map(|name| RunningTime::from_figures(&of.queue, name, &of.marks, figures.at_ms));
    let slow: Vec<_> = times.filter(|time| time.slowdown.is_some()).collect();
    let worst = slow.iter().max_by(|a, b| a.factor().total_cmp(&b.factor()))?;
    let others = count_with_noun(slow.len() as u64 - 1, "more name is", "more names are");
    Some(markup!(
        r##"<p><b>{}</b> {} {}<a href="#names" rel="external">See the charts</a></p>"##,
        bdi(worst
            .name
            .as_deref()
            .unwrap_or(texts::unnamed_job_label(worst.others))),
        texts::slowdown_text(worst, clock),
        text_if(slow.len() > 1, others + " slow. ")
    ))
}

/// Renders the line below a queue's headline. The line reports the job name that has slowed down most.
pub(crate) fn slow_note(loaded: Loaded<Figures>) -> AnyView {
    let live = use_live();
    let note = move |of: &Figures| worst_finding(of, texts::clock(live, of.at_ms)).unwrap_or_default();
    block("slow-note", memo(move || loaded.read(note)))
}

/// The rate, failures, and waiting and running times of each name in a queue.
pub(crate) fn name_charts(loaded: Loaded<Figures>) -> AnyView {
    let (live, search) = (use_live(), use_location().search);
    let (chosen, shows_all) = (RwSignal::new(None), RwSignal::new(false));
    let span = memo(move || {
        chosen
            .get()
            .unwrap_or_else(|| loaded.read(Span::shortest_fitting))
    });
    let rows = memo(move || {
        let most = if shows_all.get() {
            usize::MAX
        } else {
            INITIAL_JOB_NAMES
        };
        let wanted = parameter(&search.read(), "name");
        loaded.read(|of| rows(of, span.get(), texts::clock(live, of.at_ms), &wanted, most))
    });
    let keys = memo(move || rows.read().iter().map(|row| row.key.clone()).collect());
    scroll_when_drawn(keys);
    let more = memo(move || {
        let count: usize = loaded.read(|of| of.queues.iter().map(|queue| queue.names.len()).sum());
        let label = if shows_all.get() {
            "show fewer names".to_owned()
        } else {
            format!("show all {}", count_with_noun(count as u64, "name", "names"))
        };
        text_if(count > INITIAL_JOB_NAMES, label)
    });
    let deploys = memo(move || {
        let text = loaded.read(|of| {
            Some(texts::deploys(
                &of.queues.first()?.marks,
                texts::clock(live, of.at_ms),
            ))
        });
        text.unwrap_or_default()
    });
    let content = vec![
        paragraph("names-note", memo(move || notes(loaded))),
        each_name(keys, move |key| row(rows, key)),
    ];
    let foot = vec![
        paragraph("small q", deploys),
        button("word", more, move || shows_all.update(|all| *all = !*all)),
    ];
    view! {
        <section id="names" class="names" aria-label="Jobs by name">
            <div class="title">
                <h2>"Jobs by name"</h2>
                <p>"A bold time is the latest point’s mean; the other figures cover the chart. A dashed line marks a new version."</p>
                {span_switch(span, chosen)}
            </div>
            <div class="set">{content}</div>
            <div class="sheet-form">{foot}</div>
        </section>
    }
    .into_any()
}
