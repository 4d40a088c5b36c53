//! `wiber clock`: tables of every node's clock, and of every node's measurements of the other nodes' clocks.
//!
//! All nodes are asked at the same time, each with a timeout of one second, so that a failed node does not delay the
//! table.

mod matrix;
mod nodes;
mod render;

use anyhow::ensure;
use clap::Args;
use serde::{Deserialize, Serialize};
use wiber_protocol::{
    census::Census,
    ids::ClusterId,
    line::NodesLine,
    status::{ClockState, ClockStatus},
};

use crate::{
    board::{self, NodeAnswer, StatusBoard, StatusDocument},
    exit_codes,
    grid::Style,
    nodes::NodesOptions,
    output::{self, print},
    runtime, watch,
};

#[derive(Clone, Debug, Args)]
#[command(
    after_help = exit_codes!("if all nodes answered and are synchronised, or after --watch", "if not")
)]
pub(crate) struct ClockOptions {
    /// Repeat until Ctrl-C: redraw in place on a terminal, otherwise print a new table every second
    #[arg(long)]
    watch: bool,
    /// Print JSON, one document per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

/// An element of `nodes` in the JSON document: a node's clock status, or the reason why it is unknown.
#[derive(Clone, Debug, Serialize)]
struct NodeClock {
    id: String,
    #[serde(flatten)]
    answer: Answer,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
enum Answer {
    /// Why the clock's status is unknown, in a few words.
    Error(String),
    Clock(Box<ClockStatus>),
}

/// The fields of `/status` that this command needs. The other fields are not parsed, because they may differ in a node
/// of another version.
#[derive(Deserialize)]
struct NodeReport {
    id: String,
    cluster_id: Option<ClusterId>,
    clock: Box<ClockStatus>,
}

impl StatusDocument for NodeReport {
    fn id(&self) -> &str {
        &self.id
    }
}

impl From<&NodeAnswer<NodeReport>> for NodeClock {
    fn from(node: &NodeAnswer<NodeReport>) -> Self {
        Self {
            id: node.id.clone(),
            answer: match &node.result {
                Ok(report) => Answer::Clock(report.clock.clone()),
                Err(reason) => Answer::Error(reason.clone()),
            },
        }
    }
}

fn clocks(answers: &[NodeAnswer<NodeReport>]) -> Vec<NodeClock> {
    let mut census = Census::new(answers.iter().map(|node| &node.spec));
    for node in answers {
        if let Some(line) =
            (node.result.as_ref().ok()).and_then(|report| NodesLine::of_status(report.cluster_id, &[]))
        {
            census.note(&node.spec, line);
        }
    }
    let clock = |node: &NodeAnswer<NodeReport>| match census.vote_of(&node.spec).map(|id| census.check(id)) {
        Some(Err(doubt)) => NodeClock {
            id: node.id.clone(),
            answer: Answer::Error(doubt.to_string()),
        },
        _ => node.into(),
    };
    answers.iter().map(clock).collect()
}

impl NodeClock {
    /// Returns why this node's time is unreliable; `None` if it is reliable.
    fn problem(&self) -> Option<String> {
        match &self.answer {
            Answer::Error(reason) => Some(format!("{}: {reason}", self.id)),
            Answer::Clock(clock) if clock.state != ClockState::Synchronised => {
                Some(format!("{}: {}", self.id, clock.state.as_str()))
            }
            Answer::Clock(_) => None,
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum OutputFormat {
    Json,
    Table(Style),
}

impl OutputFormat {
    /// Formats the nodes as tables or as a JSON document. The text ends in a line end.
    fn write(self, nodes: &[NodeClock]) -> anyhow::Result<String> {
        #[derive(Serialize)]
        struct Document<'a> {
            nodes: &'a [NodeClock],
        }
        Ok(match self {
            Self::Table(style) => render::render(nodes, style),
            Self::Json => {
                crate::format::escape_json_controls(&serde_json::to_string(&Document { nodes })?) + "\n"
            }
        })
    }
}

pub(crate) fn run(options: &ClockOptions) -> anyhow::Result<()> {
    // With `--addr`, the nodes' names are unknown and cannot be checked.
    let board = StatusBoard::new(options.nodes.resolve()?, options.nodes.config_file().is_some());
    let problems = runtime::block_on(show(options, board))?;
    ensure!(problems.is_empty(), problems.join("; "));
    Ok(())
}

/// Prints the clocks, and returns the problems found. With `--watch`, returns an empty list, because the problems could
/// be outdated by the time the command ends.
async fn show(options: &ClockOptions, mut board: StatusBoard<NodeReport>) -> anyhow::Result<Vec<String>> {
    let form = if options.json {
        OutputFormat::Json
    } else {
        OutputFormat::Table(output::style())
    };
    if options.watch {
        watch::watch(&mut board, !options.json, |answers| form.write(&clocks(answers))).await?;
        return Ok(Vec::new());
    }
    board.refresh(board::ALL_NODES_TIMEOUT).await;
    let nodes = clocks(board.nodes());
    print(&form.write(&nodes)?)?;
    Ok(nodes.iter().filter_map(NodeClock::problem).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: &str, answer: Answer) -> NodeClock {
        NodeClock {
            id: id.to_owned(),
            answer,
        }
    }

    #[test]
    fn a_node_that_is_not_synchronised_is_a_problem() {
        let clock = |state| {
            Answer::Clock(Box::new(ClockStatus {
                state,
                ..ClockStatus::default()
            }))
        };
        let problem = |answer| node("n1", answer).problem();
        assert_eq!(problem(clock(ClockState::Synchronised)), None);
        assert_eq!(
            problem(clock(ClockState::Unsynchronised)).unwrap(),
            "n1: unsynchronised"
        );
        assert_eq!(
            problem(Answer::Error("timed out".to_owned())).unwrap(),
            "n1: timed out"
        );
    }

    #[test]
    fn the_document_has_an_error_or_a_clock_for_each_node() {
        let nodes = [
            node("n1", Answer::Error("connection refused".to_owned())),
            node("n2", Answer::Clock(Box::default())),
        ];
        let text = OutputFormat::Json.write(&nodes).unwrap();
        assert!(text.ends_with("}\n") && text.lines().count() == 1);
        let document: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(
            document["nodes"][0],
            serde_json::json!({"id": "n1", "error": "connection refused"})
        );
        assert_eq!(document["nodes"][1]["id"], "n2");
        let clock: ClockStatus = serde_json::from_value(document["nodes"][1]["clock"].clone()).unwrap();
        assert_eq!(clock, ClockStatus::default());
    }
}
