//! The summary of a configuration file. Nodes exchange their summaries to detect differences between their files.
//!
//! Each value is converted to a canonical text, so comments, order and spelling make no difference. Keys that describe
//! only one machine are left out: `listen`, `tls.dir`, and `host` if `advertise` is set.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;

use super::{ConfigFile, LimitsEntry, NetworkKind, Retention, UserEntry};
use crate::{
    address::host_and_port,
    codec::Compact,
    quantity::{exact_size, exact_time_span},
    upkeep::{ClusterLimits, DEFAULT_MAX_ENDED_JOBS, Policy},
};

/// The key of the limit `max_ended_jobs`, which older nodes do not know. For compatibility with them:
///
/// - The summary stores it only in `keys`, not in `limits`, so that they can still read the summary.
/// - The summary omits it if it has the default value, so that old and new nodes summarise the same file alike.
const MAX_ENDED_JOBS: &str = "limits.max_ended_jobs";

/// The keys of a configuration file that should be the same on all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileSummary {
    pub policy: Policy,
    pub limits: ClusterLimits,
    /// Maps the path of each key that is set, such as `nodes.n1.nats`, to the canonical text of its value.
    pub keys: BTreeMap<String, String>,
}

crate::wire! { Compact: struct FileSummary { policy, limits, keys } }

/// Returns each key of `retention` and `limits` that is set, with its value in the syntax of the configuration file,
/// such as `10GiB`.
pub fn in_words(policy: Policy, limits: ClusterLimits) -> impl Iterator<Item = (&'static str, String)> {
    let count = |count: u64| Some(count.to_string());
    let values = [
        ("retention.max_age", policy.max_age_ms.map(exact_time_span)),
        ("retention.max_bytes", policy.max_bytes.map(exact_size)),
        ("limits.max_message", Some(exact_size(policy.max_message_bytes))),
        ("limits.max_topics", count(limits.topics)),
        ("limits.max_tracked_records", count(limits.tracked_records)),
        ("limits.max_delayed_records", count(limits.delayed_records)),
    ];
    values.into_iter().filter_map(|(key, value)| Some((key, value?)))
}

impl FileSummary {
    /// Creates a summary that contains only the sections `retention` and `limits`.
    pub fn new(retention: Retention, limits: LimitsEntry) -> Self {
        let policy = Policy {
            max_age_ms: retention.max_age_ms,
            max_bytes: retention.max_bytes,
            max_message_bytes: limits.max_message_bytes as u64,
        };
        let ended_jobs = (limits.max_ended_jobs != DEFAULT_MAX_ENDED_JOBS)
            .then(|| (MAX_ENDED_JOBS, limits.max_ended_jobs.to_string()));
        let limits = limits.of_cluster();
        let keys = in_words(policy, limits)
            .chain(ended_jobs)
            .map(|(key, value)| (key.to_owned(), value));
        Self {
            policy,
            limits,
            keys: keys.collect(),
        }
    }

    pub fn max_ended_jobs(&self) -> u64 {
        let count = self.keys.get(MAX_ENDED_JOBS).and_then(|text| text.parse().ok());
        count.unwrap_or(DEFAULT_MAX_ENDED_JOBS)
    }

    pub fn checksum(&self) -> u32 {
        let mut out = BytesMut::new();
        crate::put!(&mut out, *self);
        crc32c::crc32c(&out)
    }

    /// Returns whether the file lists this node.
    pub fn has_node(&self, id: &str) -> bool {
        self.keys.contains_key(&format!("nodes.{id}"))
    }

    /// Returns whether the text of `key` must not be shown to people.
    pub fn is_secret(key: &str) -> bool {
        key.starts_with("users.") && key.ends_with(".password_hash")
    }

    fn set(&mut self, key: &str, value: Option<impl ToString>) {
        self.keys
            .extend(value.map(|value| (key.to_owned(), value.to_string())));
    }

