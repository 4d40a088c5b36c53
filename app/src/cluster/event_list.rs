//! The list *What happened*: cluster events, newest first and grouped by term.

use leptos::{prelude::*, task::spawn_local};
use wiber_api::{sort::sort_by_key, view::ClusterEvent};

use crate::{
    live::use_live,
    past::{election_link, event_link, is_in_recording},
    reactive::{derived, memo},
    ui::glossary::{Word, explained},
};

/// The technical terms in an event's text for which the page offers an explanation.
const EXPLAINED_TERMS: [(&str, Word); 2] = [("φ", Word::Phi), ("Lamport", Word::Lamport)];

/// A line of the list.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Line {
    /// The heading of a Raft term. `Term(0)` heads the events that precede the oldest listed term.
    Term(u64),
    Event(ClusterEvent),
}

impl Line {
    /// Returns a stable key, so that an update keeps the line's DOM element and its focus. An event's key includes its
    /// time, because a restarted gateway numbers its events from 1 again.
    fn key(&self) -> String {
        match self {
            Self::Term(term) => term.to_string(),
            Self::Event(event) => format!("{} {}", event.seq, event.at_ms),
        }
    }
}

/// Returns the lines for `events`, newest first, with one heading per term. A late event of an old term is listed under
/// the newer term, so that no heading repeats.
fn lines(mut events: Vec<ClusterEvent>) -> Vec<Line> {
    sort_by_key(&mut events, |event| (event.order, event.seq));
    let mut lines = Vec::new();
    let mut term = None;
    for event in events {
        if term < Some(event.term) {
            lines.extend(term.replace(event.term).map(Line::Term));
        }
        lines.push(Line::Event(event));
    }
    lines.extend(term.map(Line::Term));
    lines.reverse();
    lines
}

/// Returns the lines to draw next: those of `wanted` that are already in `drawn`, plus the first new one. If the two
/// lists share no line, returns all of `wanted`.
fn with_one_new_line(drawn: &[Line], mut wanted: Vec<Line>) -> Vec<Line> {
    if wanted.iter().any(|line| drawn.contains(line)) {
        let mut has_room = true;
        wanted.retain(|line| drawn.contains(line) || std::mem::take(&mut has_room));
    }
    wanted
}

/// Returns a memo that adds the new lines of `wanted` one at a time, all before the next repaint. Given several new
/// lines at once, Leptos' `For` would briefly detach the lines below them, and so lose the focus and the text
/// selection.
fn add_lines_incrementally(wanted: Memo<Vec<Line>>) -> Memo<Vec<Line>> {
    let again = ArcTrigger::new();
    Memo::new(move |drawn: Option<&Vec<Line>>| {
        again.track();
        let next = with_one_new_line(drawn.map_or(&[], Vec::as_slice), wanted.get());
        if next.len() < wanted.with(Vec::len) {
            let again = again.clone();
            spawn_local(async move { again.notify() });
        }
        next
    })
}

/// Splits `text` into node names and the text between them. The flag of each piece is true if the piece is a node name.
fn split_at_names<'a>(text: &'a str, names: &[String]) -> Vec<(&'a str, bool)> {
    let mut pieces = Vec::new();
    let mut rest_from = 0;
    let mut at = 0;
    for word in text.split_inclusive(|c: char| !c.is_alphanumeric() && c != '-' && c != '_') {
        let name = word.trim_end_matches(|c: char| !c.is_alphanumeric() && c != '-' && c != '_');
        if names.iter().any(|known| known == name) {
            if rest_from < at {
                pieces.push((&text[rest_from..at], false));
            }
            pieces.push((&text[at..at + name.len()], true));
            rest_from = at + name.len();
        }
        at += word.len();
    }
    if rest_from < text.len() {
        pieces.push((&text[rest_from..], false));
    }
    pieces
}

#[component]
pub fn EventList() -> impl IntoView {
    view! {
        <section class="happened" aria-labelledby="happened">
            <div class="title">
                <h2 id="happened">"What happened"</h2>
                <p>"Newest first. A time opens that moment on the timeline."</p>
            </div>
            {event_feed(Detail::Linked)}
        </section>
    }
    .into_any()
}

/// Whether the lines of the list have links and explanations.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    Plain,
    Linked,
}

