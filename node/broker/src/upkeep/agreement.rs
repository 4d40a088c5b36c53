//! Polls the other members for their `cluster.yaml`. The leader derives retention and limits from the answers
//! ([`crate::agreement`]), and commits them when they change.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use wiber_protocol::{
    config::in_words,
    ids::{ClusterId, RaftId},
    membership::Member,
    rpc::{Request, Response},
    status::ConfigurationStatus,
    upkeep::Upkeep,
};
use wiber_state::mutant::{self, Mutant};

use crate::{
    agreement::{
        Comparison, ConfigAgreement,
        rule::{AgreedSettings, MemberConfig, VoterConfigs},
    },
    replica::{Replica, leader::Leader},
};

/// How often this node asks the other members for their `cluster.yaml`.
const PERIOD: Duration = Duration::from_secs(1);
/// A warning is logged only after it has lasted this many periods. Brief differences are normal while a new
/// `cluster.yaml` is rolled out to one machine after another.
const PERIODS_BEFORE_WARNING: u32 = 5;
/// The status reports a cluster as new until its replicated clock reaches this time: one day.
const NEW_CLUSTER_AGE_MS: u64 = 86_400_000;

/// Periodically compares the members' `cluster.yaml` files, and logs the differences. Runs forever.
pub(crate) async fn run(replica: Arc<Replica>) {
    let (mut seen, mut periods, mut logged) = (Vec::new(), 0, Vec::new());
    replica.apply_files();
    loop {
        let has_members = replica.raft.state(|state| state.voters().count() > 0);
        let comparison = replica.compare_files().await;
        if replica.started.elapsed() < PERIOD
            && !(has_members && replica.members_with_unknown_config().is_empty())
        {
            // Right after startup, the connections are not open yet, so the other members' `cluster.yaml` files cannot
            // be fetched. Retry soon, because the status cannot show the retention settings without them.
            tokio::time::sleep(PERIOD / 20).await;
            continue;
        }
        let differences = comparison.differences.iter().map(ToString::to_string);
        let now: Vec<String> = differences
            .chain(replica.retention_warning())
            .chain(replica.wrong_cluster_id_warning())
            .collect();
        periods = if now == seen {
            PERIODS_BEFORE_WARNING.min(periods + 1)
        } else {
            0
        };
        seen = now;
        if periods == PERIODS_BEFORE_WARNING && seen != logged {
            for line in seen.iter().filter(|line| !logged.contains(*line)) {
                tracing::warn!(target: "node", "{line}");
            }
            if seen.is_empty() {
                tracing::info!(target: "node", "the running members have the same cluster.yaml");
            }
            logged.clone_from(&seen);
        }
        replica.await_period(PERIOD).await;
    }
}

impl Replica {
    pub(super) fn agreement(&self) -> &ConfigAgreement {
        &self.log_format.local.agreement
    }

    /// Asks all other members for their `cluster.yaml` now, and returns how the files differ.
    pub(crate) async fn compare_files(&self) -> Arc<Comparison> {
        let members = self.raft.state(|state| state.membership()).members;
        let others = members.iter().filter(|(id, _)| **id != self.own);
        join_all(others.map(|(id, member)| self.ask_for_file(*id, member))).await;
        self.apply_files()
    }

    /// Asks a member for its `cluster.yaml`, and stores the answer. If the member does not answer, nothing is stored,
    /// so its previous answer eventually expires.
    async fn ask_for_file(&self, id: RaftId, member: &Member) -> Option<()> {
        let (agreement, link) = (self.agreement(), self.links.get(member)?);
        link.connected()?;
        let last = agreement.last_summary_of(id);
        let known = last.as_ref().map(|(_, checksum)| *checksum);
        let asked = link.call(
            Request::Configuration { known },
            Some(id),
            self.timings.comparison,
        );
        let Ok(Response::Configuration(changed)) = asked.await else {
            return None;
        };
        let file = changed.map(|file| (file.clone(), file.checksum())).or(last)?;
        agreement.record_answer(id, file);
        Some(())
    }

