//! The page that follows one message from publish to delivery. The gateway works out the steps.

mod figure;
pub mod ink;
pub(crate) mod links;
mod texts;

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_location;
use wiber_api::{
    message::{FollowedMessage, MessagePlace, MessageTrace, MessageWay},
    stage::Replay,
    words::{as_float, error_bound, group_digits, percent_encode},
};

use self::links::link;
use crate::{
    live::use_live,
    markup::markup_signal,
    pages,
    pages::use_replace_query,
    player::{deck::Deck, replay::slow_replay},
    prefix::prefixed,
    reactive::{derived, memo},
    rest::{Loaded, Refresh, load},
    ui::{
        ErrorNote,
        glossary::{Word, explained_text},
        parts::parameter,
        title_text,
    },
};

/// The page keeps polling for this many seconds, because slow nodes and readers add steps late.
const LATE_STEPS_POLL_S: u32 = 3;

const NO_SUCH_MESSAGE: [&str; 2] = [
    "There is no such message",
    "It has not been published yet, or it was deleted.",
];
const NO_MESSAGE_YET: [&str; 2] = [
    "No message to follow yet",
    "The trace of the last ten minutes has no whole message. Publish one, and its way appears here.",
];

#[component]
pub fn MessagePage() -> impl IntoView {
    // Parse the raw query string instead of using the router's parameters, because the router percent-decodes those
    // twice.
    let search = use_location().search;
    let query = memo(move || {
        let pair = |name| {
            let value = parameter(&search.read(), name);
            (!value.is_empty()).then(|| format!("{name}={}", percent_encode(&value)))
        };
        ["topic", "offset"]
            .into_iter()
            .filter_map(pair)
            .collect::<Vec<_>>()
            .join("&")
    });
    let loaded = load::<MessageTrace>(Refresh::Never, move || {
        format!("/api/trace/message?{}", query.get())
    });
    let message = memo(move || loaded.value.with(|trace| trace.as_ref()?.message.clone()));
    let way = memo(move || loaded.value.get().unwrap_or_default().way);
    keep_current(loaded, query, message);
    let words = memo(move || {
        let [headline, explanation] = match message.get() {
            Some(message) => {
                return way.with(|way| (texts::headline(&message, way), way.explanation.clone()));
            }
            None if loaded.error.with(Option::is_some) => ["The message cannot be read", ""],
            None if loaded.value.with(Option::is_none) => ["Looking for the message", ""],
            None if query.with(String::is_empty) => NO_MESSAGE_YET,
            None => NO_SUCH_MESSAGE,
        };
        ([headline, "", ""].map(str::to_owned), explanation.to_owned())
    });
    let part = move |place: usize| derived(move || words.read().0[place].clone());
    let offer = derived(move || match loaded.value.get()?.nearest {
        Some(MessagePlace { topic, offset }) => {
            let text = format!(
                "Follow the nearest complete one: {} of {topic}",
                group_digits(offset)
            );
            Some((pages::message(&topic, offset), text))
        }
        None => message
            .with(Option::is_none)
            .then(|| (prefixed("/"), "Publish on the Cluster page".to_owned())),
    });
    let (deck, step) = replay(query, loaded);
    let page = view! {
        <Title text=title_text(move || format!("{} · Wiber", words.read().0.concat())) />
        <div class="retold one-message">
            <div class="lede">
                <h1>{part(0)}<b class="committed">{part(1)}</b>{part(2)}</h1>
                {previous_next_links(message)}
                <p class="gloss">{derived(move || words.get().1)}" "{link("", offer)}</p>
            </div>
            <ErrorNote error=loaded.error.into() />
            {step}
            {latency_breakdown(way)}
            {facts(message)}
        </div>
    };
    deck.above(vec![page.into_any()])
}

/// Keeps the page up to date, by polling for the message and for steps of its journey that are recorded late.
///
/// If the URL names no message, the page shows the topic's newest message and adds it to the URL. So the page does not
/// switch when a newer message arrives.
fn keep_current(loaded: Loaded<MessageTrace>, query: Memo<String>, message: Memo<Option<FollowedMessage>>) {
    let (live, replace_query) = (use_live(), use_replace_query());
    let waited_s = StoredValue::new(0);
    Effect::new(move |_| {
        waited_s.set_value(0);
        if let Some(FollowedMessage { place, .. }) = message.get()
            && query.with_untracked(String::is_empty)
        {
            replace_query.run(place_query(&place));
        }
    });
    Effect::new(move |before: Option<()>| {
        live.seconds_shown();
        let is_worth_asking = match loaded.error.get_untracked() {
            Some(error) => error.status != Some(422),
            None => loaded.value.with_untracked(Option::is_some),
        };
        let is_open = message.with_untracked(Option::is_none) || waited_s.get_value() < LATE_STEPS_POLL_S;
        if before.is_some() && is_worth_asking && is_open {
            *waited_s.write_value() += 1;
            loaded.reload();
        }
    });
}

