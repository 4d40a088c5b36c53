//! Follows the topics or the NATS subjects that match a pattern.

#[cfg(feature = "hydrate")]
mod source;

use leptos::prelude::*;

use crate::{
    reactive::memo,
    ui::{
        controls::{button, checkbox, field, text},
        parts::{section, span, text_if},
        sheet::{Columns, Row, form, sheet},
    },
};

const COLUMNS: Columns = &[("m", "name"), ("m cut", "content")];

#[derive(Clone, Copy, Default)]
struct Tail {
    /// The pattern whose messages are shown live, and whether it matches NATS subjects instead of topics.
    followed: RwSignal<Option<(String, bool)>>,
    /// Newest first.
    rows: RwSignal<Vec<Row>>,
    state: RwSignal<String>,
}

pub(super) fn tail_section() -> AnyView {
    let (tail, pattern, is_nats) = (
        Tail::default(),
        RwSignal::new(String::new()),
        RwSignal::new(false),
    );
    #[cfg(feature = "hydrate")]
    source::keep_following(tail);
    let follow = move || {
        tail.rows.set(Vec::new());
        tail.followed.set(Some((
            Some(pattern.get().trim().to_owned())
                .filter(|typed| !typed.is_empty())
                .unwrap_or(">".to_owned()),
            is_nats.get(),
        )));
    };
    let stop = button(
        "word",
        text(move || text_if(tail.followed.read().is_some(), "stop")),
        move || {
            tail.followed.set(None);
            tail.state.set("Stopped.".to_owned());
        },
    );
    let content = vec![
        form(
            "Follow",
            vec![field("pattern", ">", pattern), checkbox("NATS subjects", is_nats)],
            Box::new(follow),
        ),
        view! { <p role="status">{span("small q", memo(move || tail.state.get()))}" "{stop}</p> }.into_any(),
        sheet(
            COLUMNS,
            memo(move || tail.rows.get()),
            memo(|| "New messages appear here.".to_owned()),
            None,
        ),
    ];
    section(
        "",
        "Live tail",
        "* is one part of a name, > all the rest.".into_any(),
        content,
    )
}
