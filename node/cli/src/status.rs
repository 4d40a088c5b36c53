//! `wiber status`: the status of every node as a table with one line per node, like `etcdctl endpoint status -w table`.

mod attention;
mod configuration;
mod patience;
mod ready;
mod table;
mod verdict;

use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::Args;
use serde::Serialize;
use wiber_api::attention::{Attention, AttentionItem};
use wiber_net::admin::host_and_port;
use wiber_protocol::{
    census::{Census, Doubt},
    config::NodeSpec,
    denial,
    group_report::DeferredGroup,
    status::{BackupAges, Formation, MemberList, MemberStatus, NodeStatus, Quorum, Role, Standing, Verdict},
};

use crate::{
    board::{self, NodeAnswer, StatusBoard},
    exit_codes,
    format::escape_json_controls,
    grid::Style,
    nodes::NodesOptions,
    output::nats_line,
    output::{self, print},
    runtime, watch, when,
};

/// The pause between two checks of `--wait`.
const WAIT_PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, Args)]
#[command(
    after_help = exit_codes!("if all members answered and all voters are ready, or after --watch", "if not")
)]
pub(crate) struct StatusOptions {
    /// Repeat until Ctrl-C: redraw in place on a terminal, otherwise print a new table every second
    #[arg(long)]
    watch: bool,
    /// Wait at most TIME until all members are ready; after a restore, wait for all nodes [default: give up after 5m in
    /// which no node makes progress]
    #[arg(long, value_name = "TIME", num_args = 0..=1, value_parser = when::time_span, conflicts_with = "watch")]
    #[expect(clippy::option_option, reason = "the form of a flag with an optional value")]
    wait: Option<Option<Duration>>,
    /// Print JSON, one document per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

/// A node in the table or in the JSON document, with its status or the reason why its status is unknown.
#[derive(Clone, Debug, Serialize)]
struct NodeRow<'a> {
    id: &'a str,
    #[serde(serialize_with = "as_address")]
    address: &'a NodeSpec,
    #[serde(skip_serializing_if = "is_unknown")]
    standing: Standing,
    #[serde(skip)]
    why_no_part: Option<String>,
    #[serde(flatten)]
    answer: Answer<'a>,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
enum Answer<'a> {
    /// Why the status is unknown, in a few words.
    Error(&'a str),
    Status(&'a NodeStatus),
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the form serde calls")]
fn is_unknown(standing: &Standing) -> bool {
    *standing == Standing::Unknown
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the form serde calls")]
fn as_address<S: serde::Serializer>(spec: &&NodeSpec, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&host_and_port(&spec.host, spec.port))
}

impl NodeRow<'_> {
    fn status(&self) -> Option<&NodeStatus> {
        match self.answer {
            Answer::Status(status) => Some(status),
            Answer::Error(_) => None,
        }
    }
}

/// The nodes' answers, compared with the newest membership that any of them reports.
struct Report<'a> {
    rows: Vec<NodeRow<'a>>,
    /// `None` if no node reports a membership.
    members: Option<MemberList>,
    verdict: Verdict,
    /// Why the addresses do not identify a single cluster.
    doubt: Option<Doubt>,
}

impl<'a> Report<'a> {
    fn new(answers: &'a [NodeAnswer<NodeStatus>]) -> Self {
        let statuses: Vec<&NodeStatus> = answers
            .iter()
            .filter_map(|node| node.result.as_ref().ok())
            .collect();
        let answered = answers
            .iter()
            .map(|node| (node.spec.clone(), node.result.as_ref().ok()));
        let trusted = Census::of_statuses(&answered.collect::<Vec<_>>()).trusted(&statuses);
        let members = MemberList::newest(trusted.as_deref().unwrap_or_default(), &[]);
        let row = |answer: &'a NodeAnswer<NodeStatus>| {
            let standing = |status| {
                members
                    .as_ref()
                    .map_or(Standing::Unknown, |members| members.standing(status))
            };
            let why_no_part = |status| members.as_ref()?.why_no_part(status);
            NodeRow {
                id: &answer.id,
                address: &answer.spec,
                standing: answer.result.as_ref().map_or(Standing::Unknown, standing),
                why_no_part: answer.result.as_ref().ok().and_then(why_no_part),
                answer: match &answer.result {
                    Ok(status) => Answer::Status(status),
                    Err(reason) => Answer::Error(reason),
                },
            }
        };
        Self {
            rows: answers.iter().map(row).collect(),
            verdict: Quorum::of(&members.clone().unwrap_or_default(), &statuses, &[]).verdict(),
            members,
            doubt: trusted.err(),
        }
    }

