//! Decides the next step of a membership change that an operator has requested.
//!
//! The decision depends only on the current membership and on the change. So the operator can resume an interrupted
//! change, for example after the loss of the leader, by requesting it again.

use std::collections::{BTreeMap, BTreeSet};

use wiber_protocol::{ids::RaftId, members::Change};

/// The leader's view of the members. It is the input of `next_step`.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderView {
    /// The leader's own Raft id.
    pub own: RaftId,
    pub voters: BTreeMap<RaftId, String>,
    /// The members without a vote.
    pub learners: BTreeMap<RaftId, String>,
    /// The members that have answered the leader recently, and the leader itself.
    pub live: BTreeSet<RaftId>,
    /// The members that lack log entries which the leader had when the change was requested.
    pub lagging: BTreeSet<RaftId>,
    /// The names of the nodes in `cluster.yaml` and of former members. These nodes are not necessarily members now.
    pub known: BTreeSet<String>,
}

impl LeaderView {
    /// Returns whether a majority of the voters answers the leader.
    pub(crate) fn has_majority(&self) -> bool {
        let live = self.voters.keys().filter(|id| self.live.contains(id)).count();
        live > self.voters.len() / 2
    }

    fn members(&self) -> impl Iterator<Item = &String> {
        self.voters.values().chain(self.learners.values())
    }

