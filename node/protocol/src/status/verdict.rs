//! Decides whether the cluster can store a message now, and which node failures it would survive. The dashboard, `wiber
//! status` and the metrics all show this verdict.
//!
//! [`Quorum::of`] reduces the nodes' statuses to two facts: which members work, and which members reach each other.
//! [`Quorum::verdict`] evaluates that state, and then tries each combination of further failures. To forecast the
//! effect of an action, modify the quorum first, for example with [`Quorum::without`].

mod observe;
#[cfg(test)]
mod tests;

use serde::Serialize;

/// The upper limit of [`Verdict::may_fail`]. The number of failure combinations to try grows exponentially with it.
const MAX_FAILURES: usize = 4;

/// Whether a message can be stored now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outlook {
    /// A leader commits messages.
    Stores,
    /// The leader has a majority only with a follower that lags far behind. Messages wait until that follower has
    /// caught up.
    CatchingUp,
    /// A majority answers, but no majority has disk space.
    DiskFull,
    /// A majority can elect a leader, or leadership is just passing to another node.
    Electing,
    /// No majority answers the leader, but other nodes can elect a new one.
    LeaderCutOff,
    /// No node can gather a majority.
    #[default]
    NoMajority,
    /// Followers receive messages from a leader, but that leader's own status is unavailable.
    Unknown,
}

impl Outlook {
    /// Returns whether the leader is cut off from the majority, or no node can gather a majority at all.
    pub fn lacks_majority(self) -> bool {
        matches!(self, Self::LeaderCutOff | Self::NoMajority)
    }
}

/// Why the cluster cannot rely on a voter. The most serious reason comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Trouble {
    /// The node is repairing its log at startup. It does not participate until the repair is done.
    Repairing,
    /// The node takes no part until its disk answers again.
    DiskHangs,
    /// The node does not run, is frozen, is starting or is out of service.
    Absent,
    /// The node votes, but stores no messages.
    DiskFull,
    /// The node runs, but the leader gets no answers from it.
    CutOff,
    /// The node lags so far behind that a commit that depends on it would be noticeably delayed.
    Behind,
    /// The node might have lost the end of its log. It stores messages, but it can refuse to vote unless all voters are
    /// present.
    TailInDoubt,
    /// The node needs another node's copy of some entries, so it cannot replace the leader.
    Damaged,
    /// The node cannot reach one of the other followers that vote.
    Apart,
}

impl Trouble {
    /// Returns the words that follow the node's name in a sentence.
    pub fn words(self) -> &'static str {
        match self {
            Self::Repairing => "is repairing its log",
            Self::DiskHangs => "has a disk that hangs",
            Self::Absent => "takes no part",
            Self::DiskFull => "has a full disk",
            Self::CutOff => "is cut off from the leader",
            Self::Behind => "is far behind",
            Self::TailInDoubt => "may have lost the end of its log",
            Self::Damaged => "has a damaged log",
            Self::Apart => "does not reach all other voters",
        }
    }
}

/// A voter in a [`Verdict`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Voter {
    pub id: String,
    pub trouble: Option<Trouble>,
}

impl Voter {
    pub fn is_present(&self) -> bool {
        !matches!(
            self.trouble,
            Some(Trouble::Absent | Trouble::Repairing | Trouble::DiskHangs)
        )
    }
}

/// Whether the cluster can store a message now, and which failures it would survive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Verdict {
    pub outlook: Outlook,
    /// The leader of the newest term, even if no majority answers it.
    pub leader: Option<String>,
    /// How many more voter failures the cluster tolerates. Whichever voters fail, the rest can still store messages, if
    /// necessary after an election.
    pub may_fail: usize,
    /// The voters whose failure alone would stop the cluster. Empty if it has stopped already.
    pub needed: Vec<String>,
    pub voters: Vec<Voter>,
    /// The voters that store the leader's new entries, including the leader.
    #[serde(skip)]
    pub storing: Vec<String>,
    /// The voters that could win an election and then store messages.
    #[serde(skip)]
    pub candidates: Vec<String>,
}

/// The health of the members and of the links between them: the input of a [`Verdict`]. Members are identified by their
/// index in `members`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quorum {
    members: Vec<QuorumMember>,
    /// The sets of voters: normally one, but two during a membership change. A decision needs a majority of each set.
    voter_sets: Vec<Vec<usize>>,
    /// The pairs of members between which requests or answers are lost.
    cuts: Vec<(usize, usize)>,
    leader: Option<(usize, Leadership)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct QuorumMember {
    id: String,
    /// The member's own problems, the most serious one first. Problems of network links are derived from
    /// [`Quorum::cuts`].
    troubles: Vec<Trouble>,
}