    /// Updates this node's maximum message size from the members' last known `cluster.yaml` files. Returns the
    /// differences between those files.
    pub(crate) fn apply_files(&self) -> Arc<Comparison> {
        let (agreement, membership) = (self.agreement(), self.raft.state(|state| state.membership()));
        agreement.set_max_message_bytes(self.agreed_settings().policy.max_message_bytes);
        let voices = agreement.member_configs(&membership, self.own);
        let named = membership
            .members
            .iter()
            .map(|(id, member)| (member.name.as_str(), voices[id].file()));
        let files: BTreeMap<_, _> = named.collect();
        let comparison = Arc::new(Comparison::from_files(&files, &self.log_format.local.member.name));
        agreement.comparison.lock().clone_from(&comparison);
        comparison
    }

    /// Computes the cluster's retention and limits from the voters' `cluster.yaml` files and the committed settings.
    /// The caller must not hold the state's lock.
    pub(crate) fn agreed_settings(&self) -> AgreedSettings {
        let (own, membership) = (
            self.agreement().own_summary(),
            self.raft.state(|state| state.membership()),
        );
        let voices = self.agreement().member_configs(&membership, self.own);
        let voice = |id| voices.get(id).cloned().unwrap_or(MemberConfig::Silent);
        let sets = membership.voter_sets.iter();
        let mut sets: Vec<Vec<MemberConfig>> = sets.map(|set| set.iter().map(voice).collect()).collect();
        // Also count the nodes that a restored cluster still waits for. After a restore, the first node is the only
        // voter, and its `cluster.yaml` alone must not decide the retention and limits.
        let identity = &self.log_format.local.identity;
        if identity.awaits_any()
            && self.agreement().continues_log
            && let Some(formed) = identity.cluster_description()
            && let Some(voters) = sets.last()
        {
            let is_voter = |name: &str| {
                let mut ids = membership.voter_sets.iter().flatten();
                ids.any(|id| {
                    membership
                        .members
                        .get(id)
                        .is_some_and(|member| member.name == name)
                })
            };
            let absent = formed
                .awaited
                .iter()
                .filter(|node| own.has_node(&node.name) && !is_voter(&node.name));
            let with_absent = voters
                .iter()
                .cloned()
                .chain(absent.map(|_| MemberConfig::Silent))
                .collect();
            sets.push(with_absent);
        }
        if mutant::is_broken(Mutant::RetentionOfOwnFile) {
            sets = vec![vec![MemberConfig::Says(own.clone())]];
        }
        let (policy, limits, max_ended_jobs) = {
            let state = self.state.read();
            let mut policy = state.upkeep.policy;
            if state.record_count == 0 {
                policy.max_message_bytes = own.policy.max_message_bytes;
            }
            (policy, state.cluster_limits(), state.max_ended_jobs())
        };
        let poll = VoterConfigs {
            sets,
            may_be_stale: self.may_have_stale_file(),
        };
        poll.decide(policy, limits, max_ended_jobs)
    }

    /// Returns whether this node's `cluster.yaml` could be outdated. That is the case if the node is the only voter of
    /// a cluster that was restored or re-formed by force, and the file lacks the new `cluster_id`.
    fn may_have_stale_file(&self) -> bool {
        let is_named =
            |id: ClusterId| self.agreement().own_summary().keys.get("cluster_id") == Some(&id.to_string());
        self.agreement().continues_log
            && self.raft.state(|state| state.voters().count() == 1)
            && !self.links.cluster_id().is_some_and(is_named)
    }

    /// Commits each setting from `Self::agreed_settings` that differs from the replicated state. This node must be the
    /// leader of `term`.
    pub(crate) async fn commit_agreed(&self, term: u64) {
        let AgreedSettings {
            policy,
            limits,
            max_ended_jobs,
            ..
        } = self.agreed_settings();
        let steps = {
            let state = self.state.read();
            [
                (state.cluster_limits() != limits).then_some(Upkeep::Limits(limits)),
                (state.upkeep.policy != policy).then_some(Upkeep::Policy(policy)),
                (state.max_ended_jobs() != max_ended_jobs).then_some(Upkeep::MaxEndedJobs(max_ended_jobs)),
            ]
        };
        let mut is_changed = false;
        for step in steps.into_iter().flatten() {
            is_changed |= self.log_format.commit(step, term).await;
        }
        if is_changed {
            let ended_jobs = self.log_format.ended_jobs();
            let values: Vec<_> = in_words(policy, limits)
                .chain([("limits.max_ended_jobs", ended_jobs.max.to_string())])
                .map(|(key, value)| format!("{key} {value}"))
                .collect();
            tracing::info!(target: "node", "set the cluster's retention and limits from the voters' cluster.yaml: {}", values.join(", "));
        }
    }