    /// Fails if `name` matches a node's name only when case is ignored, for example `N4` when the node is called `n4`.
    fn check_name(&self, name: &str) -> Result<(), Refusal> {
        let nodes = || self.members().chain(&self.known);
        if nodes().any(|node| node == name) {
            return Ok(());
        }
        nodes()
            .find(|node| node.eq_ignore_ascii_case(name))
            .map_or(Ok(()), |node| {
                let about = if self.members().any(|member| member == node) {
                    ", which already is a member"
                } else {
                    ""
                };
                Err(Refusal::SimilarName(format!(
                    "{name} is unknown; did you mean {node}{about}?"
                )))
            })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MembershipAction {
    /// The membership is as requested.
    Done,
    /// Wait until the new member has joined. It asks to join by itself.
    AwaitJoin,
    /// Hand leadership over, because the leader itself is to be removed.
    HandOver,
    /// Make these the only voters.
    SetVoters(BTreeSet<RaftId>),
    RemoveLearners(BTreeSet<RaftId>),
}

/// Why a change is not possible.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    /// The member to remove does not exist.
    #[error("{0}")]
    NoSuchMember(String),
    /// A replacement was requested, but the new node is already a member.
    #[error("{0}")]
    AlreadyMember(String),
    /// The new member's name differs from another node's name only in case, for example `N4` and `n4`.
    #[error("{0}")]
    SimilarName(String),
    /// After the change, the cluster would have no working majority.
    #[error("{0}")]
    Unsafe(String),
}

/// Returns the next step of `change`. `is_begun` is true if the leader has already accepted the change. An earlier step
/// may then have removed the old member or added the new one, so neither is an error.
pub(crate) fn next_step(
    change: &Change,
    is_begun: bool,
    now: &LeaderView,
) -> Result<MembershipAction, Refusal> {
    let is_voter = |name: &str| now.voters.values().any(|voter| voter == name);
    match change {
        Change::Add { id } if is_voter(id) => Ok(MembershipAction::Done),
        Change::Add { id } => now.check_name(id).map(|()| MembershipAction::AwaitJoin),
        Change::Remove { id } => plan_removal(id, is_begun, now),
        // The new member has joined, which normally removes the old member too. But if the old member was the leader,
        // it must still be removed here.
        Change::Replace { id, with } if is_voter(with) && is_begun => plan_removal(id, true, now),
        Change::Replace { id, with } if is_voter(with) => match plan_removal(id, false, now) {
            // The member to remove is a former member, so the request repeats a change that is already complete.
            Err(Refusal::NoSuchMember(_)) if now.known.contains(id) => Ok(MembershipAction::Done),
            Err(Refusal::NoSuchMember(reason)) => Err(Refusal::NoSuchMember(reason)),
            _ => Err(Refusal::AlreadyMember(format!(
                "{with} already is a member, so it cannot take the place of {id}; to remove {id}, run `wiber members \
                 remove {id}`"
            ))),
        },
        Change::Replace { id, with } => match plan_removal(id, false, now) {
            Err(Refusal::NoSuchMember(reason)) => Err(Refusal::NoSuchMember(reason)),
            step => {
                now.check_name(with)?;
                let hands_over = step == Ok(MembershipAction::HandOver);
                Ok(if hands_over {
                    MembershipAction::HandOver
                } else {
                    MembershipAction::AwaitJoin
                })
            }
        },
    }
}

fn plan_removal(name: &str, is_begun: bool, now: &LeaderView) -> Result<MembershipAction, Refusal> {
    let named = |members: &BTreeMap<RaftId, String>| -> BTreeSet<RaftId> {
        let named = members.iter().filter(|(_, member)| *member == name);
        named.map(|(id, _)| *id).collect()
    };
    let (voters, learners) = (named(&now.voters), named(&now.learners));
    if voters.is_empty() {
        return match learners.is_empty() {
            false => Ok(MembershipAction::RemoveLearners(learners)),
            true if is_begun => Ok(MembershipAction::Done),
            true => {
                let members = join_sorted_names(now.members());
                let reason = format!("{name} is not a member; the members are {members}");
                Err(Refusal::NoSuchMember(reason))
            }
        };
    }
    let rest: BTreeSet<RaftId> = now
        .voters
        .keys()
        .copied()
        .filter(|id| !voters.contains(id))
        .collect();
    check_majority(name, &rest, now)?;
    if voters.contains(&now.own) {
        return Ok(MembershipAction::HandOver);
    }
    Ok(MembershipAction::SetVoters(rest))
}

/// Checks that the cluster can still commit after `name` is removed. A majority of the remaining voters, `rest`, must
/// answer and have caught up with the log.
fn check_majority(name: &str, rest: &BTreeSet<RaftId>, now: &LeaderView) -> Result<(), Refusal> {
    if rest.is_empty() {
        return Err(Refusal::Unsafe(format!(
            "{name} is the only voter, and a cluster needs one; to replace it, add the new member first"
        )));
    }
    let majority = rest.len() / 2 + 1;
    let (live, silent): (Vec<RaftId>, Vec<RaftId>) =
        rest.iter().copied().partition(|id| now.live.contains(id));
    let (lagging, ready): (Vec<RaftId>, Vec<RaftId>) =
        live.iter().copied().partition(|id| now.lagging.contains(id));
    if ready.len() >= majority {
        return Ok(());
    }
    let named = |ids: &[RaftId]| join_sorted_names(ids.iter().filter_map(|id| now.voters.get(id)));
    let reason = if live.len() < majority {
        format!(
            "{} of {} voters would answer, and {majority} are needed; {} does not answer: start it, or remove it first",
            live.len(),
            rest.len(),
            named(&silent)
        )
    } else {
        format!(
            "{} of {} voters would have the whole log, and {majority} are needed; {} lacks the newest entries: wait until \
             it has copied them, free space if its disk is full, or remove it first",
            ready.len(),
            rest.len(),
            named(&lagging)
        )
    };
    Err(Refusal::Unsafe(format!("without {name}, {reason}")))
}

fn join_sorted_names<'a>(names: impl Iterator<Item = &'a String>) -> String {
    let mut names: Vec<&str> = names.map(String::as_str).collect();
    names.sort_unstable();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a `LeaderView` with n1 as the leader. Voters with a `!` after their name do not answer.
    fn view_with_voters(of: &[&str]) -> LeaderView {
        let mut now = LeaderView {
            own: RaftId(1),
            ..LeaderView::default()
        };
        for name in of {
            let (name, is_live) = name.strip_suffix('!').map_or((*name, true), |name| (name, false));
            let id = RaftId(name[1..].parse().unwrap());
            now.voters.insert(id, name.to_owned());
            if is_live {
                now.live.insert(id);
            }
        }
        now
    }

    fn ids(of: &[u64]) -> BTreeSet<RaftId> {
        of.iter().copied().map(RaftId).collect()
    }

    fn remove(id: &str) -> Change {
        Change::Remove { id: id.to_owned() }
    }

    fn replace(id: &str, with: &str) -> Change {
        Change::Replace {
            id: id.to_owned(),
            with: with.to_owned(),
        }
    }

    #[track_caller]
    fn assert_next_step(change: &Change, now: &LeaderView, expected: &MembershipAction) {
        assert_eq!(next_step(change, false, now).as_ref(), Ok(expected));
    }

    #[track_caller]
    fn refusal(change: &Change, now: &LeaderView) -> String {
        next_step(change, false, now).unwrap_err().to_string()
    }

    #[test]
    fn a_member_is_added_by_its_own_request_to_join() {
        let add = Change::Add { id: "n4".to_owned() };
        assert_next_step(
            &add,
            &view_with_voters(&["n1", "n2", "n3"]),
            &MembershipAction::AwaitJoin,
        );
        assert_next_step(
            &add,
            &view_with_voters(&["n1", "n2", "n3", "n4!"]),
            &MembershipAction::Done,
        );
    }

    #[test]
    fn a_mistyped_name_is_refused_with_the_right_one() {
        let mut now = view_with_voters(&["n1", "n2", "n3"]);
        let add = |id: &str| Change::Add { id: id.to_owned() };
        let similar = "N1 is unknown; did you mean n1, which already is a member?";
        assert_eq!(refusal(&add("N1"), &now), similar);
        assert_eq!(refusal(&replace("n3", "N1"), &now), similar);
        assert_next_step(&add("N4"), &now, &MembershipAction::AwaitJoin);
        now.known = ["n4".to_owned()].into();
        assert_eq!(refusal(&add("N4"), &now), "N4 is unknown; did you mean n4?");
        // `N4` is accepted despite its similarity to `n4`, because the leader knows a node with each name.
        now.known = ["n4", "N4"].map(str::to_owned).into();
        assert_next_step(&add("N4"), &now, &MembershipAction::AwaitJoin);
    }

    #[test]
    fn a_voter_is_removed_whether_it_answers_or_not() {
        assert_next_step(
            &remove("n3"),
            &view_with_voters(&["n1", "n2", "n3"]),
            &MembershipAction::SetVoters(ids(&[1, 2])),
        );
        assert_next_step(
            &remove("n3"),
            &view_with_voters(&["n1", "n2", "n3!"]),
            &MembershipAction::SetVoters(ids(&[1, 2])),
        );
    }

    #[test]
    fn the_leader_hands_leadership_over_before_it_is_removed() {
        assert_next_step(
            &remove("n1"),
            &view_with_voters(&["n1", "n2", "n3"]),
            &MembershipAction::HandOver,
        );
        assert_next_step(
            &replace("n1", "n4"),
            &view_with_voters(&["n1", "n2", "n3"]),
            &MembershipAction::HandOver,
        );
        assert!(refusal(&remove("n1"), &view_with_voters(&["n1", "n2", "n3!"])).contains("remove it first"));
    }

    #[test]
    fn a_removal_is_refused_if_no_majority_of_the_rest_answers() {
        let reason = refusal(&remove("n2"), &view_with_voters(&["n1", "n2", "n3!"]));
        assert_eq!(
            reason,
            "without n2, 1 of 2 voters would answer, and 2 are needed; n3 does not answer: start it, or remove it first"
        );
        assert_next_step(
            &remove("n2"),
            &view_with_voters(&["n1", "n2", "n3", "n4!"]),
            &MembershipAction::SetVoters(ids(&[1, 3, 4])),
        );
        let only = refusal(&remove("n1"), &view_with_voters(&["n1"]));
        assert!(only.starts_with("n1 is the only voter"), "{only}");
    }

    /// Regression test. A member was once removed while another member's disk was full. The removal never ended, and
    /// the cluster accepted no messages.
    #[test]
    fn a_removal_is_refused_if_no_majority_of_the_rest_has_the_log() {
        let mut now = view_with_voters(&["n1", "n2", "n3"]);
        now.lagging = ids(&[3]);
        let reason = refusal(&remove("n2"), &now);
        let expected = "without n2, 1 of 2 voters would have the whole log, and 2 are needed; n3 lacks the newest entries";
        assert!(reason.starts_with(expected), "{reason}");
        assert_next_step(&remove("n3"), &now, &MembershipAction::SetVoters(ids(&[1, 2])));
        let mut now = view_with_voters(&["n1", "n2", "n3", "n4"]);
        now.lagging = ids(&[3]);
        assert_next_step(&remove("n2"), &now, &MembershipAction::SetVoters(ids(&[1, 3, 4])));
    }

    #[test]
    fn an_unknown_member_is_an_error_only_at_the_first_attempt() {
        let now = view_with_voters(&["n1", "n2"]);
        let reason = refusal(&remove("n9"), &now);
        assert_eq!(reason, "n9 is not a member; the members are n1, n2");
        assert_eq!(next_step(&remove("n9"), true, &now), Ok(MembershipAction::Done));
        assert_eq!(refusal(&replace("n9", "n4"), &now), reason);
    }

    #[test]
    fn a_member_without_a_vote_is_removed_at_once() {
        let mut now = view_with_voters(&["n1", "n2!"]);
        now.learners.insert(RaftId(4), "n4".to_owned());
        assert_next_step(&remove("n4"), &now, &MembershipAction::RemoveLearners(ids(&[4])));
    }

    #[test]
    fn a_replaced_member_goes_when_the_new_one_votes() {
        let dead = view_with_voters(&["n1", "n2", "n3!"]);
        assert_next_step(&replace("n3", "n4"), &dead, &MembershipAction::AwaitJoin);
        // The new member has joined, but the old one is still there, for example because the leader failed in between.
        let both = view_with_voters(&["n1", "n2", "n3!", "n4"]);
        let next = |change: &Change, now: &LeaderView| next_step(change, true, now);
        let set = MembershipAction::SetVoters(ids(&[1, 2, 4]));
        assert_eq!(next(&replace("n3", "n4"), &both), Ok(set));
        let replaced = view_with_voters(&["n1", "n2", "n4"]);
        assert_eq!(next(&replace("n3", "n4"), &replaced), Ok(MembershipAction::Done));
        // A single voter cannot hand leadership over. So the new member must first join as a second voter.
        assert_next_step(
            &replace("n1", "n4"),
            &view_with_voters(&["n1"]),
            &MembershipAction::AwaitJoin,
        );
        let both = view_with_voters(&["n1", "n4"]);
        assert_eq!(next(&replace("n1", "n4"), &both), Ok(MembershipAction::HandOver));
    }

    /// Regression: a mistyped name removed a voter without a replacement.
    #[test]
    fn a_member_cannot_take_the_place_of_another_one() {
        let mut now = view_with_voters(&["n1", "n2", "n3", "n4", "n5"]);
        now.known = ["n2", "n3", "n8"].map(str::to_owned).into();
        let reason = refusal(&replace("n3", "n2"), &now);
        assert!(
            reason.ends_with("to remove n3, run `wiber members remove n3`"),
            "{reason}"
        );
        assert!(refusal(&replace("n9", "n2"), &now).starts_with("n9 is not a member"));
        // n8 is a former member, so the request counts as a repeat of a replacement that is already done.
        assert_next_step(&replace("n8", "n2"), &now, &MembershipAction::Done);
    }
}
