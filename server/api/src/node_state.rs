//! Derives the state of each node and a summary of the cluster from the [`ClusterView`].

use serde::{Deserialize, Serialize};
use wiber_protocol::status::{
    Formation, MemberList, MemberStatus, Outlook, Quorum, Role, Standing, Trouble, Verdict, Voter,
};

use crate::view::{NodeView, ProcessState, newest_members};

/// A text colour. Each colour has the same meaning on every page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Colour {
    Plain,
    Quiet,
    Leader,
    Follower,
    Candidate,
    Committed,
    Alarm,
}

impl Colour {
    /// Returns the CSS class that gives a text this colour.
    pub fn class(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Quiet => "qq",
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Committed => "committed",
            Self::Alarm => "alarm",
        }
    }
}

/// The state of one node, derived from its process and its last status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    Leader,
    /// The node believes that it leads, but other members are in a later term.
    Deposed,
    Follower,
    Candidate,
    /// The node has no data. It waits for other nodes, to form a new cluster with them.
    Waiting,
    /// The node has no data and asks an existing cluster to add it.
    Joining,
    /// The node is a member that copies the log and has no vote yet.
    Learner,
    /// The node runs, but it does not belong to the cluster's membership.
    NotMember,
    /// The node is a member but has stopped taking part in the cluster, for example because its log contradicts that of
    /// a majority.
    OutOfService,
    /// The process was started but has not read its log yet.
    Starting,
    /// The process was started, has found damage in its log, and fetches intact copies from other nodes.
    Repairing,
    /// The process runs, but the gateway no longer receives its events.
    Unresponsive,
    /// The gateway has suspended the process.
    Frozen,
    /// The process does not run. It was stopped on request, or the gateway has never seen it run.
    #[default]
    Stopped,
    /// The process ended, and nobody asked the gateway to end it.
    Failed,
}

impl NodeState {
    pub fn of(node: &NodeView) -> Self {
        match (&node.status, node.live) {
            _ if node.frozen => Self::Frozen,
            _ if node.repair.is_some() && node.process.is_running() => Self::Repairing,
            (Some(status), true) => match (&status.formation, node.standing, status.role) {
                (Formation::Waiting { .. }, ..) => Self::Waiting,
                (Formation::Formed, Standing::NotMember, _) => Self::NotMember,
                (Formation::Formed, Standing::OutOfService, _) => Self::OutOfService,
                (Formation::Formed, _, Role::Leader) if node.deposed => Self::Deposed,
                (Formation::Formed, _, Role::Leader) => Self::Leader,
                (Formation::Formed, _, Role::Follower) => Self::Follower,
                (Formation::Formed, _, Role::Candidate) => Self::Candidate,
                (Formation::Joining, ..) => Self::Joining,
                (Formation::Formed, _, Role::Learner) => Self::Learner,
            },
            _ => match node.process {
                ProcessState::Running { pid, .. }
                    if node.status.as_ref().is_some_and(|status| status.pid == pid) =>
                {
                    Self::Unresponsive
                }
                ProcessState::Starting { .. } | ProcessState::Running { .. } => Self::Starting,
                ProcessState::Stopped | ProcessState::Exited { expected: true, .. } => Self::Stopped,
                ProcessState::Exited { expected: false, .. } => Self::Failed,
            },
        }
    }

    /// Returns the word that the page shows for this state. Browser tests look for this word in the `data-role`
    /// attribute.
    pub fn label(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Deposed => "deposed",
            Self::Waiting => "waiting",
            Self::Joining => "joining",
            Self::Learner => "learner",
            Self::NotMember => "not a member",
            Self::OutOfService => "out of service",
            Self::Starting => "starting",
            Self::Repairing => "repairing",
            Self::Unresponsive => "not responding",
            Self::Frozen => "frozen",
            Self::Stopped => "stopped",
            Self::Failed => "failed",
        }
    }

    pub fn colour(self) -> Colour {
        match self {
            Self::Leader => Colour::Leader,
            Self::Follower | Self::Joining | Self::Learner => Colour::Follower,
            Self::Candidate => Colour::Candidate,
            Self::Waiting | Self::Starting => Colour::Plain,
            Self::Stopped | Self::Frozen => Colour::Quiet,
            Self::Deposed
            | Self::Repairing
            | Self::Unresponsive
            | Self::Failed
            | Self::NotMember
            | Self::OutOfService => Colour::Alarm,
        }
    }
}

