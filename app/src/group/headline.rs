//! Describes a group's state and its cause in words: a clause for the headline, and the sentences below the headline.

use wiber_api::{
    attention::{describe_backlog, describe_harm, format_job_count},
    bidi::isolate_bidi,
    words::{count_with_noun, group_digits, join_with_and, rough_duration},
};
use wiber_protocol::{
    group_report::{GroupEventKind, GroupReport, TopicGroups},
    jobs::QUEUE_GROUP,
    lanes::LaneWait,
    progress::{Harm, Progress},
    settings::Values,
};

use super::{Groups, events, nats};
use crate::ui::{
    parts::text_if,
    values::{format_setting, label},
};

/// Extra details about a group that are not in its report. The page loads them with separate requests, and each field
/// is empty until its answer arrives.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Causes {
    /// The most common error.
    pub error: String,
    /// For each kind of problem (`Harm`), the id of the job that has the problem.
    pub ids: Vec<(Harm, String)>,
    /// The limits of the topic.
    pub limits: String,
    /// If a worker has postponed the whole queue: the milliseconds until the queue resumes.
    pub deferred_ms: Option<u64>,
    /// Whether the user's role may use the buttons that the advice mentions.
    pub may_operate: bool,
}

impl Causes {
    fn id(&self, harm: Harm) -> Option<&str> {
        Some(&self.ids.iter().find(|(of, _)| *of == harm)?.1)
    }
}

/// Returns a clause about the group with the worst problem, or `None` if no group needs attention.
pub fn worst_group_clause(groups: Groups) -> Option<String> {
    groups.read(|topic| {
        let worst = topic
            .groups
            .iter()
            .map(|group| &group.summary)
            .max_by_key(|of| of.progress().rank())?;
        let progress = worst.progress();
        Some(format!(
            "{}: {}",
            if worst.group == QUEUE_GROUP {
                "the queue".to_owned()
            } else {
                isolate_bidi(&worst.group)
            },
            describe_harm(&worst.group, *progress.harms.first()?, &progress, None)
        ))
    })
}

/// Returns the group's progress, updated with the newer job counts from the group's report.
fn progress(group: &GroupReport) -> Progress {
    let mut progress = group.summary.progress().into_owned();
    if let Some(counts) = group.counts.filter(|_| progress.harms.is_empty()) {
        progress.counts = counts;
    }
    progress
}

/// Returns a phrase such as "worker has deferred the whole queue", followed by the remaining time if that is known.
/// Returns `None` if the group is not deferred.
fn describe_deferral(group: &str, of: &Progress, causes: &Causes) -> Option<String> {
    let whole = if group == QUEUE_GROUP { "queue" } else { "group" };
    let time = causes
        .deferred_ms
        .map(|ms| format!(" for another {}", rough_duration(ms)));
    (of.held_by == Some(LaneWait::Deferred)).then(|| {
        format!(
            "worker has deferred the whole {whole}{}",
            time.unwrap_or_default()
        )
    })
}

/// Returns the headline clauses `[problem, state]`. `problem` is empty if nothing needs attention. Otherwise the page
/// shows it before `state`.
pub(super) fn clauses(group: &GroupReport, causes: &Causes) -> [String; 2] {
    let (of, because) = (
        progress(group),
        text_if(!causes.error.is_empty(), format!(": {}", causes.error)),
    );
    let counts = of.awake();
    let Some(worst) = of.harms.first() else {
        let state = match (counts.waiting, counts.running, counts.retrying) {
            _ if group.summary.paused => "paused".to_owned(),
            _ if let Some(deferral) = describe_deferral(&group.summary.group, &of, causes) => {
                format!("a {deferral}")
            }
            (0, 0, 0) if of.counts.retrying > 0 => {
                count_with_noun(of.counts.retrying, "job sleeps", "jobs sleep")
            }
            (0, 0, 0) if counts.dead + counts.lost > 0 => "no job is open".to_owned(),
            (0, 0, 0) => "up to date".to_owned(),
            (waiting, _, retrying @ 1..) if waiting == 0 || of.done_per_s == 0.0 => {
                count_with_noun(retrying, "job waits", "jobs wait") + " for another attempt" + &because
            }
            (0, running, _) => count_with_noun(running, "job runs", "jobs run"),
            _ => describe_backlog(&group.summary.group, &of),
        };
        return [String::new(), state];
    };
    let has_error = matches!(
        worst,
        Harm::Failing | Harm::Parked | Harm::Unreliable | Harm::Poison | Harm::Dead
    );
    [
        describe_harm(&group.summary.group, *worst, &of, causes.id(*worst)) + &text_if(has_error, because),
        text_if(group.summary.paused, ", paused"),
    ]
}

