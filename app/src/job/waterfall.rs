//! The waterfall of a job: its time in the queue, its attempts and its steps on one axis, and its progress.

pub(super) mod rows;
pub(super) mod scale;

use std::{collections::HashMap, ops::Range};

use leptos::prelude::*;
use wiber_api::{bidi::isolate_bidi, words::rough_duration};
use wiber_protocol::job::JobStatus;

use self::{
    rows::{Kind, Row, layout},
    scale::Scale,
};
use super::{contents::step_value, state::Job};
use crate::{
    markup::{Markup, markup, markup_signal},
    reactive::{each_name, memo},
    ui::{
        clock::format_duration,
        controls::focus,
        parts::{block, drawing, section, span, text_if},
        sheet::bdi,
    },
};

/// If a job has many steps, the page initially shows only this many at the start and at the end.
const END_STEPS: usize = 8;

/// A row of the waterfall, and the row's bar as drawn on the current scale.
#[derive(Clone, Default)]
struct Line {
    row: ArcRwSignal<Row>,
    bar: ArcRwSignal<Markup>,
}

/// Updates the lines, and redraws only those that changed. If each row watched the whole job instead, every clock tick
/// would wake up to a thousand rows.
fn update(lines: &mut HashMap<String, Line>, (rows, scale): &(Vec<Row>, Scale)) {
    let mut old = std::mem::take(lines);
    for row in rows {
        let line = old.remove(&row.key).unwrap_or_default();
        let bar = markup!(
            r#"<i class="{}{}" style="{}"></i>"#,
            row.colour,
            text_if(row.is_open, " is-open"),
            scale.style(&row.times)
        );
        if *line.row.read_untracked() != *row {
            line.row.set(row.clone());
        }
        if *line.bar.read_untracked() != bar {
            line.bar.set(bar);
        }
        lines.insert(row.key.clone(), line);
    }
}

fn row_view(job: Job, Line { row, bar }: Line, skipped: RwSignal<Range<usize>>) -> AnyView {
    let row = RwSignal::from(row);
    let (is_shown, kind) = (RwSignal::new(false), row.read_untracked().kind);
    let title = memo(move || row.with(|row| (isolate_bidi(&row.name), row.value.filter(|_| job.may_read))));
    let press = move |_| {
        if kind == Kind::Skipped {
            focus(".fall ol");
            skipped.set(0..0);
        } else {
            is_shown.update(|is| *is = !*is);
        }
    };
    let label = move || {
        match title.get() {
        (name, None) if kind != Kind::Skipped => view! { <span>{name}</span> }.into_any(),
        (name, _) => view! { <button type="button" aria-expanded=move || is_shown.get().to_string() on:click=press>{name}</button> }.into_any(),
    }
    };
    let class = ["is-idle", "is-attempt", "is-step", "is-step is-sleep", "is-step"][kind as usize];
    view! {
        <li class=class>
            <div class="fall-name">{label}" "<span class="fall-remark">{move || row.read().remark.clone()}</span></div>
            <span class="num">{move || row.with(|row| format_duration(row.times.end - row.times.start))}</span>
            <div class="fall-track" aria-hidden="true" inner_html=markup_signal(move || bar.get())></div>
            {move || title.get().1.filter(|_| is_shown.get()).map(|step| untrack(|| step_value(job, step)))}
        </li>
    }
    .into_any()
}

fn fold_bands(scale: &Scale) -> Markup {
    let bands = scale.folds.iter().map(|fold| {
        let ms = fold.end - fold.start;
        let label = if ms < 10_000 {
            format_duration(ms)
        } else {
            rough_duration(ms.cast_unsigned())
        };
        markup!(r#"<i style="{}"><span>{}</span></i>"#, scale.style(fold), label)
    });
    bands.collect()
}

fn progress(job: Job) -> Markup {
    let record = job.record.read();
    let reported = record.progress.iter().filter(|_| record.state != JobStatus::Done);
    let line = reported.map(|of| {
        // Round down, so that only a job that reports 100 % shows 100 %.
        let percent = (of.fraction * 100.0 + 1e-6).floor();
        markup!(
            r#"<div class=fall-name><b>progress</b> <span class=fall-remark>{}</span></div><span class=num>{percent} %</span><progress aria-label=progress max=100 value="{percent}"></progress>"#,
            bdi(of.text.as_deref().unwrap_or_default()); percent
        )
    });
    line.collect()
}

pub(super) fn waterfall(job: Job) -> AnyView {
    // Choose the hidden steps only once, so that no row disappears while the user reads it.
    let count = job.record.read().steps.len();
    let skipped = RwSignal::new(if count > 3 * END_STEPS {
        END_STEPS..count - END_STEPS
    } else {
        0..0
    });
    let all = memo(move || layout(&job.record.read(), job.clock.get().now_ms, skipped.get()));
    let (lines, keys) = (StoredValue::new(HashMap::new()), RwSignal::new(Vec::new()));
    let follow = move || {
        let all = all.read();
        update(&mut lines.write_value(), &all);
        keys.set(all.0.iter().map(|row| row.key.clone()).collect());
    };
    // Call `follow` once directly, because effects do not run during server-side rendering.
    follow();
    Effect::new(follow);
    let rows = each_name(memo(move || keys.get()), move |key| {
        let line = lines.read_value().get(&key).cloned();
        row_view(job, line.unwrap_or_default(), skipped)
    });
    let scale = memo(move || all.read().1.clone());
    let axis = memo(move || {
        let (Range { start, end }, clock) = (scale.read().whole.clone(), job.clock.get());
        let goes_on = !job.record.read().state.has_ended();
        let total = if goes_on { "so far" } else { "in all" };
        markup!("<div class=fall-name>{total}</div><span class=num>{}</span><p><span>{}</span> <span>{}</span></p>", format_duration(end - start), clock.format_time(start), clock.format_time(end); total)
    });
    let hint = memo(move || {
        text_if(
            !scale.read().folds.is_empty(),
            "Work is drawn to scale; the shaded pauses are shortened. ",
        ) + &text_if(
            job.may_read && all.read().0.iter().any(|row| row.value.is_some()),
            "A step’s name opens its value.",
        )
    });
    let figure = view! {
        <div class="set fall">
            {block("fall-progress", memo(move || progress(job)))}
            <div class="fall-rows">{drawing("fall-folds", memo(move || fold_bands(&scale.read())))}<ol tabindex="-1">{rows}</ol></div>
            {block("fall-axis", axis)}
        </div>
    };
    section("", "Steps and time", span("", hint), vec![figure.into_any()])
}
