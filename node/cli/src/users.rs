//! `wiber users`: removes, blocks or erases a user of an application.

use clap::{Args, Subcommand};
use wiber_api::words::count_with_noun;
use wiber_client::{Client, ErasedUser};
use wiber_protocol::chat::rooms::MAX_PAGE;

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
    /// Keep OTHER from writing to NAME in their conversation. Rooms are not affected
    #[command(after_help = exit_codes!("if the block is stored", "if not, or if the result is unknown"))]
    Block(Block),
    /// Let OTHER write to NAME again
    #[command(after_help = exit_codes!("if there is no such block any more", "if not, or if the result is unknown"))]
    Unblock(Block),
    /// List whom NAME blocks
    #[command(after_help = exit_codes!("if a majority answered", "if not"))]
    Blocks {
        /// The user who blocks
        #[arg(id = "name", value_name = "NAME", value_parser = parse_person)]
        user: String,
    },
    /// Print the number of a user's unread messages outside muted and hidden chats, up to 1000
    #[command(after_help = exit_codes!("if a majority answered", "if not"))]
    Unread {
        /// Whose messages to count
        #[arg(id = "name", value_name = "NAME", value_parser = parse_person)]
        user: String,
    },
    /// Delete all conversations of a user, with the messages of both sides; take the user out of all rooms and blocks
    #[command(after_help = exit_codes!("if all are deleted", "if some may be left"))]
    Erase {
        /// Whose conversations to delete
        #[arg(id = "name", value_name = "NAME", value_parser = parse_person)]
        user: String,
        /// Also delete what the user wrote in rooms
        #[arg(long)]
        rooms: bool,
        /// Confirm the deletion
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Clone, Debug, Args)]
struct Block {
    /// The user who blocks
    #[arg(value_parser = parse_person)]
    name: String,
    /// The user who is blocked
    #[arg(value_parser = parse_person)]
    other: String,
}

pub(crate) fn run(options: &UsersOptions) -> anyhow::Result<()> {
    if let Action::Erase {
        user,
        rooms,
        yes: false,
    } = &options.action
    {
        let (deleted, kept) = if *rooms {
            (" and all their messages in rooms", "")
        } else {
            ("", "; their messages in rooms stay, unless you add --rooms")
        };
        return Err(usage_error(format!(
            "this deletes all conversations of {user}{deleted} for ever, takes them out of all rooms, and drops the \
             blocks by and against them{kept}; add --yes to confirm"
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
            Action::Block(Block { name, other }) => {
                let state = if client.block(name, other).await? {
                    "now"
                } else {
                    "already"
                };
                format!("{name} {state} blocks {other}\n")
            }
            Action::Unblock(Block { name, other }) => {
                let state = if client.unblock(name, other).await? {
                    "no longer blocks"
                } else {
                    "did not block"
                };
                format!("{name} {state} {other}\n")
            }
            Action::Blocks { user } => blocks_text(&client, user).await?,
            Action::Unread { user } => format!("{}\n", client.unread_total(user).await?),
            Action::Erase { user, rooms, .. } => {
                erasure_text(user, client.erase_user(user, *rooms).await?, *rooms)
            }
        };
        output::print(&done).map(drop)
    })
}

async fn blocks_text(client: &Client, user: &str) -> anyhow::Result<String> {
    let mut text = String::new();
    let mut after = None;
    loop {
        let page = client.blocks(user, after.as_deref(), MAX_PAGE).await?;
        for name in &page.blocks {
            // A name can have a line break.
            text.extend(
                name.chars()
                    .map(|character| if character.is_control() { ' ' } else { character }),
            );
            text.push('\n');
        }
        after = page.next_after;
        if after.is_none() {
            return Ok(text);
        }
    }
}

fn erasure_text(user: &str, erased: ErasedUser, in_rooms: bool) -> String {
    let mut deleted = count_with_noun(erased.conversations, "conversation", "conversations");
    if in_rooms {
        deleted = format!(
            "{deleted} and {}",
            count_with_noun(erased.messages, "room message", "room messages")
        );
    }
    let mut lines = vec![format!(
        "deleted {deleted} of {user}; `wiber clean` erases deleted data from the disks\n"
    )];
    if erased.rooms > 0 {
        let kept = if in_rooms {
            ""
        } else {
            "; their messages there stay until you repeat the command with --rooms"
        };
        lines.push(format!(
            "took {user} out of {}{kept}\n",
            count_with_noun(erased.rooms, "room", "rooms")
        ));
    }
    if erased.blocks > 0 {
        lines.push(format!(
            "dropped {} by or against {user}\n",
            count_with_noun(erased.blocks, "block", "blocks")
        ));
    }
    lines.concat()
}
