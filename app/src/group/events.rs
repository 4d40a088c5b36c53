//! The list "Where messages went": the history of a group, in sentences.

use leptos::prelude::*;
use wiber_api::{attention::format_job_count, words::join_with_and};
use wiber_protocol::{
    group_report::{GroupEvent, GroupEventKind as Kind, GroupReport, OffsetRange},
    jobs::QUEUE_GROUP,
};

use super::{
    Group,
    members::unknown_reason,
    phrases::{format_offsets, message_count_text},
};
use crate::{
    live::use_live,
    reactive::{each_name, memo},
    ui::parts::{paragraph, section, span, text_if, time_or_age_text},
};

fn describe_event(event: &GroupEvent) -> String {
    let address = event.address.as_ref().map(|address| format!(" ({address})"));
    let who = format!(
        "Member {}{}",
        event.member.unwrap_or_default(),
        address.unwrap_or_default()
    );
    let what = format_offsets(&event.offsets, event.count);
    match (event.kind, event.from) {
        (Kind::Joined, _) => format!("{who} joined."),
        (Kind::Left, _) if event.count == 0 => format!("{who} left. It held no message."),
        (Kind::Left, _) => format!("{who} left without acknowledging {what}."),
        (Kind::TimedOut, _) => format!("{who} did not acknowledge {what} in time."),
        (Kind::Nacked, _) => format!("{who} returned {what}."),
        (Kind::TookOver | Kind::Redelivered, None) => {
            format!("{who} received {what}, first delivered before this list began.")
        }
        (Kind::Redelivered, from) if from == event.member => format!("{who} received {what} again."),
        (Kind::TookOver | Kind::Redelivered, Some(from)) => {
            format!("{who} took over {what} from member {from}.")
        }
        (Kind::DeadLettered, _) => format!("The group gave up on {what}: see the dead letters."),
        (Kind::Unknown, _) => "The leader reported an event that this page does not know.".to_owned(),
    }
}

/// Describes where the messages of a departed member went. `left` is the event of its departure.
pub(super) fn describe_departure(group: &GroupReport, left: &GroupEvent) -> String {
    if group.summary.group == QUEUE_GROUP {
        return format!("A worker left while it held {}.", format_job_count(left.count));
    }
    let was_held = |range: &OffsetRange| {
        left.offsets
            .iter()
            .any(|held| held.first <= range.last && range.first <= held.last)
    };
    let (mut places, mut taken) = (Vec::new(), 0);
    for event in group.events.iter().filter(|event| event.number > left.number) {
        let place = match (event.kind, event.member) {
            (Kind::TookOver, Some(member)) if event.from == left.member => {
                taken += event.count;
                format!("member {member}")
            }
            (Kind::DeadLettered, _) if taken < left.count && event.offsets.iter().any(was_held) => {
                "the dead letters".to_owned()
            }
            _ => continue,
        };
        if !places.contains(&place) {
            places.push(place);
        }
    }
    let some_wait = taken < left.count
        && group
            .pending
            .iter()
            .any(|run| run.has_failed && was_held(&run.offsets));
    let fate = match (places.is_empty(), some_wait) {
        (true, true) => ", now waiting for a free member".to_owned(),
        (true, false) => String::new(),
        (false, true) => format!(
            "; some went to {}, and the rest waits for a free member",
            join_with_and(&places)
        ),
        (false, false) => format!(", which went to {}", join_with_and(&places)),
    };
    format!(
        "Member {} left while it held {}{fate}.",
        left.member.unwrap_or_default(),
        message_count_text(left.count)
    )
}

pub(super) fn events(group: Group) -> AnyView {
    let numbers = memo(move || {
        group.read(|_, group| {
            group
                .events
                .iter()
                .rev()
                .map(|event| event.number.to_string())
                .collect()
        })
    });
    let lines = each_name(numbers, move |number| {
        line(group, number.parse().unwrap_or_default())
    });
    let empty = group.text_memo(|topic, group| {
        let reason = unknown_reason(topic, group).unwrap_or("Nothing is recorded yet.");
        text_if(group.events.is_empty(), reason)
    });
    let content = view! { <div class="set" tabindex="0" role="group" aria-label="Events, newest first"><ol>{lines}</ol>{paragraph("no-rows", empty)}</div> };
    let hint = "What a member does not acknowledge is delivered again. Newest first.";
    section(
        "group-events",
        "Where messages went",
        hint.into_any(),
        vec![content.into_any()],
    )
}

fn line(group: Group, number: u64) -> AnyView {
    let live = use_live();
    let event = move || {
        group
            .read(|_, group| group.events.iter().find(|event| event.number == number).cloned())
            .unwrap_or_default()
    };
    let time = memo(move || time_or_age_text(live, event().at_ms, group.all.read(|topic| topic.at_ms)));
    let is_loss = move || {
        matches!(
            event(),
            GroupEvent {
                kind: Kind::Left | Kind::DeadLettered,
                count: 1..,
                ..
            }
        )
    };
    view! { <li class:alarm=is_loss>{span("num qq", time)}{span("", memo(move || describe_event(&event())))}</li> }
        .into_any()
}
