//! Decides which cluster a list of addresses belongs to.
//!
//! The problem: a node of another cluster can reuse the address of a stopped node, and a client must not follow it. But
//! after a restore, the same addresses rightly lead to a new cluster.
//!
//! The method: the node at each address reports its cluster, which counts as one vote. If no cluster has a majority,
//! the addresses that did not answer are assigned to clusters by the member lists of the nodes that did answer.

#[cfg(test)]
mod tests;

use std::{cmp::Reverse, time::Duration};

use crate::{address::host_and_port, config::NodeSpec, line::NodesLine, status::NodeStatus};

/// How long a client still waits for more answers after [`Progress::Likely`].
pub const GRACE: Duration = Duration::from_millis(150);

/// A vote among a client's addresses: stores which cluster the node at each address has reported.
#[derive(Clone, Debug)]
pub struct Census {
    votes: Vec<(NodeSpec, Option<NodesLine>)>,
}

/// Whether further answers can change the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Open,
    /// No cluster has a majority of the addresses yet. But the cluster with the most votes would have one if its silent
    /// members answered too.
    Likely,
    Decided,
}

/// The cluster to which the addresses belong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    pub cluster_id: String,
    /// Whether more than half of all addresses have named this cluster.
    pub is_majority: bool,
}

/// The error for addresses that do not belong to a single cluster. The text names the cause and the fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Doubt(String);

/// The support for one cluster.
struct Candidate<'a> {
    /// The first node that voted for the cluster. Its answer is in `line`.
    voter: &'a NodeSpec,
    line: &'a NodesLine,
    answers: usize,
    /// The number of addresses attributed to the cluster: those whose node named it, plus those that did not answer but
    /// are in its member list.
    covered: usize,
}

pub fn is_same_address(a: &NodeSpec, b: &NodeSpec) -> bool {
    a.port == b.port && a.host.eq_ignore_ascii_case(&b.host)
}

