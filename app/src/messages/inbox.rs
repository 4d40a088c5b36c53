//! A person's conversations and rooms, newest first, with their last lines and unread counts.

use leptos::prelude::*;
use wiber_api::words::{group_digits, percent_encode};
use wiber_protocol::chat::conversation::{Conversation, check_person};

use super::{
    address::PersonParams,
    feed::{Feed, feed},
    name_form::{focus_soon, name_form},
    rooms::{all_rooms, participant_count},
    thread::error_view,
    unsent::unsent,
};
use crate::{
    live::use_live,
    markup::{Markup, markup, markup_signal},
    reactive::{derived, each_name, memo},
    ui::{
        clock::Clock,
        controls::{note, text},
        parts::{link, link_rel, text_if},
    },
};

pub(super) fn inbox(side: PersonParams, person: String) -> AnyView {
    let leave = memo(move || {
        side.with_params(&[
            ("as", Some("")),
            ("with", None),
            ("topic", None),
            ("room", None),
            ("after", None),
        ])
        .href()
    });
    let name = person.clone();
    let shows_rooms = memo(move || side.has("rooms"));
    let pages = each_name(
        memo(move || vec![format!("{} {}", shows_rooms.get(), side.get("after"))]),
        move |_| match (
            check_person(&person),
            untrack(|| (shows_rooms.get(), side.get("after"))),
        ) {
            (Ok(()), (true, after)) => all_rooms(side, &after),
            (Ok(()), (false, after)) => page(side, &person, &after),
            (Err(error), _) => error_view(error),
        },
    );
    let switch = link(
        "word lists",
        memo(move || {
            side.with_params(&[("rooms", (!shows_rooms.get()).then_some("all")), ("after", None)])
                .href()
        }),
        memo(move || {
            if shows_rooms.get() {
                "show this person’s list"
            } else {
                "show all rooms"
            }
            .to_owned()
        }),
    );
    view! {
        <div class="inbox">
            <div class="title">
                <h2><bdi>{name}</bdi><i>"’s conversations"</i></h2>
                {link("word end", leave, memo(|| "change".to_owned()))}
            </div>
            {name_form(side, "with", "Write to", "Open")}
            {unsent(side)}
            {pages}
            {switch}
        </div>
    }
    .into_any()
}

fn page(side: PersonParams, person: &str, after: &str) -> AnyView {
    let is_later = !after.is_empty();
    let feed = feed(&format!(
        "person={}{}",
        percent_encode(person),
        text_if(is_later, format!("&after={}", percent_encode(after)))
    ));
    let topics = memo(move || {
        let page = feed.page.read();
        page.iter()
            .flat_map(|page| &page.conversations)
            .map(|each| each.topic.clone())
            .collect::<Vec<_>>()
    });
    let nothing = text(move || {
        text_if(
            feed.page.read().is_some() && topics.read().is_empty(),
            "No conversations yet.",
        )
    });
    let next = memo(move || feed.page.read().as_ref().and_then(|page| page.next_after.clone()));
    let turn = move |label: &'static str, after: Option<String>| {
        link(
            "word",
            memo(move || side.with_params(&[("after", after.as_deref())]).href()),
            memo(move || label.to_owned()),
        )
    };
    view! {
        {note("nothing", feed.trouble.into())}
        {note("nothing", nothing)}
        <ul aria-label="Conversations">{each_name(topics, move |topic| row(side, feed, topic))}</ul>
        <p class="turn">
            {is_later.then(|| turn("newest", None))}
            {move || next.get().map(|after| turn("older conversations", Some(after)))}
        </p>
    }
    .into_any()
}

fn row(side: PersonParams, feed: Feed, topic: String) -> AnyView {
    let live = use_live();
    let listed = memo(move || {
        let page = feed.page.read();
        page.iter()
            .flat_map(|page| &page.conversations)
            .find(|each| each.topic == topic)
            .cloned()
            .unwrap_or_default()
    });
    let href = memo(move || {
        let listed = listed.read();
        let is_by_name = listed.sorted_topic.is_none() && listed.with.trim() == listed.with;
        let (parameter, name) = match (listed.room, is_by_name) {
            (true, _) => ("room", &listed.topic),
            (false, true) => ("with", &listed.with),
            (false, false) => ("topic", &listed.topic),
        };
        side.opening(parameter, Some(name)).href()
    });
    let current = derived(move || (side.topic() == Some(Ok(listed.read().topic.clone()))).then_some("true"));
    let content = memo(move || summary(&listed.read(), &side.get("as"), Clock::from_live(live)));
    view! {
        <li>
            <a
                href=href
                rel=derived(move || link_rel(&href.read()))
                aria-current=current
                data-noscroll
                on:click=move |event| {
                    // After a tap, the focus would open a phone's keyboard. After a click, the first letter moves it.
                    if event.detail() == 0 {
                        focus_soon(side, "textarea");
                    }
                }
                inner_html=markup_signal(move || content.get())
            ></a>
        </li>
    }
    .into_any()
}

fn summary(conversation: &Conversation, person: &str, clock: Clock) -> Markup {
    let mut row = markup!(
        "<bdi class=name>{}</bdi> ",
        if conversation.room {
            &conversation.topic
        } else {
            &conversation.with
        }
    );
    if let Some(last) = &conversation.last {
        let moment = clock.format_time(last.at_ms);
        let short = moment
            .split_once(',')
            .or_else(|| moment.rsplit_once(':'))
            .unwrap_or_default()
            .0;
        let from = match last.sender.as_deref() {
            Some(sender) if sender == person => "you: ".to_owned(),
            Some(sender) if conversation.room => format!("{sender}: "),
            _ => String::new(),
        };
        let line = last.text.as_deref().unwrap_or("binary");
        row.push(&markup!("<time>{short}</time> <span class=last><i><bdi>{from}</bdi></i><bdi>{line}</bdi></span> "; short, from, line));
    }
    if conversation.unread > 0 {
        row.push(&markup!(
            "<b class=unread>{}<span class=vh> unread</span></b>",
            group_digits(conversation.unread)
        ));
    }
    if conversation.sorted_topic.is_some() || conversation.with.trim() != conversation.with {
        row.push(&markup!(" <i class=last>in {}</i>", conversation.topic));
    }
    if let Some(count) = conversation.participants {
        row.push(&markup!(" <i class=last>room, {}</i>", participant_count(count)));
    } else if conversation.blocked {
        row.push(&markup!(" <i class=last>blocked</i>"));
    }
    row
}
