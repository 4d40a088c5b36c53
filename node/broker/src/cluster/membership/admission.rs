//! Decides whether a node that asks to join may join.

use wiber_protocol::{ids::RaftId, members::Change, membership::Member, rpc::JoinRequest};

/// A member of the cluster, as the leader sees it.
#[derive(Clone, Debug)]
pub(super) struct KnownMember<'a> {
    pub id: RaftId,
    pub member: &'a Member,
    pub is_voter: bool,
    /// Whether the member has answered the leader recently. True for the leader itself.
    pub is_live: bool,
    pub is_leader: bool,
}

/// A membership change that an operator has requested. If `host` or `port` is set, a joining node with a different host
/// or port is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RequestedChange {
    pub change: Change,
    pub host: Option<String>,
    pub port: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The node already is a voter.
    Voter,
    Admit,
    /// The node may not join. The text says why, and what to do.
    Refuse(String),
}

/// Admits or refuses a node that asks to join. `is_awaited` says whether the node was left out when the cluster was
/// formed and has never joined since.
///
/// A joining node that has a member's name replaces that member. This happens when the member's data folder was
/// deleted, or when an older folder is used again. But if the member is running on another machine, the joining node is
/// refused. Otherwise, the two processes would keep replacing each other.
pub(super) fn decide(
    join: &JoinRequest,
    members: &[KnownMember<'_>],
    requested: Option<&RequestedChange>,
    is_awaited: bool,
) -> Admission {
    let name = &join.member.name;
    let same_id = members.iter().find(|known| known.id == join.raft_id);
    if same_id.is_some_and(|known| known.is_voter) {
        return Admission::Voter;
    }
    if requested.is_some_and(|requested| requested.change.removes() == Some(name.as_str())) {
        return Admission::Refuse(format!("{name} is being removed from the cluster; stop it"));
    }

    let mut same_name = members
        .iter()
        .filter(|known| known.member.name == *name)
        .peekable();
    if same_name.peek().is_some() {
        // Refuse the new node if it would displace a protected member with the same name. The leader is always
        // protected. A running voter at another address is protected too. So is a running learner at another address,
        // unless the new node's Raft id is already in the membership.
        let is_rival = |known: &KnownMember<'_>| known.is_live && (known.is_voter || same_id.is_none());
        let elsewhere =
            same_name.find(|known| known.is_leader || is_rival(known) && *known.member != join.member);
        return elsewhere.map_or(Admission::Admit, |known| {
            let Member { host, port, .. } = known.member;
            Admission::Refuse(format!(
                "another process is the member {name}, at {host}:{port}; stop that process if this one shall take its \
                 place, or stop this one"
            ))
        });
    }
    match requested.filter(|requested| requested.change.adds() == Some(name.as_str())) {
        Some(requested) => match wrong_address(requested, &join.member) {
            Some(expected) => {
                Admission::Refuse(format!("{name} is expected at {expected}, not at this address"))
            }
            None => Admission::Admit,
        },
        None if is_awaited => Admission::Admit,
        None => Admission::Refuse(format!(
            "{name} is not a member of this cluster; to add it, run `wiber members add {name}`"
        )),
    }
}

/// Returns the expected `host:port` if the address of `member` differs from the address in the operator's request.
fn wrong_address(requested: &RequestedChange, member: &Member) -> Option<String> {
    let host = requested.host.as_ref().unwrap_or(&member.host);
    let port = requested.port.unwrap_or(member.port);
    (*host != member.host || port != member.port).then(|| format!("{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, host: &str) -> Member {
        Member {
            name: name.into(),
            host: host.into(),
            port: 9101,
        }
    }

    /// Runs the admission decision for a joining node with this name and the Raft id 9. The cluster has the leader n1,
    /// the unresponsive n2 and the learner n3, with the Raft ids 1 to 3.
    fn decide_for(
        name: &str,
        host: &str,
        requested: Option<&RequestedChange>,
        is_awaited: bool,
    ) -> Admission {
        decide_for_id(9, name, host, requested, is_awaited)
    }

    fn decide_for_id(
        id: u64,
        name: &str,
        host: &str,
        requested: Option<&RequestedChange>,
        is_awaited: bool,
    ) -> Admission {
        let members: Vec<Member> = ["n1", "n2", "n3"].map(|name| member(name, name)).into();
        let known = |(id, member)| KnownMember {
            id: RaftId(id),
            member,
            is_voter: id != 3,
            is_live: id != 2,
            is_leader: id == 1,
        };
        let known: Vec<KnownMember<'_>> = (1..).zip(&members).map(known).collect();
        let join = JoinRequest {
            raft_id: RaftId(id),
            member: member(name, host),
        };
        decide(&join, &known, requested, is_awaited)
    }

    fn requested_change(change: Change, host: Option<&str>) -> RequestedChange {
        RequestedChange {
            change,
            host: host.map(str::to_owned),
            port: None,
        }
    }

    #[track_caller]
    fn assert_refused(admission: &Admission, reason: &str) {
        assert!(
            matches!(admission, Admission::Refuse(text) if text.contains(reason)),
            "{admission:?}"
        );
    }

    #[test]
    fn a_new_name_joins_only_if_it_is_requested_or_awaited() {
        assert_refused(&decide_for("n4", "n4", None, false), "`wiber members add n4`");
        assert_eq!(decide_for("n4", "n4", None, true), Admission::Admit);
        let add = |host| requested_change(Change::Add { id: "n4".into() }, host);
        assert_eq!(decide_for("n4", "n4", Some(&add(None)), false), Admission::Admit);
        assert_refused(
            &decide_for("n5", "n5", Some(&add(None)), false),
            "`wiber members add n5`",
        );
        assert_refused(
            &decide_for("n4", "n4", Some(&add(Some("box"))), false),
            "box:9101",
        );
        let replace = Change::Replace {
            id: "n2".into(),
            with: "n4".into(),
        };
        assert_eq!(
            decide_for("n4", "n4", Some(&requested_change(replace, None)), false),
            Admission::Admit
        );
    }

    #[test]
    fn a_member_that_is_being_removed_does_not_join_again() {
        let remove = requested_change(Change::Remove { id: "n3".into() }, None);
        assert_refused(
            &decide_for_id(3, "n3", "n3", Some(&remove), true),
            "is being removed",
        );
        assert_refused(&decide_for("n3", "n3", Some(&remove), true), "is being removed");
    }

    #[test]
    fn a_new_data_folder_replaces_the_old_one_unless_that_one_runs_elsewhere() {
        assert_eq!(decide_for("n3", "n3", None, false), Admission::Admit);
        assert_eq!(decide_for("n2", "box", None, false), Admission::Admit);
        assert_refused(&decide_for("n3", "box", None, false), "the member n3, at n3:9101");
        assert_refused(&decide_for("n1", "n1", None, false), "the member n1, at n1:9101");
    }

    #[test]
    fn a_learner_is_refused_when_the_voter_of_its_name_returns() {
        let (old, new) = (member("n2", "old"), member("n2", "new"));
        let known = |id, member, is_live| KnownMember {
            id: RaftId(id),
            member,
            is_voter: id == 1,
            is_live,
            is_leader: false,
        };
        let join = JoinRequest {
            raft_id: RaftId(2),
            member: new.clone(),
        };
        let decide = |is_back| {
            decide(
                &join,
                &[known(1, &old, is_back), known(2, &new, true)],
                None,
                false,
            )
        };
        assert_eq!(decide(false), Admission::Admit);
        assert_refused(&decide(true), "the member n2, at old:9101");
    }

    #[test]
    fn a_member_without_a_vote_goes_on_joining() {
        assert_eq!(decide_for_id(3, "n3", "n3", None, false), Admission::Admit);
        assert_eq!(decide_for_id(1, "n1", "n1", None, false), Admission::Voter);
    }
}
