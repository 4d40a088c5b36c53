//! The settings of a topic, and the controls that purge and delete it. They are shown beside the list while no message
//! is selected.

mod confirm;
mod plan;

use leptos::prelude::*;
use wiber_api::{
    role::UserRole,
    words::{count_with_noun, group_digits, join_with_and},
};
use wiber_protocol::{
    settings::{Retention, TopicSettings},
    topic_op::Discard,
};

use super::{
    controls::{button, fact, is_empty, note, text},
    state::{Change, Topic},
};
use crate::{
    reactive::{derived, memo},
    role::has_role,
    ui::parts::text_if,
    ui::values::{exact_size, exact_span, other_settings},
};

pub(super) use self::confirm::dialog;

pub(super) fn overview(topic: Topic) -> AnyView {
    let settings = memo(move || topic.details.get()?.settings);
    let retention = memo(move || topic.details.get()?.retention);
    let is_missing = derived(move || topic.details.read().is_none());
    let facts = move || {
        describe_settings(settings.get(), retention.get().as_deref())
            .into_iter()
            .map(|(name, value)| fact(name, value.into_any()))
            .collect_view()
    };
    let may_operate = has_role(UserRole::Operate);
    let refusal = text(move || {
        if may_operate {
            text_if(
                settings.get().is_some_and(|settings| settings.deny_delete),
                "The settings protect this topic from purge and delete.",
            )
        } else {
            "Only the role operate can change, purge or delete a topic.".to_owned()
        }
    });
    let is_allowed = is_empty(refusal);
    let offer = |label: &'static str, change, consequence: &'static str| {
        let button = button("word", label, move || topic.change.set(Some(change)));
        view! { <p class="topic-offer" hidden=derived(move || !is_allowed.get())>{button}<span>{consequence}</span></p> }.into_any()
    };
    let deleting = vec![
        note("topic-line", refusal),
        offer(
            "messages…",
            Change::Purge,
            "Below an offset, of one key, or all. Settings and groups stay.",
        ),
        offer(
            "the topic…",
            Change::Delete,
            "With its messages, settings and groups, on every node.",
        ),
    ];
    vec![
        section(
            "Settings",
            is_missing,
            view! { <dl class="topic-facts">{facts}</dl> }.into_any(),
        ),
        crate::ui::trend::trend(memo(move || topic.name.get_value())),
        view! { <div class="needs-wasm">{section("Delete", is_missing, deleting.into_any())}</div> }
            .into_any(), view! { <details class="small"><summary>"From a terminal"</summary>{note("topic-commands", commands(&topic.name.get_value()).into())}</details> }.into_any(),
    ]
    .into_any()
}

fn section(title: &'static str, hidden: Signal<bool>, content: AnyView) -> AnyView {
    view! {
        <section aria-label=title hidden=hidden>
            <div class="title"><h2>{title}</h2></div>
            {content}
        </section>
    }
    .into_any()
}

fn describe_settings(
    settings: Option<TopicSettings>,
    retention: Option<&str>,
) -> Vec<(&'static str, String)> {
    let Some(settings) = settings else {
        return vec![(
            "keep",
            "until the cluster’s retention deletes the messages: this topic has no settings".to_owned(),
        )];
    };
    let count = settings
        .max_records
        .map(|count| count_with_noun(count, "message", "messages"));
    let limits: Vec<_> = settings
        .max_bytes
        .map(exact_size)
        .into_iter()
        .chain(count)
        .collect();
    let when_full = match settings.discard {
        Discard::Old => "delete the oldest",
        Discard::New => "refuse new messages",
    };
    let deletes_done = settings.retention == Retention::Done;
    let mut facts = vec![
        ("description", settings.description.clone()),
        (
            "keep until",
            match retention {
                Some("done") => "a group has ended the job, and no group needs it",
                Some("interest") => "every consumer has acknowledged the message",
                Some(_) => "the message is acknowledged: this is a work queue",
                None => "",
            }
            .to_owned(),
        ),
        (
            "keep done jobs for",
            text_if(deletes_done, exact_span(settings.keep_done_ms)),
        ),
        (
            "keep for",
            settings
                .max_age_ms
                .map_or_else(|| text_if(retention.is_none(), "ever"), exact_span),
        ),
        (
            "keep at most",
            if limits.is_empty() {
                "any size, any number".to_owned()
            } else {
                join_with_and(&limits)
            },
        ),
        (
            "of each key",
            settings.keep_per_key.map_or_else(
                || "every message".to_owned(),
                |count| format!("the newest {}", group_digits(count)),
            ),
        ),
        ("when full", text_if(!limits.is_empty(), when_full)),
    ];
    facts.extend(other_settings(&settings.chosen(), &["retention", "keep_done_ms"]));
    facts.retain(|(_, value)| !value.is_empty());
    facts
}

/// Returns commands for a POSIX shell. A name that the shell would interpret is quoted.
fn commands(name: &str) -> String {
    let is_plain = name
        .chars()
        .all(|letter| letter.is_ascii_alphanumeric() || "._-:/".contains(letter));
    let quoted = if is_plain {
        name.to_owned()
    } else {
        format!("'{}'", name.replace('\'', r"'\''"))
    };
    let name = text_if(name.starts_with('-'), "-- ") + &quoted;
    format!("wiber pub {name} hello\nwiber sub {name}\nwiber sub --group mine {name}\nwiber history {name}")
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_stays_one_argument_of_a_command() {
        assert!(super::commands("-a'$b").ends_with(r"history -- '-a'\''$b'"));
    }
}
