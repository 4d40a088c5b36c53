//! The number of a group's jobs in each state.

use leptos::prelude::*;
use wiber_protocol::jobs::{JobCounts, JobState};

use super::Group;
use crate::{
    live::use_live,
    markup::{Markup, markup},
    reactive::memo,
    ui::{
        parts::{count_or_none, section, span},
        sheet::{Columns, Row, sheet},
    },
};

/// In the order of [`JobState::ALL`].
const COLUMNS: Columns = &[
    ("num", "waiting"),
    ("num", "running"),
    ("num", "retrying"),
    ("num", "dead"),
    ("num", "done"),
    ("num", "cancelled"),
    ("num", "lost"),
];

fn row(counts: JobCounts) -> Row {
    let cells = counts.by_state().map(|(state, count)| match state {
        JobState::Dead | JobState::Lost if count > 0 => {
            markup!("<b class=alarm>{}</b>", count_or_none(count))
        }
        _ => Markup::of(&count_or_none(count)),
    });
    ("counts".to_owned(), cells.collect())
}

pub(super) fn counts(group: Group) -> AnyView {
    let live = use_live();
    let rows: Memo<Vec<Row>> =
        memo(move || group.read(|_, group| group.counts.map(row).into_iter().collect()));
    let hint = memo(move || {
        let nodes = live.nodes();
        let newest = nodes
            .iter()
            .filter_map(|node| node.status.as_ref()?.log_format)
            .max();
        if newest.is_some_and(|format| format < 4) {
            "Done, cancelled and lost jobs are counted from log format 4 on."
        } else {
            "A job is lost if a limit, a time to live or the retention deletes it before its end."
        }
        .to_owned()
    });
    let nothing = memo(|| "These nodes do not count the jobs.".to_owned());
    section(
        "group-counts",
        "Jobs by state",
        span("", hint),
        vec![sheet(COLUMNS, rows, nothing, None)],
    )
}