/// The list without its title.
pub fn event_feed(detail: Detail) -> AnyView {
    let live = use_live();
    let lines = memo(move || lines(live.cluster_events().into()));
    // In a recording, add all new lines at once, because a jump in time can bring a hundred lines.
    let drawn_lines = if is_in_recording() {
        lines
    } else {
        add_lines_incrementally(lines)
    };
    let draw = move |line: Line| match line {
        Line::Term(term) => heading(term, detail),
        Line::Event(event) => event_row(&event, detail),
    };
    view! {
        <div class="set feed" tabindex="0" role="log" aria-live="off" aria-label="Newest first">
            <p class="nothing" hidden=derived(move || !lines.with(Vec::is_empty))>
                "Nothing yet. Node starts, elections and failures appear here."
            </p>
            <ol>
                <For each=move || drawn_lines.get() key=Line::key children=draw />
            </ol>
        </div>
    }
    .into_any()
}

fn heading(term: u64, detail: Detail) -> AnyView {
    if term == 0 || detail == Detail::Plain {
        let name = if term == 0 {
            "Start-up".to_owned()
        } else {
            format!("Term {term}")
        };
        return view! { <li class="era"><b>{name}</b></li> }.into_any();
    }
    view! {
        <li class="era">
            <b>{explained(Word::Term, &format!("Term {term}"))}</b>
            " "
            <a hidden=election_link(term).is_none() href=election_link(term) aria-label=format!("replay the election of term {term}")>
                "replay the election"
            </a>
        </li>
    }
    .into_any()
}

fn event_row(event: &ClusterEvent, detail: Detail) -> AnyView {
    let live = use_live();
    let (at_ms, alarm) = (event.at_ms, event.alarm);
    let mut names = untrack(|| live.node_ids());
    if detail == Detail::Linked {
        names.extend(EXPLAINED_TERMS.map(|(name, _)| name.to_owned()));
    }
    let draw = |(piece, is_name): (&str, bool)| match EXPLAINED_TERMS.iter().find(|(name, _)| *name == piece)
    {
        Some((_, word)) => explained(*word, piece),
        None if is_name => view! { <b>{piece.to_owned()}</b> }.into_any(),
        None => piece.to_owned().into_any(),
    };
    let pieces: Vec<AnyView> = split_at_names(&event.text, &names)
        .into_iter()
        .map(draw)
        .collect();
    let time = view! { <time class="m">{derived(move || live.time_of_day(at_ms))}</time> }.into_any();
    let when = match detail {
        Detail::Linked => view! { <a class="when" href=event_link(at_ms)>{time}</a> }.into_any(),
        Detail::Plain => view! { <span class="when" tabindex="-1">{time}</span> }.into_any(),
    };
    view! {
        <li class:attention=alarm>
            {when}
            <span class="what">
                {alarm.then(|| view! { <span class="alarm attention-mark">"! "</span> })}
                {pieces}
            </span>
        </li>
    }
    .into_any()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Renders the event list as text. `events` holds one `(order, term)` pair for each event, in order of arrival.
    fn event_list_text(events: &[(i64, u64)]) -> String {
        let events = events.iter().zip(1..).map(|(&(order, term), seq)| ClusterEvent {
            seq,
            at_ms: 0,
            order,
            node: None,
            term,
            text: order.to_string(),
            alarm: false,
        });
        let texts = lines(events.collect()).into_iter().map(|line| match line {
            Line::Term(term) => format!("term {term}:"),
            Line::Event(event) => event.text,
        });
        texts.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn events_are_grouped_by_term_newest_first_whatever_their_arrival() {
        assert_eq!(
            event_list_text(&[(3, 7), (4, 8), (1, 6), (2, 7)]),
            "term 8: 4 term 7: 3 2 term 6: 1"
        );
        assert_eq!(event_list_text(&[]), "");
    }

    #[test]
    fn a_later_event_of_an_older_term_starts_no_new_group() {
        assert_eq!(event_list_text(&[(1, 7), (2, 6), (3, 7)]), "term 7: 3 2 1");
    }

    #[test]
    fn names_are_split_off_only_as_whole_words() {
        let names = ["n1".to_owned(), "n2".to_owned()];
        assert_eq!(
            split_at_names("n1 voted for n2, not n12.", &names),
            [
                ("n1", true),
                (" voted for ", false),
                ("n2", true),
                (", not n12.", false)
            ]
        );
        assert_eq!(
            split_at_names("n2’s disk", &names),
            [("n2", true), ("’s disk", false)]
        );
        assert!(split_at_names("", &names).is_empty());
    }
}
