//! Draws the steps and the results of one run of a demo scene. The functions have no side effects.

use wiber_api::{
    goals::{ReadingRow, SceneFindings, SceneRun, SeenMessage, SuspicionSample, WINDOWS_MS},
    stage::SUSPICION_THRESHOLD,
    words::{as_float, duration_from_us, join_with_and},
};

use crate::{
    markup::{Markup, markup},
    ui::parts::text_if,
};

/// The x positions of the three columns (the order at origin, arrival and delivery), in percent of the width. `ROW_PX`
/// is the distance between two messages.
const COLUMN_X_PERCENT: [usize; 3] = [11, 50, 87];
const ROW_PX: usize = 54;

pub(super) fn steps(run: Option<&SceneRun>) -> Markup {
    let Some(run) = run else {
        return markup!(r#"<p class="goal-blank">This gateway has not played the scene yet.</p>"#);
    };
    let items = run.steps.iter().map(|step| {
        let lines: Markup = step
            .lines
            .iter()
            .map(|line| markup!("<code>{}</code>", line))
            .collect();
        markup!(
            r#"<li><span class="m qq">{:.2} s</span><p>{}{}</p></li>"#,
            step.at_ms / 1e3,
            step.text,
            lines
        )
    });
    markup!("<ol>{}</ol>", items.collect::<Markup>())
}

/// Draws the findings of a run. If the scene had subscribers, the index `window` selects one of them.
pub(super) fn findings(findings: &SceneFindings, window: usize) -> Markup {
    let mut html = Markup::default();
    html.push(&suspicion_chart(&findings.suspicions));
    if let Some(delivered) = findings.received.get(window) {
        html.push(&order_figure(
            [&findings.sent, &findings.received[0], delivered],
            window,
        ));
    }
    html.push(&findings.rows.iter().map(row).collect::<Markup>());
    html
}

fn row(row: &ReadingRow) -> Markup {
    let readings = row.readings.iter().map(|reading| {
        let class = text_if(reading.is_alarm, "alarm");
        markup!(
            r#"<div><dt>{}</dt><dd><b class="{}">{}</b> {}</dd></div>"#,
            reading.label,
            class,
            reading.value,
            reading.note
        )
    });
    markup!(
        r#"<div class="goal-row"><h3>{}</h3><dl>{}</dl></div>"#,
        row.title,
        readings.collect::<Markup>()
    )
}

/// Draws each node's suspicion over the time since the freeze, and the threshold.
fn suspicion_chart(samples: &[SuspicionSample]) -> Markup {
    let Some((first, last)) = samples.first().zip(samples.last()) else {
        return Markup::default();
    };
    let took_us = (last.at_us - first.at_us).max(1);
    let place = |sample: &SuspicionSample| {
        let x = 100.0 * as_float(sample.at_us - first.at_us) / as_float(took_us);
        (x, (100.0 - 80.0 * sample.phi / SUSPICION_THRESHOLD).max(0.0))
    };
    let dots = samples.iter().enumerate().map(|(at, sample)| {
        let before = samples[..at].iter().rfind(|other| other.node == sample.node);
        let ((x0, y0), (x, y)) = (place(before.unwrap_or(sample)), place(sample));
        let class = if sample.phi < SUSPICION_THRESHOLD { "candidate" } else { "alarm" };
        markup!(r#"<g class="{class}"><line x1="{x0:.1}%" y1="{y0:.1}%" x2="{x:.1}%" y2="{y:.1}%"/><circle cx="{x:.1}%" cy="{y:.1}%" r="3"/></g>"#; class, x0, y0, x, y)
    });
    markup!(
        r#"<svg class="goal-phi" role="img" aria-label="The suspicion of {0} rises for {1}, until another node leads."><line x2="100%" y1="100%" y2="100%"/><line class="alarm" x2="100%" y1="20%" y2="20%"/><text class="alarm" y="20%" dy="-6">the threshold, φ 8</text>{2}<text y="100%" dy="18">{0} is frozen</text><text x="100%" y="100%" dy="18" text-anchor="end">{1} later</text></svg><p class="goal-caption">Each line is one node’s φ, with a dot where the gateway asked for it. Values above 10 stay at the top. A follower also waits for three missed heartbeats.</p>"#,
        first.peer,
        duration_from_us(took_us),
        dots.collect::<Markup>()
    )
}

fn ids(messages: &[SeenMessage]) -> Vec<&str> {
    messages.iter().map(|message| &*message.id).collect()
}

/// Draws the messages in three orders side by side: as published, as they arrived, and as delivered. Lines cross where
/// a message overtakes another.
fn order_figure(orders: [&[SeenMessage]; 3], window: usize) -> Markup {
    let y_of = |place: usize| (place + 1) * ROW_PX - 6;
    let (mut lines, mut marks, mut spoken) = (Markup::default(), Markup::default(), Vec::new());
    for (column, title) in ["Origin", "Arrival", "Delivery"].into_iter().enumerate() {
        let x = COLUMN_X_PERCENT[column];
        spoken.push(format!("{title}: {}.", ids(orders[column]).join(" ")));
        marks.push(&markup!(r#"<text class="order" x="{x}%" y="18">{title}</text>"#; x, title));
        for (place, message) in orders[column].iter().enumerate() {
            let (y, late) = (y_of(place), text_if(message.is_late, " late"));
            let class = text_if(message.is_delayed, "delayed") + &late;
            marks.push(&markup!(
                r#"<g class="{class}"><circle cx="{x}%" cy="{y}" r="13"/><text x="{x}%" y="{y}" dy="5">{}</text><text class="at" x="{x}%" y="{y}" dy="27">{:.0} ms{}</text></g>"#,
                message.id, message.at_ms, text_if(message.is_late, ", late"); class, x, y
            ));
            if column > 0
                && let Some(from) = orders[column - 1].iter().position(|other| other.id == message.id)
            {
                lines.push(&markup!(
                    r#"<line class="{class}" x1="{}%" y1="{}" x2="{x}%" y2="{y}"/>"#,
                    COLUMN_X_PERCENT[column - 1], y_of(from); class, x, y
                ));
            }
        }
    }
    markup!(
        r#"<p class="goal-outcome">{}</p><svg class="goal-orders" role="img" aria-label="{}" width="100%" height="{}">{}{}</svg><p class="goal-caption">Filled messages took the delayed link. Each window had a real subscriber.</p>"#,
        delivery_order_text(orders[0], orders[2], window),
        spoken.join(" "),
        y_of(orders[0].len()) - 16,
        lines,
        marks
    )
}

fn delivery_order_text(sent: &[SeenMessage], delivered: &[SeenMessage], window: usize) -> String {
    let with = match WINDOWS_MS[window] {
        0 => "Without a window".to_owned(),
        ms => format!("With a window of {ms} ms"),
    };
    let late: Vec<_> = delivered
        .iter()
        .filter(|message| message.is_late)
        .map(|message| &*message.id)
        .collect();
    if !late.is_empty() {
        format!(
            "{with}, {} came too late. Move the slider to compare.",
            join_with_and(&late)
        )
    } else if ids(sent) == ids(delivered) {
        format!("{with}, all came in the order of their origin.")
    } else {
        format!("{with}, all came in the order of their arrival.")
    }
}
