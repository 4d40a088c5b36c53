//! The open conversation or room in one person's messenger. It marks the messages on the screen as read, unless they
//! are those of an application's users.

use leptos::{prelude::*, task::spawn_local};
use wiber_api::words::percent_encode;
use wiber_protocol::{
    chat::conversation::{people_of, side_of, sorted_topic},
    line::LineError,
};

use super::{address::PersonParams, feed::feed, rooms::participants};
use crate::{
    conversation::{ChatOptions, MessengerContext, OneConversation, mark_read},
    moderation::line_tools,
    reactive::{each_name, memo},
    reconnect::retry_pause,
    role::ServesUsers,
    ui::{
        controls::{button, note, text},
        parts::{link, text_if},
    },
};

pub(super) fn thread(side: PersonParams, person: String) -> AnyView {
    let content = each_name(
        memo(move || vec![format!("{:?} {}", side.topic(), side.is_room_open())]),
        move |_| match untrack(|| side.topic()) {
            Some(Ok(topic)) => open_thread(side, person.clone(), topic),
            Some(Err(error)) => error_view(error),
            None => note(
                "nothing",
                "Choose a conversation, or begin one by a person’s name."
                    .to_owned()
                    .into(),
            ),
        },
    );
    let back = memo(move || side.opening("with", None).href());
    view! { <div class="thread">{link("word back", back, memo(move || format!("{}’s conversations", side.get("as"))))}{content}</div> }.into_any()
}

pub(super) fn error_view(error: LineError) -> AnyView {
    note(
        "nothing alarm",
        format!(
            "Not opened: {}.",
            error.to_string().trim_start_matches("ERR usage: ")
        )
        .into(),
    )
}

fn open_thread(side: PersonParams, person: String, topic: String) -> AnyView {
    let is_room = untrack(|| side.is_room_open());
    let other = match people_of(&topic).zip(side_of(&topic, &person)) {
        Some((people, own)) => people[1 - own].to_string(),
        None if is_room => topic.clone(),
        None => return error_view(LineError::Usage("this is not one of your conversations")),
    };
    let page = feed(&format!(
        "person={}&topic={}",
        percent_encode(&person),
        percent_encode(&topic)
    ))
    .page;
    let listed = memo(move || {
        page.read()
            .as_ref()
            .and_then(|page| page.conversations.first().cloned())
            .unwrap_or_default()
    });
    let sorted = sorted_topic(&topic);
    let seat = MessengerContext {
        number: side.number,
        person: StoredValue::new(person),
        other: StoredValue::new(other),
        is_outsider: memo(move || {
            is_room
                && page
                    .read()
                    .as_ref()
                    .is_some_and(|page| page.conversations.is_empty())
        }),
        read_by_other: memo(move || listed.read().read_by_other),
        seen: RwSignal::new(0),
        unread_after: RwSignal::new(None),
        has_users: RwSignal::new(is_room || use_context().is_some_and(|ServesUsers(serves)| serves)),
        sorted_href: memo(move || side.with_params(&[("topic", sorted.as_deref())]).href()),
    };
    let participants = is_room.then(|| participants(&topic));
    let outside = text(move || {
        text_if(
            seat.is_outsider.get(),
            "This room is not in your list, so you can only read here.",
        )
    });
    let convo = memo(move || topic.clone());
    let (is_listed, asked_up_to) = (memo(move || page.read().is_some()), RwSignal::new(0));
    Effect::new(move |_| {
        let listed = listed.read_untracked();
        if is_listed.get() && listed.unread > 0 {
            seat.unread_after.set(Some(listed.read));
        }
    });
    // The other person would take an operator's look for the person's own.
    let only_looks = memo(move || seat.has_users.get() && seat.seen.get() > asked_up_to.get());
    let may_mark = memo(move || is_listed.get() && !only_looks.get() && !seat.is_outsider.get());
    let failure = mark_seen(seat, convo, memo(move || listed.read().read), may_mark);
    let ask = text(move || {
        let has_unread = only_looks.get() && listed.read().unread > 0;
        text_if(
            has_unread,
            format!(
                "Looking sends no read receipt. Mark as read by {}",
                seat.person.read_value()
            ),
        )
    });
    let notes = vec![
        button("word receipt", ask, move || {
            asked_up_to.set(seat.seen.get_untracked());
        }),
        note("outside small", outside),
        participants.into_any(),
        note("alarm small", failure.into()),
    ];
    let options = ChatOptions {
        seat: Some(seat),
        is_room,
        may_be_room: None,
        has_links: true,
        tools: Some(line_tools),
    };
    view! { <OneConversation convo options />{notes} }.into_any()
}

/// Marks the seen messages as read. Sends one request at a time, and retries until the request succeeds or is refused.
/// Returns the last error.
fn mark_seen(
    seat: MessengerContext,
    topic: Memo<String>,
    read: Memo<u64>,
    may_mark: Memo<bool>,
) -> RwSignal<String> {
    let (failure, is_marking, marked) = (
        RwSignal::new(String::new()),
        RwSignal::new(false),
        StoredValue::new(0),
    );
    Effect::new(move |_| {
        // Read `is_marking` before any early return, so that this effect reruns when a mark-as-read request ends. The
        // rerun clears the error of a request that failed although its messages already count as read.
        let (seen, is_busy) = (seat.seen.get(), is_marking.get());
        if seen <= read.get() || !may_mark.get() {
            marked.set_value(0);
            return failure.set(String::new());
        }
        if is_busy || seen == marked.get_value() {
            return;
        }
        is_marking.set(true);
        let (topic, person) = (topic.get(), seat.person.get_value());
        spawn_local(async move {
            let error = mark_read(&topic, &person, seen).await.err();
            failure.try_set(error.as_ref().map_or_default(ToString::to_string));
            if error.is_some_and(|error| !error.is_refusal()) {
                retry_pause().await;
            } else {
                marked.try_set_value(seen);
            }
            is_marking.try_set(false);
        });
    });
    failure
}