/// Describes each setting in `values` if `wanted` returns true for its name.
pub(super) fn describe_settings(values: &Values, wanted: impl Fn(&str) -> bool) -> String {
    let chosen = values.0.iter().filter(|(setting, _)| wanted(setting.name));
    join_with_and(
        &chosen
            .map(|(setting, value)| format!("{} {}", label(setting), format_setting(setting, value)))
            .collect::<Vec<_>>(),
    )
}

fn advice(group: &GroupReport, of: &Progress, causes: &Causes) -> String {
    match of.harms.first() {
        Some(Harm::Lost) if causes.limits.is_empty() => {
            "A time to live, the retention or an earlier limit has deleted them before they were done.".to_owned()
        }
        Some(Harm::Lost) => format!("They were deleted before they were done. Raise the topic’s limit ({}), or add workers.", causes.limits),
        Some(Harm::Hung) if of.timeouts > 0 => "The list of running jobs names the worker: restart it, or raise the timeout.".to_owned(),
        Some(Harm::Hung) if !causes.may_operate => "The job has not timed out, and may only be slow.".to_owned(),
        Some(Harm::Hung) => "The job has not timed out, and may only be slow. If it is stuck, cancel it or restart its worker.".to_owned(),
        Some(Harm::NoWorker) if of.lacks_worker_for_steps => "Jobs that have steps go only to such a worker. Upgrade the workers’ library.".to_owned(),
        Some(Harm::NoWorker) if group.nats.is_some() => "No client has asked for them lately.".to_owned(),
        Some(Harm::NoWorker) => {
            "No worker is connected, and nobody has pulled lately. The jobs wait for the next worker."
                .to_owned()
        }
        Some(Harm::Poison) if !causes.may_operate => "The fault is probably in that job.".to_owned(),
        Some(Harm::Poison) => {
            "The fault is probably in that job: cancel it, or mend its cause and run it now.".to_owned()
        }
        Some(Harm::Parked | Harm::Dead) if !causes.may_operate => "Dead jobs wait for somebody with the role operate.".to_owned(),
        Some(Harm::Parked | Harm::Dead) => {
            let (verb, end) = if group.summary.group == QUEUE_GROUP { ("retry", "cancel") } else { ("redrive", "drop") };
            format!("Mend the cause and {verb} the dead jobs, or {end} them.")
        }
        _ => String::new(),
    }
}

/// Says what the waiting jobs wait for, and for how long.
fn describe_wait(group: &GroupReport, of: &Progress) -> String {
    if of.awake().waiting == 0 || of.held_by == Some(LaneWait::Deferred) {
        return String::new();
    }
    let limit = match of.held_by {
        Some(LaneWait::Rate) => "rate",
        Some(LaneWait::LaneRate) => "lane_rate",
        Some(LaneWait::MaxRunning) => "max_running",
        Some(LaneWait::LaneMaxRunning) => "lane_max_running",
        _ => "",
    };
    let limit = group
        .config
        .as_ref()
        .map(|config| describe_settings(&config.settings().chosen(), |name| name == limit));
    let capacity: u64 = group.members.iter().map(|member| member.max_in_flight).sum();
    let cause = match limit.filter(|limit| !limit.is_empty()) {
        Some(limit) => format!("The setting {limit} holds the jobs back. "),
        None => text_if(
            of.held_by.is_none() && of.parked_keys == 0 && capacity > 0 && of.counts.running >= capacity,
            "All workers are busy, so another one would help. ",
        ),
    };
    // Estimate no remaining time under a rate limit. The limit lets the first jobs start in a burst, so the recent
    // throughput says little about how fast the remaining jobs will run.
    let is_rate_limited = matches!(of.held_by, Some(LaneWait::Rate | LaneWait::LaneRate));
    let left = of
        .left_ms
        .filter(|ms| !is_rate_limited && *ms >= 5_000 && of.stalled_ms < 30_000);
    let left = left.map(|ms| format!("At the recent pace, the backlog takes {}.", rough_duration(ms)));
    cause + &left.unwrap_or_default()
}

