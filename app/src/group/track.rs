//! Draws a group's progress through its topic, and the axis for it, as HTML.

use wiber_api::words::{compact, duration, group_digits};
use wiber_protocol::group_report::{GroupReport, TopicGroups};

use super::scale::Scale;
use crate::markup::{Markup, markup};

/// Minimum distance between two labels of the axis, in percent.
const TICK_GAP: f64 = 15.0;

/// Returns how long ago a message was published, as text with only the largest time unit that fits.
pub(super) fn age_of(topic: &TopicGroups, offset: u64) -> Option<String> {
    let time = topic.times.iter().find(|time| time.offset == offset)?;
    let age = duration((topic.at_ms - time.at_ms).try_into().unwrap_or(0));
    age.split(' ').next().map(str::to_owned)
}

pub(super) fn axis(topic: &TopicGroups) -> Markup {
    let scale = Scale::for_topic(topic);
    let tick = |distance: u64| {
        let offset = scale.end - distance;
        let age = if distance == 0 {
            Some("now".to_owned())
        } else {
            age_of(topic, offset)
        };
        let (x, age) = (scale.x(offset), age.unwrap_or_default());
        markup!(r#"<span style="left:{x:.1}%">{age}<br>{}</span>"#,
            compact(distance); x, age)
    };
    let (mut ticks, mut last_x) = (tick(0), 100.0);
    let Some(powers) = scale.span().checked_ilog10() else {
        return ticks;
    };
    for distance in (0..=powers).map(|power| 10_u64.pow(power)) {
        let x = scale.x(scale.end - distance);
        if x >= TICK_GAP && last_x - x >= TICK_GAP {
            ticks.push(&tick(distance));
            last_x = x;
        }
    }
    ticks.push(&tick(scale.span()));
    ticks
}

pub(super) fn listed_count(group: &GroupReport) -> u64 {
    group.pending.iter().map(|run| run.offsets.count()).sum()
}

/// Returns the number of messages that were delivered and are not acknowledged.
pub(super) fn pending_count(group: &GroupReport) -> u64 {
    match &group.nats {
        Some(consumer) => consumer.pending,
        // Use the job counts if they are higher, because the report may list only the oldest pending messages.
        None => listed_count(group).max(group.counts.map_or(0, |counts| counts.running + counts.retrying)),
    }
}

pub(super) fn progress(topic: &TopicGroups, group: &GroupReport) -> Markup {
    let (scale, next) = (Scale::for_topic(topic), group.summary.next_offset);
    let mut marks = vec![scale.bar("is-done", scale.start, next, "done")];
    let mut label = "not delivered yet".to_owned();
    if topic.is_detailed {
        marks.push(scale.bar("is-done", next, group.undelivered_from, ""));
        label = format!(
            "{} {label}",
            group_digits(group.summary.lag.saturating_sub(pending_count(group)))
        );
    }
    marks.push(scale.bar("is-undelivered", group.undelivered_from, scale.end, &label));
    for runs in group
        .pending
        .chunk_by(|a, b| a.offsets.last + 1 == b.offsets.first && a.has_failed == b.has_failed)
    {
        let (class, label) = if runs[0].has_failed {
            ("is-waiting", "to be delivered again")
        } else {
            ("is-held", "in flight")
        };
        marks.push(scale.bar(
            class,
            runs[0].offsets.first,
            runs[runs.len() - 1].offsets.last + 1,
            label,
        ));
    }
    for range in group
        .cancelled
        .iter()
        .filter(|range| range.last >= group.undelivered_from)
    {
        marks.push(scale.bar("is-done", range.first, range.last + 1, ""));
    }
    for letter in group.dead.iter().flatten() {
        marks.push(scale.bar("is-dead", letter.offset, letter.offset.saturating_add(1), ""));
    }
    marks.dedup();
    marks.iter().collect()
}