    fn add_user(&mut self, user: &UserEntry) {
        let key = |name: &str| format!("users.{}.{name}", user.name);
        self.set(&format!("users.{}", user.name), Some("listed"));
        // Put only a digest into the summary, because a password hash must not leave its node. Sort the two hashes
        // first: both are valid, so their order does not matter.
        let hashes = format_as_set([&user.password_hash].into_iter().chain(&user.next_password_hash));
        self.set(
            &key("password_hash"),
            hashes.map(|text| crc32c::crc32c(text.as_bytes())),
        );
        self.set(&key("token"), Some(user.token));
        self.set(&key("monitor"), Some(user.monitor));
        self.set(&key("publish"), format_as_set(&user.publish));
        self.set(&key("subscribe"), format_as_set(&user.subscribe));
        self.set(&key("manage"), format_as_set(&user.manage));
    }
}

/// Formats a list as a set, so that the order and repetitions of its items make no difference. Returns `None` for an
/// empty list.
fn format_as_set(items: impl IntoIterator<Item = impl AsRef<str>>) -> Option<String> {
    let items: BTreeSet<String> = items.into_iter().map(|item| item.as_ref().to_owned()).collect();
    (!items.is_empty()).then(|| format!("[{}]", Vec::from_iter(items).join(", ")))
}

impl ConfigFile {
    pub fn summary(&self) -> FileSummary {
        let mut summary = FileSummary::new(self.retention, self.limits);
        for node in &self.nodes {
            let (key, host) = (
                format!("nodes.{}", node.id),
                node.spec().host.to_ascii_lowercase(),
            );
            summary.set(&key, Some(host_and_port(&host, node.port)));
            for (name, port) in node.nats_ports() {
                summary.set(&format!("{key}.{name}"), Some(port));
            }
        }
        let network = match self.network {
            NetworkKind::Lan => "lan",
            NetworkKind::Wan => "wan",
        };
        let lower = |text: &String| text.trim_end_matches('/').to_ascii_lowercase();
        summary.set("network", Some(network));
        summary.set("cluster_id", self.expected_cluster());
        summary.set("insecure", Some(self.insecure));
        summary.set("aliases", format_as_set(self.aliases.iter().map(lower)));
        summary.set("nats.optional", Some(self.nats.optional));
        summary.set("nats.origins", format_as_set(self.nats.origins.iter().map(lower)));
        summary.set("nats.domain", self.nats.domain.as_ref());
        summary.set("nats.no_auth_user", self.nats.no_auth_user.as_ref());
        if let Some(tls) = &self.tls {
            summary.set("tls", Some("set"));
            summary.set("tls.optional", Some(tls.optional));
            summary.set("tls.trust_loopback", Some(self.trusts_loopback(false)));
        }
        summary.set("users", self.users.as_ref().map(|_| "set"));
        for user in self.users.iter().flatten() {
            summary.add_user(user);
        }
        summary
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spelling_order_and_the_keys_of_one_machine_make_no_difference() {
        let hash = format!("sha256:{}", "ab".repeat(32));
        let summary = |text: String| ConfigFile::parse_bytes(text.as_bytes(), "c").unwrap().summary();
        let one = summary(format!(
            "nodes: [{{ id: n1, host: a, port: 1 }}, {{ id: n2, host: b, port: 1 }}]\n\
             retention: {{ max_age: 1d, max_bytes: 1GiB }}\ntls: {{ dir: here }}\n\
             users: [{{ name: ann, password_hash: '{hash}', publish: [x, y] }}]"
        ));
        let other = summary(format!(
            "# A comment.\nusers: [{{ name: ann, publish: [y, x], password_hash: '{hash}', monitor: false }}]\n\
             nodes: [{{ id: n2, host: B, port: 1, listen: 0.0.0.0 }}, {{ id: n1, host: c, advertise: a, port: 1 }}]\n\
             retention: {{ max_bytes: 1024 MiB, max_age: 24h }}\ntls: {{ dir: /there }}\nnetwork: lan\n\
             limits: {{ max_message: 1MiB }}"
        ));
        assert_eq!(one, other);
        assert_eq!(one.keys["retention.max_age"], "1d");
        assert_eq!(one.keys["retention.max_bytes"], "1GiB");
        assert!(!format!("{one:?}").contains("abab"));
    }
}
