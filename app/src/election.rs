//! The page that replays one election slowly. The gateway works out the steps ([`story`]).

mod fan;

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_query_map;
use wiber_api::{
    election::{ElectionResult, ElectionStory, ElectionTrace},
    node_state::{NodeState, node_names_in_state},
    stage::election_steps,
    words::{duration_from_us, percent_encode},
};

use crate::{
    live::use_live,
    markup::markup_signal,
    message::links::{self, link},
    past::{election_link, is_in_recording},
    player::{deck::Deck, engine::Player, replay::slow_replay},
    prefix::prefixed,
    reactive::{derived, each_name, memo},
    rest::{Loaded, Refresh, load},
    ui::{
        ErrorNote,
        glossary::{Word, explained_text},
        title_text,
    },
};

const NOT_RECORDED: &str = "The gateway keeps the elections that it has seen since it started. To see one, start the \
    cluster or kill its leader on the Cluster page.";

#[component]
pub fn ElectionPage() -> impl IntoView {
    let params = use_query_map();
    let term = memo(move || params.read().get("term"));
    let loaded = load::<ElectionTrace>(Refresh::Seconds(2), move || {
        let query = term.get().map(|term| format!("?term={}", percent_encode(&term)));
        format!("/api/trace/election{}", query.unwrap_or_default())
    });
    let (deck, page) = replay(term, loaded);
    deck.above(vec![page])
}

/// Returns the deck and the page of the `loaded` election. `term` is the term that the URL asks for.
pub(crate) fn replay(term: Memo<Option<String>>, loaded: Loaded<ElectionTrace>) -> (Deck, AnyView) {
    let (live, is_past) = (use_live(), is_in_recording());
    let story = memo(move || loaded.read(|trace| trace.story.clone()).unwrap_or_default());
    let elections = memo(move || loaded.value.get().unwrap_or_default().elections);
    let is_empty = derived(move || story.read().steps.is_empty());
    let headline = memo(move || match term.get() {
        _ if !is_empty.get() => story.read().headline.clone(),
        _ if loaded.error.with(Option::is_some) => "The election cannot be read".to_owned(),
        _ if loaded.value.with(Option::is_none) => "Looking for the election".to_owned(),
        Some(term) => format!("No election of term {term} is in the trace"),
        None if is_past => "This recording holds no election".to_owned(),
        None => "No election to replay yet".to_owned(),
    });
    let winner = derived(move || story.read().result.winner.clone().unwrap_or_default());
    let rest = derived(move || {
        headline
            .get()
            .strip_prefix(&winner.get())
            .unwrap_or_default()
            .to_owned()
    });
    let has_leader = memo(move || !node_names_in_state(&live.nodes(), NodeState::Leader).is_empty());
    let gloss = derived(move || {
        if is_empty.get() {
            return if !is_past && loaded.value.with(Option::is_some) {
                NOT_RECORDED
            } else {
                ""
            }
            .to_owned();
        }
        let now = if is_past || has_leader.get() {
            ""
        } else {
            " No node is known to lead now: a leader needs a majority."
        };
        story.with(|story| {
            format!(
                "The election of {} took {}{}.{now}",
                live.time_of_day(story.result.at_us / 1_000),
                duration_from_us(story.took_us),
                if story.silence_us > 0 {
                    ", from the old leader’s last sign of life"
                } else {
                    ""
                },
            )
        })
    });
    // The nodes' logs only name the entries. They are read once for each story, so that the steps stay as they are.
    let has_logs = memo(move || live.commit_index().is_some());
    let steps = memo(move || {
        has_logs.track();
        election_steps(&story.read(), &untrack(|| live.nodes()))
    });
    let (deck, step) = slow_replay(
        steps,
        memo(move || election_link(story.read().result.term).unwrap_or_default()),
        prefixed("/"),
        memo(|| None),
    );
    let player = deck.player;
    let page = view! {
        <Title text=title_text(move || format!("{} · Wiber", headline.try_get().unwrap_or_default())) />
        <div class="retold one-election">
            <div class="lede">
                <h1><span class="leader">{winner}</span>{rest}</h1>
                {previous_next_links(story, elections)}
                <p class="gloss">{gloss}</p>
            </div>
            <ErrorNote error=loaded.error.into() />
            <div hidden=is_empty>{step}{steps_figure(story, player)}</div>
            {other_elections_list(elections)}
        </div>
    };
    (deck, page.into_any())
}

