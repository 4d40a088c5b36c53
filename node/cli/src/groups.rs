//! `wiber groups`: lists the consumer groups, or runs an action on one group.

mod change;
pub(crate) mod jobs;
pub(crate) mod lanes;
pub(crate) mod settings;

use clap::Args;
use wiber_client::{Client, GroupDetails};

use self::change::Change;
use crate::{
    exit::usage_error,
    exit_codes,
    grid::{Cell, Column},
    listing::Listing,
    nodes::NodesOptions,
    runtime, topic, units,
};

#[derive(Clone, Debug, Args)]
#[command(
    disable_help_subcommand = true,
    after_help = concat!(
        "Examples:\n  wiber groups\n  wiber groups 'orders.>' --json\n  wiber groups seek orders billing 1\n  \
         wiber groups set orders billing --order key\n  wiber groups redrive orders billing --all\n  \
         wiber groups delete orders billing\n\n\
         These commands name records by their offsets. For a queue, use `wiber queues` and `wiber jobs`, which take ids.\n\n",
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
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

const GROUPS: Listing<GroupDetails> = Listing {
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
        Column::number("lost"),
        Column::text("paused"),
    ],
    row,
};

fn row(group: &GroupDetails) -> Vec<Cell> {
    let number = |number: u64| Cell::new(number.to_string());
    vec![
        Cell::from_untrusted_text(&group.topic),
        Cell::from_untrusted_text(&group.group),
        Cell::value_or_dash(group.members, |members| members.to_string()),
        number(group.next_offset),
        number(group.lag),
        number(group.outstanding),
        number(group.redelivered),
        number(group.dead_letters),
        Cell::new(units::span_from_millis(group.ack_timeout_ms)),
        Cell::value_or_dash(Some(group.max_deliveries).filter(|max| *max > 0), |max| {
            max.to_string()
        }),
        Cell::value_or_dash(group.counts, |counts| counts.lost.to_string()),
        Cell::yes_or_no(group.paused),
    ]
}

pub(crate) fn run(options: &GroupsOptions) -> anyhow::Result<()> {
    options
        .change
        .iter()
        .try_for_each(Change::check)
        .map_err(usage_error)?;
    let nodes = options.nodes.resolve()?;
    runtime::block_on(async {
        let client = topic::client(topic::leader_first(nodes).await);
        match &options.change {
            Some(change) => change.apply(&client, options.json).await,
            None => show(options, &client).await,
        }
    })
}

async fn show(options: &GroupsOptions, client: &Client) -> anyhow::Result<()> {
    let groups = client.groups(options.pattern.as_deref()).await?;
    GROUPS.warn_of_list(options.pattern.as_deref());
    GROUPS.print(&groups, options.json)
}

#[cfg(test)]
mod tests {
    use wiber_client::{GroupDetails, JobCounts};

    use super::*;
    use crate::grid::Style;

    fn group() -> GroupDetails {
        GroupDetails {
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
            ..GroupDetails::default()
        }
    }

    #[test]
    fn groups_are_printed_as_a_table_with_a_dash_for_unknown_members() {
        let seen_by_a_follower = GroupDetails {
            members: None,
            ..group()
        };
        let expected = "\
topic   group    members  next  lag  outstanding  redelivered  dead  ack timeout  deliveries  lost  paused
orders  billing        3    18  103            2            1     0      30.0 s            5     7  yes
orders  billing        -    18  103            2            1     0      30.0 s            5     -  no
";
        let mut groups = [group(), seen_by_a_follower].map(GroupDetails::from);
        groups[0].paused = true;
        groups[0].counts = Some(JobCounts {
            lost: 7,
            ..JobCounts::default()
        });
        assert_eq!(GROUPS.table(&groups, Style::default()), expected);
        assert_eq!(GROUPS.table(&[], Style::default()), "no groups\n");
    }
}