    /// Returns the name of the leader. If several members claim to lead, the one with the highest term wins.
    ///
    /// If none does, returns the leader that a follower names, but only if that node has not answered itself. It might
    /// be running at an address that is missing from the configuration.
    fn leader(&self) -> Option<&str> {
        let taking_part = || {
            let rows = self.rows.iter().filter(|row| row.standing.takes_part());
            rows.filter_map(NodeRow::status)
        };
        let leading = taking_part()
            .filter(|status| status.role == Role::Leader)
            .max_by_key(|status| status.term);
        leading.map(|status| status.id.as_str()).or_else(|| {
            taking_part()
                .filter_map(|status| status.leader.as_deref())
                .find(|name| {
                    self.rows
                        .iter()
                        .all(|row| row.id != *name || row.status().is_none())
                })
        })
    }

    /// Returns the problems that cause exit code 1:
    ///
    /// - A member does not answer, or has no address.
    /// - A running node does not take part in the cluster.
    /// - There is no leader, or the leader has no majority.
    ///
    /// A stopped node that is not a member counts only if the user named it with `--addr` (`is_configured` is false).
    fn problems(&self, is_configured: bool) -> Vec<String> {
        let is_needed = |id: &str| {
            let members = self.members.as_ref().filter(|_| is_configured);
            members.is_none_or(|members| members.has_name(id))
        };
        let of_nodes = self.rows.iter().filter_map(|row| match row.answer {
            Answer::Error(reason) => is_needed(row.id).then(|| format!("{}: {reason}", row.id)),
            Answer::Status(status) => row.why_no_part.clone().or_else(|| {
                let id = row.id;
                let leads = self.verdict.leader.as_ref() == Some(&status.id);
                if self.members.is_some() && status.formation != Formation::Formed {
                    Some(format!("{id} runs but has not joined the cluster"))
                } else if status.is_opening() && status.storage.damage.is_some() {
                    Some(format!("{id} is repairing its log"))
                } else if status.is_opening() {
                    Some(format!("{id} is starting"))
                } else {
                    let is_cut_off = status.majority_lost_ms().is_some()
                        || (leads && self.verdict.outlook.lacks_majority());
                    is_cut_off.then(|| format!("no majority answers the leader {id}"))
                }
            }),
        });
        let members = self.members.iter().filter(|_| is_configured);
        let members = members.flat_map(|members| &members.0);
        let unknown = members.filter(|member| self.rows.iter().all(|row| row.id != member.id));
        let unknown = unknown.map(|member| {
            let id = &member.id;
            format!("{id} is a member, but its address is unknown; add it to cluster.yaml or remove it from the cluster")
        });
        // Do not report a missing leader if a node denies access, because that node may be the leader.
        let is_hidden = self
            .rows
            .iter()
            .any(|row| matches!(row.answer, Answer::Error(reason) if denial::is_any(reason)));
        let leaderless = (self.leader().is_none() && !is_hidden).then(|| "there is no leader".to_owned());
        let doubt = self.doubt.iter().map(Doubt::to_string);
        doubt.chain(of_nodes).chain(unknown).chain(leaderless).collect()
    }
}

/// Returns the line with the ages of the newest backups, or an empty string if no node reports a backup.
fn backup_line(report: &Report<'_>) -> String {
    let age = |of: fn(BackupAges) -> Option<u64>, kind: &str| {
        let ages = report.rows.iter().filter_map(|row| of(row.status()?.backups?));
        Some(match ages.min()? {
            BackupAges::MISSING_MS.. => format!("none that restores this cluster ({kind})"),
            ms => format!("{} old ({kind})", crate::units::span_from_millis(ms)),
        })
    };
    let ages = [
        age(|of| of.continuous_ms, "continuous"),
        age(|of| of.file_ms, "file"),
    ];
    match ages.into_iter().flatten().collect::<Vec<_>>().join(", ") {
        ages if ages.is_empty() => ages,
        ages => format!("newest backup: {ages}\n"),
    }
}

