//! The command lines of `wiber topics create`, `set`, `show`, `delayed`, `purge` and `delete`.

use anyhow::bail;
use clap::Subcommand;
use wiber_client::{TopicAction, TopicSettings};

use super::{TopicsOptions, change::Target, delayed, show};
use crate::{exit::usage_error, exit_codes, settings::TopicValues, topic};

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Action {
    /// Create a topic with settings, to which the cluster's retention does not apply
    #[command(after_help = exit_codes!("if the topic exists with these settings", "if not"))]
    Create {
        #[command(flatten)]
        settings: TopicValues,
        /// Begin at offset 1, even if a topic of this name was deleted recently
        #[arg(long)]
        from_one: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Change the given settings of a topic. Lower bounds delete records at once
    #[command(after_help = exit_codes!("if the topic has these settings", "if not"))]
    Set {
        #[command(flatten)]
        settings: TopicValues,
        #[command(flatten)]
        target: Target,
    },
    /// Show the counts and the settings of a topic
    #[command(after_help = exit_codes!("if the topic was shown", "if it does not exist or no node answered"))]
    Show {
        /// The topic
        #[arg(value_parser = topic::topic_name)]
        topic: String,
    },
    /// List the messages of a topic that wait for their time
    #[command(after_help = exit_codes!("if the messages were listed", "if no node answered"))]
    Delayed {
        /// The topic
        #[arg(value_parser = topic::topic_name)]
        topic: String,
    },
    /// Delete records of a topic, by default all
    #[command(after_help = exit_codes!("if the records are gone", "if not"))]
    Purge {
        /// Delete only the records below this offset
        #[arg(long, value_name = "OFFSET")]
        before: Option<u64>,
        /// Delete only the records of this key
        #[arg(long, value_parser = topic::key, allow_negative_numbers = true)]
        key: Option<String>,
        /// Confirm the deletion, which cannot be undone
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Delete a topic with its records, settings and consumer groups
    #[command(after_help = exit_codes!("if the topic is gone or never existed", "if not"))]
    Delete {
        /// Confirm the deletion, which cannot be undone
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        target: Target,
    },
}

impl Action {
    pub(super) fn run(&self, options: &TopicsOptions) -> anyhow::Result<()> {
        let (target, op) = match self.clone() {
            Self::Show { topic } => return show::run(&topic, options),
            Self::Delayed { topic } => return delayed::run(&topic, options),
            Self::Purge {
                yes: false, target, ..
            }
            | Self::Delete { yes: false, target } => {
                bail!(usage_error(format!(
                    "this deletes records of {} for ever; add --yes to confirm",
                    target.topic
                )));
            }
            Self::Create {
                settings,
                from_one,
                target,
            } => {
                let settings = TopicSettings::DEFAULT.with(&settings.0);
                (target, TopicAction::Create { settings, from_one })
            }
            Self::Set { settings, .. } if settings.0.0.is_empty() => {
                bail!(usage_error(
                    "name at least one setting, such as --max-age 7d (see --help)"
                ));
            }
            Self::Set { settings, target } => (target, TopicAction::Set(settings.0)),
            Self::Purge {
                before, key, target, ..
            } => (target, TopicAction::Purge { before, key }),
            Self::Delete { target, .. } => (target, TopicAction::Delete),
        };
        target.change(&op, options.json, &options.nodes)
    }
}
