//! The consumer-group metrics of `/metrics`.

use std::collections::BTreeSet;

use wiber_broker::observe::troubles::{Findings, TroubledGroups};
use wiber_protocol::{
    jobs::{JobCounts, JobState, QUEUE_GROUP},
    status::{GroupStatus, NodeStatus, Role},
};
use wiber_telemetry::metrics::{Kind, Page};

/// A function that returns the value of one metric for a consumer group.
type GroupMetricFn = fn(&GroupStatus) -> u64;

const GROUP_METRICS: [(Kind, &str, &str, GroupMetricFn); 4] = [
    (
        Kind::Gauge,
        "wiber_group_lag",
        "Records that the consumer group has not acknowledged. Only for the greatest lags and groups in trouble, unless ?topics=all.",
        |group| group.lag,
    ),
    (
        Kind::Gauge,
        "wiber_group_outstanding",
        "Records delivered and not acknowledged, or acknowledged before an earlier one.",
        |group| group.outstanding,
    ),
    (
        Kind::Counter,
        "wiber_group_redelivered_total",
        "Repeated deliveries.",
        |group| group.redelivered,
    ),
    (
        Kind::Counter,
        "wiber_group_dead_letters_total",
        "Records moved to the dead-letter topic, or given up by a NATS consumer.",
        |group| group.dead_letters,
    ),
];

pub(super) fn render(page: &mut Page, status: &NodeStatus) {
    let count = status.group_count;
    page.write_single_metric(
        Kind::Gauge,
        "wiber_groups",
        "Number of consumer groups and NATS consumers.",
        count,
    );
    for (kind, name, help, figure) in GROUP_METRICS {
        page.write_metric_header(kind, name, help);
        for group in &status.groups {
            let labels = [("topic", group.topic.as_str()), ("group", &group.group)];
            page.sample(name, &labels, figure(group));
        }
    }
}

/// Renders the job counts of each group. `jobs_of` returns the counts of a group, and whether the group is paused.
pub(crate) fn render_jobs(
    page: &mut Page,
    status: &NodeStatus,
    jobs_of: impl Fn(&GroupStatus) -> Option<(JobCounts, bool)>,
) {
    let groups: Vec<_> = status
        .groups
        .iter()
        .filter_map(|group| Some((group, jobs_of(group)?)))
        .collect();
    for (kind, name, help, are_ended) in [
        (
            Kind::Gauge,
            "wiber_group_jobs",
            "Jobs that are waiting, running, retrying or dead.",
            false,
        ),
        (
            Kind::Counter,
            "wiber_group_jobs_ended_total",
            "Jobs that were done, cancelled or lost, since the group was made or moved. From log format 4 on.",
            true,
        ),
    ] {
        page.write_metric_header(kind, name, help);
        for (group, (counts, _)) in &groups {
            for (state, count) in counts.by_state() {
                if matches!(state, JobState::Done | JobState::Cancelled | JobState::Lost) == are_ended {
                    let labels = [
                        ("topic", group.topic.as_str()),
                        ("group", &group.group),
                        ("state", state.word()),
                    ];
                    page.sample(name, &labels, count);
                }
            }
        }
    }
    let name = "wiber_group_paused";
    page.gauge(name, "1 while the group is paused.");
    for (group, (_, is_paused)) in &groups {
        let labels = [("topic", group.topic.as_str()), ("group", &group.group)];
        page.sample(name, &labels, u8::from(*is_paused));
    }
}

/// Renders two counts for each queue: the sleeping jobs, and the jobs that are blocked by a sleeping job with the same
/// key. Both are part of the queue's lag, but adding workers would not reduce them.
pub(crate) fn render_sleeping_jobs(page: &mut Page, status: &NodeStatus, findings: &Findings) {
    let metrics = [
        (
            "wiber_group_sleeping",
            "Jobs of a queue that sleep in a wait or a join. They also count as retrying, and as lag.",
        ),
        (
            "wiber_group_behind_sleepers",
            "Jobs of a queue that wait for the key of a sleeping job.",
        ),
    ];
    for (at, (name, help)) in metrics.into_iter().enumerate() {
        page.gauge(name, help);
        for group in status.groups.iter().filter(|group| group.group == QUEUE_GROUP) {
            let labels = [("topic", group.topic.as_str()), ("group", &group.group)];
            page.sample(
                name,
                &labels,
                findings.sleeping_job_counts(&group.topic, &group.group)[at],
            );
        }
    }
}

/// Adds the groups in `troubles` to the groups that `status` lists.
pub(crate) fn add_troubled_groups(status: &mut NodeStatus, troubles: &[TroubledGroups]) {
    let mut listed: BTreeSet<_> = status
        .groups
        .iter()
        .map(|group| (&group.topic, &group.group))
        .collect();
    let lines = troubles
        .iter()
        .flat_map(|troubled| &troubled.named)
        .map(|(_, line)| line);
    let added: Vec<_> = lines
        .filter(|line| listed.insert((&line.topic, &line.group)))
        .map(|line| GroupStatus::from(line.clone()))
        .collect();
    status.groups.extend(added);
}

/// Renders the metrics of groups that have problems. Only a leader with a majority reports problems. A follower does
/// not track the groups' members, and on a node that is cut off, every group looks stalled.
pub(crate) fn render_troubles(page: &mut Page, status: &NodeStatus, troubles: &[TroubledGroups]) {
    let leads = status.role == Role::Leader && status.majority_lost_ms().is_none();
    let troubles = if leads { troubles } else { &[] };
    let name = "wiber_groups_in_trouble";
    page.gauge(
        name,
        "Number of consumer groups and NATS consumers with this trouble (leader only).",
    );
    for troubled in troubles {
        page.sample(name, &[("trouble", troubled.label)], troubled.count);
    }
    let name = "wiber_group_trouble_seconds";
    page.gauge(
        name,
        "How long a group has had a trouble, or the time since its last dead letter or lost job. For 50 groups each (leader only).",
    );
    for TroubledGroups { label, named, .. } in troubles {
        for (since, line) in named {
            let labels = [
                ("topic", line.topic.as_str()),
                ("group", &line.group),
                ("trouble", *label),
            ];
            page.sample(name, &labels, since.elapsed().as_secs());
        }
    }
}
