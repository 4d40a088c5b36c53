//! `wiber rooms`: topics with a list of participants.

use anyhow::Context as _;
use clap::{Args, Subcommand};
use serde_json::json;
use wiber_client::{
    Client, Consistency, DirectMessage, GrantChange, History, ListedRoom, Participant, RightSet,
};
use wiber_protocol::chat::{
    labels::Json,
    rooms::{MAX_PAGE, check_room},
};

use crate::{
    chats::{optional_json, parse_json, print_change},
    dm::{self, Message, Reading, parse_person},
    exit::usage_error,
    exit_codes,
    format::print_json,
    grid::{Cell, Column},
    listing::Listing,
    nodes::NodesOptions,
    output, runtime, topic,
};

#[derive(Clone, Debug, Args)]
#[command(after_help = concat!(
    "Examples:\n  wiber rooms add order.42 ada bob\n  wiber rooms send order.42 ada 'Is it shipped?'\n  wiber rooms show order.42\n\n",
    exit_codes!("if the command succeeded", "if it failed or its result is unknown")
))]
pub(crate) struct RoomsOptions {
    #[command(subcommand)]
    action: Option<Action>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// List all rooms. This is the default; `wiber dm list NAME` lists those of one person
    #[command(after_help = exit_codes!("if a majority answered", "if not"))]
    List,
    /// Add participants, or change their options. An option that is left out stays as it is. The first one makes the topic a room, in which tokens grant nothing
    #[command(after_help = exit_codes!("if all are in the room", "if not; it is safe to repeat the command"))]
    Add {
        #[command(flatten)]
        who: People,
        /// Their rights, with commas: sub, pub, hst and prs; or none [default for a newcomer: all four]
        #[arg(long, value_name = "RIGHTS", value_parser = str::parse::<RightSet>)]
        allow: Option<RightSet>,
        #[arg(long, value_name = "WHICH", help = "Which messages they may read: all or since_joining [default for a newcomer: `since_joining`]", value_parser = str::parse::<History>)]
        history: Option<History>,
    },
    /// Print a room's data, such as its title, or replace it
    #[command(after_help = exit_codes!("if the data is printed or stored", "if not, or if the result is unknown"))]
    Data {
        /// The room
        #[arg(value_parser = parse_room)]
        room: String,
        /// Up to 1 KiB of JSON, such as '{"title": "Team"}'; null removes the data
        #[arg(value_name = "JSON", value_parser = parse_json)]
        data: Option<Json>,
    },
    /// Remove participants. They get no later message
    #[command(after_help = exit_codes!("if none of them is in the room", "if not; it is safe to repeat the command"))]
    Remove {
        #[command(flatten)]
        who: People,
    },
    /// List a room's participants, with their rights and read markers
    #[command(after_help = exit_codes!("if a majority answered", "if not, or if the topic is no room"))]
    Show {
        /// The room
        #[arg(value_parser = parse_room)]
        room: String,
    },
    /// Send a message as a participant
    #[command(after_help = exit_codes!("if the message is stored", "if not, or if the result is unknown"))]
    Send {
        /// The room
        #[arg(value_parser = parse_room)]
        room: String,
        /// Who sends
        #[arg(value_parser = parse_person)]
        person: String,
        #[command(flatten)]
        message: Message,
    },
    /// Print the newest messages of a room, also those from before anybody joined
    #[command(after_help = exit_codes!("if the messages were read and marked", "if not"))]
    Read {
        /// The room
        #[arg(value_parser = parse_room)]
        room: String,
        /// Mark the printed messages as read by this participant
        #[arg(value_parser = parse_person)]
        person: Option<String>,
        #[command(flatten)]
        reading: Reading,
    },
    /// Delete one message for everybody
    #[command(after_help = exit_codes!("if the message is deleted", "if not, or if the result is unknown"))]
    DeleteMessage {
        /// The room
        #[arg(value_parser = parse_room)]
        room: String,
        /// The offset of the message, as `wiber rooms read` prints it
        offset: u64,
    },
}

#[derive(Clone, Debug, Args)]
struct People {
    /// The room
    #[arg(value_parser = parse_room)]
    room: String,
    /// The users, as in the claim `sub` of their tokens
    #[arg(value_name = "NAME", required = true, value_parser = parse_person)]
    people: Vec<String>,
}

fn parse_room(name: &str) -> Result<String, String> {
    check_room(name).map_err(topic::error_text)?;
    Ok(name.to_owned())
}