    /// Returns a warning if this leader has not applied a shorter retention from `cluster.yaml` yet, because too few
    /// voters have confirmed it.
    fn retention_warning(&self) -> Option<String> {
        // Do not warn right after the start or without a majority, because the other members could not answer yet.
        let is_settled = self.started.elapsed() > PERIOD * PERIODS_BEFORE_WARNING
            && !self.majority_lost.load(std::sync::atomic::Ordering::Relaxed);
        let waits =
            is_settled && self.raft.state(|state| state.is_leader()) && self.agreed_settings().lacks_answers;
        let id = self.links.cluster_id().filter(|_| waits)?;
        Some(if self.may_have_stale_file() {
            format!(
                "this node's cluster.yaml keeps less than the cluster did before it got its new id, so its retention waits \
                 until most nodes have confirmed it. For a single node, confirm it with `cluster_id: \"{id}\"` in the file"
            )
        } else {
            "the retention of this node's cluster.yaml waits until most nodes have confirmed it; start or upgrade the \
             other nodes, or remove them from the file"
                .to_owned()
        })
    }

    /// Returns a warning if this node's file names another cluster, as it does after a restore.
    fn wrong_cluster_id_warning(&self) -> Option<String> {
        let (own, actual) = (
            self.agreement().own_summary(),
            self.links.cluster_id()?.to_string(),
        );
        let named = own.keys.get("cluster_id").filter(|named| **named != actual)?;
        Some(format!(
            "this node's cluster.yaml names the cluster {named}, but the node is in {actual}; if that is the right one, set \
             `cluster_id` to it"
        ))
    }

    /// Returns the members whose `cluster.yaml` this node does not know.
    fn members_with_unknown_config(&self) -> Vec<String> {
        let membership = self.raft.state(|state| state.membership());
        let voices = self.agreement().member_configs(&membership, self.own);
        let unknown = membership
            .members
            .iter()
            .filter(|(id, _)| voices[id].file().is_none());
        let mut names: Vec<String> = unknown.map(|(_, member)| member.name.clone()).collect();
        names.sort_unstable();
        names
    }

    fn is_new_cluster(&self) -> bool {
        let age_ms = match self.leader() {
            Leader::Own { term } => self.leader_clock.now_ms(term),
            _ => self.state.read().clock_ms,
        };
        !self.agreement().continues_log && age_ms < NEW_CLUSTER_AGE_MS
    }

    /// Returns the `configuration` section of `/status`, and the warnings about the members' `cluster.yaml` files.
    pub(crate) fn configuration_status(&self) -> (ConfigurationStatus, Vec<String>) {
        let wrong_id = self.wrong_cluster_id_warning();
        let (policy, comparison) = (
            self.agreed_settings().policy,
            self.agreement().comparison.lock().clone(),
        );
        let max_format = self.log_format.local.max_format;
        let status = ConfigurationStatus {
            max_age_ms: policy.max_age_ms,
            max_bytes: policy.max_bytes,
            max_message_bytes: self.agreement().max_message_bytes() as u64,
            pinned_log_format: max_format.is_pinned.then_some(max_format.format),
            has_cluster_id: self.agreement().own_summary().keys.contains_key("cluster_id"),
            is_new: self.is_new_cluster(),
            differences: comparison.differences.clone(),
            own_differences: comparison.own_keys.len().max(wrong_id.iter().len()) as u64,
            not_compared: self.members_with_unknown_config(),
        };
        let warnings = [comparison.warning(), self.retention_warning(), wrong_id];
        (status, warnings.into_iter().flatten().collect())
    }
}
