//! The sentences around the diagram. They say which events are shown, which are missing, and how to read the diagram.

use leptos::prelude::*;
use wiber_api::words::{count_with_noun, group_digits, join_with_and};

use super::{
    address::{Address, Moment},
    figure::Figure,
    marks::Mark,
    scale::Axis,
    state::State,
    svg::inline_mark,
    tell::format_time_difference,
    window::MAX_LINK_DISTANCE_US,
};
use crate::{
    live::Connection,
    ui::glossary::{Word, explained, explained_text},
};

/// When the axis shows uncorrected clock times, the notes mention each clock that differs from cluster time by at least
/// this many microseconds.
const MIN_MENTIONED_SKEW_US: i64 = 1_000;

pub fn headline(state: State) -> String {
    let live = state.live();
    match state.address.read().at {
        Some(at) => format!(
            "Messages between the nodes, paused at {}",
            live.time_of_day(at.us() / 1_000)
        ),
        None if live.connection() == Connection::Lost => {
            "Messages between the nodes, until the gateway was lost".to_owned()
        }
        None => "Messages between the nodes".to_owned(),
    }
}

/// Returns why the diagram cannot show what the user asked for, or an empty string if there is no problem.
pub fn notice(state: State) -> String {
    let (address, figure, history) = (
        state.address.read(),
        state.figure.read(),
        state.history.value.read(),
    );
    if let Some(error) = state.history.error.get() {
        return format!("The events of this moment could not be loaded. {}", error.detail);
    }
    let oldest_us = history.as_ref().and_then(|history| history.oldest_us);
    let at_us = address.at.map(Moment::us);
    if let Some((_, oldest_us)) = at_us
        .zip(oldest_us)
        .filter(|(at_us, oldest_us)| at_us + MAX_LINK_DISTANCE_US < *oldest_us)
    {
        let oldest = state.live().time_of_day(oldest_us / 1_000);
        return format!(
            "The trace begins later, at {oldest}: it covers at most ten minutes of running nodes. These are its oldest events."
        );
    }
    let text = if !figure.spots.is_empty() {
        let is_far = |at_us: i64| {
            figure
                .events()
                .all(|event| (event.corrected_us - at_us).abs() > MAX_LINK_DISTANCE_US)
        };
        if address.selected.is_some() && figure.selected.is_none() {
            "The selected event is not among the events of this moment."
        } else if at_us.is_some_and(is_far) {
            "No event to show at this moment. These are the nearest ones."
        } else {
            ""
        }
    } else if state.is_recorded {
        "This frame has no events that pass the filters."
    } else if at_us.is_some() && history.is_none() {
        "Loading the events of this moment…"
    } else if address.filter != Address::default().filter {
        "No event passes the filters."
    } else if at_us.is_some() {
        "The gateway has no events to show from the last ten minutes."
    } else if state.lanes.read().iter().any(|lane| lane.alive) {
        "Waiting for events. Publish a message to see its way."
    } else {
        "No events yet. Start the cluster to see its first messages here."
    };
    text.to_owned()
}

/// Says which events the diagram shows, and how many it lacks.
pub fn caption(state: State) -> String {
    let (figure, address) = (state.figure.read(), state.address.read());
    let (Some(first), Some(last)) = (figure.events().next(), figure.events().last()) else {
        return String::new();
    };
    let mut sentences = vec![format!(
        "{} in {}, from {}.",
        count_with_noun(figure.spots.len() as u64, "event", "events"),
        format_time_difference(last.corrected_us - first.corrected_us),
        state.live().time_of_day(first.corrected_us / 1_000)
    )];
    if figure.numbering.is_relative() {
        let bases: Vec<String> = figure
            .numbering
            .0
            .iter()
            .map(|base| group_digits(base.value))
            .collect();
        sentences.push(format!(
            "Lamport times count from {}.",
            bases.join(", then from ")
        ));
    }
    if !address.filter.topic.is_empty() {
        sentences.push(format!("Only the topic {}.", address.filter.topic));
    }
    if figure.missing > 0 {
        sentences.push(format!(
            "Sampled: at least {} more left out (heartbeats, and under load other events too).",
            group_digits(figure.missing)
        ));
    }
    if state.is_thinned() {
        sentences.push(
            "Of this period, the gateway has kept only elections and short stretches of traffic.".to_owned(),
        );
    }
    sentences.join(" ")
}

/// Explains the jumps of Lamport time and the wrong clocks in the diagram.
pub fn explain_clock_anomalies(figure: &Figure, axis: Axis) -> String {
    let mut sentences = Vec::new();
    if !figure.restarted.is_empty() {
        sentences.push(format!(
            "The Lamport time jumps because {} restarted: a node skips the numbers that it had reserved, so that none is used twice.",
            join_with_and(&figure.restarted)
        ));
    }
    for lane in figure.lanes.iter().filter(|_| axis == Axis::Raw) {
        let last = figure.spots.iter().rfind(|spot| spot.event.node == lane.name);
        let skew_us = last.map_or(0, |spot| spot.event.ts_us - spot.event.corrected_us);
        if skew_us.abs() >= MIN_MENTIONED_SKEW_US {
            let side = if skew_us > 0 { "ahead of" } else { "behind" };
            sentences.push(format!(
                "{}’s clock is {} {side} cluster time.",
                lane.name,
                format_time_difference(skew_us.abs())
            ));
        }
    }
    if figure.arrows.iter().any(|arrow| arrow.backwards) {
        sentences.push("An arrow that points left seems to arrive before it was sent.".to_owned());
    }
    sentences.join(" ")
}

pub fn legend() -> AnyView {
    let marks = [
        (Mark::Publish, "received from a client".into_any()),
        (Mark::Append, explained(Word::Entry, "entry appended")),
        (Mark::Flush, explained(Word::Flush, "flushed")),
        (Mark::Commit, explained(Word::Commit, "committed")),
        (Mark::Apply, explained(Word::Applied, "applied")),
        (Mark::Deliver, "answered or delivered".into_any()),
        (Mark::Vote, explained(Word::Vote, "voted")),
        (Mark::Fault, "fault or lost message".into_any()),
    ];
    let marks = marks
        .into_iter()
        .map(|(mark, words)| view! { <li>{inline_mark(mark)}" "{words}</li> })
        .collect_view();
    let notes = [
        explained_text(
            "Lanes: thick for the [leader], thin for a [follower], dashed for a [candidate], dotted for a silent node.",
            &[Word::Leader, Word::Follower, Word::Candidate],
        ),
        explained_text(
            "The numbers after t= are the [Lamport times] of an arrow’s two ends, and no log indexes. With a plus sign, they count from the base above the axis.",
            &[Word::Lamport],
        ),
        explained_text(
            "Corrected time is [cluster time]. Raw clocks are the nodes’ own.",
            &[Word::ClusterTime],
        ),
        explained_text(
            "A hatched band skips [heartbeats] and other events that are not drawn.",
            &[Word::Heartbeat],
        ),
        "With “read?”, a follower asks how far the log is committed. The “read index” is the answer. This page reads, too, so reads are hidden at first."
            .into_any(),
        "Clients record no events, so their ends stand next to the node’s event.".into_any(),
    ];
    view! {
        <ul class="legend small q">{marks}</ul>
        <details class="small q">
            <summary>"How to read lanes and arrows"</summary>
            <ul>{notes.into_iter().map(|note| view! { <li>{note}</li> }).collect_view()}</ul>
        </details>
    }
    .into_any()
}
