//! `wiber groups`: lists the consumer groups, deletes a group, or moves its position.

use std::{process::ExitCode, time::Duration};

use clap::{Args, Subcommand};
use wiber_client::{Client, GroupLine};

use crate::{
    exit, exit_codes,
    grid::{Cell, Column},
    listing::Listing,
    nodes::NodesOptions,
    output::print,
    runtime, topic, units,
};

/// Timeout for deleting a group, or for moving its position.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Args)]
#[command(
    disable_help_subcommand = true,
    after_help = concat!(
        "Examples:\n  wiber groups\n  wiber groups 'orders.>' --json\n  wiber groups seek orders billing 1\n  \
         wiber groups delete orders billing\n\n",
        exit_codes!("if the groups were listed or changed", "if not")
    )
)]
pub(crate) struct GroupsOptions {
    #[command(subcommand)]
    change: Option<Change>,
    /// List only the groups of topics that match this name or pattern, such as `orders.*`
    #[arg(value_parser = topic::pattern)]
    pattern: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

#[derive(Clone, Debug, Subcommand)]
enum Change {
    /// Delete a group and its position
    #[command(after_help = exit_codes!("if the group was changed", "if not"))]
    Delete {
        /// The topic
        #[arg(value_parser = topic::topic_name)]
        topic: String,
        /// The group
        #[arg(value_parser = topic::group)]
        group: String,
    },
    /// Move a group's position to an offset, backwards or forwards
    #[command(after_help = exit_codes!("if the group was changed", "if not"))]
    Seek {
        /// The topic
        #[arg(value_parser = topic::topic_name)]
        topic: String,
        /// The group
        #[arg(value_parser = topic::group)]
        group: String,
        /// The offset of the next record to deliver (the first offset is 1). An offset beyond the end means the next new record
        offset: u64,
    },
}

const GROUPS: Listing<GroupLine> = Listing {
    noun: "group",
    columns: &[
        Column::text("topic"),
        Column::text("group"),
        Column::number("members"),
        Column::number("next"),
        Column::number("lag"),
        Column::number("outstanding"),
        Column::number("redelivered"),
        Column::number("dead"),
        Column::number("ack timeout"),
        Column::number("deliveries"),
    ],
    row,
};

fn row(group: &GroupLine) -> Vec<Cell> {
    let number = |number: u64| Cell::new(number.to_string());
    vec![
        Cell::words(&group.topic),
        Cell::words(&group.group),
        Cell::known(group.members, |members| members.to_string()),
        number(group.next_offset),
        number(group.lag),
        number(group.outstanding),
        number(group.redelivered),
        number(group.dead_letters),
        Cell::new(units::whole_span(group.ack_timeout_ms)),
        Cell::known(Some(group.max_deliveries).filter(|max| *max > 0), |max| {
            max.to_string()
        }),
    ]
}

pub(crate) fn run(options: &GroupsOptions) -> ExitCode {
    let nodes = match options.nodes.resolve() {
        Ok(nodes) => nodes,
        Err(error) => return exit::refuse(format!("{error:#}")),
    };
    let work = async {
        let client = topic::client(topic::leader_first(nodes).await);
        match &options.change {
            Some(change) => apply(change, &client).await,
            None => show(options, &client).await,
        }
    };
    match runtime::block_on(work) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => exit::fail(format!("{error:#}")),
    }
}

async fn apply(change: &Change, client: &Client) -> anyhow::Result<()> {
    let done = match change {
        Change::Delete { topic, group } => {
            client.delete_group(topic, group, CHANGE_TIMEOUT).await?;
            format!("deleted {group} of {topic}\n")
        }
        Change::Seek { topic, group, offset } => {
            client.seek_group(topic, group, *offset, CHANGE_TIMEOUT).await?;
            let offset = position_after_seek(*offset, topic, group, client).await;
            format!("moved {group} of {topic} to offset {offset}\n")
        }
    };
    print(&done).map(|_| ())
}

/// Returns the offset to which a seek to `requested` has moved the group. Beyond the topic's end, this is the offset of
/// the next new record.
///
/// The reply to a seek does not contain the offset, so it is read from the group's current position. If the group has
/// already moved past `requested`, the function returns `requested`.
async fn position_after_seek(requested: u64, topic: &str, group: &str, client: &Client) -> u64 {
    let groups = client.groups(Some(topic)).await.unwrap_or_default();
    let is_it = |line: &&GroupLine| line.topic == topic && line.group == group;
    // Use only the leader's answer, because another node may not have applied the seek yet. Only the leader reports the
    // number of members.
    let next = groups
        .iter()
        .find(is_it)
        .filter(|line| line.members.is_some())
        .map_or(requested, |line| line.next_offset);
    requested.max(1).min(next)
}

async fn show(options: &GroupsOptions, client: &Client) -> anyhow::Result<()> {
    let groups = client.groups(options.pattern.as_deref()).await?;
    GROUPS.print(&groups, options.json)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grid::Style;

    fn group() -> GroupLine {
        GroupLine {
            topic: "orders".to_owned(),
            group: "billing".to_owned(),
            next_offset: 18,
            outstanding: 2,
            lag: 103,
            redelivered: 1,
            dead_letters: 0,
            ack_timeout_ms: 30_000,
            max_deliveries: 5,
            members: Some(3),
        }
    }

    #[test]
    fn groups_are_printed_as_a_table_with_a_dash_for_unknown_members() {
        let seen_by_a_follower = GroupLine {
            members: None,
            ..group()
        };
        let expected = "\
topic   group    members  next  lag  outstanding  redelivered  dead  ack timeout  deliveries
orders  billing        3    18  103            2            1     0      30.0 s            5
orders  billing        -    18  103            2            1     0      30.0 s            5
";
        let groups = [group(), seen_by_a_follower];
        assert_eq!(GROUPS.table(&groups, Style::default()), expected);
        assert_eq!(GROUPS.table(&[], Style::default()), "no groups\n");
    }
}
