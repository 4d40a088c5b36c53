//! `wiber groups set`, `seek`, `redrive`, `drop` and `delete`.

use std::time::Duration;

use anyhow::anyhow;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use wiber_client::{Client, GroupConfig, GroupDetails, JobQuery, Letters};
use wiber_protocol::jobs::{QUEUE_GROUP, REPLAY_WARNING};

use super::{
    jobs::{Consumer, JobsAction},
    lanes::LanesAction,
    settings::{SettingsOptions, describe_settings},
};
use crate::{
    exit_codes,
    output::{print, warn},
    topic, when,
};

/// Timeout for deleting a group, or for moving its position.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Change {
    /// Create a group, or change the given settings. A new group starts with the next record unless an option says otherwise
    #[command(after_help = exit_codes!("if the group has these settings", "if not"))]
    Set {
        #[command(flatten)]
        names: TopicAndGroup,
        #[command(flatten)]
        settings: SettingsOptions,
    },
    /// Move a group's position to an offset or a time, backwards or forwards
    ///
    /// In a queue, ended jobs come back without their unique names.
    #[command(after_help = exit_codes!("if the group was changed", "if not"))]
    Seek {
        #[command(flatten)]
        names: TopicAndGroup,
        /// The offset of the next record to deliver (the first offset is 1). An offset beyond the end means the next new record
        #[arg(required_unless_present = "since")]
        offset: Option<u64>,
        /// Continue at this time instead, such as `14:38`, `yesterday` or `10m`
        #[arg(long, value_name = "TIME", conflicts_with = "offset", value_parser = when::parse_since, allow_hyphen_values = true)]
        since: Option<i64>,
    },
    #[command(flatten)]
    Jobs(JobsAction),
    #[command(flatten)]
    Lanes(LanesAction),
    /// Deliver dead letters again, to this group only
    #[command(after_help = exit_codes!("if the dead letters were redriven", "if not, or only some"))]
    Redrive(DeadLetters),
    /// Mark dead letters as handled, and free their parked keys
    #[command(after_help = exit_codes!("if the dead letters were dropped", "if not"))]
    Drop(DeadLetters),
    /// Delete a group and its position
    #[command(after_help = exit_codes!("if the group was changed", "if not"))]
    Delete(TopicAndGroup),
}

#[derive(Clone, Debug, Args)]
pub(super) struct TopicAndGroup {
    /// The topic
    #[arg(value_parser = topic::topic_name)]
    topic: String,
    /// The group
    #[arg(value_parser = topic::group)]
    group: String,
}

#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("chosen").required(true))]
pub(super) struct DeadLetters {
    #[command(flatten)]
    of: Consumer,
    /// The offsets of dead jobs, as `wiber groups jobs` lists them
    #[arg(long, value_name = "N,...", value_delimiter = ',', group = "chosen")]
    jobs: Vec<u64>,
    /// The offsets of the dead letters in their topic, `dead.<topic>.<group>`
    #[arg(long, value_name = "N,...", value_delimiter = ',', group = "chosen")]
    letters: Vec<u64>,
    /// The same as --letters. These are not the offsets of the jobs
    #[arg(
        long,
        help_heading = "Other ways",
        value_name = "N,...",
        value_delimiter = ',',
        group = "chosen"
    )]
    offsets: Vec<u64>,
    /// All dead letters of the group that are neither redriven nor dropped
    #[arg(long, group = "chosen")]
    all: bool,
}

impl DeadLetters {
    async fn letters(&self, client: &Client) -> anyhow::Result<Letters> {
        if !self.offsets.is_empty() {
            warn(
                "here --offsets counts dead letters, not jobs; write --letters or --jobs, or use `wiber jobs`, which takes ids",
            );
        }
        let (group, mut offsets) = (self.of.handle(client), [&*self.letters, &*self.offsets].concat());
        for offset in &self.jobs {
            let mut query = JobQuery::default();
            query.offset = Some(*offset);
            let mut list = group.jobs(query).await.map_err(|error| self.of.explain(error))?;
            let letter = list.jobs.pop().and_then(|job| job.dead_offset);
            offsets.push(letter.ok_or_else(|| {
                anyhow!("offset {offset} is no dead job; `wiber groups jobs --state dead` lists them")
            })?);
        }
        Ok(if self.all {
            Letters::All
        } else {
            Letters::Offsets(offsets)
        })
    }
}

