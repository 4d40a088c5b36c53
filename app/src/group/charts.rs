//! Four small charts of a group's last hour, on one scale of time.

use leptos::prelude::*;
use wiber_api::{board::Charts, words::per_second};

use super::Group;
use crate::{
    markup::{Markup, markup_signal},
    reactive::memo,
    rest::{self, Refresh},
    ui::{
        chart::{Line, Unit, chart, time},
        parts::{NONE, section},
    },
};

/// Builds a chart line. Its caption shows `name` and the newest value, formatted by `words`.
fn line<'a>(class: &'a str, name: &'a str, values: &'a [Option<f64>], words: fn(f64) -> String) -> Line<'a> {
    let now = values.last().copied().flatten().map_or(NONE.to_owned(), words);
    Line {
        class,
        values,
        caption: (name, now),
    }
}

fn draw_all_charts(of: &Charts) -> Markup {
    let draw = |lines: &[Line<'_>], unit| chart(lines, unit, of.step_ms, &Markup::default());
    let rate = |value| per_second(value).replace(".0/", "/");
    let rates = [
        line("committed", "done", &of.done_per_s, rate),
        line("alarm", "failed", &of.failed_per_s, rate),
    ];
    let times = [
        ("waited", &of.waited_ms),
        ("ran", &of.ran_ms),
        ("oldest job", &of.oldest_ms),
    ];
    let times = times.map(|(name, values)| draw(&[line("", name, values, time)], Unit::Ms));
    [draw(&rates, Unit::Per("s"))].into_iter().chain(times).collect()
}

pub(super) fn charts(group: Group) -> AnyView {
    let loaded = rest::load::<Charts>(Refresh::Seconds(5), move || group.api_path() + "/charts");
    let html = memo(move || loaded.read(draw_all_charts));
    let content = view! { <div class="set board-charts" inner_html=markup_signal(move || html.get())></div> };
    section(
        "",
        "Progress",
        "Up to an hour. Times are of sampled jobs.".into_any(),
        vec![content.into_any()],
    )
}
