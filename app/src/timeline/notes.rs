//! The sentences around the diagram: what it shows, what it lacks, and how to read it.

use leptos::prelude::*;
use wiber_api::words::{counted, grouped, list};

use super::{
    address::{Address, Moment},
    figure::Figure,
    marks::Mark,
    scale::Axis,
    state::State,
    svg::inline_mark,
    tell::span,
    window::NEAR_US,
};
use crate::{
    live::Connection,
    ui::glossary::{Word, explained},
};

/// On the raw axis, a clock is named if it differs from cluster time by this many microseconds.
const NAMED_SKEW_US: i64 = 1_000;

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

/// Says why the diagram does not show what the user asked for. Empty if it does.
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
        .filter(|(at_us, oldest_us)| at_us + NEAR_US < *oldest_us)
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
                .all(|event| (event.corrected_us - at_us).abs() > NEAR_US)
        };
        if address.selected.is_some() && figure.selected.is_none() {
            "The selected event is not among the events of this moment."
        } else if at_us.is_some_and(is_far) {
            "No event to show at this moment. These are the nearest ones."
        } else {
            ""
        }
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
        counted(figure.spots.len() as u64, "event", "events"),
        span(last.corrected_us - first.corrected_us),
        state.live().time_of_day(first.corrected_us / 1_000)
    )];
    if !address.filter.topic.is_empty() {
        sentences.push(format!("Only the topic {}.", address.filter.topic));
    }
    if figure.missing > 0 {
        sentences.push(format!(
            "Sampled: at least {} more left out (heartbeats, and under load other events too).",
            grouped(figure.missing)
        ));
    }
    if state.is_thinned() {
        sentences.push(
            "Of this period, the gateway has kept only elections and short stretches of traffic.".to_owned(),
        );
    }
    sentences.join(" ")
}

/// Explains the Lamport jumps and the false clocks in the diagram.
pub fn oddities(figure: &Figure, axis: Axis) -> String {
    let mut sentences = Vec::new();
    if !figure.restarted.is_empty() {
        sentences.push(format!(
            "The Lamport time jumps because {} restarted: a node skips the numbers that it had reserved, so that none is used twice.",
            list(&figure.restarted)
        ));
    }
    for lane in figure.lanes.iter().filter(|_| axis == Axis::Raw) {
        let last = figure.spots.iter().rfind(|spot| spot.event.node == lane.name);
        let skew_us = last.map_or(0, |spot| spot.event.ts_us - spot.event.corrected_us);
        if skew_us.abs() >= NAMED_SKEW_US {
            let side = if skew_us > 0 { "ahead of" } else { "behind" };
            sentences.push(format!(
                "{}’s clock is {} {side} cluster time.",
                lane.name,
                span(skew_us.abs())
            ));
        }
    }
    if figure.arrows.iter().any(|arrow| arrow.backwards) {
        sentences.push("An arrow that points left seems to arrive before it was sent.".to_owned());
    }
    sentences.join(" ")
}

pub fn legend() -> AnyView {
    let mark = inline_mark;
    let marks = [
        (mark(Mark::Publish), "\u{a0}received from a client, "),
        (mark(Mark::Append), "\u{a0}"),
        (
            explained(Word::Entry, "entry"),
            " appended in memory (the bar below lasts until the flush), ",
        ),
        (mark(Mark::Flush), "\u{a0}"),
        (explained(Word::Flush, "flushed"), ", "),
        (mark(Mark::Commit), "\u{a0}"),
        (explained(Word::Commit, "committed"), ", "),
        (mark(Mark::Apply), "\u{a0}"),
        (explained(Word::Applied, "applied"), ", "),
        (mark(Mark::Deliver), "\u{a0}answered or delivered, "),
        (mark(Mark::Vote), "\u{a0}"),
        (explained(Word::Vote, "voted"), " (after a "),
        (explained(Word::PreVote, "pre-vote"), "), "),
        (
            mark(Mark::Fault),
            "\u{a0}fault or lost message. A thick ochre lane is the ",
        ),
        (explained(Word::Leader, "leader"), ", a thin one a "),
        (explained(Word::Follower, "follower"), ", a dashed violet one a "),
        (
            explained(Word::Candidate, "candidate"),
            ", a dotted one a stopped or silent node. Clients record no events, so their ends (",
        ),
        (
            mark(Mark::Client),
            ") stand next to the node’s event. The numbers at an arrow are the ",
        ),
        (
            explained(Word::Lamport, "Lamport times"),
            " of its two ends. Corrected time is ",
        ),
        (
            explained(Word::ClusterTime, "cluster time"),
            "; raw clocks are the nodes’ own. In a hatched band, the axis skips ",
        ),
        (
            explained(Word::Heartbeat, "heartbeats"),
            " and other events that are not drawn. With “read?”, a follower asks how far the log is committed, and the “read index” is the answer.",
        ),
    ];
    view! { <p class="read">{Vec::from(marks)}</p> }.into_any()
}
