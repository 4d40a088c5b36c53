//! Three people who talk in a plain topic, slowly enough for each message to be read in the figure of the logs.

use std::time::Duration;

use anyhow::ensure;
use wiber_api::attention::SAMPLE_CHAT;
use wiber_client::{Client, Publish};
use wiber_protocol::{
    chat::{conversation::HEADER_SENDER, data::with_sender},
    topic_op::TopicSettings,
};

use super::{SAMPLE_TOPIC_DESCRIPTION, Traffic, is_sample_topic, sample_topic_exists};

const PAUSE: Duration = Duration::from_secs(3);
const KEPT_MESSAGES: u64 = 10_000;
/// Each line is short enough for a cell. The talk begins again after the last one.
const LINES: [(&str, &str); 18] = [
    ("ada", "Lunch today?"),
    ("bob", "Yes, at noon"),
    ("cleo", "Count me in"),
    ("ada", "Soup or pizza?"),
    ("cleo", "Pizza!"),
    ("bob", "Pizza, then"),
    ("ada", "I will book"),
    ("bob", "On my way"),
    ("cleo", "Five minutes"),
    ("ada", "By the window"),
    ("bob", "That was good"),
    ("cleo", "Who has paid?"),
    ("ada", "I have"),
    ("bob", "Thank you"),
    ("cleo", "Coffee later?"),
    ("ada", "At three"),
    ("bob", "See you there"),
    ("cleo", "Until tomorrow"),
];

pub(crate) struct Talk(Traffic);

impl Talk {
    pub(super) fn new(traffic: Traffic) -> Self {
        Self(traffic)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.0.is_running()
    }

    pub(crate) async fn exists(client: &Client) -> anyhow::Result<bool> {
        sample_topic_exists(client, SAMPLE_CHAT).await
    }

    /// Starts the talk, after what the topic has already. Does nothing if the talk runs or is being removed.
    pub(crate) async fn start(&self, client: &Client) -> anyhow::Result<()> {
        let Some(run) = self.0.begin() else {
            return Ok(());
        };
        if let Some(topic) = client.topic(SAMPLE_CHAT).await? {
            ensure!(
                is_sample_topic(&topic),
                "the topic {SAMPLE_CHAT} exists and is no sample; delete it first"
            );
        } else {
            let settings = TopicSettings {
                description: SAMPLE_TOPIC_DESCRIPTION.to_owned(),
                max_records: Some(KEPT_MESSAGES),
                ..TopicSettings::default()
            };
            client.create_topic(SAMPLE_CHAT, settings).await?;
        }
        let client = client.clone();
        tokio::spawn(async move {
            let stop = &run.stop;
            for (sender, text) in LINES.iter().cycle().take_while(|_| !stop.is_cancelled()) {
                let message =
                    Publish::new(SAMPLE_CHAT, with_sender(sender, text)).header(HEADER_SENDER, *sender);
                // A publish that `stop` had cancelled could still arrive, and create the topic again after its removal.
                if let Err(error) = client.send(&message).await {
                    tracing::debug!("cannot publish a sample message: {error}");
                }
                let pause = async {
                    tokio::time::sleep(PAUSE).await;
                    // Somebody has deleted the topic. The next publish would create it again, without its limit.
                    if matches!(Self::exists(&client).await, Ok(false)) {
                        stop.cancel();
                    }
                };
                stop.run_until_cancelled(pause).await;
            }
        });
        Ok(())
    }

    pub(crate) async fn remove(&self, client: &Client) -> anyhow::Result<()> {
        let removal = async {
            if client
                .topic(SAMPLE_CHAT)
                .await?
                .as_ref()
                .is_some_and(is_sample_topic)
            {
                client.delete_topic(SAMPLE_CHAT).await?;
            }
            Ok(())
        };
        self.0.end_and(removal).await
    }
}
