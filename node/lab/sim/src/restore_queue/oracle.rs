//! Checks what the nodes report about a queue during and after its restore. These checks are separate because the
//! general oracle does not model restores.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use wiber_protocol::{job_op::NOTES_TOPIC, jobs::QUEUE_GROUP};
use wiber_state::{Key, Topic, dead_letter_topic};

use super::{ANSWER_TIMEOUT, Checked, PAUSE, QUEUE, REQUEST_TIMEOUT};
use crate::{clients::Wire, cluster::Cluster, dice::Dice, host::Host, say, wait::until};

const NO_QUEUE: &str = "ERR no_group";
/// The fields of a job's details that a restore must keep.
const PRESERVED_FIELDS: [&str; 9] = [
    "state", "offset", "key", "text", "priority", "result", "error", "steps", "ended_ms",
];

pub(super) struct Oracle<'a> {
    cluster: &'a Cluster,
    /// The name of the restored queue.
    name: &'static str,
    dice: Dice,
    /// The details that each job must have after the restore.
    expected: BTreeMap<String, Value>,
    without_restore: RestoreLeftovers,
}

/// Everything that a restore can leave behind on a node. The last three fields count across the whole cluster.
#[derive(Debug, Default, PartialEq, Eq)]
struct RestoreLeftovers {
    restores: usize,
    has_topics: bool,
    has_group: bool,
    delayed: u64,
    notes: u64,
    ended_jobs: u64,
    steps: [u64; 3],
}

impl RestoreLeftovers {
    fn from_host(host: &Host, name: &str) -> Option<Self> {
        let replica = host.replica()?;
        let state = replica.state();
        let remains = Self {
            restores: state.restores.unfinished().count(),
            has_topics: [name, &dead_letter_topic(name, QUEUE_GROUP)]
                .iter()
                .any(|name| state.topics.existing(name).is_some()),
            has_group: state.consumers.get(&Key::queue(name)).is_some(),
            delayed: state.delayed.count_in(name),
            notes: state.topics.get(NOTES_TOPIC).map_or(0, Topic::records),
            ended_jobs: state.ended_job_count(),
            steps: state.step_usage(),
        };
        Some(remains)
    }
}

/// Returns the first line of a node's answer.
pub(super) async fn ask(cluster: &Cluster, host: usize, command: &str) -> Option<String> {
    let mut wire = Wire::connect(cluster, host)?;
    wire.send(command).await?;
    wire.read_line(ANSWER_TIMEOUT).await
}

/// Keeps checking the invariants of every node's state. Returns only when an invariant is violated.
pub(super) async fn watch_invariants(cluster: &Cluster) -> String {
    let mut checked = vec![0; cluster.hosts.len()];
    loop {
        sleep(PAUSE / 10).await;
        for (host, checked) in cluster.hosts.iter().zip(&mut checked) {
            let Some(replica) = host.replica().filter(|of| of.applied_index() != *checked) else {
                continue;
            };
            *checked = replica.applied_index();
            if let Err(violation) = replica.state().check() {
                return format!(
                    "{} breaks an invariant at entry {checked}: {violation}",
                    host.name
                );
            }
        }
    }
}

impl<'a> Oracle<'a> {
    /// Reads the original queue.
    pub(super) async fn new(cluster: &'a Cluster, name: &'static str, ids: Vec<String>) -> Checked<Self> {
        let mut oracle = Self {
            cluster,
            name,
            dice: Dice::new(cluster.world.seed(), "restore oracle", 0),
            expected: BTreeMap::new(),
            // Save the state that a node must return to after an abandoned restore. If the queue is restored under its
            // original name, expect an empty state instead, because the first restore replaces the original queue.
            without_restore: RestoreLeftovers::from_host(&cluster.hosts[0], name)
                .filter(|_| name != QUEUE)
                .unwrap_or_default(),
        };
        for id in ids {
            let mut job = oracle.job(0, QUEUE, &id).await?.ok_or("a new job is unknown")?;
            if job["state"] == "running" {
                job["state"] = json!("waiting");
            }
            oracle.expected.insert(id, job);
        }
        Ok(oracle)
    }

