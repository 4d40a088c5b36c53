//! The consumer-group metrics of `/metrics`.

use wiber_protocol::status::{GroupStatus, NodeStatus};
use wiber_telemetry::metrics::{Kind, Page};

/// A function that returns the value of one metric for a consumer group.
type Figure = fn(&GroupStatus) -> u64;

const FIGURES: [(Kind, &str, &str, Figure); 4] = [
    (
        Kind::Gauge,
        "wiber_group_lag",
        "Records that the consumer group has not acknowledged. Only for the greatest lags, unless ?topics=all.",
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
    page.single(
        Kind::Gauge,
        "wiber_groups",
        "Number of consumer groups and NATS consumers.",
        count,
    );
    for (kind, name, help, figure) in FIGURES {
        page.head(kind, name, help);
        for group in &status.groups {
            let labels = [("topic", group.topic.as_str()), ("group", &group.group)];
            page.sample(name, &labels, figure(group));
        }
    }
}
