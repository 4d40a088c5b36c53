//! `wiber users`: removes a user of an application, or erases that user's conversations.

use clap::{Args, Subcommand};
use wiber_api::words::count_with_noun;

use crate::{dm::parse_person, exit::usage_error, exit_codes, nodes::NodesOptions, output, runtime, topic};

#[derive(Clone, Debug, Args)]
#[command(after_help = exit_codes!("if the command succeeded", "if it failed or its result is unknown"))]
pub(crate) struct UsersOptions {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    nodes: NodesOptions,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// Close a user's sockets on all gateways, and refuse all of the user's existing tokens
    #[command(after_help = exit_codes!("if the removal is stored", "if not, or if the result is unknown"))]
    Remove {
        /// The claim `sub` of the user's tokens
        #[arg(id = "name", value_name = "NAME", value_parser = parse_person)]
        user: String,
    },
    /// Delete all conversations of a user, with the messages and read markers of both sides
    #[command(after_help = exit_codes!("if all are deleted", "if some may be left"))]
    Erase {
        /// Whose conversations to delete
        #[arg(id = "name", value_name = "NAME", value_parser = parse_person)]
        user: String,
        /// Confirm the deletion
        #[arg(long)]
        yes: bool,
    },
}

pub(crate) fn run(options: &UsersOptions) -> anyhow::Result<()> {
    if let Action::Erase { user, yes: false } = &options.action {
        return Err(usage_error(format!(
            "this deletes all conversations of {user} for ever; add --yes to confirm"
        ))
        .into());
    }
    let nodes = options.nodes.resolve()?;
    runtime::block_on(async {
        let client = topic::client(topic::leader_first(nodes).await);
        let done = match &options.action {
            Action::Remove { user } => {
                client.remove_user(user).await?;
                format!("removed {user}: only tokens that are signed from now on are valid\n")
            }
            Action::Erase { user, .. } => {
                let erased = count_with_noun(
                    client.erase_conversations(user).await?,
                    "conversation",
                    "conversations",
                );
                format!("deleted {erased} of {user}; `wiber clean` erases deleted data from the disks\n")
            }
        };
        output::print(&done).map(drop)
    })
}
