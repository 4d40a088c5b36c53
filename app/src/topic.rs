//! The page of one topic: its messages, the selected message, the publish box and the settings.
//!
//! The URL's query selects the content (see `place`). `list` keeps a bounded window of message previews, and `detail`
//! loads one whole message.

mod browser;
mod files;

mod delayed;
mod detail;
mod facts;
mod keys;
mod lede;
mod list;
mod manage;
mod place;
mod publish;
mod state;
mod tabs;

use leptos::prelude::*;
use leptos_router::hooks::use_location;
use wiber_api::role::UserRole;
use wiber_protocol::chat::conversation::people_of;

use self::{
    list::Feed,
    publish::Composer,
    state::{Topic, name_in},
};
use crate::{
    group,
    moderation::chat_kind,
    pages,
    reactive::{derived, memo},
    role::has_role,
    ui::{
        body, calendar, controls,
        parts::{link, text_if},
    },
};

#[component]
pub fn TopicPage() -> impl IntoView {
    let path = use_location().pathname;
    // Keep the old name while the user leaves the page. The URL changes first, so for a moment this page is still shown
    // but the URL has no name.
    let name = Memo::new(move |old: Option<&String>| {
        name_in(&path.get()).or_else(|| old.cloned()).unwrap_or_default()
    });
    move || {
        let name = name.get();
        untrack(|| match wiber_protocol::line::check_topic(&name) {
            Ok(()) => page(Topic::new(name)),
            Err(error) => lede::invalid_name(&wiber_api::words::broken_rule(error)),
        })
    }
}

/// A chat gets a link instead of the box, because what is written there reaches people, and may bear a person's name.
fn publish_box(topic: Topic, composer: Composer, is_chat: Memo<Option<bool>>) -> AnyView {
    let href = memo(move || pages::chat(&topic.name.read_value()));
    let label = memo(move || text_if(is_chat.get() == Some(true), "Open it as a chat"));
    let form = move || (is_chat.get() == Some(false)).then(|| untrack(|| publish::form(composer)));
    vec![form.into_any(), link("word as-chat", href, label)].into_any()
}

fn page(topic: Topic) -> AnyView {
    let feed = has_role(UserRole::Publish).then(|| Feed::new(topic));
    let shown = memo(move || feed?.shown_offsets());
    let is_selected = memo(move || feed.is_some() && topic.selected.get().is_some());
    let (messages, detail) = match feed {
        Some(feed) => {
            let composer = Composer::new(topic);
            let kind = chat_kind(memo(move || topic.name.get_value()));
            let is_chat = memo(move || {
                let is_conversation = people_of(&topic.name.read_value()).is_some();
                kind.get().map(|kind| kind.is_room || is_conversation)
            });
            let detail = move || {
                is_selected
                    .get()
                    .then(|| untrack(|| detail::detail(feed, composer, is_chat)))
            };
            (
                tabs::tabs(topic, move || {
                    list::messages(feed, publish_box(topic, composer, is_chat))
                }),
                Some(detail.into_any()),
            )
        }
        None => (list::forbidden_notice(), None),
    };
    view! {
        <div class="topic-page">
            {lede::lede(topic)}
            <div hidden=derived(move || topic.details.read().is_none() || topic.groups.has_no_groups())>{group::group_positions_figure(topic.groups, shown.into())}</div>
            <div class="topic-panes">
                {messages}
                {detail}
                <div hidden=is_selected>{manage::overview(topic)}</div>
            </div>
            {manage::dialog(topic)}
        </div>
    }
    .into_any()
}
