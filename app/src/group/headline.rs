//! The state of a group in a clause, and its explanation.

use wiber_api::{
    console::lost_jobs,
    words::{counted, grouped},
};
use wiber_protocol::group_report::{GroupEventKind, GroupReport, Health, TopicGroups};

use super::{Groups, events, nats, track::pending_count};
use crate::ui::parts::text_if;

pub(super) fn health(topic: &TopicGroups, group: &GroupReport) -> Health {
    Health::of(&group.summary, topic.records_per_s)
}

pub(super) fn has_dead_letters(group: &GroupReport) -> bool {
    group.open_letters.map_or_else(
        || group.dead.as_ref().is_none_or(|letters| !letters.is_empty()),
        |count| count > 0,
    )
}

pub fn messages(count: u64) -> String {
    counted(count, "message", "messages")
}

/// Returns a clause about the group that is worst off, if any group needs attention.
pub fn trouble(groups: Groups) -> Option<String> {
    groups.read(|topic| {
        let group = topic
            .groups
            .iter()
            .max_by_key(|group| (health(topic, group), has_dead_letters(group), group.summary.lag))?;
        let verb = if health(topic, group) == Health::Behind && group.parked.is_empty() {
            "is"
        } else {
            "has"
        };
        Some(format!(
            "{} {verb} {}",
            group.summary.group,
            problem(topic, group)?
        ))
    })
}

pub(super) fn problem(topic: &TopicGroups, group: &GroupReport) -> Option<String> {
    match health(topic, group) {
        Health::Lost => Some(lost_jobs(group.summary.newly_lost)),
        _ if !group.parked.is_empty() => Some(
            counted(group.parked.len() as u64, "parked key", "parked keys")
                + if group.parked.len() >= 100 { " or more" } else { "" },
        ),
        Health::NoMember => Some("no member".to_owned()),
        Health::Behind => Some(format!("{} behind", messages(group.summary.lag))),
        Health::Fine => has_dead_letters(group).then(|| {
            let settled = group
                .settled
                .iter()
                .map(|range| range.last - range.first + 1)
                .sum();
            let listed = group.dead.as_ref().map_or(0, |letters| letters.len() as u64);
            counted(
                group
                    .open_letters
                    .unwrap_or(group.summary.dead_letters.saturating_sub(settled).max(listed)),
                "dead letter",
                "dead letters",
            )
        }),
    }
}

/// Returns the clause that follows the [`problem`] of a group, or stands in its place.
pub(super) fn normal_state(topic: &TopicGroups, group: &GroupReport) -> String {
    match (problem(topic, group), group.summary.paused, group.summary.lag) {
        (Some(_), is_paused, _) => text_if(is_paused, ", paused"),
        (None, true, _) => "paused".to_owned(),
        (None, false, 0) => "up to date".to_owned(),
        (None, false, lag) => format!("{} to go", messages(lag)),
    }
}

pub(super) fn explanation(topic: &TopicGroups, group: &GroupReport) -> String {
    if let Some(consumer) = &group.nats {
        return nats::explanation(&group.summary, consumer);
    }
    let (summary, pending) = (&group.summary, pending_count(group));
    let state = match summary.members {
        None => {
            "No leader answers, so nothing is delivered. The group’s position is safe in the log.".to_owned()
        }
        Some(_) if summary.paused => format!(
            "It delivers nothing until it is resumed, and has {} to go. Running jobs end as usual.",
            messages(summary.lag)
        ),
        Some(0) if summary.lag == 0 => "No member is connected, and no message waits.".to_owned(),
        Some(0) => format!(
            "The topic keeps {} for the next member that joins.",
            messages(summary.lag)
        ),
        Some(_) if !topic.is_detailed => "The members share the topic’s messages.".to_owned(),
        Some(_) if group.members.is_empty() && group.config.is_some() => {
            format!("Its workers pull, and have {} to acknowledge.", messages(pending))
        }
        Some(members) => {
            let who = if members == 1 {
                "Its only member has".to_owned()
            } else {
                format!("Its {} members have", grouped(members))
            };
            format!(
                "{who} {} to acknowledge.{}",
                messages(pending),
                advice(topic, group)
            )
        }
    };
    let lost = group
        .events
        .iter()
        .rfind(|event| event.kind == GroupEventKind::Left && event.count > 0);
    match lost {
        Some(left) => format!("{state} {}", events::loss(group, left)),
        None => state,
    }
}

fn advice(topic: &TopicGroups, group: &GroupReport) -> String {
    /// Before log format 3, the nodes deliver this many messages from the oldest unacknowledged one on.
    const WINDOW: u64 = 1_024;
    let capacity: u64 = group.members.iter().map(|member| member.max_in_flight).sum();
    if health(topic, group) != Health::Behind {
        String::new()
    } else if group.config.is_none() && group.summary.outstanding >= WINDOW {
        format!(
            " No further message is delivered until offset {} is done.",
            grouped(group.summary.next_offset)
        )
    } else {
        text_if(
            pending_count(group) >= capacity,
            " No member takes more at once, so another member would help.",
        )
    }
}
