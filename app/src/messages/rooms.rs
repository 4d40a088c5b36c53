//! The list of all rooms, and the participants of the open room.

use leptos::prelude::*;
use wiber_api::words::{count_with_noun, group_digits, percent_encode};
use wiber_protocol::chat::rooms::{Participant, ParticipantPage, RightSet, RoomPage};

use super::address::PersonParams;
use crate::{
    markup::{Markup, markup, markup_signal},
    moderation::Action,
    pages,
    reactive::{derived, each_name, memo},
    rest::{Refresh, load},
    ui::{
        controls::{note, text},
        parts::{block, link, link_rel, text_if},
        sheet::anchor,
    },
};

const REFRESH: Refresh = Refresh::Seconds(3);

pub(super) fn participant_count(count: u64) -> String {
    count_with_noun(count, "participant", "participants")
}

/// One page of all rooms, sorted by name.
pub(super) fn all_rooms(side: PersonParams, after: &str) -> AnyView {
    let is_later = !after.is_empty();
    let path = format!(
        "/api/rooms{}",
        text_if(is_later, format!("?after={}", percent_encode(after)))
    );
    let page = load::<RoomPage>(REFRESH, move || path.clone());
    let names = memo(move || {
        page.read(|page| {
            page.rooms
                .iter()
                .map(|each| each.room.clone())
                .collect::<Vec<_>>()
        })
    });
    let trouble = text(move || match page.error.get() {
        Some(error) => error.detail,
        None => text_if(
            page.read(|page| page.rooms.is_empty()),
            "No rooms yet. A backend makes them, or the command “wiber rooms add”.",
        ),
    });
    let row = move |room: String| {
        let name = StoredValue::new(room);
        let href = memo(move || side.opening("room", Some(&name.get_value())).href());
        let current = derived(move || (side.topic() == Some(Ok(name.get_value()))).then_some("true"));
        let content = memo(move || {
            let name = name.get_value();
            let count = page.read(|page| {
                page.rooms
                    .iter()
                    .find(|each| each.room == name)
                    .map_or(0, |each| each.participants)
            });
            markup!("<bdi class=name>{name}</bdi> <i class=last>{}</i>", participant_count(count); name)
        });
        let rel = derived(move || link_rel(&href.read()));
        view! { <li><a href=href rel=rel aria-current=current data-noscroll inner_html=markup_signal(move || content.get())></a></li> }
            .into_any()
    };
    let next = memo(move || page.read(|page| page.next_after.clone()));
    view! {
        {note("nothing", trouble)}
        <ul aria-label="All rooms">{each_name(names, row)}</ul>
        <p class="turn">
            {link("word", memo(move || side.with_params(&[("after", None)]).href()), memo(move || text_if(is_later, "first rooms")))}
            {link(
                "word",
                memo(move || side.with_params(&[("after", next.get().as_deref())]).href()),
                memo(move || text_if(next.read().is_some(), "more rooms")),
            )}
        </p>
    }
    .into_any()
}

/// The number of a room's participants, which unfolds to the first page of them.
pub(super) fn participants(room: &str) -> AnyView {
    let path = format!("/api/rooms/{}/participants", percent_encode(room));
    let page = load::<ParticipantPage>(REFRESH, move || path.clone());
    let summary = text(move || match page.error.get() {
        Some(error) => error.detail,
        None => page.read(|page| participant_count(page.count)),
    });
    let room = room.to_owned();
    let list = memo(move || page.read(|page| participant_list(&room, page)));
    view! { <details class="participants small"><summary>{summary}</summary>{block("", list)}</details> }
        .into_any()
}

fn participant_list(room: &str, page: &ParticipantPage) -> Markup {
    let participants = page.participants.iter();
    let mut items: Markup = participants.map(|each| participant_item(room, each)).collect();
    if let rest @ 1.. = page.count.saturating_sub(page.participants.len() as u64) {
        items.push(&markup!("<li><i>and {} more</i></li>", group_digits(rest)));
    }
    markup!("<ul aria-label=Participants tabindex=0>{items}</ul>"; items)
}

fn participant_item(room: &str, participant: &Participant) -> Markup {
    let facts = [
        text_if(participant.present == Some(true), "present, "),
        text_if(
            participant.allow != RightSet::ALL,
            format!("rights: {}, ", participant.allow),
        ),
        format!("read up to offset {}", group_digits(participant.read)),
    ];
    markup!(
        "<li>{} <i>{}</i> {}</li>",
        anchor(&pages::person(&participant.user), &participant.user),
        facts.concat(),
        Action::kick(&participant.user, room).button("kick")
    )
}
