//! What `wiber members` prints.

use std::{fmt::Write as _, path::Path};

use wiber_net::admin::host_and_port;
use wiber_protocol::{
    config::NodeSpec,
    members::{Change, MemberLine, Members, tolerated_failures},
    status::{Formation, NodeStatus},
};

use crate::{
    grid::{Cell, Column, ERROR_STYLE, Style, WARNING_STYLE, grid},
    nodes::{self, NodesOptions},
};

const COLUMNS: [Column; 5] = [
    Column::text("member"),
    Column::text("address"),
    Column::text("role"),
    Column::number("behind"),
    Column::text(""),
];

/// Formats the members as a table. The last line says how many member failures the cluster tolerates.
pub(super) fn table(members: &Members, style: Style) -> String {
    let row = |line: &MemberLine| {
        let member = &line.member;
        let role = if members.leader.as_ref() == Some(&member.id) {
            Cell::new("leader")
        } else if member.voter {
            Cell::new("voter")
        } else {
            Cell::new("learner, no vote yet").with_style(WARNING_STYLE)
        };
        let alive = match line.alive {
            Some(false) => Cell::new("does not answer").with_style(ERROR_STYLE),
            Some(true) | None => Cell::default(),
        };
        vec![
            Cell::from_untrusted_text(&member.id),
            Cell::from_untrusted_text(&host_and_port(&member.host, member.port)),
            role,
            Cell::value_or_dash(line.behind, |entries| entries.to_string()),
            alive,
        ]
    };
    let rows: Vec<Vec<Cell>> = members.members.iter().map(row).collect();
    let change = members.change.as_ref().map(|change| format!("{change}\n"));
    grid(&COLUMNS, &rows, style) + &change.unwrap_or_default() + &summary(members) + "\n"
}

/// Returns one line that says how many member failures the cluster tolerates.
fn summary(members: &Members) -> String {
    let voters = members.voters().count();
    let tolerated = tolerated_failures(voters);
    let plural = if voters == 1 { "" } else { "s" };
    let mut text = match tolerated {
        0 => format!("{voters} voter{plural}: none may fail"),
        _ => format!("{voters} voters: {tolerated} may fail"),
    };
    if voters > 0 && voters.is_multiple_of(2) {
        let _ = write!(text, ", no more than with {}", voters - 1);
    }
    let silent = members
        .members
        .iter()
        .filter(|line| line.member.voter && line.alive == Some(false));
    let silent = silent.count();
    if silent > 0 {
        let verb = if silent == 1 { "does" } else { "do" };
        let rest = match tolerated.checked_sub(silent) {
            None => "there is no majority".to_owned(),
            Some(0) => "no other may fail".to_owned(),
            Some(more) => format!("{more} more may fail"),
        };
        let _ = write!(text, "; {silent} {verb} not answer, so {rest}");
    }
    text
}

/// Returns the message that reports a completed change, such as "n4 is a member".
pub(super) fn completion_text(change: &Change) -> String {
    match change {
        Change::Add { id } => format!("{id} is a member"),
        Change::Remove { id } => format!("{id} is no longer a member"),
        Change::Replace { id, with } => format!("{with} is a member, and {id} is not"),
    }
}

/// Describes the new member and how to start it. Used for the hints that are printed while the cluster waits for that
/// member.
#[derive(Debug)]
pub(super) struct StartHint {
    /// The name of the new member.
    id: String,
    text: String,
    /// The new member's entry in the configuration file, if it has an entry.
    pub(super) node: Option<NodeSpec>,
    /// The name of the configuration file. Set only if that file does not list the new member.
    lacking: Option<String>,
}

impl StartHint {
    pub(super) fn new(id: &str, options: &NodesOptions, nodes: &[NodeSpec]) -> Self {
        let config = options.config_file().unwrap_or(Path::new(nodes::DEFAULT_CONFIG));
        let data_root = options.data_root().unwrap_or(Path::new(nodes::DEFAULT_DATA_ROOT));
        let command = nodes::node_command(id, config, data_root);
        let mut text = format!("waiting for {id}; start it with: {command}");
        let node = nodes.iter().find(|node| node.id == id).cloned();
        let lacking =
            (options.config_file().is_some() && node.is_none()).then(|| config.display().to_string());
        if let Some(config) = &lacking {
            let _ = write!(text, " (first add {id} to `nodes` in {config})");
        }
        Self {
            id: id.to_owned(),
            text,
            node,
            lacking,
        }
    }

    /// Describes what the cluster is waiting for. Returns `None` if no lengthy wait is in progress.
    pub(super) fn progress(&self, members: &Members) -> Option<String> {
        let id = &self.id;
        if self.awaits_start(members) {
            return Some(self.text.clone());
        }
        let is_copying = |line: &MemberLine| line.member.id == *id && !line.member.voter;
        let is_copying = members.members.iter().any(is_copying);
        is_copying.then(|| format!("{id} is copying the log"))
    }

    /// Returns whether the new member still has to be started: it has not asked to join, or it stopped before it
    /// received the whole log.
    pub(super) fn awaits_start(&self, members: &Members) -> bool {
        let line = members.members.iter().find(|line| line.member.id == self.id);
        line.is_none_or(|line| !line.member.voter && line.alive == Some(false))
    }

