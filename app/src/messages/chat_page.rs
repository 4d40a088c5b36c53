//! The page `/dm/<topic>`, which shows one conversation, room or plain topic in nobody's name. It moves no read marker.

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_location;
use wiber_protocol::chat::conversation::people_of;

use super::rooms::participants;
use crate::{
    conversation::{ChatOptions, OneConversation},
    markup::{Markup, markup},
    moderation::{chat_kind, line_tools, moderated},
    pages,
    reactive::{each_name, memo},
    ui::{
        parts::{block, parameter},
        sheet::{anchor, bdi},
        title_text,
    },
};

#[component]
pub fn ChatPage() -> impl IntoView {
    let location = use_location();
    // The URL changes before the page is left, so the old name stays for that moment.
    let convo = Memo::new(
        move |old: Option<&String>| match &pages::segments(&location.pathname.read())[..] {
            [first, name] if first == "dm" => {
                let asked = parameter(&location.search.read(), "convo");
                if asked.trim().is_empty() {
                    name.clone()
                } else {
                    asked
                }
            }
            _ => old.cloned().unwrap_or_default(),
        },
    );
    let kind = chat_kind(convo);
    let is_room = memo(move || kind.get().is_some_and(|kind| kind.is_room));
    let may_be_room = memo(move || kind.get().is_none_or(|kind| kind.is_room));
    let lede = memo(move || {
        let topic = convo.get();
        let person = |name: &str| anchor(&pages::person(name), name);
        let (title, gloss) = match (people_of(&topic), kind.get()) {
            (Some([one, other]), _) => (
                markup!("{} and {}", person(&one), person(&other)),
                markup!("A conversation. Looking at it marks nothing as read."),
            ),
            (None, Some(kind)) if kind.is_room => (
                bdi(kind.title.as_ref().unwrap_or(&topic)),
                markup!("The room {}. Looking at it marks nothing as read.", bdi(&topic)),
            ),
            (None, None) => (bdi(&topic), Markup::default()),
            _ => (bdi(&topic), markup!("A plain topic, shown as a conversation.")),
        };
        markup!(r#"<h1>{title}</h1><p class="gloss">{gloss}</p>"#; title, gloss)
    });
    let chat = each_name(
        memo(move || vec![format!("{} {}", is_room.get(), convo.get())]),
        move |_| {
            let topic = convo.get_untracked();
            let is_room = is_room.get_untracked();
            let options = ChatOptions {
                seat: None,
                is_room,
                may_be_room: Some(may_be_room),
                has_links: true,
                tools: (is_room || people_of(&topic).is_some()).then_some(line_tools),
            };
            let participants = is_room.then(|| participants(&topic));
            let convo = memo(move || topic.clone());
            view! { <OneConversation convo options />{participants} }.into_any()
        },
    );
    view! {
        <Title text=title_text(move || format!("{} · Wiber", convo.try_get().unwrap_or_default())) />
        <div class="chat-page">{block("lede", lede)}{moderated("thread", vec![chat], || ())}</div>
    }
    .into_any()
}
