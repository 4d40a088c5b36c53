//! The page of one person: whether they are online, their reports, chats and blocks, and what they store.

use leptos::prelude::*;
use leptos_meta::Title;
use wiber_api::{
    people::{ChatOfPerson, Person},
    role::UserRole,
    words::{bytes, count_with_noun, group_digits, percent_encode},
};
use wiber_protocol::chat::directory::SomeNames;

use super::{Times, person_link, query_parameter, reports, room_link, text_of};
use crate::{
    markup::{Markup, markup},
    moderation::{Action, moderated},
    pages,
    reactive::{each_name, memo},
    rest::{self, Loaded, Refresh},
    role::has_role,
    ui::{
        controls::{link, text},
        parts::{NONE, block, section, stale_note, text_if},
        sheet::{Columns, Row, anchor, bdi, sheet},
        title_text,
    },
};

const COLUMNS: Columns = &[
    ("", "chat"),
    ("nw", "kind"),
    ("cut", "last message"),
    ("nw", "at"),
    ("acts", "action"),
];

#[component]
pub fn PersonPage() -> impl IntoView {
    let name = query_parameter("name");
    // Each person gets a new page, so that one's name never stands beside the other's data and buttons.
    each_name(memo(move || vec![name.get()]), |name| {
        page(memo(move || name.clone()))
    })
}

fn page(name: Memo<String>) -> AnyView {
    let after = query_parameter("after");
    let person = rest::load::<Person>(Refresh::Seconds(5), move || {
        let page = text_if(
            !after.read().is_empty(),
            format!("&after={}", percent_encode(&after.read())),
        );
        let path = format!("/api/people/person?name={}{page}", percent_encode(&name.read()));
        text_if(!name.read().is_empty(), path)
    });
    let reports = reports::load(move || Some(name.get()));
    let times = Times::new();
    let lede = memo(move || lede(&name.read(), person.value.read().as_ref(), times));
    let of_reports = vec![reports::list(reports, "No open report names this person.")];
    let sections = vec![
        block("lede", lede),
        stale_note(person.error, memo(move || person.value.read().is_some())),
        block("person-facts", memo(move || person.read(facts))),
        section(
            "",
            "Open reports",
            "By this person, or about their messages.".into_any(),
            of_reports,
        ),
        chats(name, person, after),
    ];
    let reload = move || {
        person.reload();
        reports.reload();
    };
    view! {
        <Title text=title_text(move || format!("{} · Wiber", name.try_get().unwrap_or_default())) />
        {moderated("person-page", sections, reload)}
    }
    .into_any()
}

fn lede(name: &str, person: Option<&Person>, times: Times) -> Markup {
    let Some(person) = person else {
        return markup!(
            "<h1>{}</h1>",
            bdi(if name.is_empty() {
                "This address names no person"
            } else {
                name
            })
        );
    };
    let state = match person.sockets {
        0 if is_unknown(person) => markup!("is not known here"),
        0 => markup!("is offline"),
        count => markup!(
            r#"is <b class="online">online</b>, with {}"#,
            count_with_noun(count, "socket", "sockets")
        ),
    };
    let removal = person.facts.removed_ms.map(|at_ms| {
        format!(
            " Removed at {}: tokens from before that are refused.",
            times.of(at_ms)
        )
    });
    markup!(
        r#"<h1>{} {state}</h1><p class="actions acts">{}</p><p class="gloss">In {} and {}.{}</p>"#,
        bdi(name),
        Action::buttons_for_sender(name, None),
        count_with_noun(person.facts.conversations, "conversation", "conversations"),
        count_with_noun(person.facts.rooms, "room", "rooms"),
        removal.unwrap_or_default();
        state
    )
}

fn is_unknown(person: &Person) -> bool {
    let of = &person.facts;
    of.conversations + of.rooms + of.blocks.count + of.blocked_by.count == 0 && of.removed_ms.is_none()
}

fn names(list: &SomeNames) -> Markup {
    let mut all = Markup::default();
    for (place, name) in list.names.iter().enumerate() {
        all.push(&markup!("{}{}", text_if(place > 0, ", "), person_link(name)));
    }
    match list.count.saturating_sub(list.names.len() as u64) {
        _ if list.count == 0 => markup!("nobody"),
        0 => all,
        rest => markup!("{all} and {} more", group_digits(rest); all),
    }
}

fn facts(person: &Person) -> Markup {
    let of = &person.facts;
    let today = person.today_bytes.map(|today| {
        let budget = person.budget_bytes.map(|budget| format!(" of {}", bytes(budget)));
        format!(
            " Today {}{} in all chats, through this gateway.",
            bytes(today),
            budget.unwrap_or_default()
        )
    });
    markup!(
        "<dl><div><dt>Blocks</dt><dd>{}</dd></div><div><dt>Is blocked by</dt><dd>{}</dd></div>\
         <div><dt>Stores</dt><dd>{} in {} of conversations, counting both sides. Each room stores its own messages.{}</dd></div></dl>",
        names(&of.blocks),
        names(&of.blocked_by),
        bytes(of.bytes),
        count_with_noun(of.records, "record", "records"),
        today.unwrap_or_default()
    )
}

/// Links to the search for what `name` has written in `room`.
fn messages_of(name: &str, room: &str) -> Markup {
    if !has_role(UserRole::Publish) {
        return Markup::default();
    }
    let href = format!("{}?sender={}", pages::topic(room), percent_encode(name));
    anchor(&href, "their messages")
}

fn row(name: &str, chat: &ChatOfPerson, times: Times) -> Row {
    let (title, kind, action) = match chat.participants {
        Some(count) => (
            room_link(&chat.topic, chat.title.as_deref()),
            format!("room of {}", group_digits(count)),
            markup!(
                "{}{}",
                messages_of(name, &chat.topic),
                Action::kick(name, &chat.topic).button("kick")
            ),
        ),
        None => (
            anchor(&pages::chat(&chat.topic), &format!("with {}", chat.with)),
            "conversation".to_owned(),
            Markup::default(),
        ),
    };
    let last = chat.last.as_ref().map_or_default(|last| {
        let sender = last
            .user
            .as_deref()
            .map_or_default(|user| markup!("<em>{}:</em> ", bdi(user)));
        markup!("{sender}{}", text_of(last); sender)
    });
    let time = (chat.last.as_ref()).map_or_else(|| NONE.to_owned(), |last| times.of(last.at_ms));
    let cells = vec![
        title,
        Markup::from_part(&kind),
        last,
        Markup::from_part(&time),
        action,
    ];
    (chat.topic.clone(), cells)
}

fn chats(name: Memo<String>, person: Loaded<Person>, after: Memo<String>) -> AnyView {
    let times = Times::new();
    let rows: Memo<Vec<Row>> = memo(move || {
        person.read(|person| {
            person
                .chats
                .iter()
                .map(|chat| row(&name.read(), chat, times))
                .collect()
        })
    });
    let older = text(move || {
        let next = person.read(|person| person.next_after.clone());
        next.map_or_default(|after| {
            format!("{}&after={}", pages::person(&name.read()), percent_encode(&after))
        })
    });
    let newest = text(move || text_if(!after.read().is_empty(), pages::person(&name.read())));
    let nothing = memo(move || text_if(person.value.read().is_some(), "No conversation and no room."));
    let content = vec![
        sheet(COLUMNS, rows, nothing, None),
        view! { <p class="sheet-form">{vec![link("newest", newest), link("older", older)]}</p> }.into_any(),
    ];
    section("", "Conversations and rooms", "Newest first.".into_any(), content)
}
