//! The lines of `wiber status` about the cluster as a whole: its id, the settings in force, and differing files.

use wiber_protocol::{
    config::in_words,
    status::{NodeStatus, ZoneRules, ZoneSource},
    upkeep::{ClusterLimits, PIN_VARIABLE, Policy},
};

use crate::format::escape_json_controls;

/// Formats a node's version and commit. If the node's log format is pinned, appends the pinned format.
pub(super) fn version(status: &NodeStatus) -> String {
    let version = match (&status.version, &status.commit) {
        (Some(version), Some(commit)) => format!("{version} ({commit})"),
        _ => "older".to_owned(),
    };
    match status
        .configuration
        .as_ref()
        .and_then(|known| known.pinned_log_format)
    {
        Some(pin) => format!("{version} {PIN_VARIABLE}={pin}"),
        None => version,
    }
}

/// Returns the line that shows the version and the source of the time-zone rules, or `None` if no schedule depends on
/// these rules.
fn zones(rules: &ZoneRules) -> Option<String> {
    let source = match (rules.source, &rules.machine_version) {
        (ZoneSource::Machine, _) => "of the machine".to_owned(),
        (ZoneSource::BuiltIn, Some(older)) => format!("built in; the machine has {older}"),
        (ZoneSource::BuiltIn, None) => "built in; the machine has none of a known version".to_owned(),
    };
    (rules.schedules > 0).then(|| format!("time zones: rules {}, {source}", rules.version))
}

/// Returns the lines about the cluster as a whole, each ending in a newline. Pass the leader's `status` if possible.
pub(super) fn lines(status: &NodeStatus) -> Option<String> {
    let (configuration, limits, id) = (status.configuration.as_ref()?, status.limits?, status.cluster_id?);
    let policy = Policy {
        max_age_ms: configuration.max_age_ms,
        max_bytes: configuration.max_bytes,
        max_message_bytes: configuration.max_message_bytes,
    };
    let used = limits.fixed().filter(|(_, limit)| limit.used > 0);
    let used: Vec<_> = used
        .map(|(name, limit)| format!("{} of {} {}", limit.used, limit.max, name.replace('_', " ")))
        .collect();
    let limits = ClusterLimits {
        topics: limits.topics.max,
        tracked_records: limits.tracked_records.max,
        delayed_records: limits.delayed_records.max,
    };
    let ended_jobs = status
        .ended_jobs
        .map(|limit| ("limits.max_ended_jobs", limit.max.to_string()));
    let section = |prefix: &str| {
        let values = in_words(policy, limits)
            .chain(ended_jobs.clone())
            .filter_map(|(key, value)| Some(format!("{} {value}", key.strip_prefix(prefix)?)));
        Some(values.collect::<Vec<_>>().join(", ")).filter(|text| !text.is_empty())
    };
    let cluster = [
        Some(format!("cluster: {id}")),
        configuration
            .is_new
            .then(|| "new, founded from empty data folders".to_owned()),
        (!configuration.has_cluster_id)
            .then(|| format!("with `cluster_id: \"{id}\"` in cluster.yaml, empty folders cannot replace it")),
    ];
    let mut lines = vec![
        cluster.into_iter().flatten().collect::<Vec<_>>().join("; "),
        format!(
            "retention: {}",
            section("retention.").as_deref().unwrap_or("keeps everything")
        ),
        format!("limits: {}", section("limits.")?),
    ];
    lines.extend((!used.is_empty()).then(|| format!("fixed limits: {}", used.join(", "))));
    lines.extend(status.zone_rules.as_ref().and_then(zones));
    lines.extend(configuration.differences.iter().map(ToString::to_string));
    Some(
        lines
            .iter()
            .map(|line| escape_json_controls(line) + "\n")
            .collect(),
    )
}
