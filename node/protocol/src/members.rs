//! The documents of `/members` on a node's HTTP port: the list of the cluster's members, and an operator's requests to
//! change the membership.

use serde::{Deserialize, Serialize};

use crate::{config::is_node_id, status::MemberStatus};

/// The members of a cluster, as the answering node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The name of the leader, or `null` if none is known.
    pub leader: Option<String>,
    /// The index of the log entry that contains this membership. A higher index means a newer membership.
    pub membership_index: u64,
    /// The members, sorted by name.
    pub members: Vec<MemberLine>,
    /// The requested change that is not complete yet, for example `adding n4`.
    pub change: Option<String>,
}

/// A member of the cluster, with what the leader knows about its progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberLine {
    #[serde(flatten)]
    pub member: MemberStatus,
    /// Whether the member is reachable. The meaning depends on who leads the cluster:
    ///
    /// - The answering node: true if it has had recent contact with the member.
    /// - Another node: always `null`.
    /// - Nobody: true if the answering node is connected to the member.
    #[serde(default)]
    pub alive: Option<bool>,
    /// The number of log entries that the member does not have yet. `null` if that is unknown.
    #[serde(default)]
    pub behind: Option<u64>,
}

impl Members {
    /// Returns the names of the voters.
    pub fn voters(&self) -> impl Iterator<Item = &str> {
        let voters = self.members.iter().filter(|line| line.member.voter);
        voters.map(|line| line.member.id.as_str())
    }

    /// Returns an error message if so many voters are unreachable that the cluster has no majority. The message names
    /// these voters. Returns `None` if a majority is reachable, as far as the answering node knows.
    pub fn lost_majority(&self) -> Option<String> {
        let is_silent = |line: &&MemberLine| line.member.voter && line.alive == Some(false);
        let silent = self.members.iter().filter(is_silent);
        let silent: Vec<&str> = silent.map(|line| line.member.id.as_str()).collect();
        let is_lost = silent.len() > tolerated_failures(self.voters().count());
        let (last, others) = silent.split_last().filter(|_| is_lost)?;
        Some(if others.is_empty() {
            format!("there is no majority: {last} does not answer; start it")
        } else {
            let others = others.join(", ");
            format!("there is no majority: {others} and {last} do not answer; start them")
        })
    }
}

/// Returns how many voters can fail in a cluster of `voters` voters, so that the rest still form a majority.
pub const fn tolerated_failures(voters: usize) -> usize {
    voters.saturating_sub(1) / 2
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    Add,
    Remove,
    Replace,
}

/// A header of `POST /members` that guards against stale requests, such as a first attempt that arrives after its retry
/// has succeeded.
///
/// The client sets it to the [`Members::membership_index`] that it has just read. If the membership has changed since
/// then, the node answers 412.
pub const HEADER_SEEN_INDEX: &str = "wiber-membership-index";

/// The body of `POST /members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeRequest {
    pub action: Action,
    /// The name of the member to add, to remove or to replace.
    pub id: String,
    /// For [`Action::Replace`]: the name of the new member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub with: Option<String>,
    /// If set when a member is added, the new node is accepted only if it has this host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// If set when a member is added, the new node is accepted only if it has this client port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Whether this request repeats an earlier request whose result is unknown. If true, the request succeeds even if
    /// the member to remove is already gone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub again: bool,
}

/// A validated membership change. It does not include the address of a new member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Add { id: String },
    Remove { id: String },
    Replace { id: String, with: String },
}

impl ChangeRequest {
    /// Validates the request. Returns the requested change, or an error message.
    pub fn change(&self) -> Result<Change, String> {
        let id = self.id.clone();
        let change = match (self.action, self.with.clone()) {
            (Action::Add, None) => Change::Add { id },
            (Action::Remove, None) if self.host.is_none() && self.port.is_none() => Change::Remove { id },
            (Action::Remove, None) => return Err("`host` and `port` are only for a new member".to_owned()),
            (Action::Replace, Some(with)) if with != id => Change::Replace { id, with },
            (Action::Replace, Some(_)) => {
                return Err(format!(
                    "{id} cannot replace itself; to copy its data anew, start it once with --rebuild"
                ));
            }
            (Action::Replace, None) => {
                return Err("`with` is missing: the name of the new member".to_owned());
            }
            (Action::Add | Action::Remove, Some(_)) => {
                return Err("`with` is only for the action `replace`".to_owned());
            }
        };
        let names = [Some(&self.id), self.with.as_ref()];
        match names.into_iter().flatten().find(|name| !is_node_id(name)) {
            Some(wrong) => Err(format!(
                "`{}` is not the name of a node: 1 to 32 of the characters A-Z a-z 0-9 _ -",
                wrong.escape_debug()
            )),
            None => Ok(change),
        }
    }
}

