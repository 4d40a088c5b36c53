//! Draws the end of one log as cells.

use wiber_api::{
    stage::{Cell, Fate, Picture, PictureRow},
    words::{group_digits, split_last_digits},
};

use crate::{
    markup::{Markup, markup},
    ui::parts::text_if,
};

pub(super) fn draw(picture: &Picture, row: &PictureRow) -> Markup {
    let newest_committed = row.cells().rfind(|cell| cell.fate == Fate::Committed);
    let slots = row.slots.iter().map(|slot| match slot {
        Some(own) => cell(picture, row, own, own.is_marked || Some(own) == newest_committed),
        None => markup!(r#"<li class="lacking" aria-hidden="true"></li>"#),
    });
    // A row that is far behind does not line up with the others. The gap says so.
    let is_short = picture
        .rows
        .iter()
        .any(|other| other.slots.len() > row.slots.len());
    let gap =
        (is_short && row.is_behind).then(|| markup!(r#"<li class="lacking gap" aria-hidden="true">…</li>"#));
    markup!(
        r#"<ol class="cells">{}</ol>"#,
        slots.chain(gap).collect::<Markup>()
    )
}

const CHARS_IN_LARGE_TYPE: usize = 17;

/// A committed cell shows a tick, and also the word if `is_spelled_out`.
fn cell(picture: &Picture, row: &PictureRow, cell: &Cell, is_spelled_out: bool) -> Markup {
    // A node may have flushed the entry after its last report.
    let unflushed = if row.is_outdated { "on disk?" } else { "in memory" };
    let (class, state) = match (cell.fate, cell.is_on_disk) {
        (Fate::Doomed, _) => ("doomed", "doomed".to_owned()),
        (Fate::Committed, true) => ("safe", "committed".to_owned()),
        (Fate::Committed, false) => ("safe in-memory", unflushed.to_owned()),
        (Fate::Unknown, true) => ("on-disk", "on disk".to_owned()),
        (Fate::Open | Fate::Unknown, false) => ("in-memory", unflushed.to_owned()),
        (Fate::Open, true) => (
            "on-disk",
            format!("on {} of {}", picture.disks_with(cell).len(), picture.voters()),
        ),
    };
    let is_idle = cell.records == 0;
    let kinds = text_if(is_idle, " idle")
        + &text_if(cell.is_marked, " marked")
        + &text_if(cell.text.chars().count() > CHARS_IN_LARGE_TYPE, " long");
    let (head, tail) = split_last_digits(cell.index);
    markup!(
        r#"<li class="{class}{kinds}" data-index="{}"><i dir="auto">{}</i><code title="entry {}">{}{tail}</code><b dir="auto">{}</b><code>term {}</code><span><span class="{}">{state}</span></span></li>"#,
        cell.index, cell.head, group_digits(cell.index), text_if(!head.is_empty(), "…"), cell.text, cell.term,
        text_if(class == "safe" && !is_spelled_out, "vh");
        class, kinds, tail, state
    )
}
