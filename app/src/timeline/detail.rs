//! The texts about single events: a line about the event at the pointer, and all details of the selected event.

use leptos::prelude::*;
use wiber_api::words::group_digits;
use wiber_protocol::event::{EventKind, RpcKind, TraceEvent};

use super::{
    controls::action,
    hit::{Target, arrow_of},
    scale::Axis,
    state::State,
    tell::{format_time_difference, kind_name, leg_name, sentence, with_node_names},
    trace::EventId,
};
use crate::{
    pages,
    past::{election_link, href_unless_recording},
    reactive::{derived, memo},
    ui::glossary::{Word, explained},
};

const HINT: &str = "Point at an event to read it; select it to see its causes and effects. Drag to move. In the diagram, ← and → step through the events.";

/// The line below the diagram that describes the event or arrow at the pointer.
pub fn readout(state: State) -> AnyView {
    let told = memo(move || pointer_target_text(state));
    view! {
        <p class="readout needs-wasm" class:hint=move || told.read().is_none()>
            {derived(move || told.get().unwrap_or_else(|| HINT.to_owned()))}
        </p>
    }
    .into_any()
}

fn pointer_target_text(state: State) -> Option<String> {
    let target = state.pointed.get()?;
    let (figure, axis) = (state.figure.read(), state.address.read().axis);
    let event = &figure.event_position(target.event())?.event;
    let (what, lamport) = (describe_event(state, event), group_digits(event.lamport));
    let time = |event: &TraceEvent| {
        if axis == Axis::Raw {
            event.ts_us
        } else {
            event.corrected_us
        }
    };
    let Target::Arrow(send) = &target else {
        return Some(format!(
            "{what} · Lamport {lamport} · {}",
            precise_time_text(state, time(event))
        ));
    };
    let receive = &figure.event_position(&arrow_of(&figure, send)?.receive)?.event;
    let clock = if axis == Axis::Raw {
        "between two raw clocks"
    } else {
        "in transit"
    };
    Some(format!(
        "{what} · Lamport {lamport} → {} · {} {clock}",
        group_digits(receive.lamport),
        format_time_difference(time(receive) - time(event))
    ))
}

fn describe_event(state: State, event: &TraceEvent) -> String {
    with_node_names(&sentence(event), &state.names())
}

/// Formats `us` (microseconds since the Unix epoch) as a time of day with microseconds.
fn precise_time_text(state: State, us: i64) -> String {
    format!(
        "{} {:03}",
        state.live().time_of_day(us.div_euclid(1_000)),
        us.rem_euclid(1_000)
    )
}

/// The details of the selected event.
pub fn selected_event_details(state: State) -> AnyView {
    let event = memo(move || state.figure.read().selected.clone());
    let title = derived(move || {
        event
            .read()
            .as_ref()
            .map_or_default(|event| describe_event(state, event))
    });
    let close = move || {
        state.select(None);
        // Move the focus to the diagram, because the pressed button disappears.
        crate::ui::controls::focus(".timeline .diagram");
    };
    view! {
        <p class="vh" role="status">{title}</p>
        <div class="selected-event" hidden=move || event.read().is_none()>
            <div class="title">
                <h3>{title}</h3>
                {move || event.read().as_ref().map(links)}
                <div class="end">{action("close".into(), Box::new(close))}</div>
            </div>
            <dl>{move || event.read().as_ref().map(|event| facts(state, event))}</dl>
        </div>
    }
    .into_any()
}

/// Renders links to the pages with more details about the event.
fn links(event: &TraceEvent) -> Vec<AnyView> {
    let is_election = matches!(event.kind, EventKind::Role | EventKind::Vote)
        || event.rpc.as_ref().is_some_and(|rpc| rpc.kind == RpcKind::Vote);
    // Offer no message link if the event's topic is a pattern. When a subscriber uses a pattern, the delivery event
    // records that pattern, so the message's actual topic is unknown.
    let message = event
        .topic
        .as_ref()
        .filter(|topic| !topic.contains(['*', '>']))
        .zip(event.offset);
    let links = [
        message.and_then(|(topic, offset)| {
            Some((
                "Follow this message",
                href_unless_recording(pages::message(topic, offset))?,
            ))
        }),
        election_link(event.term)
            .filter(|_| is_election && event.term > 0)
            .map(|href| ("Replay this election", href)),
        event.log_index.and_then(|index| {
            Some((
                "See the log entry",
                href_unless_recording(pages::log_entry(&event.node, index))?,
            ))
        }),
    ];
    links
        .into_iter()
        .flatten()
        .map(|(label, href)| view! { <a href=href>{label}</a> }.into_any())
        .collect()
}

fn facts(state: State, event: &TraceEvent) -> Vec<AnyView> {
    let (figure, id) = (state.figure.read(), EventId::from_event(event));
    let arrow = figure
        .arrows
        .iter()
        .find(|arrow| arrow.send == id || arrow.receive == id);
    let other_end = arrow.map(|arrow| {
        let (node, lamport) = if arrow.send == id {
            (&arrow.to, arrow.receive_lamport)
        } else {
            (&arrow.from, arrow.send_lamport)
        };
        format!("{node} at Lamport {}", group_digits(lamport))
    });
    let rpc = event
        .rpc
        .as_ref()
        .map(|rpc| format!("{} {}, {}", kind_name(rpc.kind), leg_name(rpc.leg), rpc.id));
    let counts = figure.counts.map(|counts| {
        format!(
            "{} may have caused it, {} may depend on it, {} concurrent",
            counts.past, counts.future, counts.concurrent
        )
    });
    let facts = [
        (
            Some(Word::Term),
            "term",
            (event.term > 0).then(|| group_digits(event.term)),
        ),
        (Some(Word::Entry), "entry", event.log_index.map(group_digits)),
        (Some(Word::Offset), "offset", event.offset.map(group_digits)),
        (Some(Word::Lamport), "Lamport", Some(group_digits(event.lamport))),
        (
            Some(Word::ClusterTime),
            "cluster time",
            Some(precise_time_text(state, event.corrected_us)),
        ),
        (None, "raw clock", Some(precise_time_text(state, event.ts_us))),
        (None, "RPC", rpc),
        (None, "other end", other_end),
        (None, "of the drawn events", counts),
    ];
    let fact = |(word, name, value): (Option<Word>, &'static str, Option<String>)| {
        let value = value?;
        let name = word.map_or_else(|| name.into_any(), |word| explained(word, name));
        Some(view! { <div><dt>{name}</dt><dd class="m">{value}</dd></div> }.into_any())
    };
    facts.into_iter().filter_map(fact).collect()
}