impl Change {
    /// Returns the name of the member that the change adds.
    pub fn adds(&self) -> Option<&str> {
        match self {
            Self::Add { id } | Self::Replace { with: id, .. } => Some(id),
            Self::Remove { .. } => None,
        }
    }

    /// Returns the name of the member that the change removes.
    pub fn removes(&self) -> Option<&str> {
        match self {
            Self::Remove { id } | Self::Replace { id, .. } => Some(id),
            Self::Add { .. } => None,
        }
    }
}

/// The text of a change in progress, for example `adding n4`.
impl std::fmt::Display for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Add { id } => write!(f, "adding {id}"),
            Self::Remove { id } => write!(f, "removing {id}"),
            Self::Replace { id, with } => write!(f, "replacing {id} with {with}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_change(json: &str) -> Result<Change, String> {
        let request: ChangeRequest = serde_json::from_str(json).map_err(|error| error.to_string())?;
        request.change()
    }

    #[test]
    fn a_request_names_an_action_and_its_members() {
        let id = || "n3".to_owned();
        let with = || "n4".to_owned();
        for (json, change) in [
            (r#"{"action":"add","id":"n3"}"#, Change::Add { id: id() }),
            (
                r#"{"action":"add","id":"n3","host":"box","port":9103}"#,
                Change::Add { id: id() },
            ),
            (
                r#"{"action":"remove","id":"n3","again":true}"#,
                Change::Remove { id: id() },
            ),
            (
                r#"{"action":"replace","id":"n3","with":"n4"}"#,
                Change::Replace {
                    id: id(),
                    with: with(),
                },
            ),
        ] {
            assert_eq!(parse_change(json), Ok(change), "{json}");
        }
    }

    #[test]
    fn a_wrong_request_is_refused_with_the_reason() {
        for (json, reason) in [
            (r#"{"action":"drop","id":"n3"}"#, "unknown variant `drop`"),
            (r#"{"action":"add"}"#, "missing field `id`"),
            (r#"{"action":"add","id":"n3","as":"n4"}"#, "unknown field `as`"),
            (
                r#"{"action":"add","id":"n 3"}"#,
                "`n 3` is not the name of a node",
            ),
            (
                r#"{"action":"add","id":"n3","with":"n4"}"#,
                "only for the action `replace`",
            ),
            (
                r#"{"action":"remove","id":"n3","port":1}"#,
                "only for a new member",
            ),
            (r#"{"action":"replace","id":"n3"}"#, "`with` is missing"),
            (
                r#"{"action":"replace","id":"n3","with":"n3"}"#,
                "cannot replace itself",
            ),
        ] {
            let error = parse_change(json).unwrap_err();
            assert!(error.contains(reason), "{json}: {error}");
        }
    }

    #[test]
    fn a_lost_majority_is_reported_with_the_voters_that_do_not_answer() {
        let line = |name: &&str| MemberLine {
            member: MemberStatus {
                id: name.trim_end_matches('!').to_owned(),
                voter: true,
                ..MemberStatus::default()
            },
            alive: Some(!name.ends_with('!')),
            behind: None,
        };
        let lost = |names: &[&str]| {
            let members = Members {
                members: names.iter().map(line).collect(),
                ..Members::default()
            };
            members.lost_majority()
        };
        assert_eq!(lost(&[]), None);
        assert_eq!(lost(&["n1", "n2", "n3!"]), None);
        assert_eq!(
            lost(&["n1", "n2!"]).unwrap(),
            "there is no majority: n2 does not answer; start it"
        );
        assert_eq!(
            lost(&["n1", "n2!", "n3!"]).unwrap(),
            "there is no majority: n2 and n3 do not answer; start them"
        );
    }

    #[test]
    fn an_even_number_of_voters_tolerates_no_more_than_one_voter_less() {
        let tolerated: Vec<usize> = (0..=6).map(tolerated_failures).collect();
        assert_eq!(tolerated, [0, 0, 0, 1, 1, 2, 2]);
    }
}