impl Census {
    /// Creates a census without answers. An address that is given twice votes once.
    pub fn new<'a>(nodes: impl IntoIterator<Item = &'a NodeSpec>) -> Self {
        let mut census = Self { votes: Vec::new() };
        for node in nodes {
            if census.voter_with_address(node).is_none() {
                census.votes.push((node.clone(), None));
            }
        }
        census
    }

    /// Creates a census from each address and the current status of its node.
    pub fn of_statuses(nodes: &[(NodeSpec, Option<&NodeStatus>)]) -> Self {
        let mut census = Self::new(nodes.iter().map(|(spec, _)| spec));
        for (spec, status) in nodes {
            if let Some(line) =
                status.and_then(|status| NodesLine::of_status(status.cluster_id, &status.members))
            {
                census.note(spec, line);
            }
        }
        census
    }

    /// Filters `statuses` down to those whose member lists can be trusted: statuses from the chosen cluster, and
    /// statuses without a cluster id.
    pub fn trusted<'a>(&self, statuses: &[&'a NodeStatus]) -> Result<Vec<&'a NodeStatus>, Doubt> {
        let chosen = self.choice()?.map(|choice| choice.cluster_id);
        let is_own = |status: &&NodeStatus| status.cluster_id.is_none_or(|id| Some(id.to_string()) == chosen);
        Ok(statuses.iter().copied().filter(is_own).collect())
    }

    /// Returns the addresses that have not reported a cluster yet.
    pub fn silent(&self) -> impl Iterator<Item = &NodeSpec> {
        let silent = self.votes.iter().filter(|(_, vote)| vote.is_none());
        silent.map(|(node, _)| node)
    }

    /// Stores the answer of `node` as its vote. Ignores a node whose address is not in the census.
    pub fn note(&mut self, node: &NodeSpec, line: NodesLine) {
        let mut votes = self.votes.iter_mut();
        if let Some((_, vote)) = votes.find(|(voter, _)| is_same_address(voter, node)) {
            *vote = Some(line);
        }
    }

    /// Returns the id of the cluster that `node` has named.
    pub fn vote_of(&self, node: &NodeSpec) -> Option<&str> {
        let (_, vote) = self
            .votes
            .iter()
            .find(|(voter, _)| is_same_address(voter, node))?;
        Some(&vote.as_ref()?.cluster_id)
    }

    pub fn progress(&self) -> Progress {
        match self.candidates().first() {
            Some(best) if best.answers * 2 > self.votes.len() => Progress::Decided,
            Some(best) if best.covered * 2 > self.votes.len() && self.choice().is_ok() => Progress::Likely,
            _ => Progress::Open,
        }
    }

    /// Returns the cluster with the most answers, or `None` if no address has named a cluster.
    pub fn choice(&self) -> Result<Option<Choice>, Doubt> {
        let candidates = self.candidates();
        let Some(best) = candidates.first() else {
            return Ok(None);
        };
        let cluster_id = best.line.cluster_id.clone();
        if let Some(second) = candidates.get(1)
            && (second.answers, second.covered) == (best.answers, best.covered)
        {
            return Err(Doubt(format!(
                "the addresses lead to two clusters, and neither has a majority: {} is in cluster {cluster_id}, and {} is \
                 in cluster {}. Correct the addresses, or stop the nodes of the wrong cluster",
                best.voter.id, second.voter.id, second.line.cluster_id
            )));
        }
        if best.covered * 2 < self.votes.len()
            && let Some(stranger) = self.find_unlisted_member(best.line)
        {
            return Err(Doubt(format!(
                "{} seems to be in another cluster: most of the addresses are not members of its cluster {cluster_id}, \
                 which has {} at {} instead. Start the other nodes, or correct the addresses",
                best.voter.id,
                stranger.id,
                host_and_port(&stranger.host, stranger.port)
            )));
        }
        Ok(Some(Choice {
            cluster_id,
            is_majority: best.answers * 2 > self.votes.len(),
        }))
    }

    /// Fails if the nodes' answers point to a cluster other than `cluster_id`, or do not point to any single cluster.
    /// Succeeds if no node has reported a cluster yet.
    pub fn check(&self, cluster_id: &str) -> Result<(), Doubt> {
        match self.choice()? {
            Some(choice) if choice.cluster_id != cluster_id => Err(Doubt(format!(
                "the node at this address is in another cluster ({cluster_id}) than the other nodes ({}). Stop that node, \
                 or correct the address",
                choice.cluster_id
            ))),
            _ => Ok(()),
        }
    }

    fn voter_with_address(&self, node: &NodeSpec) -> Option<&NodeSpec> {
        let mut voters = self.votes.iter().map(|(voter, _)| voter);
        voters.find(|voter| is_same_address(voter, node))
    }

    /// Returns the clusters that have received votes, with the leading cluster first.
    fn candidates(&self) -> Vec<Candidate<'_>> {
        let answers = || (self.votes.iter()).filter_map(|(voter, vote)| Some((voter, vote.as_ref()?)));
        let mut candidates: Vec<Candidate<'_>> = Vec::new();
        for (voter, line) in answers() {
            if candidates
                .iter()
                .any(|known| known.line.cluster_id == line.cluster_id)
            {
                continue;
            }
            let same = || answers().filter(|(_, other)| other.cluster_id == line.cluster_id);
            let members = || same().flat_map(|(_, line)| &line.nodes);
            let is_member = |node: &&NodeSpec| members().any(|member| is_same_address(member, node));
            candidates.push(Candidate {
                voter,
                line,
                answers: same().count(),
                covered: same().count() + self.silent().filter(is_member).count(),
            });
        }
        candidates.sort_by_key(|candidate| Reverse((candidate.answers, candidate.covered)));
        candidates
    }

    /// Looks for a sign that the client's addresses were meant for another cluster. Returns a member listed in `line`
    /// whose address is not one of the client's.
    fn find_unlisted_member<'a>(&self, line: &'a NodesLine) -> Option<&'a NodeSpec> {
        // Return `None` if no member has one of the client's addresses. That is normal if the client uses forwarded
        // ports or other host names, so the member list then proves nothing.
        let mut members = line.nodes.iter();
        let (member, voter) = members.find_map(|member| Some((member, self.voter_with_address(member)?)))?;
        let has_names = member.id == voter.id;
        // Ignore a member with an unknown id, because it could be the replacement for one of the client's nodes. This
        // test works only if the client knows the nodes by their real ids (`has_names`).
        let is_new_name =
            |member: &NodeSpec| has_names && self.votes.iter().all(|(voter, _)| voter.id != member.id);
        (line.nodes.iter()).find(|member| self.voter_with_address(member).is_none() && !is_new_name(member))
    }
}