fn previous_next_links(story: Memo<ElectionStory>, elections: Memo<Vec<ElectionResult>>) -> AnyView {
    let to = move |by: isize| {
        derived(move || {
            let (own, all) = (story.read().result.term, elections.get());
            let term = all
                .get(
                    all.iter()
                        .position(|other| other.term == own)?
                        .checked_add_signed(by)?,
                )?
                .term;
            Some((election_link(term)?, format!("term {term}")))
        })
    };
    let timeline = derived(move || {
        let at_us = story.with(|story| story.steps.first().map(|_| story.result.at_us));
        (at_us.is_some() || !is_in_recording()).then(|| links::timeline_link(at_us))
    });
    view! { <p class="actions">{link("word earlier", to(1))}{link("word later", to(-1))}{link("btn", timeline)}</p> }.into_any()
}

fn step_links(story: Memo<ElectionStory>, player: Player) -> AnyView {
    let numbers = memo(move || {
        (1..=story.read().steps.len())
            .map(|number| number.to_string())
            .collect()
    });
    each_name(numbers, move |number| {
        let index = number.parse().unwrap_or(1_usize) - 1;
        let label = derived(move || Some(story.read().steps.get(index)?.label.clone()));
        let current = derived(move || (player.current() == index).then_some("step"));
        view! {
            <a href=derived(move || player.positions.href.run(index)) aria-current=current data-noscroll="">
                <code>{number}</code>" "<span>{label}</span>
            </a>
        }
        .into_any()
    })
}

fn steps_figure(story: Memo<ElectionStory>, player: Player) -> AnyView {
    let figure = move || {
        // Read the story first, or the effect could miss a change of it. See `Player::current`.
        fan::draw(&story.get(), player.current(), player.dwell_ms())
    };
    let key = explained_text(
        "A thick line is the [leader], a thin one a [follower], a dashed one a [candidate]. A diamond is a [vote] in this \
         [term]. A cross is a request that was not answered in time.",
        &[
            Word::Leader,
            Word::Follower,
            Word::Candidate,
            Word::Vote,
            Word::Term,
        ],
    );
    view! {
        <section>
            <div class="title">
                <h2>{derived(move || format!("{}, stretched", duration_from_us(story.read().took_us)))}</h2>
                <p>"Above, each step has the same width. Below is when it really happened."</p>
            </div>
            <div class="set replay-fan">
                <div aria-hidden="true" inner_html=markup_signal(figure)></div>
                <nav aria-label="Steps">{step_links(story, player)}</nav>
            </div>
            <p class="way-key small q">{key}</p>
        </section>
    }
    .into_any()
}

fn other_elections_list(elections: Memo<Vec<ElectionResult>>) -> AnyView {
    let live = use_live();
    let terms = memo(move || elections.with(|all| all.iter().map(|one| one.term.to_string()).collect()));
    let items = each_name(terms, move |term| {
        let target = derived(move || {
            let one = elections
                .get()
                .into_iter()
                .find(|one| one.term.to_string() == term)?;
            let result = match one.winner {
                Some(winner) => format!("Term {term}: {winner} won"),
                None => format!("An attempt at term {term} failed"),
            };
            Some((
                election_link(one.term)?,
                format!("{result} at {}", live.time_of_day(one.at_us / 1_000)),
            ))
        });
        view! { <li>{link("", target)}</li> }.into_any()
    });
    view! {
        <section hidden=derived(move || elections.with(Vec::is_empty))>
            <div class="title"><h2>"Recorded elections"</h2></div>
            <ul class="set replay-others">{items}</ul>
        </section>
    }
    .into_any()
}
