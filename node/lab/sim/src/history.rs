//! Lets topics grow over many index segments, while the files that find their records and shorten the start are torn,
//! damaged and out of room. Checks that:
//!
//! - Every read of a topic or a pattern, on any node, returns exactly the records of a model.
//! - A late repeat of a message is a duplicate.
//! - A size limit that a topic gets late deletes as much as it must, and no more.
//! - In the end, old records take no memory, the locators are few, and all nodes have the same state.

mod checks;
mod faults;
mod model;

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::{sleep, timeout};
use wiber_protocol::config::Retention;
use wiber_state::WindowLimits;

use self::model::{ModelTopic, TOPICS};
use crate::{clients::Wire, cluster::Cluster, dice::Dice, say, settings::SMALL_RESERVE_BYTES, world::World};

const STEPS: u64 = 120;
/// How long a request is repeated before the run fails.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(7);
const PAUSE: Duration = Duration::from_millis(200);

type Checked<T = ()> = Result<T, String>;

/// Creates the cluster of this scenario.
pub(crate) fn cluster(world: &World) -> Cluster {
    let dice = Dice::new(world.seed(), "history cluster", 0);
    if dice.permille(700) {
        wiber_state::mutant::use_tiny_steps();
    }
    let size = dice.pick(&[1, 3]);
    let cluster = Cluster::formed_together(world.clone(), size, Retention::default(), WindowLimits::DEFAULT);
    for host in cluster.hosts.iter() {
        host.reserve_bytes.store(SMALL_RESERVE_BYTES / 2, Relaxed);
    }
    cluster
}

pub(crate) async fn run(cluster: &Cluster) {
    let mut scenario = Scenario {
        cluster,
        dice: Dice::new(cluster.world.seed(), "history", 0),
        topics: TOPICS.map(ModelTopic::new).into(),
        requests: 0,
    };
    if let Err(reason) = scenario.play().await {
        cluster.world.fail(reason);
    }
}

struct Scenario<'a> {
    cluster: &'a Cluster,
    dice: Dice,
    topics: Vec<ModelTopic>,
    /// Counts the requests, which gives each its id.
    requests: u64,
}

impl Scenario<'_> {
    async fn play(&mut self) -> Checked {
        self.publish(0..TOPICS.len()).await?;
        for _ in 0..STEPS {
            let topic = self.dice.index(TOPICS.len());
            match self.dice.index(100) {
                0..45 => self.publish(0..TOPICS.len()).await?,
                45..50 => self.publish(std::iter::repeat_n(topic, 20)).await?,
                50..53 => self.purge(topic).await?,
                53..55 => self.recreate(topic).await?,
                55..59 => self.limit_size(topic).await?,
                59..61 => self.erase().await,
                61..65 => self.check_repeat(topic).await?,
                65..70 => self.check_pattern(self.any_host()).await?,
                70..73 => self.read_on_full_disk().await?,
                73..80 => self.crash(),
                80..88 => self.damage_index(),
                _ => self.check_topic(self.any_host(), topic).await?,
            }
            sleep(self.dice.duration_between(0, 600)).await;
        }
        self.cluster.heal();
        self.check_end().await
    }

    fn any_host(&self) -> usize {
        self.dice.index(self.cluster.hosts.len())
    }

    fn next_id(&mut self) -> String {
        self.requests += 1;
        format!("m{}", self.requests)
    }

    /// Repeats `attempt` until it returns a value. `what` names it if that takes too long.
    async fn persist<T>(&self, what: &str, attempt: impl AsyncFn() -> Option<T>) -> Checked<T> {
        let attempts = async {
            loop {
                match attempt().await {
                    Some(value) => return value,
                    None => sleep(PAUSE).await,
                }
            }
        };
        (timeout(REQUEST_TIMEOUT, attempts).await).map_err(|_| format!("no success in time: {what}"))
    }

    /// Sends `commands` until all succeed on one connection. Returns the lines of the answers.
    async fn ask(&self, host: Option<usize>, commands: &[String]) -> Checked<Vec<String>> {
        let attempt = async || {
            let mut wire = Wire::connect(self.cluster, host.unwrap_or_else(|| self.any_host()))?;
            wire.send(&commands.join("\n")).await?;
            let mut lines = Vec::new();
            let mut open = commands.len();
            while open > 0 {
                let line = wire.read_line(ANSWER_TIMEOUT).await?;
                if line.starts_with("ERR ") {
                    say!(self.cluster.world, "RUN", "{line}");
                    return None;
                }
                open -= usize::from(line.starts_with("OK "));
                lines.push(line);
            }
            Some(lines)
        };
        self.persist(&commands[0], attempt).await
    }

    async fn change_topic(&mut self, topic: usize, change: &str) -> Checked {
        let command = format!("TOPIC {} {change} --id {}", TOPICS[topic], self.next_id());
        say!(self.cluster.world, "RUN", "{command}");
        self.ask(None, &[command]).await.map(drop)
    }

    /// Publishes one message to each of `topics`, which may repeat.
    async fn publish(&mut self, topics: impl Iterator<Item = usize>) -> Checked {
        let mut commands = Vec::new();
        for topic in topics {
            let id = self.next_id();
            let size = self.dice.pick(&[10, 10, 60, 400]);
            commands.push(self.topics[topic].add(id, size));
        }
        self.ask(None, &commands).await.map(drop)
    }

    async fn purge(&mut self, topic: usize) -> Checked {
        let model = &mut self.topics[topic];
        let before = self.dice.between(model.start, model.next_offset() + 1);
        model.trim(before);
        self.change_topic(topic, &format!("--purge --before {before}"))
            .await
    }

    async fn recreate(&mut self, topic: usize) -> Checked {
        self.change_topic(topic, "--delete").await?;
        self.topics[topic] = ModelTopic::new(TOPICS[topic]);
        self.change_topic(topic, "--create --from-one").await
    }

    /// Gives a topic a size limit until its oldest records are deleted.
    async fn limit_size(&mut self, topic: usize) -> Checked {
        let max_bytes = self.dice.between(1, self.topics[topic].bytes() + 2);
        self.change_topic(topic, &format!("--set --max-bytes {max_bytes}"))
            .await?;
        let start = self.await_limit(topic, max_bytes).await?;
        self.change_topic(topic, "--set --max-bytes none").await?;
        self.topics[topic].check_limit(start, max_bytes)?;
        self.topics[topic].trim(start);
        Ok(())
    }

    fn leader(&self) -> Option<std::sync::Arc<wiber_broker::Replica>> {
        self.cluster.hosts.iter().find(|host| host.leads())?.replica()
    }

    /// Asks the leader to rewrite the log, if there is a leader.
    async fn erase(&self) {
        if let Some(leader) = self.leader() {
            let begun = timeout(ANSWER_TIMEOUT, leader.erase()).await;
            say!(self.cluster.world, "RUN", "an erasure begins: {begun:?}");
        }
    }
}