impl Change {
    /// Fails with the text for the user if the command line is wrong.
    pub(super) fn check(&self) -> Result<(), String> {
        match self {
            Self::Set { names, .. } if topic::is_pattern(&names.topic) => {
                Err(topic::NO_GROUP_OF_PATTERN.to_owned())
            }
            Self::Set { settings, .. } => settings.setup().map(drop),
            _ => Ok(()),
        }
    }

    pub(super) async fn apply(&self, client: &Client, is_json: bool) -> anyhow::Result<()> {
        let report = |text: String, document: Value| {
            print(&format!(
                "{}\n",
                if is_json { document.to_string() } else { text }
            ))
            .map(drop)
        };
        match self {
            Self::Lanes(action) => action.apply(client, is_json).await,
            Self::Jobs(action) => action.apply(client, is_json).await,
            Self::Set {
                names: TopicAndGroup { topic, group },
                settings,
            } => {
                let config = client
                    .group(topic, group)
                    .set(&settings.setup().map_err(|text| anyhow!(text))?)
                    .await?;
                if !config.created && settings.start().is_some() {
                    warn("the group exists, so it keeps its position; `wiber groups seek` moves it");
                }
                report(summary(&config), json!(config))
            }
            Self::Seek {
                names: TopicAndGroup { topic, group },
                offset,
                since,
            } => {
                let offset = if let Some(us) = since {
                    client.group(topic, group).seek_since(*us).await?
                } else {
                    let offset = offset.unwrap_or(1);
                    client.seek_group(topic, group, offset, CHANGE_TIMEOUT).await?;
                    position_after_seek(offset, topic, group, client).await
                };
                if group == QUEUE_GROUP {
                    warn(REPLAY_WARNING);
                }
                report(
                    format!("moved {group} of {topic} to offset {offset}"),
                    json!({"topic": topic, "group": group, "action": "moved", "offset": offset}),
                )
            }
            Self::Delete(TopicAndGroup { topic, group }) => {
                client.delete_group(topic, group, CHANGE_TIMEOUT).await?;
                report(
                    format!("deleted {group} of {topic}"),
                    json!({"topic": topic, "group": group, "action": "deleted"}),
                )
            }
            Self::Redrive(chosen) | Self::Drop(chosen) => {
                let (of, letters) = (&chosen.of, chosen.letters(client).await?);
                let (verb, settled) = match self {
                    Self::Redrive(_) => ("redriven", of.handle(client).redrive(letters).await),
                    _ => ("dropped", of.handle(client).drop_dead_letters(letters).await),
                };
                let settled = settled.map_err(|error| of.explain(error))?;
                report(
                    format!("{verb}: {}", settled.count),
                    json!({ verb: settled.count }),
                )?;
                anyhow::ensure!(
                    !settled.is_full,
                    "the group has no room for further pending records; repeat the command when its workers have caught up"
                );
                anyhow::ensure!(
                    settled.outdated == 0,
                    "{} dead letters come from a deleted topic of the same name; publish them again, or drop them",
                    settled.outdated
                );
                anyhow::ensure!(
                    settled.skipped == 0,
                    "{} jobs stay dead, because other jobs have their unique names; redrive them when those have ended, or drop them",
                    settled.skipped
                );
                Ok(())
            }
        }
    }
}

fn summary(config: &GroupConfig) -> String {
    format!(
        "{} {} of {} at offset {}: {}",
        if config.created { "created" } else { "set" },
        config.group,
        config.topic,
        config.next_offset,
        describe_settings(&config.settings()),
    )
}

/// Returns the offset at which a seek to `requested` has put the group. That is `requested`, or the offset of the next
/// new record if `requested` is beyond the topic's end.
///
/// The reply to a seek does not contain the offset, so this function reads the group's current position. The group
/// could have advanced since, so the result is capped at `requested`.
async fn position_after_seek(requested: u64, topic: &str, group: &str, client: &Client) -> u64 {
    let groups = client.groups(Some(topic)).await.unwrap_or_default();
    let is_it = |line: &&GroupDetails| line.topic == topic && line.group == group;
    // Use only the leader's answer, because another node may not have applied the seek yet. Only the leader reports the
    // number of members.
    let next = groups
        .iter()
        .find(is_it)
        .filter(|line| line.members.is_some())
        .map_or(requested, |line| line.next_offset);
    requested.max(1).min(next)
}
