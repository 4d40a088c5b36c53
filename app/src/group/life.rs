//! The history of a message: how each group processed it, where it came from, and what it caused.

use leptos::prelude::*;
use wiber_api::{
    bidi::isolate_bidi,
    words::{count_with_noun, group_digits, percent_encode},
};
use wiber_protocol::{
    group_report::GroupReport,
    life::{GroupLife, Life, LifeStep, LifeStepKind as Kind},
};

use super::{Group, Groups};
use crate::{
    live::{Live, use_live},
    markup::{Markup, markup, markup_signal},
    pages,
    reactive::memo,
    rest::{self, Loaded, Refresh},
    ui::{parts::time_or_age_text, sheet::anchor},
};

#[derive(Clone, Copy)]
pub(super) struct MessageHistory {
    life: Loaded<Life>,
    live: Live,
    published_ms: i64,
}

/// The tolerance for comparing the time of a step with the time of its message. The two times come from different
/// clocks.
const CLOCK_SLACK_MS: i64 = 1_000;

fn record_link(topic: &str, offset: u64) -> Markup {
    anchor(
        &pages::record(topic, offset),
        &format!("offset {} of {topic}", group_digits(offset)),
    )
}

fn describe_step(step: &LifeStep, group: &GroupReport) -> Markup {
    let (attempt, text) = (step.attempt, step.text.as_deref().unwrap_or_default());
    let (topic, text) = (text, isolate_bidi(text));
    let failed = |words: &str| markup!("<span class=alarm>{words}</span>{}<bdi>{text}</bdi>", if text.is_empty() { "" } else { ": " }; words, text);
    match step.kind {
        Kind::Delivered if group.nats.is_some() => {
            markup!("delivery {attempt}, to a client of {text}"; attempt, text)
        }
        Kind::Delivered if step.number == 0 => markup!("delivery {attempt}, to a pull"; attempt),
        Kind::Delivered => {
            markup!("delivery {attempt}, to member {} <span class=qq>{text}</span>", step.number; attempt, text)
        }
        Kind::Acknowledged => markup!("<span class=committed>acknowledged</span>"),
        Kind::Produced => markup!("produced {}", record_link(topic, step.number)),
        Kind::Nacked => failed("returned"),
        Kind::Rejected => failed("rejected"),
        Kind::TimedOut => failed("not acknowledged in time"),
        Kind::MemberLeft => failed("its member left"),
        Kind::Unsent => markup!("reached no worker, so this delivery does not count"),
        Kind::DeadLettered if step.number == 0 => failed("given up"),
        Kind::DeadLettered => markup!(
            "became a {}",
            anchor(&pages::record(&group.dead_topic, step.number), "dead letter")
        ),
        Kind::Redriven => markup!("redriven"),
        Kind::Dropped => markup!("its dead letter was dropped"),
        Kind::Deferred => markup!("deferred, so this delivery does not count"),
        Kind::Cancelled => markup!("cancelled"),
        Kind::Lost => failed("deleted before its end"),
    }
}

fn steps(life: &GroupLife, group: &GroupReport, published_ms: i64, time: &dyn Fn(i64) -> String) -> Markup {
    let end = life
        .forgotten_until_ms
        .filter(|ms| *ms + CLOCK_SLACK_MS >= published_ms && life.waits_for.is_none())
        .map(|ms| {
            markup!(
                "<p class=q>The group’s history ends at {}: earlier steps may be missing.</p>",
                time(ms)
            )
        });
    let lines = life.steps.iter().map(|step| {
        markup!(
            r#"<p><span class="num qq">{}</span> {}</p>"#,
            time(step.at_ms),
            describe_step(step, group)
        )
    });
    let waits = life.waits_for.map(|offset| {
        markup!(
            "<p>It waits for {}.</p>",
            record_link(&group.summary.topic, offset)
        )
    });
    let holds = (life.holds_up > 0).then(|| {
        markup!(
            "<p>It holds up {} of its key.</p>",
            count_with_noun(life.holds_up, "later message", "later messages")
        )
    });
    end.into_iter().chain(lines).chain(waits).chain(holds).collect()
}

fn history_block(content: Memo<Markup>) -> AnyView {
    view! { <div class="life" inner_html=markup_signal(move || content.get())></div> }.into_any()
}

impl MessageHistory {
    pub(super) fn load(groups: Groups, offset: u64, published_ms: i64) -> Self {
        let path = move || {
            crate::ui::parts::text_if(
                groups.read(|topic| topic.is_detailed),
                format!(
                    "/api/topics/{}/life?offset={offset}",
                    percent_encode(&groups.topic.get())
                ),
            )
        };
        Self {
            life: rest::load(Refresh::Seconds(2), path),
            live: use_live(),
            published_ms,
        }
    }

    /// Returns the kind of the message's last step in `group`.
    ///
    /// Returns `None` while the message waits for an earlier one with the same key. Any steps that it has are then
    /// outdated: they date from before the group was rewound.
    pub(super) fn last_step(self, group: &str) -> Option<Kind> {
        let life = self.life.value.read();
        let own = life.as_ref()?.groups.iter().find(|life| life.group == group)?;
        own.steps
            .last()
            .filter(|_| own.waits_for.is_none())
            .map(|step| step.kind)
    }

    pub(super) fn origin(self) -> AnyView {
        history_block(memo(move || {
            match (
                self.life.error.get(),
                self.life.value.get().and_then(|life| life.origin),
            ) {
                (Some(error), _) => markup!("<p class=alarm>The history is not known. {}</p>", error.detail),
                (None, Some(job)) => markup!(
                    "<p>{} produced it from {}.</p>",
                    isolate_bidi(&job.group),
                    record_link(&job.topic, job.offset)
                ),
                (None, None) => Markup::default(),
            }
        }))
    }

    pub(super) fn group_history(self, group: Group) -> AnyView {
        history_block(group.markup_memo(move |topic, group| {
            let life = self.life.value.read();
            let own = life
                .iter()
                .flat_map(|life| &life.groups)
                .filter(|life| life.group == group.summary.group);
            own.map(|life| {
                steps(life, group, self.published_ms, &|ms| {
                    time_or_age_text(self.live, ms, topic.at_ms)
                })
            })
            .collect()
        }))
    }
}

/// Shows the history of a deleted message, such as a finished job of a work queue, as far as the groups still store
/// that history.
pub fn deleted_message_history(groups: Groups, offset: u64) -> AnyView {
    let story = MessageHistory::load(groups, offset, 0);
    let told = memo(move || {
        groups.read(|topic| {
            let life = story.life.value.read();
            let known = life
                .iter()
                .flat_map(|life| &life.groups)
                .filter(|life| !life.steps.is_empty());
            known
                .filter_map(|life| {
                    let group = topic
                        .groups
                        .iter()
                        .find(|group| group.summary.group == life.group)?;
                    let steps = steps(life, group, 0, &|ms| {
                        time_or_age_text(story.live, ms, topic.at_ms)
                    });
                    Some(markup!("<p><b>{}</b></p>{steps}", life.group; steps))
                })
                .collect()
        })
    });
    view! { <div class="small">{story.origin()}{history_block(told)}</div> }.into_any()
}
