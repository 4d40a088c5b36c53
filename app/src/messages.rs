//! The Messages page. It shows one person's chat window, or two people's side by side. Above them are the nodes, with
//! buttons to kill them.

mod address;
pub mod chat_page;
mod feed;
mod inbox;
mod name_form;
mod rooms;
mod thread;
mod unsent;

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_location;

use self::{
    address::{Address, PersonParams},
    name_form::name_form,
};
use crate::{
    cluster::{badge::node_badge, controls::ClusterControls, facts::ClusterSignals},
    live::use_live,
    moderation::moderated,
    reactive::{each_name, memo},
    ui::{controls::text, parts::link},
};

#[component]
pub fn MessagesPage() -> impl IntoView {
    let (live, search) = (use_live(), use_location().search);
    let (facts, remembered) = (ClusterSignals::from_live(live), RwSignal::new(None::<String>));
    let address = memo(move || Address::parse(&search.read(), remembered.read().as_deref()));
    let [first, second] = [0, 1].map(|number| PersonParams { address, number });
    #[cfg(feature = "hydrate")]
    remember_person(first, remembered);
    let is_pair = memo(move || second.has("as"));
    let switch = memo(move || {
        if is_pair.get() {
            "Back to one person"
        } else {
            "Two people side by side"
        }
        .to_owned()
    });
    let second_seat = move || is_pair.get().then(|| untrack(|| seat(second)));
    let state = text(move || facts.headline.read().plain_text());
    view! {
        <Title text="Messages · Wiber" />
        <div class="messages-page">
            <div class="lede">
                <h1>"Messages"</h1>
                <ClusterControls facts />
                <p class="gloss">
                    {state}". “Stored” means: on the disks of a majority. "
                    {link("", memo(move || address.read().second_messenger_toggle_href()), switch)}
                </p>
            </div>
            <section class="messages-nodes" aria-label="Nodes">
                {each_name(memo(move || live.node_ids()), move |id| node_badge(id, facts))}
            </section>
            {moderated("seats", vec![seat(first), second_seat.into_any()], || ())}
        </div>
    }
    .into_any()
}

/// Renders one person's side of the page: their chat window, or the form that asks for their name.
fn seat(side: PersonParams) -> AnyView {
    let content = each_name(memo(move || vec![side.get("as")]), move |person| {
        if !person.is_empty() {
            return vec![inbox::inbox(side, person.clone()), thread::thread(side, person)].into_any();
        }
        view! {
            <div class="who-are-you">
                {name_form(side, "as", "Your name", "Continue")}
                <p class="small">"Any name will do, and capitals count. To look somebody up, go to "<a href=crate::prefix::prefixed("/people")>"People"</a>"."</p>
            </div>
        }
        .into_any()
    });
    let is_open = memo(move || side.topic().is_some());
    view! {
        <section class="seat" id=side.key("seat") aria-label=["First person", "Second person"][side.number]>
            <div class="set" tabindex="-1" class:is-open=is_open>{content}</div>
        </section>
    }
    .into_any()
}

/// Saves the first person's name in local storage. If the URL names no person, the page uses the saved name.
#[cfg(feature = "hydrate")]
fn remember_person(side: PersonParams, remembered: RwSignal<Option<String>>) {
    const STORAGE_KEY: &str = "wiber person";
    // If local storage is unavailable, the page asks for the name each time.
    Effect::new(move |_| {
        let storage = window().local_storage().ok()??;
        if side.has("as") {
            storage.set_item(STORAGE_KEY, &side.get("as")).ok()?;
        }
        remembered.set(storage.get_item(STORAGE_KEY).ok()?);
        Some(())
    });
}
