//! Lists the conversations in which a person's messages are pending or refused, unless they are open.

use leptos::prelude::*;

use super::address::PersonParams;
use crate::{markup::Markup, reactive::memo, ui::parts::block};

pub(super) fn unsent(side: PersonParams) -> AnyView {
    let html = RwSignal::new(Markup::default());
    #[cfg(feature = "hydrate")]
    {
        let live = crate::live::use_live();
        Effect::new(move |_| {
            live.seconds_shown();
            html.set(links(side));
        });
    }
    // Only the browser has the outboxes.
    #[cfg(not(feature = "hydrate"))]
    let _ = side;
    block("unsent small", memo(move || html.get()))
}

#[cfg(feature = "hydrate")]
fn links(side: PersonParams) -> Markup {
    use wiber_protocol::chat::conversation::{people_of, side_of};

    use crate::{conversation::keep, markup::markup, ui::sheet::anchor};

    let person = side.get("as");
    let outboxes = keep::saved_outboxes();
    let own = outboxes
        .iter()
        .filter(|outbox| outbox.person.as_ref() == Some(&person) && !keep::is_open(&outbox.key));
    let link = |outbox: &keep::SavedOutbox| {
        let (parameter, name) = match people_of(&outbox.topic).zip(side_of(&outbox.topic, &person)) {
            Some((people, own)) => ("topic", people[1 - own].to_string()),
            None => ("room", outbox.topic.clone()),
        };
        let href = side.opening(parameter, Some(&outbox.topic)).href();
        let state = if outbox.has_pending() {
            "is pending"
        } else {
            "was refused"
        };
        markup!(r#"<p class="alarm">A message to {} {state}.</p>"#, anchor(&href, &name); state)
    };
    own.map(link).collect()
}