    /// Describes what the cluster is waiting for when the new member is already running. `status` is that member's status.
    pub(super) fn running_member_text(&self, status: &NodeStatus) -> String {
        let id = &self.id;
        match (&status.formation, status.warnings.last()) {
            (Formation::Waiting { missing }, _) if !missing.is_empty() => {
                format!("{id} runs, but waits for {}", missing.join(", "))
            }
            (Formation::Waiting { .. }, Some(reason)) => format!("{id} runs, but cannot join: {reason}"),
            (Formation::Waiting { .. }, None) => format!("{id} runs, but cannot join: its log says why"),
            (Formation::Joining | Formation::Formed, _) => format!("{id} runs; waiting until it joins"),
        }
    }

    /// Returns a text saying that the new member has not asked to join and might not exist. Returns `None` if the
    /// configuration lists the member.
    pub(super) fn unknown_member_text(&self) -> Option<String> {
        let (id, config) = (&self.id, self.lacking.as_ref()?);
        Some(format!(
            "{id} does not ask to join, and {config} does not name it: is the name right? If so, start {id} first, or add \
             it to the file"
        ))
    }
}

/// If the configuration does not list `id`, returns a similar node name that the user probably meant.
pub(super) fn similar_node_id<'a>(id: &str, nodes: &'a [NodeSpec]) -> Option<&'a str> {
    let names = || nodes.iter().map(|node| node.id.as_str());
    let similar = names().find(|name| name.eq_ignore_ascii_case(id));
    similar.filter(|_| names().all(|name| name != id))
}

#[cfg(test)]
mod tests {
    use wiber_protocol::status::MemberStatus;

    use super::*;

    /// Creates members from their names. `!` means that the member does not answer, `+` that it is a learner.
    fn members(names: &[&str]) -> Members {
        let line = |(port, name): (u16, &&str)| MemberLine {
            member: MemberStatus {
                id: name.trim_end_matches(['!', '+']).to_owned(),
                host: "127.0.0.1".to_owned(),
                port,
                voter: !name.contains('+'),
                ..MemberStatus::default()
            },
            alive: Some(!name.contains('!')),
            behind: (!name.contains('!')).then_some(0),
        };
        Members {
            leader: Some("n1".to_owned()),
            membership_index: 7,
            members: (9101..).zip(names).map(line).collect(),
            change: None,
        }
    }

    #[test]
    fn the_table_shows_who_votes_who_answers_and_how_many_may_fail() {
        let mut members = members(&["n1", "n2", "n3!", "n4+"]);
        members.change = Some("adding n4".to_owned());
        let expected = "\
member  address         role                  behind
n1      127.0.0.1:9101  leader                     0
n2      127.0.0.1:9102  voter                      0
n3      127.0.0.1:9103  voter                      -  does not answer
n4      127.0.0.1:9104  learner, no vote yet       0
adding n4
3 voters: 1 may fail; 1 does not answer, so no other may fail
";
        assert_eq!(table(&members, Style::default()), expected);
    }

    #[test]
    fn the_summary_says_what_the_number_of_voters_tolerates() {
        for (names, expected) in [
            (&["n1"][..], "1 voter: none may fail"),
            (&["n1", "n2"], "2 voters: none may fail, no more than with 1"),
            (&["n1", "n2", "n3"], "3 voters: 1 may fail"),
            (
                &["n1", "n2", "n3", "n4"],
                "4 voters: 1 may fail, no more than with 3",
            ),
            (
                &["n1", "n2", "n3", "n4", "n5!"],
                "5 voters: 2 may fail; 1 does not answer, so 1 more may fail",
            ),
            (
                &["n1", "n2!", "n3!"],
                "3 voters: 1 may fail; 2 do not answer, so there is no majority",
            ),
        ] {
            assert_eq!(summary(&members(names)), expected);
        }
    }

    #[test]
    fn the_command_says_how_to_start_the_new_member() {
        let options = |config: &str| {
            let mut options = NodesOptions::default();
            options.config = Some(config.into());
            options
        };
        let node = |id: &str| NodeSpec {
            id: id.to_owned(),
            host: "127.0.0.1".to_owned(),
            port: 9101,
        };
        let hint = StartHint::new("n4", &options(nodes::DEFAULT_CONFIG), &[node("n1"), node("n4")]);
        let waiting = hint.progress(&members(&["n1"]));
        assert_eq!(
            waiting.as_deref(),
            Some("waiting for n4; start it with: wiber-node --id n4")
        );
        assert_eq!(hint.progress(&members(&["n1", "n4+!"])), waiting);
        assert_eq!(
            hint.progress(&members(&["n1", "n4+"])).unwrap(),
            "n4 is copying the log"
        );
        assert_eq!(hint.progress(&members(&["n1", "n4"])), None);
        assert_eq!(hint.unknown_member_text(), None);
        assert_eq!(similar_node_id("N4", &[node("n1"), node("n4")]), Some("n4"));
        assert_eq!(similar_node_id("n4", &[node("N4"), node("n4")]), None);
        let mut status = NodeStatus {
            formation: Formation::Waiting { missing: Vec::new() },
            warnings: vec!["n1 is in cluster a, n2 in cluster b".to_owned()],
            ..NodeStatus::default()
        };
        assert_eq!(
            hint.running_member_text(&status),
            "n4 runs, but cannot join: n1 is in cluster a, n2 in cluster b"
        );
        status.formation = Formation::Joining;
        assert_eq!(
            hint.running_member_text(&status),
            "n4 runs; waiting until it joins"
        );
        let hint = StartHint::new("n4", &options("my.yaml"), &[node("n1")]);
        assert!(
            hint.unknown_member_text()
                .unwrap()
                .contains("my.yaml does not name it")
        );
        assert_eq!(
            hint.text,
            "waiting for n4; start it with: wiber-node --id n4 --config my.yaml (first add n4 to `nodes` in my.yaml)"
        );
    }
}