    /// Retries a command until it succeeds or the node answers that the queue does not exist. Returns the answer.
    async fn retry_command(&self, host: usize, command: &str) -> Checked<String> {
        let began = Instant::now();
        loop {
            match ask(self.cluster, host, command).await {
                Some(line)
                    if ["OK", "REDIRECTED", NO_QUEUE]
                        .iter()
                        .any(|word| line.starts_with(word)) =>
                {
                    return Ok(line);
                }
                answer if began.elapsed() > REQUEST_TIMEOUT => {
                    return Err(format!("{command} gets {answer:?}"));
                }
                _ => sleep(PAUSE).await,
            }
        }
    }

    async fn job(&self, host: usize, queue: &str, id: &str) -> Checked<Option<Value>> {
        let line = self.retry_command(host, &format!("JOB {queue} {id}")).await?;
        if line.starts_with(NO_QUEUE) {
            return Ok(None);
        }
        let job: Value = serde_json::from_str(line.trim_start_matches("OK job "))
            .map_err(|error| format!("{line}: {error}"))?;
        Ok((!job.is_null()).then(|| {
            PRESERVED_FIELDS
                .iter()
                .map(|key| (*key, job[key].clone()))
                .collect()
        }))
    }

    /// Checks that every node accepts a publish to another topic.
    pub(super) async fn await_service(&self) -> Checked {
        for host in 0..self.cluster.hosts.len() {
            self.retry_command(host, "PUB logs x").await?;
        }
        Ok(())
    }

    pub(super) async fn delete(&self) -> Checked {
        self.retry_command(0, &format!("TOPIC {} --delete", self.name))
            .await
            .map(drop)
    }

    async fn compare(&self, host: usize, may_be_hidden: bool) -> Checked {
        for (id, expected) in &self.expected {
            let found = self.job(host, self.name, id).await?;
            if !found.as_ref().map_or(may_be_hidden, |found| found == expected) {
                return Err(format!(
                    "the job {id} differs from its backup: {} instead of {expected}",
                    json!(found)
                ));
            }
        }
        Ok(())
    }

    pub(super) async fn check_unfinished(&self) -> Checked {
        let (name, host) = (self.name, self.dice.index(self.cluster.hosts.len()));
        for command in [
            format!("ENQUEUE {name} 1 --id intruder\nx"),
            format!("QUEUE {name} --max-deliveries 2"),
            format!("GROUP {name} {QUEUE_GROUP} --set --paused no"),
            format!("PULL {name} {QUEUE_GROUP}"),
        ] {
            let answer = ask(self.cluster, host, &command).await.unwrap_or_default();
            say!(self.cluster.world, "CLIENT", "{command:?}: {answer}");
            if !["ERR unavailable", NO_QUEUE, "OK pulled 0"]
                .iter()
                .any(|word| answer.starts_with(word))
            {
                return Err(format!(
                    "a half restored queue answers {command:?} with {answer:?}"
                ));
            }
        }
        self.compare(host, true).await
    }

    pub(super) async fn check_complete(&self) -> Checked {
        for host in 0..self.cluster.hosts.len() {
            self.compare(host, false).await?;
        }
        Ok(())
    }

    /// Waits until at least `nodes` nodes have no leftovers of the restore.
    pub(super) async fn check_nothing_is_left(&self, nodes: usize) -> Checked {
        let expected = &self.without_restore;
        let all = || {
            self.cluster
                .hosts
                .iter()
                .filter_map(|host| RestoreLeftovers::from_host(host, self.name))
        };
        // Accept fewer ended jobs than expected, because on a full disk the cluster deletes them early. Their results
        // are deleted with them, so in that case also accept fewer result records (`notes`).
        let with_early_jobs = |found: RestoreLeftovers| RestoreLeftovers {
            notes: if found.ended_jobs < expected.ended_jobs {
                found.notes.max(expected.notes)
            } else {
                found.notes
            },
            ended_jobs: found.ended_jobs.max(expected.ended_jobs),
            ..found
        };
        let cleared = until(|| {
            all()
                .map(with_early_jobs)
                .filter(|found| found == expected)
                .count()
                >= nodes
        });
        timeout(REQUEST_TIMEOUT / 3, cleared).await.map_err(|_| {
            let found: Vec<_> = all().collect();
            format!("an abandoned restore has left {found:?}, instead of {expected:?}")
        })
    }
}
