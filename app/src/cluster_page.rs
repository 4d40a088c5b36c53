//! The Cluster page. Its first screen has a headline, the figure of the nodes and their logs, a conversation, and what
//! happened or the terminals.

mod attention;
mod hint;
mod upkeep;

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::{use_location, use_query_map};
use wiber_api::{
    attention::{Attention, SAMPLE_CHAT},
    view::is_unstarted,
};

use crate::{
    cluster::{
        event_list::{Detail, event_feed},
        facts::ClusterSignals,
        overview::{Lede, TheLog},
    },
    conversation::{ChatOptions, DEFAULT_CONVO, OneConversation, OpenConversation},
    lazy,
    live::use_live,
    moderation::chat_kind,
    prefix::prefixed,
    reactive::{derived, memo},
    rest::{self, Refresh},
};

#[component]
pub fn ClusterPage() -> impl IntoView {
    let live = use_live();
    let facts = ClusterSignals::from_live(live);
    let unstarted = memo(move || is_unstarted(&live.nodes()));
    provide_context(OpenConversation::default());
    let report = rest::load::<Attention>(Refresh::Seconds(3), || "/api/attention".to_owned());
    let query = use_query_map();
    let convo = memo(move || {
        let named = query.read().get("convo").map(|convo| convo.trim().to_owned());
        let has_sample = report.read(|known| known.has_sample_chat);
        let usual = if has_sample { SAMPLE_CHAT } else { DEFAULT_CONVO };
        named
            .filter(|convo| !convo.is_empty())
            .unwrap_or_else(|| usual.to_owned())
    });
    let kind = chat_kind(convo);
    // The lobby has its field before the cluster has ever run.
    let is_usual = move || [DEFAULT_CONVO, SAMPLE_CHAT].contains(&convo.read().as_str());
    let options = ChatOptions {
        may_be_room: Some(memo(move || kind.get().map_or(!is_usual(), |kind| kind.is_room))),
        ..ChatOptions::default()
    };
    let title = memo(move || {
        facts
            .headline
            .with(|headline| format!("{} · Wiber", headline.plain_text()))
    });
    view! {
        <Title text=crate::ui::title_text(move || title.get()) />
        <div class="cluster-page" class:unstarted=unstarted>
            <div class="first-screen">
                <Lede facts />
                {hint::hint()}
                {attention::attention_section(report)}
                <TheLog facts />
                <div class="two">
                    {view! { <OneConversation convo options /> }.into_any()}
                    {events_or_terminals()}
                </div>
            </div>
            {upkeep::upkeep(facts)}
        </div>
    }
    .into_any()
}

/// Shows what happened, or with `?show=terminals` the nodes' consoles.
fn events_or_terminals() -> AnyView {
    const PARAMETER: &str = "show=terminals";
    let search = use_location().search;
    let shows_terminals = memo(move || search.read().split('&').any(|pair| pair == PARAMETER));
    let tab = move |name: &'static str, is_for_terminals: bool| {
        let href = derived(move || {
            let search = search.get();
            let others = search.split('&').filter(|pair| !["", PARAMETER].contains(pair));
            let pairs: Vec<_> = others.chain(is_for_terminals.then_some(PARAMETER)).collect();
            prefixed(format!("/?{}", pairs.join("&")).trim_end_matches('?'))
        });
        let current = derived(move || (shows_terminals.get() == is_for_terminals).then_some("true"));
        view! { <a href=href aria-current=current data-noscroll="">{name}</a> }.into_any()
    };
    view! {
        <section class="happened" aria-label="What happened">
            <h2 class="title tabs">{vec![tab("What happened", false), tab("Terminals", true)]}</h2>
            <div hidden=shows_terminals>{event_feed(Detail::Plain)}</div>
            <div class="set" hidden=derived(move || !shows_terminals.get())>
                {lazy::show_when::<lazy::BareTerminals>(shows_terminals)}
            </div>
        </section>
    }
    .into_any()
}
