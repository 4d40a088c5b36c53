//! The metrics of the node's version and of its `cluster.yaml`.

use wiber_protocol::status::NodeStatus;
use wiber_telemetry::metrics::{Kind, Page};

pub(super) fn render(page: &mut Page, status: &NodeStatus) {
    if let Some((version, commit)) = status.version.as_deref().zip(status.commit.as_deref()) {
        page.gauge(
            "wiber_build_info",
            "Always 1. The labels name the node's version.",
        );
        page.sample("wiber_build_info", &[("version", version), ("commit", commit)], 1);
    }
    if let Some(configuration) = &status.configuration {
        let help = "The keys in which this node's cluster.yaml does not have the members' most common value.";
        page.write_single_metric(
            Kind::Gauge,
            "wiber_config_differences",
            help,
            configuration.own_differences,
        );
    }
}