/// Formats the nodes as a table or as a JSON document. The text ends in a line end.
fn write(
    report: &Report<'_>,
    attention: &Attention,
    deferred: &[DeferredGroup],
    json: bool,
    style: Style,
) -> anyhow::Result<String> {
    #[derive(Serialize)]
    struct Document<'a> {
        leader: Option<&'a str>,
        verdict: &'a Verdict,
        members: Option<&'a [MemberStatus]>,
        nodes: &'a [NodeRow<'a>],
        #[serde(skip_serializing_if = "<[_]>::is_empty")]
        attention: &'a [AttentionItem],
        #[serde(skip_serializing_if = "<[_]>::is_empty")]
        deferred: &'a [DeferredGroup],
    }
    Ok(if json {
        let document = Document {
            leader: report.leader(),
            verdict: &report.verdict,
            members: report.members.as_ref().map(|members| &members.0[..]),
            nodes: &report.rows,
            attention: &attention.items,
            deferred,
        };
        escape_json_controls(&serde_json::to_string(&document)?) + "\n"
    } else {
        let open = report.rows.iter().find_map(|row| row.status()?.open_log_format);
        let hint = open.map(|format| {
            format!("every member reads log format {format}; `wiber switch-format` switches to it for good\n")
        });
        let nats = nats_line(report.rows.iter().filter_map(|row| row.status()?.nats.clone()));
        let members = report.rows.iter().filter(|row| row.standing.takes_part());
        let known = members
            .filter_map(NodeRow::status)
            .filter(|status| status.configuration.is_some());
        let informed = known.max_by_key(|status| (status.term, status.role == Role::Leader));
        let settings = informed.and_then(configuration::lines).unwrap_or_default();
        table::table(&report.rows, &report.verdict, style)
            + &settings
            + &nats
            + &backup_line(report)
            + &hint.unwrap_or_default()
            + &attention::deferred_lines(deferred)
            + &attention::lines(attention)
    })
}

pub(crate) fn run(options: &StatusOptions) -> anyhow::Result<()> {
    // Show the status even if the nodes' cluster id differs from the one in the configuration file. That is normal
    // after a restore, and the user needs to see the new id to update the file.
    let nodes = options.nodes.resolve_any_cluster()?;
    let mut problems = runtime::block_on(show(options, nodes.clone()))?;
    if !options.watch
        && let Err(error) = options.nodes.check_cluster_id(&nodes)
    {
        problems.push(error.to_string());
    }
    ensure!(problems.is_empty(), problems.join("; "));
    Ok(())
}