/// Returns the names of the nodes that are in this state.
pub fn node_names_in_state(nodes: &[NodeView], state: NodeState) -> Vec<&str> {
    let nodes = nodes.iter().filter(|node| NodeState::of(node) == state);
    nodes.map(|node| node.id.as_str()).collect()
}

/// A summary of the cluster. Members are identified by their Raft ids. So a process that has a member's name but a
/// different data folder does not count as that member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSummary {
    /// Names of all nodes on the page, members or not.
    pub nodes: Vec<String>,
    /// The number of voters. Before a cluster has formed, the number of nodes on the page.
    pub voters: usize,
    /// Names of the voters that run and take part, even if they are cut off. Excludes a deposed leader, because it does
    /// not count towards a majority.
    pub alive: Vec<String>,
    /// Names of the other voters.
    pub lost: Vec<String>,
    /// Names of the voters in `lost` that run, and still believe that they lead an earlier term.
    pub deposed: Vec<String>,
    /// Names of the voters that run, but that the majority does not reach.
    pub cut_off: Vec<String>,
    /// Names of the nodes whose events the gateway receives, members or not.
    pub live: Vec<String>,
    /// Names of the nodes whose process runs, even if they have not sent a status yet.
    pub running: Vec<String>,
    /// Names of the nodes that do not run and that the gateway can start.
    pub startable: Vec<String>,
    pub leader: Option<String>,
    /// The leader's term. Without a leader, the highest term that a live member reports.
    pub term: u64,
    /// The input for `verdict`. It is also used to predict the effect of further failures.
    pub quorum: Quorum,
    pub verdict: Verdict,
}

impl ClusterSummary {
    pub fn of_nodes(nodes: &[NodeView]) -> Self {
        let names = |keep: fn(&NodeView) -> bool| -> Vec<String> {
            let kept = nodes.iter().filter(|node| keep(node));
            kept.map(|node| node.id.clone()).collect()
        };
        let taking_part = || {
            let nodes = nodes.iter().filter(|node| node.takes_part() && !node.deposed);
            nodes.filter_map(|node| node.status.as_ref())
        };
        let quorum = quorum_of(nodes);
        let verdict = quorum.verdict();
        let (mut alive, mut lost) = (Vec::new(), Vec::new());
        for voter in &verdict.voters {
            let names = if voter.is_present() { &mut alive } else { &mut lost };
            names.push(voter.id.clone());
        }
        let leader = taking_part()
            .filter(|status| status.role == Role::Leader)
            .max_by_key(|status| status.term);
        Self {
            nodes: names(|_| true),
            voters: alive.len() + lost.len(),
            deposed: (nodes
                .iter()
                .filter(|node| node.live && node.deposed && lost.contains(&node.id)))
            .map(|node| node.id.clone())
            .collect(),
            cut_off: cut_off_voters(nodes, &verdict),
            alive,
            lost,
            live: names(|node| node.live),
            running: names(NodeView::is_up),
            startable: names(|node| !node.is_up() && node.start_refusal.is_none()),
            leader: leader.map(|leader| leader.id.clone()),
            term: leader
                .or_else(|| taking_part().max_by_key(|status| status.term))
                .map_or(0, |status| status.term),
            quorum,
            verdict,
        }
    }

    pub fn majority(&self) -> usize {
        self.voters / 2 + 1
    }

    /// Returns whether a leader has a majority, or some node could still win an election.
    pub fn has_quorum(&self) -> bool {
        self.verdict.outlook != Outlook::NoMajority
    }