const ROOMS: Listing<ListedRoom> = Listing {
    noun: "room",
    columns: &[
        Column::text("room"),
        Column::number("participants"),
        Column::number("newest offset"),
    ],
    row: |room| {
        vec![
            Cell::from_untrusted_text(&room.room),
            Cell::new(room.participants.to_string()),
            Cell::new(room.high_watermark.to_string()),
        ]
    },
};

const PARTICIPANTS: Listing<Participant> = Listing {
    noun: "participant",
    columns: &[
        Column::text("user"),
        Column::text("allow"),
        Column::text("history"),
        Column::number("joined after"),
        Column::number("read"),
    ],
    row: |participant| {
        vec![
            Cell::from_untrusted_text(&participant.user),
            Cell::new(participant.allow.to_string()),
            Cell::new(participant.history.name()),
            Cell::new(participant.joined_after.to_string()),
            Cell::new(participant.read.to_string()),
        ]
    },
};

pub(crate) fn run(options: &RoomsOptions) -> anyhow::Result<()> {
    let (nodes, json) = (options.nodes.resolve()?, options.json);
    runtime::block_on(async {
        let client = topic::client(topic::leader_first(nodes).await);
        match options.action.as_ref().unwrap_or(&Action::List) {
            Action::List => list(&client, json).await,
            Action::Add { who, allow, history } => {
                add(
                    &client,
                    who,
                    GrantChange {
                        allow: *allow,
                        history: *history,
                    },
                    json,
                )
                .await
            }
            Action::Data { room, data: None } => print_json(&client.room_data(room).await?).map(drop),
            Action::Data {
                room,
                data: Some(data),
            } => {
                let changed = client.set_room_data(room, optional_json(data)).await?;
                print_change(changed, &format!("the data of {room}"), json)
            }
            Action::Remove { who } => remove(&client, who, json).await,
            Action::Show { room } => show(&client, room, json).await,
            Action::Send {
                room,
                person,
                message,
            } => {
                let new = DirectMessage::in_room(person, room, &message.text)
                    .map_err(|error| usage_error(topic::error_text(error)))?;
                message.send(&client, new, json).await
            }
            Action::Read {
                room,
                person,
                reading,
            } => {
                let exists = client.participants(room, None, 1).await;
                exists.with_context(|| format!("cannot read {room}"))?;
                reading
                    .print(&client, room, person.as_deref(), Consistency::Strong, json)
                    .await
            }
            Action::DeleteMessage { room, offset } => dm::delete(&client, room, *offset, json).await,
        }
    })
}

async fn list(client: &Client, json: bool) -> anyhow::Result<()> {
    let (mut after, mut has_ended) = (None::<String>, false);
    let next = async || {
        if has_ended {
            return Ok(None);
        }
        let page = client.rooms(after.as_deref(), MAX_PAGE).await?;
        (has_ended, after) = (page.next_after.is_none(), page.next_after);
        Ok(Some(page.rooms))
    };
    ROOMS.print_pages(next, json).await
}

async fn show(client: &Client, room: &str, json: bool) -> anyhow::Result<()> {
    let (mut after, mut has_ended) = (None::<String>, false);
    let next = async || {
        if has_ended {
            return Ok(None);
        }
        let page = client.participants(room, after.as_deref(), MAX_PAGE).await?;
        (has_ended, after) = (page.next_after.is_none(), page.next_after);
        Ok(Some(page.participants))
    };
    PARTICIPANTS.print_pages(next, json).await
}

/// Prints a line for each person, so that the output shows how far a failed command has come.
async fn add(
    client: &Client,
    People { room, people }: &People,
    change: GrantChange,
    json: bool,
) -> anyhow::Result<()> {
    for person in people {
        let added = client.add_participant(room, person, change).await;
        let added = added.with_context(|| format!("cannot add {person} to {room}"))?;
        if json {
            print_json(&json!(added))?;
        } else {
            let (allow, history) = (added.allow, added.history.name());
            output::print(&format!(
                "{person} is in {room} (allow {allow}, history {history})\n"
            ))?;
        }
    }
    Ok(())
}

async fn remove(client: &Client, People { room, people }: &People, json: bool) -> anyhow::Result<()> {
    for person in people {
        let changed = client.remove_participant(room, person).await;
        let changed = changed.with_context(|| format!("cannot remove {person} from {room}"))?;
        if json {
            print_json(&json!({"user": person, "changed": changed}))?;
        } else if changed {
            output::print(&format!("removed {person} from {room}\n"))?;
        } else {
            output::print(&format!("{person} was not in {room}\n"))?;
        }
    }
    Ok(())
}