pub(super) fn explanation(topic: &TopicGroups, group: &GroupReport, causes: &Causes) -> String {
    let (of, summary) = (progress(group), &group.summary);
    if summary.members.is_none() && group.nats.is_none() {
        return if summary.group == QUEUE_GROUP {
            "No leader answers, so no job starts. The jobs are safe in the log."
        } else {
            "No leader answers, so nothing is delivered. The group’s position is safe in the log."
        }
        .to_owned();
    }
    let others = |harms: Vec<Harm>, lead| {
        let each = harms
            .into_iter()
            .map(|harm| describe_harm(&group.summary.group, harm, &summary.progress(), causes.id(harm)));
        let text = each.collect::<Vec<_>>().join("; ");
        text_if(!text.is_empty(), format!("{lead}: {text}."))
    };
    // Do not announce a next attempt in a headline about dead, parked or lost jobs, because they get none.
    let has_ended = matches!(of.harms.first(), Some(Harm::Dead | Harm::Parked | Harm::Lost));
    let next = of
        .next_attempt_in_ms
        .filter(|ms| *ms >= 1_000 && !summary.paused && !has_ended);
    let left = group
        .events
        .iter()
        .rfind(|event| event.kind == GroupEventKind::Left && event.count > 0);
    let workers = match (&group.nats, summary.members) {
        (Some(consumer), _) => nats::explanation(consumer),
        (None, Some(0)) => text_if(!of.harms.contains(&Harm::NoWorker), "No worker is connected."),
        _ if group.members.is_empty() && topic.is_detailed => "Its workers pull.".to_owned(),
        (None, members) => format!(
            "{} connected.",
            count_with_noun(members.unwrap_or(0), "worker is", "workers are")
        ),
    };
    let sentences = [
        advice(group, &of, causes),
        next.map_or_default(|ms| format!("The next retrying job is due in {}.", rough_duration(ms))),
        // Mention the deferral here only if the group has another problem. Without one, the headline already mentions
        // it.
        describe_deferral(&summary.group, &of, causes)
            .filter(|_| !of.harms.is_empty())
            .map_or_default(|deferral| format!("A {deferral}.")),
        others(of.harms.iter().skip(1).copied().collect(), "Also"),
        if summary.paused {
            format!(
                "It starts none of its {} until it is resumed.",
                format_job_count(summary.lag)
            )
        } else {
            describe_wait(group, &of)
        },
        text_if(
            of.behind_sleepers > 0,
            count_with_noun(of.behind_sleepers, "job waits", "jobs wait") + " for the key of a sleeping job.",
        ),
        workers,
        text_if(
            topic.delayed > 0,
            format!(
                "{} delayed.",
                count_with_noun(topic.delayed, "more job is", "more jobs are")
            ),
        ),
        left.filter(|left| topic.at_ms - left.at_ms < 600_000)
            .map_or_default(|left| events::describe_departure(group, left)),
        text_if(
            group.config.is_none() && group.nats.is_none() && summary.outstanding >= LEGACY_DELIVERY_WINDOW,
            format!(
                "No further message is delivered until offset {} is done.",
                group_digits(summary.next_offset)
            ),
        ),
        others(of.dismissed.clone(), "Dismissed"),
    ];
    sentences
        .into_iter()
        .filter(|sentence| !sentence.is_empty())
        .collect::<Vec<_>>()
        .join(" ")
}

/// Before log format 3, the nodes deliver at most this many messages ahead of the oldest unacknowledged message.
const LEGACY_DELIVERY_WINDOW: u64 = 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deferral_of_the_whole_queue_is_named_with_its_end() {
        let causes = Causes {
            deferred_ms: Some(780_000),
            ..Causes::default()
        };
        let mut of = Progress::default();
        assert_eq!(describe_deferral(QUEUE_GROUP, &of, &causes), None);
        of.held_by = Some(LaneWait::Deferred);
        let told = describe_deferral(QUEUE_GROUP, &of, &causes).unwrap();
        assert!(told.contains("the whole queue for another 13"), "{told}");
    }
}
