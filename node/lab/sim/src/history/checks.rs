//! The checks of the scenario, which compare the nodes with the model.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;
use wiber_broker::Replica;
use wiber_state::State;

use super::{ANSWER_TIMEOUT, Checked, Scenario, TOPICS, faults::index_files};
use crate::{clients::Wire, host::ProcessEnd};

/// The nodes have this long to repair, merge and convert after the faults.
const SETTLING_TIME: Duration = Duration::from_mins(1);
const MAX_LOCATORS: usize = 16;
/// A topic has a span for each part of its last split, and few others.
const MAX_SPANS: usize = 300;

fn read_command(topic: usize, option: &str) -> String {
    format!("READ {} --last 1000 {option}", TOPICS[topic])
        .trim_end()
        .to_owned()
}

impl Scenario<'_> {
    pub(super) async fn check_topic(&self, host: usize, topic: usize) -> Checked {
        let lines = self.ask(Some(host), &[read_command(topic, "")]).await?;
        self.topics[topic].check_lines(lines.iter())
    }

    pub(super) async fn read_all(&self, host: usize, option: &str) -> Checked<Vec<String>> {
        let commands: Vec<_> = (0..TOPICS.len())
            .map(|topic| read_command(topic, option))
            .collect();
        self.ask(Some(host), &commands).await
    }

    pub(super) async fn check_pattern(&self, host: usize) -> Checked {
        let (pattern, topics) = self
            .dice
            .pick(&[("news.*", [3, 5]), ("*.us", [4, 5]), (">", [0, 6])]);
        let topics = &self.topics[topics[0]..topics[1]];
        let count: usize = topics.iter().map(|topic| topic.records.len()).sum();
        let read = async || {
            let mut wire = Wire::connect(self.cluster, host)?;
            // The strong read makes sure that the node has applied all deletions.
            wire.send(&format!("READ {} --last 0", TOPICS[0])).await?;
            while !wire.read_line(ANSWER_TIMEOUT).await?.starts_with("OK read_end") {}
            wire.send(&format!("SUBSCRIBE {pattern} --start")).await?;
            let mut lines = Vec::new();
            while lines.len() < count {
                let line = wire.read_line(ANSWER_TIMEOUT).await?;
                lines.extend(line.starts_with("RECORD ").then_some(line));
            }
            Some(lines)
        };
        let lines = self
            .persist(&format!("a read of all records of {pattern}"), read)
            .await?;
        topics
            .iter()
            .try_for_each(|topic| topic.check_lines(lines.iter()))
    }

    /// Publishes one of the topic's records again, which the cluster must recognise.
    pub(super) async fn check_repeat(&self, topic: usize) -> Checked {
        let topic = &self.topics[topic];
        if topic.records.is_empty() {
            return Ok(());
        }
        let command = topic.command(self.dice.index(topic.records.len()));
        let repeat = async || {
            let mut wire = Wire::connect(self.cluster, self.any_host())?;
            wire.send(&command).await?;
            let answer = wire.read_line(ANSWER_TIMEOUT).await?;
            (answer.starts_with("OK ") || answer.starts_with("ERR offset_mismatch")).then_some(answer)
        };
        match self.persist("a repeat", repeat).await? {
            answer if answer.starts_with("OK duplicate") => Ok(()),
            answer => Err(format!("a repeat is no duplicate: {answer}")),
        }
    }

    /// Waits until a topic has at most `max_bytes` on the leader, and returns its start.
    pub(super) async fn await_limit(&self, topic: usize, max_bytes: u64) -> Checked<u64> {
        let start = async || {
            let leader = self.leader()?;
            let state = leader.state();
            let topic = state.topics.get(TOPICS[topic])?;
            let is_enforced = topic.settings()?.max_bytes == Some(max_bytes) && topic.bytes() <= max_bytes;
            (is_enforced && topic.merged_oldest_span().is_none()).then_some(topic.log_start_offset)
        };
        self.persist("a late limit is not enforced", start).await
    }

    pub(super) async fn check_end(&self) -> Checked {
        let hosts = &self.cluster.hosts;
        sleep(SETTLING_TIME).await;
        hosts[0].end_process(ProcessEnd::Kill);
        sleep(SETTLING_TIME / 4).await;
        for (at, host) in hosts.iter().enumerate() {
            for topic in 0..TOPICS.len() {
                self.check_topic(at, topic).await?;
                self.check_repeat(topic).await?;
            }
            self.check_pattern(at).await?;
            let locators = index_files(host, ".locator").len();
            if locators > MAX_LOCATORS {
                return Err(format!("{} has {locators} locators", host.name));
            }
        }
        let at_one_entry = async || {
            let replicas: Vec<_> = hosts.iter().map(|host| host.replica()).collect::<Option<_>>()?;
            let applied = replicas[0].applied_index();
            replicas
                .iter()
                .all(|replica| replica.applied_index() == applied)
                .then_some(replicas)
        };
        let replicas = self
            .persist("all nodes apply the same entries", at_one_entry)
            .await?;
        replicas
            .iter()
            .try_for_each(|replica| check_state(replica, &replicas[0]))
    }
}

fn check_state(replica: &Arc<Replica>, first: &Arc<Replica>) -> Checked {
    let topics = |state: &State| -> Vec<_> {
        let topics = state.topics.iter();
        topics
            .map(|(name, topic)| (name.to_owned(), topic.bytes(), topic.span_count()))
            .collect()
    };
    let expected = topics(&first.state());
    let state = replica.state();
    state.check().map_err(|violation| violation.to_string())?;
    let found = topics(&state);
    if found != expected {
        return Err(format!(
            "the nodes have different states: {found:?} and {expected:?}"
        ));
    }
    if state.topics.totals().old_topics > 0 || found.iter().any(|(.., spans)| *spans > MAX_SPANS) {
        return Err(format!("old records still take memory: {found:?}"));
    }
    Ok(())
}