fn place_query(place: &MessagePlace) -> String {
    format!("topic={}&offset={}", percent_encode(&place.topic), place.offset)
}

fn replay(query: Memo<String>, loaded: Loaded<MessageTrace>) -> (Deck, AnyView) {
    let path = memo(move || {
        let place = loaded.read(|trace| Some(trace.message.as_ref()?.place.clone()))?;
        Some(format!("/api/trace/replay?{}", place_query(&place)))
    });
    let replay = load::<Replay>(Refresh::Never, move || path.get().unwrap_or_default());
    let spans =
        memo(move || loaded.read(|trace| trace.way.spans.iter().filter_map(|span| span.end_us).count()));
    Effect::new(move |before: Option<usize>| {
        let count = spans.get();
        if before.is_some_and(|before| (1..count).contains(&before)) {
            replay.reload();
        }
        count
    });
    let link = memo(move || prefixed(&format!("/timeline/message?{}", query.get())));
    slow_replay(
        memo(move || replay.read(|replay| replay.steps.clone())),
        link,
        prefixed("/"),
        memo(move || loaded.read(|trace| trace.message.clone()?.excerpt)),
    )
}

fn previous_next_links(message: Memo<Option<FollowedMessage>>) -> AnyView {
    let to = move |offset: fn(&FollowedMessage) -> Option<u64>| {
        derived(move || {
            let message = message.get()?;
            let offset = offset(&message)?;
            Some((
                pages::message(&message.place.topic, offset),
                format!("offset {}", group_digits(offset)),
            ))
        })
    };
    let timeline = derived(move || {
        Some(links::timeline_link(
            message.get().map(|message| message.received_us),
        ))
    });
    view! {
        <p class="actions">
            {link("word earlier", to(|message| message.previous))}
            {link("word later", to(|message| message.next))}
            {link("btn", timeline)}
        </p>
    }
    .into_any()
}

fn latency_breakdown(way: Memo<MessageWay>) -> AnyView {
    let key = explained_text(
        "A hollow square: the [entry] is in a node’s memory. A solid one: it is [flushed] to the disk. The green dot: the \
         [leader] knows that a [majority] has it, so it is [committed]. The axis is [cluster time]. Clients record nothing, \
         so their arrows have no duration. “Usual” is the median of up to 20 neighbouring messages.",
        &[
            Word::Entry,
            Word::Flush,
            Word::Leader,
            Word::Majority,
            Word::Commit,
            Word::ClusterTime,
        ],
    );
    view! {
        <section hidden=derived(move || !way.with(texts::has_recorded_steps))>
            <div class="title">
                <h2>"Where the time went"</h2>
                <p>"The message waited for the strong steps. The faint steps ran in parallel."</p>
                <p class="end">{derived(move || way.with(texts::latency_sum_text).unwrap_or_default())}</p>
            </div>
            <div class="set" inner_html=markup_signal(move || way.with(figure::draw))></div>
            <p class="way-key small q">
                <b>{derived(move || way.read().notes.join(" "))}</b>" "{key}
            </p>
        </section>
    }
    .into_any()
}

fn facts(message: Memo<Option<FollowedMessage>>) -> AnyView {
    let live = use_live();
    let linked =
        |to: fn(FollowedMessage) -> (String, String)| link("", derived(move || message.get().map(to)));
    let plain =
        |text: fn(FollowedMessage) -> String| derived(move || message.get().map_or_default(text)).into_any();
    let received = derived(move || {
        let Some(message) = message.get() else {
            return String::new();
        };
        let bound = message.bound_us.map_or("(clock not synchronised)".into(), |us| {
            error_bound(as_float(us) / 1e3)
        });
        format!(
            "{} {bound} by {}",
            live.time_of_day(message.received_us / 1_000),
            message.node
        )
    });
    let facts = [
        (
            "topic",
            None,
            linked(|of| (pages::record(&of.place.topic, of.place.offset), of.place.topic)),
        ),
        (
            "[offset]",
            Some(Word::Offset),
            plain(|of| group_digits(of.place.offset)),
        ),
        ("id", None, plain(|of| of.id)),
        (
            "[entry]",
            Some(Word::Entry),
            linked(|of| {
                (
                    pages::log_entry(&of.node, of.log_index),
                    group_digits(of.log_index),
                )
            }),
        ),
        (
            "[Lamport]",
            Some(Word::Lamport),
            plain(|of| group_digits(of.lamport)),
        ),
        ("received", None, received.into_any()),
    ];
    let facts = facts.map(|(name, word, value)| {
        view! { <li>{explained_text(name, word.as_slice())}" "<code>{value}</code></li> }.into_any()
    });
    view! { <ul class="way-facts small" hidden=derived(move || message.with(Option::is_none))>{Vec::from(facts)}</ul> }.into_any()
}