    /// Returns whether a client that connects to the node `id` could be served.
    pub fn serves_clients(&self, id: &str) -> bool {
        let is_named = |names: &[String]| names.iter().any(|name| name == id);
        is_named(&self.live) && !is_named(&self.lost) && !is_named(&self.cut_off)
    }

    /// Returns the voters that the page calls alive: they run and answer the gateway, whether or not they are cut off.
    pub fn answering(&self) -> impl Iterator<Item = &String> {
        self.alive.iter().chain(&self.deposed)
    }
}

fn cut_off_voters(nodes: &[NodeView], verdict: &Verdict) -> Vec<String> {
    let leader = nodes
        .iter()
        .find(|node| Some(&node.id) == verdict.leader.as_ref());
    // A leader that was only frozen is deposed, too, until its first message arrives.
    let is_deposed_and_silent = |id: &str| {
        let mut peers = leader
            .and_then(NodeView::live_status)
            .into_iter()
            .flat_map(|status| &status.peers);
        nodes
            .iter()
            .any(|node| node.id == id && node.live && node.deposed && !node.frozen)
            && peers.any(|peer| peer.id == id && (peer.is_suspected() || !peer.connected))
    };
    let is_cut_off = |voter: &&Voter| match verdict.outlook {
        // Without a majority, no side is the one that the others are cut off from.
        Outlook::NoMajority => false,
        // The leader's side is the smaller one.
        Outlook::LeaderCutOff => voter.is_present() && voter.trouble != Some(Trouble::CutOff),
        _ => voter.trouble == Some(Trouble::CutOff) || is_deposed_and_silent(&voter.id),
    };
    let voters = verdict.voters.iter().filter(is_cut_off);
    voters.map(|voter| voter.id.clone()).collect()
}