/// Prints the status, and returns the problems found. With `--watch`, returns no problems.
async fn show(options: &StatusOptions, specs: Vec<NodeSpec>) -> anyhow::Result<Vec<String>> {
    let style = output::style();
    // With `--addr`, the node names are unknown, so `StatusBoard` cannot check that the expected node answers at each
    // address.
    let is_configured = options.nodes.config_file().is_some();
    let mut board = StatusBoard::new(specs, is_configured);
    let attention = attention::Watcher::default();
    let text = |answers: &[NodeAnswer<NodeStatus>]| {
        let report = Report::new(answers);
        write(
            &report,
            &attention.newest(&report),
            &attention.deferred.borrow(),
            options.json,
            style,
        )
    };
    if options.watch {
        tokio::select! {
            watched = watch::watch(&mut board, !options.json, text) => watched?,
            never = attention.follow() => match never {},
        }
        return Ok(Vec::new());
    }
    let since = Instant::now();
    let mut patience = options.wait.map(patience::WaitLimit::new);
    loop {
        board.refresh(board::ALL_NODES_TIMEOUT).await;
        let report = Report::new(board.nodes());
        let mut problems = report.problems(is_configured);
        if problems.is_empty() && patience.is_some() {
            problems = ready::members_catching_up(&report);
            problems.extend(ready::nodes_not_joined(&report, is_configured));
            problems.extend(ready::members_not_compared(&report));
        }
        if problems.is_empty() {
            problems = ready::problems(&report, is_configured || patience.is_some()).await;
        }
        let is_denied = report
            .rows
            .iter()
            .all(|row| matches!(row.answer, Answer::Error(reason) if denial::is_any(reason)));
        let statuses: Vec<&NodeStatus> = report.rows.iter().filter_map(NodeRow::status).collect();
        let is_over = patience
            .as_mut()
            .is_none_or(|patience| patience.is_over(&statuses, since.elapsed()));
        if problems.is_empty() || is_denied || is_over {
            attention.choose_node(&report);
            attention.refresh().await;
            print(&text(board.nodes())?)?;
            return Ok(problems);
        }
        tokio::time::sleep(WAIT_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::ids::RaftId;

    use super::*;

    fn spec(id: &str) -> NodeSpec {
        NodeSpec {
            id: id.to_owned(),
            host: "127.0.0.1".to_owned(),
            port: 9101,
        }
    }

    fn answer(id: &str, role: Role, term: u64, leader: Option<&str>) -> NodeAnswer<NodeStatus> {
        NodeAnswer {
            id: id.to_owned(),
            spec: spec(id),
            result: Ok(NodeStatus {
                id: id.to_owned(),
                role,
                term,
                leader: leader.map(str::to_owned),
                ..NodeStatus::default()
            }),
        }
    }

    fn unreachable_answer(id: &str) -> NodeAnswer<NodeStatus> {
        NodeAnswer {
            id: id.to_owned(),
            spec: spec(id),
            result: Err("connection refused".to_owned()),
        }
    }

    #[track_caller]
    fn check(answers: &[NodeAnswer<NodeStatus>], expected_leader: Option<&str>, expected: &[&str]) {
        let report = Report::new(answers);
        assert_eq!(report.leader(), expected_leader);
        assert_eq!(report.problems(true), expected);
    }

    /// `--wait` must keep waiting while a new member has copied only a small part of the log.
    #[test]
    fn a_learner_still_copies() {
        let mut node = answer("n1", Role::Leader, 1, Some("n1"));
        let member = |id: &str, number, voter| MemberStatus {
            id: id.to_owned(),
            raft_id: RaftId(number),
            voter,
            ..MemberStatus::default()
        };
        node.result.as_mut().unwrap().members = vec![member("n1", 0, true), member("n2", 2, false)];
        assert_eq!(
            ready::members_catching_up(&Report::new(&[node])),
            ["n2 has not copied the log yet"]
        );
    }

    /// Regression test: one node of the cluster is left, and a node of another cluster also answers. The report must
    /// not mistake the first for the foreign node, and advise to rebuild it.
    #[test]
    fn a_node_of_another_cluster_does_not_say_who_the_members_are() {
        let of_cluster = |id, port, cluster, ports: [u16; 3], membership_index| {
            let mut node = answer(id, Role::Follower, 2, None);
            node.spec.port = port;
            let status = node.result.as_mut().unwrap();
            status.cluster_id = Some(wiber_protocol::ids::ClusterId(u128::from(cluster)));
            status.raft_id = RaftId(cluster + u64::from(port));
            status.membership_index = membership_index;
            let member = |(number, port)| MemberStatus {
                id: format!("n{number}"),
                raft_id: RaftId(cluster + number),
                host: "127.0.0.1".to_owned(),
                port,
                voter: true,
            };
            status.members = (1..).zip(ports).map(member).collect();
            node
        };
        let mut n2 = unreachable_answer("n2");
        n2.spec.port = 2;
        let answers = [
            of_cluster("n1", 1, 10, [1, 2, 3], 0),
            n2,
            of_cluster("n3", 3, 20, [7, 8, 3], 9),
        ];
        let standings: Vec<_> = Report::new(&answers)
            .rows
            .iter()
            .map(|row| row.standing)
            .collect();
        assert_eq!(
            standings,
            [Standing::Voter, Standing::Unknown, Standing::NotMember]
        );
    }

    #[test]
    fn a_node_without_an_answer_and_a_missing_leader_are_problems() {
        let follower = |id, leader| answer(id, Role::Follower, 2, leader);
        check(
            &[
                answer("n1", Role::Leader, 2, Some("n1")),
                follower("n2", Some("n1")),
            ],
            Some("n1"),
            &[],
        );
        check(
            &[unreachable_answer("n1"), follower("n2", None)],
            None,
            &["n1: connection refused", "there is no leader"],
        );
        let mut alone = answer("n1", Role::Leader, 2, Some("n1"));
        alone.result.as_mut().unwrap().quorum_ack_ms = Some(26_400);
        check(&[alone], Some("n1"), &["no majority answers the leader n1"]);
        check(&[follower("n2", None)], None, &["there is no leader"]);
    }

    #[test]
    fn the_leader_has_the_higher_term_and_may_be_a_node_outside_the_list() {
        let old = answer("n1", Role::Leader, 2, Some("n1"));
        let new = answer("n2", Role::Leader, 3, Some("n2"));
        check(&[old, new], Some("n2"), &[]);
        let follower = || answer("n2", Role::Follower, 3, Some("n1"));
        check(&[follower()], Some("n1"), &[]);
        // The leader has moved to another port.
        check(
            &[unreachable_answer("n1"), follower()],
            Some("n1"),
            &["n1: connection refused"],
        );
        let candidate = answer("n1", Role::Candidate, 3, None);
        check(&[candidate, follower()], None, &["there is no leader"]);
    }

    #[test]
    fn the_document_has_an_error_or_a_status_for_each_node() {
        let answer = [
            unreachable_answer("n1"),
            answer("n2", Role::Leader, 3, Some("n2")),
        ];
        let text = write(
            &Report::new(&answer),
            &Attention::default(),
            &[],
            true,
            Style::default(),
        )
        .unwrap();
        assert!(text.ends_with("}\n") && text.lines().count() == 1);
        let document: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(document["leader"], "n2");
        assert_eq!(
            document["nodes"][0],
            serde_json::json!({"id": "n1", "address": "127.0.0.1:9101", "error": "connection refused"})
        );
        let status: NodeStatus = serde_json::from_value(document["nodes"][1]["status"].clone()).unwrap();
        assert_eq!((status.role, status.term), (Role::Leader, 3));
    }

    /// Returns the answer of a node with the name `id` and the Raft id `raft_id`. The node reports the membership
    /// `members` as of the log index `at`. The Raft id of each member is the digit in its name.
    fn answer_with_members(
        id: &str,
        raft_id: u64,
        role: Role,
        at: u64,
        members: &[&str],
    ) -> NodeAnswer<NodeStatus> {
        let member = |id: &&str| MemberStatus {
            id: (*id).to_owned(),
            raft_id: RaftId(id[1..].parse().unwrap()),
            voter: true,
            ..MemberStatus::default()
        };
        let mut answer = answer(id, role, 2, None);
        let status = answer.result.as_mut().unwrap();
        status.raft_id = RaftId(raft_id);
        status.membership_index = at;
        status.members = members.iter().map(member).collect();
        answer
    }

    #[test]
    fn members_count_and_not_processes() {
        let three = ["n1", "n2", "n3"];
        let n2 = answer_with_members("n2", 2, Role::Leader, 9, &three);
        let n3 = answer_with_members("n3", 3, Role::Follower, 9, &three);
        // A removed node named n1 still claims to lead, but its Raft id (77) is not a member's. It must not count as
        // the leader, although a member has the same name.
        let answers = [answer_with_members("n1", 77, Role::Leader, 0, &three), n2, n3];
        let report = Report::new(&answers);
        assert_eq!(report.leader(), Some("n2"));
        let problems = report.problems(true);
        assert!(
            problems.len() == 1 && problems[0].starts_with("n1 is not a member yet: "),
            "{problems:?}"
        );

        let two = ["n2", "n3"];
        let answers = [
            unreachable_answer("n1"),
            answer_with_members("n2", 2, Role::Leader, 12, &two),
            answer_with_members("n3", 3, Role::Follower, 12, &two),
        ];
        let report = Report::new(&answers);
        assert_eq!(report.problems(true), [""; 0], "a removed node may be stopped");
        assert_eq!(report.problems(false), ["n1: connection refused"]);
    }
}
