//! The Cluster page: a headline with the state of the cluster, the log of every node on one shared scale, the list of
//! cluster events, a conversation, the timeline and the terminals.

mod attention;
mod dock;

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_query_map;
use wiber_api::view::is_unstarted;

use self::dock::dock;
use crate::{
    cluster::{
        event_list::EventList,
        facts::ClusterSignals,
        overview::{Lede, TheLog},
    },
    conversation::{Conversation, OpenConversation},
    lazy,
    live::use_live,
    prefix::prefixed,
    reactive::memo,
};

#[component]
pub fn ClusterPage() -> impl IntoView {
    let live = use_live();
    let facts = ClusterSignals::from_live(live);
    let unstarted = memo(move || is_unstarted(&live.nodes()));
    provide_context(OpenConversation::default());
    let query = use_query_map();
    let on_tour = memo(move || query.with(|query| query.get_str("tour").is_some()));
    let title = memo(move || {
        facts
            .headline
            .with(|headline| format!("{} · Wiber", headline.plain_text()))
    });
    view! {
        <Title text=crate::ui::title_text(move || title.get()) />
        <div class="cluster-page" class:on-tour=on_tour class:unstarted=unstarted>
            <div class="cluster-stage">
                <Lede facts />
                {attention::attention_section()}
                {tour(on_tour)}
                <TheLog facts />
                <div class="two">
                    <EventList />
                    {view! { <Conversation /> }.into_any()}
                </div>
            </div>
        </div>
        {dock("timeline", lazy::show_when::<lazy::DockedTimeline>)}
        {dock("terminals", lazy::show_when::<lazy::DockedTerminals>)}
    }
    .into_any()
}

/// The container for the tour. The server renders it empty, so that the layout does not shift when the tour loads.
fn tour(on_tour: Memo<bool>) -> AnyView {
    view! {
        <section class="tour" aria-label="The tour">
            <p class="tour-head"><i>"The tour"</i><a class="word" href=prefixed("/")>"leave"</a></p>
            <p class="tour-unavailable">"The tour needs JavaScript."</p>
            {lazy::show_when::<lazy::Tour>(on_tour)}
        </section>
    }
    .into_any()
}
