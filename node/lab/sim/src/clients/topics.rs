//! The clients that use settings, keys, times to live, delays and atomic batches. Most of their
//! records are soon deleted, so that log cleaning has space to reclaim.

mod commands;
mod reader;
mod subscriber;
mod workload;
mod writer;

use std::sync::atomic::Ordering::Relaxed;

use super::Clients;
use crate::topic_names::{
    CHAT_TOPIC, MAX_AGE_TOPIC, NEVER_MS, NO_SETTINGS_TOPIC, RECREATED_TOPIC, SIZE_LIMITED_TOPIC, TABLE_TOPIC,
    TOPICS_WITH_GAPS,
};

/// The pattern of the topics that always have settings.
pub(super) const TOPICS_WITH_SETTINGS: &str = "own.set.*";
const KEYS: [&str; 6] = ["a", "b", "c", "d", "e.f", "two words"];
const WRITERS: u64 = 2;

impl Clients {
    pub(super) fn start_topic_clients(&self) {
        self.busy.fetch_add(WRITERS, Relaxed);
        let clients = self.clone();
        tokio::spawn(async move {
            clients.writer(WRITERS).create_topics().await;
            for number in 0..WRITERS {
                tokio::spawn(clients.writer(number).run());
            }
            tokio::spawn(clients.key_reader().run());
            tokio::spawn(clients.table_subscriber().run());
            tokio::spawn(clients.pattern_subscriber(2, TOPICS_WITH_SETTINGS).run());
            let topic = clients.dice("group with gaps", 0).pick(&[
                TABLE_TOPIC,
                TABLE_TOPIC,
                NO_SETTINGS_TOPIC,
                RECREATED_TOPIC,
            ]);
            tokio::spawn(clients.member_with_gaps(topic, topic == RECREATED_TOPIC).run());
        });
    }
}
