//! The controls above the topic list: the sort order, and a text field that filters the list and can open or create a
//! topic.

use std::time::Duration;

use leptos::{ev::SubmitEvent, prelude::*};
use leptos_router::{NavigateOptions, hooks::use_navigate};
use serde::de::IgnoredAny;
use wiber_api::{role::UserRole, words::percent_encode};
use wiber_protocol::overview::TopicOrder;

use super::{List, href, texts};
use crate::{
    pages,
    prefix::prefixed,
    reactive::memo,
    rest::{self, Body},
    role::has_role,
    ui::parts::{Operation, link},
};

/// The filter is applied only after the user stops typing for this long, because each search costs work on a node.
const TYPING_PAUSE: Duration = Duration::from_millis(200);

pub(super) fn finder(list: List) -> AnyView {
    let orders = TopicOrder::ALL.map(|order| {
        let href = memo(move || href(&list.query.read().filter, order, ""));
        let is_current = memo(move || (list.query.read().sort == order).to_string());
        view! { <a class="word" href=href aria-current=is_current>{texts::order_label(order)}</a> }
    });
    let filter = memo(move || list.query.get().filter);
    view! {
        <div class="finder">{field(list, filter)}<nav aria-label="Order of the topics"><i>"sort by"</i>{Vec::from(orders)}</nav></div>
        {move || Some(filter.get()).filter(|name| texts::is_topic_name(name)).map(|name| open_or_create_offer(list, name))}
    }
    .into_any()
}

fn field(list: List, filter: Memo<String>) -> AnyView {
    let typed = RwSignal::new(filter.get_untracked());
    Effect::new(move |_| {
        if filter.get() != typed.get_untracked().trim() {
            typed.set(filter.get());
        }
    });
    let navigate = use_navigate();
    let apply = move |text: &str| {
        // Apply the filter only if the field still has this text. The user may have typed more, or left the page.
        if typed.try_get_untracked().as_deref() == Some(text) {
            let query = list.query.get_untracked();
            let options = NavigateOptions {
                replace: !query.filter.is_empty(),
                ..pages::no_scroll_options()
            };
            navigate(&href(text.trim(), query.sort, ""), options);
        }
    };
    let input = move |event| {
        let (text, apply) = (event_target_value(&event), apply.clone());
        typed.set(text.clone());
        set_timeout(move || apply(&text), TYPING_PAUSE);
    };
    view! {
        <form action=prefixed("/topics") role="search" on:submit=|event: SubmitEvent| event.prevent_default()>
            <label for="filter"><i>"find or create"</i></label>
            <input id="filter" name="filter" value=typed.get_untracked() prop:value=typed on:input=input
                placeholder="a name, a part, or orders.*" autocapitalize="off" autocomplete="off" />
        </form>
    }
    .into_any()
}

/// Offers to open or create the topic `name`, unless the list shows it.
fn open_or_create_offer(list: List, name: String) -> AnyView {
    let (name, creating) = (memo(move || name.clone()), Operation::default());
    let is_listed = memo(move || {
        let name = name.get();
        list.read(|overview| {
            overview
                .families
                .iter()
                .flat_map(|family| &family.rows)
                .any(|row| row.details.topic == name)
        })
    });
    let create = move |_| {
        let name = name.get();
        creating.start(async move {
            let settings = Body {
                content_type: "application/json",
                bytes: b"{}".into(),
            };
            rest::send::<IgnoredAny>(
                "PUT",
                &format!("/api/topics/{}", percent_encode(&name)),
                Some(settings),
            )
            .await?;
            list.overview.reload();
            Ok(format!(
                "Created {name}. It keeps everything until you change its settings."
            ))
        });
    };
    let button = has_role(UserRole::Operate).then(|| {
        view! {
            <button class="btn needs-wasm" on:click=create>"Create it empty"</button>
        }
    });
    view! {
        <div class="by-name" hidden=move || is_listed.get() && creating.result.read().is_none()>
            {link("", memo(move || pages::topic(&name.get())), memo(move || format!("Open the topic {}", name.get())))}
            {button}
            {creating.note()}
        </div>
    }
    .into_any()
}
