//! The actions `lanes` and `lane` of `wiber groups` and `wiber queues`.

use clap::{Args, Subcommand};
use wiber_api::attention::describe_lane_wait;
use wiber_client::{Client, LanePolicy, ListedLane, QUEUE_GROUP};
use wiber_protocol::lanes::LISTED_LANES;

use super::jobs::Consumer;
use crate::{
    exit::{one_line, usage_error},
    exit_codes,
    format::{escape_json_controls, zoned_time},
    grid::{Cell, Column},
    listing::Listing,
    output::print,
    settings::{LaneValues, format_value},
    topic,
};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum LanesAction {
    /// List the lanes of a group: what waits, what runs, and why it waits
    #[command(after_help = exit_codes!("if the lanes were listed", "if not"))]
    Lanes(Consumer),
    /// Give one lane a weight, limits or a pause of its own
    #[command(after_help = concat!(
        "Examples:\n  wiber groups lane orders billing --lane urgent --weight 5\n  wiber groups lane orders billing --lane acme --paused\n\n",
        exit_codes!("if the lane has these settings", "if not")
    ))]
    Lane {
        #[command(flatten)]
        of: Consumer,
        #[command(flatten)]
        change: LaneChange,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct LaneChange {
    /// The lane's name, which is the prefix of its jobs' keys. Use `(none)` for the jobs without a key
    #[arg(long, value_parser = topic::key, allow_negative_numbers = true)]
    lane: String,
    #[command(flatten)]
    settings: LaneValues,
    /// Make the lane like the others, but for the given settings
    #[arg(long)]
    reset: bool,
}

const LANES: Listing<ListedLane> = Listing {
    noun: "lane",
    columns: &columns("retrying"),
    row: |lane| row("", lane),
};

const fn columns(retrying: &'static str) -> [Column; 9] {
    [
        Column::text("lane"),
        Column::number("waiting"),
        Column::number("running"),
        Column::number(retrying),
        Column::number("weight"),
        Column::number("max running"),
        Column::number("rate"),
        Column::text("paused"),
        Column::text("held by"),
    ]
}

fn row(group: &str, lane: &ListedLane) -> Vec<Cell> {
    let mut cells = vec![Cell::new(one_line(&lane.lane))];
    cells.extend([lane.waiting, lane.running, lane.retrying].map(|count| Cell::new(count.to_string())));
    let settings = lane.settings.all().0.into_iter();
    cells.extend(settings.map(|(field, value)| {
        Cell::value_or_dash(Some(value).filter(|of| !of.is_null()), |of| {
            format_value(field, &of)
        })
    }));
    let until = lane.until_ms.map(|ms| format!(", until {}", zoned_time(ms)));
    cells.push(Cell::value_or_dash(lane.why, |why| {
        format!(
            "{}{}",
            describe_lane_wait(group, why),
            until.as_deref().unwrap_or_default()
        )
    }));
    cells
}

impl LanesAction {
    pub(crate) async fn apply(&self, client: &Client, is_json: bool) -> anyhow::Result<()> {
        match self {
            Self::Lanes(of) => {
                let (group, mut next) = (of.handle(client), Some(None::<String>));
                let page = async || {
                    while let Some(after) = next.take() {
                        let listed = group.lanes(after.as_deref(), LISTED_LANES).await;
                        let list = listed.map_err(|error| of.explain(error))?;
                        next = list.next_after.map(Some);
                        if !list.lanes.is_empty() {
                            return Ok(Some(list.lanes));
                        }
                    }
                    Ok(None)
                };
                let mut listing = LANES;
                if of.group == QUEUE_GROUP {
                    listing.row = |lane| row(QUEUE_GROUP, lane);
                }
                if !is_json && of.sleeping_job_count(client).await > 0 {
                    listing.columns = &const { columns("sleeping or retrying") };
                }
                listing.print_pages(page, is_json).await
            }
            Self::Lane {
                of,
                change:
                    LaneChange {
                        lane,
                        settings,
                        reset,
                    },
            } => {
                settings
                    .0
                    .check()
                    .map_err(|error| usage_error(topic::error_text(error)))?;
                let values = if *reset {
                    LanePolicy::DEFAULT.with(&settings.0).all()
                } else {
                    settings.0.clone()
                };
                let set = of.handle(client).set_lane(lane, (&values).into()).await;
                let config = set.map_err(|error| of.explain(error))?;
                let all = config.settings().all().0.into_iter();
                let all: Vec<_> = all
                    .map(|(field, value)| {
                        format!(
                            "{} {}",
                            field.option.replace('-', " "),
                            format_value(field, &value)
                        )
                    })
                    .collect();
                let text = if is_json {
                    escape_json_controls(&serde_json::to_string(&config)?)
                } else {
                    format!("set lane {}: {}", one_line(lane), all.join(", "))
                };
                print(&(text + "\n")).map(drop)
            }
        }
    }
}