/// Collects the facts for the verdict. Before a cluster has formed, every node counts as a voter.
fn quorum_of(nodes: &[NodeView]) -> Quorum {
    let Some(members) = newest_members(nodes.iter()) else {
        let voter = |node: &NodeView| MemberStatus {
            id: node.id.clone(),
            voter: true,
            ..MemberStatus::default()
        };
        let is_live = |id: &str| nodes.iter().any(|node| node.live && node.id == id);
        let members = MemberList(nodes.iter().map(voter).collect());
        return Quorum::of(&members, &[], &[]).supposing(&is_live, &|_, _| true);
    };
    let (mut statuses, mut down) = (Vec::new(), Vec::new());
    for node in nodes {
        // Count a node as down if its process runs but is deposed or takes no part in the cluster. One example is a
        // process with a member's name but a different data folder: while it runs, the real member cannot.
        let takes_no_part = node.live && (node.deposed || !node.standing.takes_part());
        if node.frozen || node.repair.is_some() || takes_no_part || !node.is_up() {
            down.push(node.id.as_str());
        } else if node.live {
            statuses.extend(&node.status);
        }
    }
    Quorum::of(&members, &statuses, &down)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{cluster, killed_node, live_node, unstarted_node, with_members, with_other_folder};

    #[test]
    fn a_live_node_has_the_state_of_its_status_and_any_other_that_of_its_process() {
        assert_eq!(
            NodeState::of(&live_node("n1", Role::Leader, 7)),
            NodeState::Leader
        );
        assert_eq!(NodeState::of(&killed_node("n1", true)), NodeState::Stopped);
        assert_eq!(NodeState::of(&killed_node("n1", false)), NodeState::Failed);
        let mut unresponsive = live_node("n1", Role::Leader, 7);
        unresponsive.live = false;
        assert_eq!(NodeState::of(&unresponsive), NodeState::Unresponsive);
    }

    #[test]
    fn a_node_without_data_never_has_a_raft_role() {
        let mut blank = live_node("n1", Role::Learner, 0);
        if let Some(status) = &mut blank.status {
            status.formation = Formation::Waiting {
                missing: vec!["n3".into()],
            };
        }
        assert_eq!(NodeState::of(&blank), NodeState::Waiting);
    }

    #[test]
    fn the_majority_counts_voters_and_not_live_nodes() {
        let summary = ClusterSummary::of_nodes(
            &cluster(&[
                live_node("n1", Role::Follower, 7),
                live_node("n2", Role::Leader, 7),
                killed_node("n3", false),
            ])
            .nodes,
        );
        assert_eq!(
            (summary.majority(), summary.has_quorum(), summary.verdict.may_fail),
            (2, true, 0)
        );
        assert_eq!(
            (summary.lost, summary.startable),
            (vec!["n3".into()], vec!["n3".into()])
        );

        let alone = ClusterSummary::of_nodes(
            &cluster(&[
                live_node("n1", Role::Candidate, 8),
                killed_node("n2", false),
                killed_node("n3", false),
            ])
            .nodes,
        );
        assert!(!alone.has_quorum());
    }

    #[test]
    fn of_two_leaders_the_one_with_the_higher_term_counts() {
        let summary = ClusterSummary::of_nodes(
            &cluster(&[
                live_node("n1", Role::Leader, 6),
                live_node("n2", Role::Leader, 7),
                killed_node("n3", true),
            ])
            .nodes,
        );
        assert_eq!(summary.leader.as_deref(), Some("n2"));
        assert_eq!(summary.term, 7);
    }

    #[test]
    fn an_empty_configuration_has_no_quorum() {
        assert!(!ClusterSummary::default().has_quorum());
    }

    /// Returns `(voters, live voters, further failures that the cluster tolerates)`.
    fn voter_counts(nodes: &[NodeView]) -> (usize, usize, usize) {
        let summary = ClusterSummary::of_nodes(nodes);
        (summary.voters, summary.alive.len(), summary.verdict.may_fail)
    }

    #[test]
    fn a_process_with_another_data_folder_is_not_the_member_of_its_name() {
        let mut nodes = [
            with_other_folder(live_node("n1", Role::Learner, 7)),
            live_node("n2", Role::Leader, 7),
            live_node("n3", Role::Follower, 7),
        ];
        with_members(&mut nodes, &["n1", "n2", "n3"], 3);
        assert_eq!(NodeState::of(&nodes[0]), NodeState::NotMember);
        assert_eq!(voter_counts(&nodes), (3, 2, 0));
        assert_eq!(ClusterSummary::of_nodes(&nodes).lost, ["n1"]);
    }

    #[test]
    fn only_voters_that_take_part_are_counted() {
        let four = || ["n1", "n2", "n3", "n4"].map(|id| live_node(id, Role::Follower, 7));
        let mut nodes = four();
        with_members(&mut nodes, &["n1", "n2", "n3", "n4"], 4);
        assert_eq!(voter_counts(&nodes), (4, 4, 1), "an even number of voters");

        let mut nodes = four();
        with_members(&mut nodes, &["n1", "n2", "n3", "n4"], 3);
        assert_eq!(voter_counts(&nodes), (3, 3, 1), "a learner has no vote");

        let mut nodes = four();
        if let Some(status) = &mut nodes[0].status {
            status.out_of_service = Some("its log contradicts a majority".into());
        }
        with_members(&mut nodes, &["n1", "n2", "n3"], 3);
        assert_eq!(NodeState::of(&nodes[0]), NodeState::OutOfService);
        assert_eq!(
            NodeState::of(&nodes[3]),
            NodeState::NotMember,
            "a removed node that still runs"
        );
        assert_eq!(voter_counts(&nodes), (3, 2, 0));
    }

    #[test]
    fn a_configured_node_that_is_no_member_does_not_count() {
        let mut nodes = [
            live_node("n1", Role::Leader, 7),
            live_node("n2", Role::Follower, 7),
            unstarted_node("n3"),
        ];
        with_members(&mut nodes, &["n1", "n2"], 2);
        assert_eq!(voter_counts(&nodes), (2, 2, 0));
    }
}