/// What is known about a leader, apart from its network links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leadership {
    Established,
    /// No majority has answered the leader yet.
    New,
    /// The leader no longer gets answers from a majority.
    Lapsed,
    /// The leader refuses messages because its followers have no disk space.
    FollowersFull,
    /// The followers name this leader, but its own status is unavailable.
    Hearsay,
}

/// The problems that stop a member from answering. `PREVENTS_WRITE` lists those that stop it from storing messages, and
/// `PREVENTS_PROMPT_WRITE` those that stop it from doing so promptly.
const PREVENTS_ANSWER: &[Trouble] = &[Trouble::Repairing, Trouble::DiskHangs, Trouble::Absent];
const PREVENTS_WRITE: &[Trouble] = &[
    Trouble::Repairing,
    Trouble::DiskHangs,
    Trouble::Absent,
    Trouble::DiskFull,
];
const PREVENTS_PROMPT_WRITE: &[Trouble] = &[
    Trouble::Repairing,
    Trouble::DiskHangs,
    Trouble::Absent,
    Trouble::DiskFull,
    Trouble::Behind,
];

impl Quorum {
    /// Decides whether the cluster can store a message, and which node failures it would survive.
    pub fn verdict(&self) -> Verdict {
        let names = |keep: &dyn Fn(usize) -> bool| -> Vec<String> {
            let kept = self.voters().filter(|at| keep(*at));
            kept.map(|at| self.members[at].id.clone()).collect()
        };
        let leader = self.leader.map(|(at, _)| at);
        let candidates = names(&|at| self.can_win(at, &[]) && self.has_majority(at, PREVENTS_WRITE, &[]));
        let mut survived = 0;
        while survived <= MAX_FAILURES && self.survives_more_failures(survived, &mut Vec::new()) {
            survived += 1;
        }
        let voter = |at: usize| Voter {
            id: self.members[at].id.clone(),
            trouble: self.worst_trouble(at),
        };
        Verdict {
            outlook: self.outlook(!candidates.is_empty()),
            leader: leader.map(|at| self.members[at].id.clone()),
            may_fail: survived.saturating_sub(1),
            needed: names(&|at| survived == 1 && !self.survives_failures(&[at])),
            voters: self.voters().map(voter).collect(),
            storing: names(&|at| {
                leader.is_some_and(|leader| self.supports_leader(at, leader, PREVENTS_WRITE, &[]))
            }),
            candidates,
        }
    }

    /// Returns the quorum as it would be if node `id` failed.
    #[must_use]
    pub fn without(&self, id: &str) -> Self {
        let mut after = self.clone();
        for at in self.indexes_of(id) {
            after.set_present(at, false);
        }
        after
    }

    /// Returns the quorum as it would be if node `id` started and reached all other nodes.
    #[must_use]
    pub fn with(&self, id: &str) -> Self {
        let mut after = self.clone();
        for at in self.indexes_of(id) {
            after.set_present(at, true);
            after.cuts.retain(|(one, other)| *one != at && *other != at);
        }
        after
    }

    /// Returns the quorum as it would be if member `id` were removed from the cluster.
    #[must_use]
    pub fn after_removal(&self, id: &str) -> Self {
        let mut after = self.without(id);
        for set in &mut after.voter_sets {
            set.retain(|at| self.members[*at].id != id);
        }
        after
    }

    /// Returns the quorum for a hypothetical situation. `is_up` decides which nodes run, and `passes` decides whether
    /// packets from one node reach another. The state of disks and logs is unchanged.
    #[must_use]
    pub fn supposing(&self, is_up: &dyn Fn(&str) -> bool, passes: &dyn Fn(&str, &str) -> bool) -> Self {
        let mut after = self.clone();
        after.cuts.clear();
        for (at, member) in self.members.iter().enumerate() {
            after.set_present(at, is_up(&member.id));
            for (to, other) in self.members.iter().enumerate() {
                if to != at && !passes(&member.id, &other.id) {
                    after.cuts.push((at, to));
                }
            }
        }
        if let Some((_, leadership)) = &mut after.leader
            && *leadership != Leadership::FollowersFull
        {
            *leadership = Leadership::Established;
        }
        after
    }

