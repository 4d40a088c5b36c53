//! Restores a queue from a backup, like `wiber restore --topic`. The queue has jobs in every state. Some restores are
//! abandoned before one completes. Between the requests, leaders fail, nodes start from snapshots, and the disks fill
//! up. Checks that:
//!
//! - During an unfinished restore, the queue accepts and delivers no jobs. A job is either shown as it was in the
//!   backup, or not at all.
//! - An abandoned restore leaves nothing behind, even on full disks.
//! - After a complete restore, every node shows the jobs of the backup. Each unfinished job runs once, and no other job
//!   runs.

mod backup;
mod jobs;
mod oracle;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use wiber_broker::{RestoreError, platform::runtime};
use wiber_protocol::{
    config::Retention,
    record::{Batch, Record},
    restore::{Request, Standing},
};
use wiber_state::WindowLimits;

use self::{backup::Backup, jobs::Jobs, oracle::Oracle};
use crate::{
    cleaning,
    cluster::Cluster,
    count::Count,
    dice::Dice,
    host::{Host, ProcessEnd},
    say,
    settings::SMALL_RESERVE_BYTES,
    wait::until,
    world::World,
};

const QUEUE: &str = "mails";
/// `ANSWER_TIMEOUT` limits one attempt. `REQUEST_TIMEOUT` limits a request with all its retries.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(7);
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);
const PAUSE: Duration = Duration::from_millis(200);

type Checked<T = ()> = Result<T, String>;

/// How a restore ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RestoreEnd {
    Complete,
    /// The command gives up, as after Ctrl-C.
    Interrupted,
    /// The command gives up because all disks are full.
    FullDisks,
    /// The command is killed. The next restore then takes over its unfinished topics.
    Killed,
    /// The command is killed, and an operator deletes the queue.
    Deleted,
}

pub(crate) fn cluster(world: &World) -> Cluster {
    let cluster = Cluster::formed_together(world.clone(), 3, Retention::default(), WindowLimits::DEFAULT);
    for host in cluster.hosts.iter() {
        host.reserve_bytes.store(SMALL_RESERVE_BYTES, Relaxed);
    }
    cluster
}

pub(crate) async fn run(cluster: &Cluster) {
    let result = tokio::select! {
        biased;
        failure = oracle::watch_invariants(cluster) => Err(failure),
        result = Box::pin(check(cluster)) => result,
    };
    if let Err(failure) = result {
        cluster.world.fail(failure);
    }
}

async fn check(cluster: &Cluster) -> Checked {
    let dice = Dice::new(cluster.world.seed(), "restore queue", 0);
    let name = dice.pick(&[QUEUE, "copy"]);
    let jobs = Box::pin(Jobs::make(cluster, &dice))
        .await
        .map_err(|error| format!("cannot fill the queue: {error:#}"))?;
    let restorer = Restorer {
        cluster,
        oracle: Oracle::new(cluster, name, jobs.ids()).await?,
        backup: Backup::take(cluster, name).map_err(|error| format!("cannot make a backup: {error:#}"))?,
        dice,
    };
    let abandoned = [
        RestoreEnd::Interrupted,
        RestoreEnd::FullDisks,
        RestoreEnd::Killed,
        RestoreEnd::Deleted,
    ];
    for token in 1..=2 {
        restorer.restore(token, restorer.dice.pick(&abandoned)).await?;
    }
    restorer.restore(3, RestoreEnd::Complete).await?;
    restorer.heal().await?;
    restorer.oracle.check_complete().await?;
    Box::pin(jobs.drain_restored_queue(cluster, name))
        .await
        .map_err(|error| format!("after the restore: {error:#}"))
}

struct Restorer<'a> {
    cluster: &'a Cluster,
    oracle: Oracle<'a>,
    backup: Backup,
    dice: Dice,
}

/// Sends a batch of restore records to `host`, and returns the result. Returns `None` if the node does not answer.
async fn send(host: &Host, records: &[Record]) -> Option<Result<Standing, RestoreError>> {
    let (session, process) = (host.session()?, host.process()? as Arc<dyn runtime::Process>);
    let batch = Batch {
        clock_ms: 0,
        records: records.to_vec(),
    };
    let request = Request {
        batches: vec![batch.encode()],
    };
    let answer = runtime::spawn_in(&process, async move { session.restore(request).await });
    timeout(ANSWER_TIMEOUT, answer).await.ok()?.ok()
}

