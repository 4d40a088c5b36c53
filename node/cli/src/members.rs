//! `wiber members`: lists the members of the cluster, and adds, removes or replaces one.
//!
//! Any node accepts a change and passes it to the leader. If that node fails before it answers, the command repeats the
//! request at the next node. Repeating a change is safe: the change continues from where it stopped.

mod request;
mod text;

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::{Args, Subcommand};
use wiber_net::admin;
use wiber_protocol::{
    config::{NodeSpec, is_node_id},
    members::{Action, ChangeRequest, Members},
    status::NodeStatus,
};

use crate::{
    admin::request_json_within,
    end::Interrupt,
    exit::{Interrupted, usage_error},
    exit_codes,
    format::escape_json_controls,
    nodes::{NodesOptions, OwnCluster},
    output::{self, print},
    runtime,
};

/// How long to wait for the nodes to return the list of members.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Args)]
#[command(
    disable_help_subcommand = true,
    after_help = concat!(
        "Examples:\n  wiber members\n  wiber members add n4\n  wiber members remove n3\n  \
         wiber members replace n3 n4\n\n",
        exit_codes!("if the members were listed or changed", "if not, or if there is no majority or no leader")
    )
)]
pub(crate) struct MembersOptions {
    #[command(subcommand)]
    change: Option<Change>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

#[derive(Clone, Debug, Subcommand)]
enum Change {
    /// Add a node, which can be started before or after this command
    #[command(after_help = exit_codes!("if the node is a member", "if not"))]
    Add {
        /// The name of the new member
        #[arg(value_parser = node_id)]
        id: String,
    },
    /// Remove a member, whether it runs or not
    #[command(after_help = exit_codes!("if the member was removed", "if not, or if there is no such member"))]
    Remove {
        /// The name of the member
        #[arg(value_parser = node_id)]
        id: String,
    },
    /// Replace a member by another node in one step, whether the member runs or not
    #[command(after_help = exit_codes!("if the new node has taken the member's place", "if not"))]
    Replace {
        /// The name of the member to remove
        #[arg(value_parser = node_id)]
        old: String,
        /// The name of the new member
        #[arg(value_parser = node_id)]
        new: String,
    },
}

fn node_id(text: &str) -> Result<String, &'static str> {
    let is_valid = is_node_id(text);
    is_valid
        .then(|| text.to_owned())
        .ok_or("a node's name has 1 to 32 of the characters A-Z a-z 0-9 _ -")
}

impl Change {
    fn request(&self) -> ChangeRequest {
        let (action, id, with) = match self {
            Self::Add { id } => (Action::Add, id, None),
            Self::Remove { id } => (Action::Remove, id, None),
            Self::Replace { old, new } => (Action::Replace, old, Some(new.clone())),
        };
        ChangeRequest {
            action,
            id: id.clone(),
            with,
            host: None,
            port: None,
            again: false,
        }
    }
}

pub(crate) fn run(options: &MembersOptions) -> anyhow::Result<()> {
    let nodes = options.nodes.resolve()?;
    let Some(change) = &options.change else {
        let members = runtime::block_on(request::list(&nodes, LIST_TIMEOUT))?;
        show(&members, options.json)?;
        if let Some(reason) = members.lost_majority() {
            bail!(reason);
        }
        ensure!(
            members.leader.is_some(),
            "there is no leader: this is the last known list"
        );
        return Ok(());
    };
    let request = change.request();
    let change = request.change().map_err(usage_error)?;
    if let Some(id) = change.adds()
        && let Some(config) = options.nodes.config_file()
        && let Some(similar) = text::similar_node_id(id, &nodes)
    {
        bail!("{} does not name {id}; did you mean {similar}?", config.display());
    }
    let hint = change
        .adds()
        .map(|id| text::StartHint::new(id, &options.nodes, &nodes));
    let members = runtime::block_on(async {
        let mut interrupt = Interrupt::new().context("cannot wait for Ctrl-C")?;
        let changed = interrupt
            .run_until_ctrl_c(request::change(nodes, request, hint.as_ref()))
            .await;
        let progress = "the change may not be complete; repeat the command to continue it";
        changed.ok_or_else(|| Interrupted(progress.to_owned()))?
    })?;
    if !options.json {
        print(&format!("{}\n", text::completion_text(&change)))?;
    }
    show(&members, options.json)
}

/// Returns the leader among `nodes`.
pub(crate) async fn leader(nodes: &[NodeSpec]) -> anyhow::Result<NodeSpec> {
    let leader = request::list(nodes, LIST_TIMEOUT).await?.leader;
    let leader = leader.context("there is no leader: a majority of the voters must run")?;
    if let Some(node) = nodes.iter().find(|node| node.id == leader) {
        return Ok(node.clone());
    }
    let own = OwnCluster::new(nodes);
    // Ask each node for its name, because the name of a node that was given by address is unknown.
    for node in nodes {
        let status = request_json_within::<NodeStatus>(node, admin::get("/status"), LIST_TIMEOUT).await;
        if status.is_ok_and(|status| status.id == leader) && own.check(node).await.is_ok() {
            return Ok(node.clone());
        }
    }
    bail!("the leader {leader} is not among the given nodes: add its address")
}

/// Fails if this user cannot get the list of members from any node.
pub(crate) async fn check_access(nodes: &[NodeSpec]) -> anyhow::Result<()> {
    request::list(nodes, LIST_TIMEOUT).await.map(drop)
}

fn show(members: &Members, json: bool) -> anyhow::Result<()> {
    let text = if json {
        escape_json_controls(&serde_json::to_string(members)?) + "\n"
    } else {
        text::table(members, output::style())
    };
    print(&text).map(|_| ())
}