    fn indexes_of(&self, id: &str) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(move |at| self.members[*at].id == id)
    }

    fn set_present(&mut self, at: usize, is_present: bool) {
        let troubles = &mut self.members[at].troubles;
        troubles.retain(|trouble| !matches!(trouble, Trouble::Repairing | Trouble::Absent));
        if !is_present {
            troubles.insert(0, Trouble::Absent);
            self.leader = self.leader.filter(|(leader, _)| *leader != at);
        }
    }

    fn outlook(&self, has_candidate: bool) -> Outlook {
        match self.leader {
            Some((_, Leadership::Hearsay)) => Outlook::Unknown,
            Some((leader, leadership))
                if leadership != Leadership::Lapsed && self.has_majority(leader, PREVENTS_ANSWER, &[]) =>
            {
                match leadership {
                    Leadership::New => Outlook::Electing,
                    Leadership::FollowersFull => Outlook::DiskFull,
                    _ if self.has_majority(leader, PREVENTS_PROMPT_WRITE, &[]) => Outlook::Stores,
                    _ if self.has_majority(leader, PREVENTS_WRITE, &[]) => Outlook::CatchingUp,
                    // Report an election, because a leader with a full disk hands leadership over to another node.
                    _ if has_candidate && self.has_any_trouble(leader, PREVENTS_WRITE) => Outlook::Electing,
                    _ => Outlook::DiskFull,
                }
            }
            Some(_) if has_candidate => Outlook::LeaderCutOff,
            None if has_candidate => Outlook::Electing,
            None if self.voters().any(|at| self.can_win(at, &[])) => Outlook::DiskFull,
            _ => Outlook::NoMajority,
        }
    }

    fn worst_trouble(&self, at: usize) -> Option<Trouble> {
        let is_cut_off = |at| self.leader.is_some_and(|(leader, _)| self.is_cut(leader, at));
        let is_apart = |other| {
            let leads = self.leader.is_some_and(|(leader, _)| leader == at);
            !leads
                && self.is_cut(at, other)
                && !self.has_any_trouble(other, PREVENTS_ANSWER)
                && !is_cut_off(other)
        };
        if is_cut_off(at) && !self.has_any_trouble(at, PREVENTS_WRITE) {
            return Some(Trouble::CutOff);
        }
        let own = self.members[at].troubles.first().copied();
        own.or_else(|| self.voters().any(is_apart).then_some(Trouble::Apart))
    }

    fn voters(&self) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(|at| self.voter_sets.iter().any(|set| set.contains(at)))
    }

    fn has_any_trouble(&self, at: usize, troubles: &[Trouble]) -> bool {
        self.members[at].troubles.iter().any(|own| troubles.contains(own))
    }

    fn is_cut(&self, one: usize, other: usize) -> bool {
        self.cuts.contains(&(one, other)) || self.cuts.contains(&(other, one))
    }

    /// Returns whether the member `at` answers `leader`, is not among the `failed`, and has none of the `troubles`.
    fn supports_leader(&self, at: usize, leader: usize, troubles: &[Trouble], failed: &[usize]) -> bool {
        !failed.contains(&at) && !self.has_any_trouble(at, troubles) && !self.is_cut(leader, at)
    }

    /// Returns whether `leader` reaches a majority whose members, including `leader`, have none of the `troubles`.
    fn has_majority(&self, leader: usize, troubles: &[Trouble], failed: &[usize]) -> bool {
        let helps = |at: usize| self.supports_leader(at, leader, troubles, failed);
        let has_majority = |set: &Vec<usize>| set.iter().filter(|at| helps(**at)).count() > set.len() / 2;
        helps(leader) && self.voter_sets.iter().all(has_majority)
    }

    /// Returns whether the voter `at` can win an election. A node that may have lost the end of its log
    /// (`Trouble::TailInDoubt`) can vote only if all voters answer.
    fn can_win(&self, at: usize, failed: &[usize]) -> bool {
        const PREVENTS_VOTE: &[Trouble] = &[
            Trouble::Repairing,
            Trouble::DiskHangs,
            Trouble::Absent,
            Trouble::TailInDoubt,
        ];
        let all_answer = || {
            self.voters()
                .all(|voter| self.supports_leader(voter, at, PREVENTS_ANSWER, failed))
        };
        self.leader != Some((at, Leadership::Lapsed))
            && (self.has_majority(at, PREVENTS_VOTE, failed) || all_answer())
    }

    /// Returns whether the cluster can still store messages without the `failed` members, if necessary after an
    /// election.
    fn survives_failures(&self, failed: &[usize]) -> bool {
        let stores = |at| self.has_majority(at, PREVENTS_PROMPT_WRITE, failed);
        let takes_over =
            |at| stores(at) && !self.has_any_trouble(at, &[Trouble::Damaged]) && self.can_win(at, failed);
        match self.leader {
            Some((_, Leadership::FollowersFull | Leadership::Hearsay)) => false,
            Some((leader, Leadership::Established | Leadership::New)) if stores(leader) => true,
            _ => self.voters().any(takes_over),
        }
    }

    /// Returns whether the cluster survives every combination of `more` failures in addition to `failed`. `failed` must
    /// be sorted.
    fn survives_more_failures(&self, more: usize, failed: &mut Vec<usize>) -> bool {
        if more == 0 {
            return self.survives_failures(failed);
        }
        let last = failed.last().copied();
        self.voters().filter(|at| Some(*at) > last).all(|at| {
            failed.push(at);
            let survives = self.survives_more_failures(more - 1, failed);
            failed.pop();
            survives
        })
    }
}