impl Restorer<'_> {
    async fn restore(&self, token: u64, ending: RestoreEnd) -> Checked {
        let (dice, export) = (&self.dice, &self.backup.export);
        let first = [export.begin_record(token, true)];
        let Standing::Unfinished(begun) = self.commit(&first).await? else {
            return Err("a restore does not begin".to_owned());
        };
        let batches = self.backup.batches(token, begun)?;
        let count = batches.len();
        // Often pick a moment among the last batches, because those restore the consumer groups and the links between
        // parent and child jobs.
        let moment = || count - 1 - dice.index(dice.pick(&[count, count.min(8)]));
        let (sent, unsent) = batches.split_at(if ending == RestoreEnd::Complete {
            count
        } else {
            moment()
        });
        let (faults, mut standing) = ([moment(), moment(), moment()], Standing::Unfinished(begun));
        say!(
            self.cluster.world,
            "RUN",
            "restore {token} ends after {} of {count} batches: {ending:?}",
            sent.len()
        );
        for (at, batch) in sent.iter().enumerate() {
            if faults.contains(&at) {
                self.heal().await?;
                self.oracle.check_unfinished().await?;
                self.inject_fault(batch).await?;
            }
            standing = self.commit(batch).await?;
        }
        match ending {
            RestoreEnd::Complete if standing == Standing::Complete => return Ok(()),
            RestoreEnd::Complete => return Err(format!("a restore ends as {standing:?}")),
            RestoreEnd::Killed => return Ok(()),
            RestoreEnd::Interrupted => _ = self.commit(&[export.abort_record(token)]).await?,
            RestoreEnd::Deleted => {
                self.heal().await?;
                self.oracle.delete().await?;
            }
            RestoreEnd::FullDisks => {
                self.heal().await?;
                self.fill_disks(sent.last().map_or(&first[..], Vec::as_slice))
                    .await?;
                self.commit(&[export.abort_record(token)]).await?;
            }
        }
        // Resend earlier requests of the abandoned restore, to check that a late request does not revive the restore.
        for late in [&first[..], &unsent[0]] {
            if let Some(Ok(standing)) = send(self.any_host(), late).await {
                return Err(format!("an abandoned restore goes on as {standing:?}"));
            }
        }
        // While the disks are full, only a majority of the nodes uses reserved space to store the deletion. So do not
        // expect the other nodes to have applied it yet.
        let nodes = self.cluster.hosts.len();
        if ending == RestoreEnd::FullDisks {
            self.oracle.check_nothing_is_left(nodes / 2 + 1).await?;
        }
        self.heal().await?;
        self.oracle.check_nothing_is_left(nodes).await
    }

    fn any_host(&self) -> &Host {
        &self.cluster.hosts[self.dice.index(self.cluster.hosts.len())]
    }

    /// Retries a request until a node has committed it. Sometimes sends it twice concurrently.
    async fn commit(&self, records: &[Record]) -> Checked<Standing> {
        let (began, mut reason) = (Instant::now(), "no answer".to_owned());
        while began.elapsed() < REQUEST_TIMEOUT {
            let copies = (0..self.dice.pick(&[1, 1, 1, 2])).map(|_| send(self.any_host(), records));
            let mut committed = None;
            for answer in join_all(copies).await.into_iter().flatten() {
                match answer {
                    Ok(standing) => committed = Some(standing),
                    Err(RestoreError::NotNow(why)) => reason = why,
                    Err(error) => return Err(format!("a restore is refused: {error}")),
                }
            }
            if let Some(standing) = committed {
                self.cluster.world.count(Count::Operations);
                return Ok(standing);
            }
            sleep(PAUSE).await;
        }
        Err(format!("no node takes a restore: {reason}"))
    }

    /// Ends all faults, and waits until every node serves.
    async fn heal(&self) -> Checked {
        self.cluster.heal();
        sleep(PAUSE).await;
        timeout(REQUEST_TIMEOUT, until(|| self.cluster.all_nodes_joined()))
            .await
            .map_err(|_| "the cluster does not recover")?;
        self.oracle.await_service().await
    }

    /// Injects one fault around the `next` batch.
    async fn inject_fault(&self, next: &[Record]) -> Checked {
        let (cluster, dice, hosts) = (self.cluster, &self.dice, &self.cluster.hosts);
        let leader = hosts.iter().find(|host| host.leads()).unwrap_or(&hosts[0]);
        let under_way =
            async || drop(timeout(dice.duration_between(0, 6), send(self.any_host(), next)).await);
        match dice.between(0, 5) {
            0 => {
                under_way().await;
                leader.held_down.store(true, Relaxed);
                leader.end_process(dice.pick(&[ProcessEnd::Kill, ProcessEnd::PowerLoss]));
            }
            1 => {
                under_way().await;
                hosts
                    .iter()
                    .for_each(|host| host.end_process(ProcessEnd::PowerLoss));
            }
            2 => {
                under_way().await;
                say!(cluster.world, "RUN", "cuts {} off", leader.name);
                for other in hosts.iter().filter(|host| host.index != leader.index) {
                    cluster.network.block(leader.index, other.index);
                    cluster.network.block(other.index, leader.index);
                }
            }
            3 => {
                self.fill_disks(next).await?;
                cluster.heal();
            }
            _ => {
                // First make all nodes delete the start of their logs. This forces the node that is wiped below to
                // receive the unfinished restore in a snapshot.
                let end = leader.replica().map(|replica| replica.applied_index());
                let is_cut =
                    |host: &Arc<Host>| host.replica().and_then(|of| Some(of.log().purged()?.1)) >= end;
                if cleaning::erase(cluster).await.is_some() {
                    timeout(REQUEST_TIMEOUT, until(|| hosts.iter().all(is_cut)))
                        .await
                        .map_err(|_| "the log is not cut during a restore")?;
                }
                self.any_host().end_process(ProcessEnd::Wipe);
            }
        }
        Ok(())
    }

    /// Fills all disks, as another program would, and sends a batch. The batch must wait, unless cleaning has just
    /// freed space.
    async fn fill_disks(&self, batch: &[Record]) -> Checked {
        let (hosts, began) = (&self.cluster.hosts, Instant::now());
        let message = format!("PUB logs {}", "x".repeat(2_000));
        loop {
            hosts.iter().for_each(|host| host.set_free_bytes(Some(0)));
            let answer = oracle::ask(self.cluster, self.any_host().index, &message).await;
            if answer.is_some_and(|line| line.contains("disk is full")) {
                break;
            }
            if began.elapsed() > REQUEST_TIMEOUT {
                return Err("the disks do not become full".to_owned());
            }
            sleep(PAUSE / 10).await;
        }
        say!(self.cluster.world, "RUN", "the disks are full");
        match send(self.any_host(), batch).await {
            None | Some(Ok(_) | Err(RestoreError::NotNow(_))) => Ok(()),
            Some(answer) => Err(format!("full disks answer a restore with {answer:?}")),
        }
    }
}
