//! The state of one message in each group, as squares and in words.

use leptos::prelude::*;
use wiber_api::{bidi::isolate_bidi, words::count_with_noun};
use wiber_protocol::{
    group_report::{GroupReport, TopicGroups},
    life::LifeStepKind as Step,
};

use super::{Groups, nats};
use crate::{
    markup::{Markup, markup, markup_signal},
    reactive::{each_name, memo},
    ui::parts::{link, span, text_if},
};

/// Up to this many groups, a message shows one square per group. With more groups, it shows one square per distinct
/// state.
const MAX_SQUARES: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Acknowledged or skipped.
    Done,
    Cancelled,
    InFlight,
    /// A delivery has failed.
    Waiting,
    Undelivered,
    /// The message waits for an earlier message with the same key.
    Blocked,
    Dead,
    /// The filter of a NATS consumer leaves the message out.
    Filtered,
    /// The nodes report no details about the message.
    Unknown,
}

/// Returns true if the message at `offset` could be a dead letter that is missing from the report. The report lists
/// only the newest dead letters.
fn may_be_unlisted_letter(group: &GroupReport, offset: u64) -> bool {
    let mut listed = group
        .dead
        .iter()
        .flatten()
        .map(|letter| letter.offset)
        .chain(group.given_up.iter().copied());
    group.open_letters > Some(listed.clone().count() as u64) && listed.all(|listed| offset < listed)
}

impl State {
    const ALL: [Self; 9] = [
        Self::Done,
        Self::Cancelled,
        Self::InFlight,
        Self::Waiting,
        Self::Undelivered,
        Self::Blocked,
        Self::Dead,
        Self::Filtered,
        Self::Unknown,
    ];

    pub(super) fn of_message(
        topic: &TopicGroups,
        group: &GroupReport,
        offset: u64,
        key: Option<&str>,
    ) -> Self {
        let is_cancelled = group.cancelled.iter().any(|range| range.contains(offset));
        match group.pending.iter().find(|run| run.offsets.contains(offset)) {
            _ if is_cancelled && !nats::is_filtered_out(group, key) => Self::Cancelled,
            Some(run) if run.has_failed => Self::Waiting,
            Some(_) => Self::InFlight,
            None if nats::is_filtered_out(group, key) => Self::Filtered,
            // The message is newer than the report, so the report cannot tell its state.
            None if offset > topic.high_watermark => Self::Unknown,
            None if group.cancelled_through.is_some_and(|last| offset > last) => Self::Unknown,
            None if offset >= group.undelivered_from => Self::Undelivered,
            None if group.parked.iter().any(|parked| parked.offset == offset) => Self::Dead,
            None if group
                .locked
                .iter()
                .any(|lock| Some(&*lock.key) == key && offset >= lock.from) =>
            {
                Self::Blocked
            }
            None if group.locked_count > group.locked.len() as u64
                && group.locked.last().is_none_or(|lock| offset >= lock.from) =>
            {
                Self::Unknown
            }
            None if nats::may_be_unlisted(group, offset) => Self::Unknown,
            None if group.dead.iter().flatten().any(|letter| letter.offset == offset) => Self::Dead,
            None if group.given_up.contains(&offset) => Self::Dead,
            None if may_be_unlisted_letter(group, offset) => Self::Unknown,
            None if topic.is_detailed || offset < group.summary.next_offset => Self::Done,
            None => Self::Unknown,
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Cancelled => "cancelled",
            Self::InFlight => "in flight",
            Self::Waiting => "to be delivered again",
            Self::Undelivered => "not delivered yet",
            Self::Blocked => "waits for its key",
            Self::Dead => "dead letter",
            Self::Filtered => "left out by the filter",
            Self::Unknown => "not known",
        }
    }

    fn square(self) -> Markup {
        let name = match self {
            Self::Done => "done",
            Self::Cancelled => "cancelled",
            Self::InFlight => "held",
            Self::Waiting | Self::Blocked => "waiting",
            Self::Undelivered => "undelivered",
            Self::Dead => "dead",
            Self::Filtered => "filtered",
            Self::Unknown => "unknown",
        };
        markup!(r#"<i class="is-{name}"></i>"#; name)
    }
}

/// Returns the state and the label of each square of a message. The label is a group's name, or a count such as "3
/// groups" if there are more than `MAX_SQUARES` groups.
pub(super) fn summary(topic: &TopicGroups, offset: u64, key: Option<&str>) -> Vec<(State, String)> {
    let states: Vec<_> = topic
        .groups
        .iter()
        .map(|group| State::of_message(topic, group, offset, key))
        .collect();
    if states.len() <= MAX_SQUARES {
        return states
            .into_iter()
            .zip(
                topic
                    .groups
                    .iter()
                    .map(|group| isolate_bidi(&group.summary.group)),
            )
            .collect();
    }
    let occurring = State::ALL.into_iter().filter_map(|state| {
        let count = states.iter().filter(|other| **other == state).count();
        (count > 0).then(|| (state, count_with_noun(count as u64, "group", "groups")))
    });
    occurring.collect()
}

/// Shows a square for each group.
pub fn squares(groups: Groups, offset: u64, key: Option<String>) -> AnyView {
    let key = StoredValue::new(key);
    let all = move || {
        groups
            .read(|topic| summary(topic, offset, key.read_value().as_deref()))
            .into_iter()
    };
    let label = memo(move || {
        all()
            .map(|(state, who)| format!("{who}: {}", state.label()))
            .collect::<Vec<_>>()
            .join(", ")
    });
    let html = move || {
        label.track();
        untrack(all).map(|(state, _)| state.square()).collect()
    };
    view! {
        <span class="group-squares" role="img" aria-label=label title=label hidden=move || label.read().is_empty() inner_html=markup_signal(html)></span>
    }
    .into_any()
}

/// Lists the state of a message in each group.
pub fn states(groups: Groups, offset: u64, published_ms: i64, key: Option<String>) -> AnyView {
    let key = StoredValue::new(key);
    let life = super::life::MessageHistory::load(groups, offset, published_ms);
    let state = move |topic: &TopicGroups, group: &GroupReport| {
        let reported = State::of_message(topic, group, offset, key.read_value().as_deref());
        let step = life.last_step(&group.summary.group);
        match (reported, step.filter(|_| may_be_unlisted_letter(group, offset))) {
            (State::Unknown, Some(Step::DeadLettered)) => State::Dead,
            (State::Unknown, Some(Step::Acknowledged | Step::Produced)) => State::Done,
            (State::Unknown, Some(Step::Dropped | Step::Cancelled)) => State::Cancelled,
            _ => reported,
        }
    };
    let lines = each_name(memo(move || groups.names()), move |name| {
        let group = groups.group(name);
        let square = group.markup_memo(move |topic, group| state(topic, group).square());
        let words = group.text_memo(move |topic, group| {
            let words = state(topic, group).label();
            let run = group.pending.iter().find(|run| run.offsets.contains(offset));
            match run.and_then(|run| Some((run.member?, run.delivery))) {
                Some((member, delivery)) => format!("{words} at member {member}, delivery {delivery}"),
                None => words.to_owned(),
            }
        });
        view! {
            <div>
                <span class="group-squares" inner_html=markup_signal(move || square.get())></span>
                {link("", group.href(), group.name)}" "{span("q", words)}
                {life.group_history(group)}
            </div>
        }
        .into_any()
    });
    let none =
        memo(move || groups.read(|topic| text_if(topic.groups.is_empty(), "no group reads this topic")));
    view! { <div class="group-states">{life.origin()}{lines}{span("q", none)}</div> }.into_any()
}
