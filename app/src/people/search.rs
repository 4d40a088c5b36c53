//! The page `/people`, which finds people and rooms by name.

use leptos::{ev::SubmitEvent, prelude::*};
use leptos_meta::Title;
use wiber_api::{
    bidi::isolate_bidi,
    people::FoundNames,
    role::UserRole,
    words::{group_digits, percent_encode},
};

use super::{online_word, person_link, query_parameter, room_link};
use crate::{
    markup::Markup,
    pages,
    prefix::prefixed,
    reactive::memo,
    rest::{self, Refresh},
    role::has_role,
    ui::{
        controls::{focus, named_field},
        parts::{link, link_navigator, paragraph, section, stale_note, text_if},
        sheet::{Columns, Row, sheet},
    },
};

const PEOPLE_COLUMNS: Columns = &[("", "name"), ("acts", "now")];
const ROOM_COLUMNS: Columns = &[("", "room"), ("num", "participants")];
const MORE: &str = "These are the first 50. Type more of the name.";

#[component]
pub fn PeoplePage() -> impl IntoView {
    let wanted = query_parameter("find");
    // A search visits all names, so the page does not repeat it.
    let found = rest::load::<FoundNames>(Refresh::Never, move || {
        format!("/api/people?find={}", percent_encode(wanted.read().trim()))
    });
    let nothing = move |what: &'static str| {
        memo(move || match wanted.read().trim() {
            _ if found.value.read().is_none() => String::new(),
            "" => format!("No {what} yet."),
            text => format!("No {what} with “{}” in the name.", isolate_bidi(text)),
        })
    };
    let people: Memo<Vec<Row>> = memo(move || {
        found.read(|found| {
            let people = found.people.iter();
            people
                .map(|each| {
                    (
                        each.name.clone(),
                        vec![person_link(&each.name), online_word(each.sockets)],
                    )
                })
                .collect()
        })
    });
    let rooms: Memo<Vec<Row>> = memo(move || {
        found.read(|found| {
            let rows = found.rooms.iter().map(|each| {
                let size = Markup::from_part(&group_digits(each.participants));
                (
                    each.room.clone(),
                    vec![room_link(&each.room, each.title.as_deref()), size],
                )
            });
            rows.collect()
        })
    });
    // Somebody who has no chat and is offline can still be blocked, reported or removed.
    let anyway = memo(move || {
        let is_unknown = found.read(|found| found.people.is_empty()) && !wanted.read().trim().is_empty();
        text_if(is_unknown, "Open the page of exactly this name")
    });
    let people = vec![
        sheet(PEOPLE_COLUMNS, people, nothing("people"), None),
        paragraph(
            "small q",
            memo(move || text_if(found.read(|found| found.has_more_people), MORE)),
        ),
        link("word", memo(move || pages::person(wanted.read().trim())), anyway),
    ];
    let is_look = !has_role(UserRole::Publish);
    let rooms = vec![
        sheet(ROOM_COLUMNS, rooms, nothing("rooms"), None),
        paragraph(
            "small q",
            memo(move || {
                text_if(
                    is_look,
                    "Your role sees no titles, and finds rooms only by their names.",
                )
            }),
        ),
        paragraph(
            "small q",
            memo(move || text_if(found.read(|found| found.has_more_rooms), MORE)),
        ),
    ];
    let lists = vec![
        section("", "People", ().into_any(), people),
        section("", "Rooms", ().into_any(), rooms),
    ];
    view! {
        <Title text="People · Wiber" />
        <div class="lede">
            <h1>"People and rooms"</h1>
            <p class="gloss">"Everybody who has a conversation, is in a room, or is online. Looking changes nothing for them."</p>
        </div>
        {search_form(wanted, move || found.reload())}
        {stale_note(found.error, memo(move || found.value.read().is_some()))}
        <div class="two names-found">{lists}</div>
    }
    .into_any()
}

/// `again` runs if the search is the same as before.
fn search_form(wanted: Memo<String>, again: impl Fn() + 'static) -> AnyView {
    let typed = RwSignal::new(wanted.get_untracked());
    Effect::new(move |_| typed.set(wanted.get()));
    Effect::new(|_| request_animation_frame(|| focus(".people-search input")));
    let follow = link_navigator();
    let submit = move |event: SubmitEvent| {
        event.prevent_default();
        if typed.get() == wanted.get() {
            again();
        } else {
            follow(&prefixed(&format!(
                "/people?find={}",
                percent_encode(&typed.read())
            )));
        }
    };
    view! {
        <form class="sheet-form people-search" role="search" action=prefixed("/people") on:submit=submit>
            {named_field(Some("find"), "find", "a part of a name, or of a room’s title", typed)}
            <button class="btn">"Search"</button>
        </form>
    }
    .into_any()
}
