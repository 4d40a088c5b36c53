//! The list *What happened*: cluster events, newest first and grouped by term.

use std::collections::VecDeque;

use leptos::prelude::*;

use crate::{
    live::use_live,
    prefix::prefixed,
    reactive::{derived, memo},
    view::ClusterEvent,
};

#[derive(Clone, Debug, PartialEq, Eq)]
struct TermEvents {
    term: u64,
    /// The time of the term's first event, in milliseconds since the Unix epoch. `None` for the oldest term, because
    /// its first events may already have been removed from the list.
    since_ms: Option<i64>,
    /// The events of the term, newest first.
    events: Vec<ClusterEvent>,
}

/// Groups `events` (oldest first) by term, newest term first. An event of an old term that arrives late is listed under
/// the newer term.
fn group_by_term(events: &VecDeque<ClusterEvent>) -> Vec<TermEvents> {
    let mut groups: Vec<TermEvents> = Vec::new();
    for event in events {
        if let Some(group) = groups.last_mut().filter(|group| event.term <= group.term) {
            group.events.push(event.clone());
        } else {
            let since_ms = (!groups.is_empty()).then_some(event.at_ms);
            groups.push(TermEvents {
                term: event.term,
                since_ms,
                events: vec![event.clone()],
            });
        }
    }
    groups.reverse();
    for group in &mut groups {
        group.events.reverse();
    }
    groups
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
    let live = use_live();
    let groups = memo(move || group_by_term(&live.cluster_events()));
    let names = memo(move || live.node_ids());
    let empty = move || groups.with(Vec::is_empty);
    view! {
        <section class="happened" aria-labelledby="happened">
            <div class="title">
                <h2 id="happened">"What happened"</h2>
                <p>"Newest first. Select a time to see that moment on the timeline."</p>
            </div>
            <div class="set feed" tabindex="0" role="log" aria-live="off" aria-label="Newest first">
                <p class="nothing" hidden=move || !empty()>
                    "Nothing yet. Node starts, elections and failures appear here."
                </p>
                <ol>
                    <For each=move || groups.get() key=|group| (group.term, group.events.first().map(|newest| newest.seq)) let:group>
                        <li class="era">
                            <b>{term_name(group.term)}</b>
                            {group.since_ms.map(|since_ms| view! { <i>{derived(move || format!(" since {}", live.time_of_day(since_ms)))}</i> })}
                        </li>
                        <For each=move || group.events.clone() key=|event| event.seq let:event>
                            <EventRow event names />
                        </For>
                    </For>
                </ol>
            </div>
        </section>
    }
    .into_any()
}

fn term_name(term: u64) -> String {
    if term == 0 {
        "Before the first term".to_owned()
    } else {
        format!("Term {term}")
    }
}

#[component]
fn EventRow(event: ClusterEvent, names: Memo<Vec<String>>) -> impl IntoView {
    let live = use_live();
    let at_ms = event.at_ms;
    let alarm = event.alarm;
    let text = event.text;
    view! {
        <li class:attention=alarm>
            <a class="when" href=prefixed(&format!("/timeline?at={at_ms}"))>
                <time class="m">{derived(move || live.time_of_day(at_ms))}</time>
            </a>
            <span class="what">
                {alarm.then(|| view! { <span class="alarm attention-mark">"! "</span> })}
                {move || {
                    names
                        .with(|names| {
                            split_at_names(&text, names)
                                .into_iter()
                                .map(|(piece, is_name)| {
                                    let piece = piece.to_owned();
                                    if is_name {
                                        view! { <b>{piece}</b> }.into_any()
                                    } else {
                                        piece.into_any()
                                    }
                                })
                                .collect_view()
                        })
                }}
            </span>
        </li>
    }
    .into_any()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(seq: u64, term: u64) -> ClusterEvent {
        ClusterEvent {
            seq,
            at_ms: 1_000 * i64::try_from(seq).unwrap_or(0),
            node: None,
            term,
            text: String::new(),
            alarm: false,
        }
    }

    #[test]
    fn events_are_grouped_by_term_newest_first() {
        let groups = group_by_term(&[event(1, 6), event(2, 7), event(3, 7), event(4, 8)].into());
        let listed: Vec<(u64, Option<i64>, Vec<u64>)> = groups
            .iter()
            .map(|group| {
                (
                    group.term,
                    group.since_ms,
                    group.events.iter().map(|event| event.seq).collect(),
                )
            })
            .collect();
        assert_eq!(
            listed,
            [
                (8, Some(4_000), vec![4]),
                (7, Some(2_000), vec![3, 2]),
                (6, None, vec![1])
            ]
        );
    }

    #[test]
    fn a_late_event_of_an_older_term_starts_no_new_group() {
        let groups = group_by_term(&[event(1, 7), event(2, 6), event(3, 7)].into());
        assert_eq!(groups.len(), 1);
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
