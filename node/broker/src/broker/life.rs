//! The life cycle of a [`Broker`]: it forms or joins a cluster, runs its replica, and shuts down cleanly.

use std::sync::{Arc, atomic::Ordering};

use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::Broker;
use crate::{
    cluster::{
        divergence::monitor,
        hung_disk,
        leadership::{elections, failover, full_disk, hand_over, majority},
        membership::{
            awaited, bootstrap::bootstrap, changes, discovery::Discovery, moves,
            other_clusters::OtherClusters, rejoin,
        },
        repair::{self, files::FileRepairer, scrubber},
        time::{self, Clocks},
    },
    delivery::{dead_letters, summaries, watch},
    platform::runtime,
    read::catch_up,
    replica::Replica,
    report::{raft_events, slowness},
    upgrade,
    upkeep::{full_checkpoints, leader_tasks::Scheduler, locators, orphans, retention, spans},
};

/// The error of a node that cannot open its log or its index.
#[derive(Debug, thiserror::Error)]
#[error("{0:#}")]
pub struct NotOpened(anyhow::Error);

impl Broker {
    /// Runs the node until `stop` is cancelled. Returns an error if the node can no longer guarantee durability or
    /// correct Lamport times.
    ///
    /// The caller must keep serving the node's ports until this function cancels `ended` or returns. It cancels `ended`
    /// just before it stops the Raft engine.
    ///
    /// The future is boxed to save compile time. With an `async fn`, the simulator's crate would compile this function
    /// and everything it calls a second time.
    pub fn live<'a>(
        &'a self,
        stop: &'a CancellationToken,
        ended: &'a CancellationToken,
    ) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(self.run_until_stopped(stop, ended))
    }

    async fn run_until_stopped(
        &self,
        stop: &CancellationToken,
        ended: &CancellationToken,
    ) -> anyhow::Result<()> {
        let (fatal, mut failed) = mpsc::channel(4);
        self.start_clock_sync(ended);
        let outcome = tokio::select! {
            biased;
            () = stop.cancelled() => Ok(()),
            reason = failed.recv() => Err(anyhow::anyhow!(reason.unwrap_or_default())),
            reason = self.local.lamport.failed() => Err(anyhow::anyhow!(reason)),
            reason = self.local.rejection() => Err(anyhow::anyhow!(reason)),
            never = self.commit_posts() => match never {},
            result = self.participate_in_cluster(fatal, ended) => match result {
                Ok(never) => match never {},
                Err(error) => Err(error),
            },
        };
        let left = self.shut_down(ended, outcome.is_err()).await;
        outcome.and(left)
    }

    /// Starts the task that exchanges time probes with the other nodes until `ended` is cancelled.
    fn start_clock_sync(&self, ended: &CancellationToken) {
        let Some(socket) = self.machine.probes.clone() else {
            return;
        };
        let (board, changed) = (self.board.clone(), self.board.clone());
        let clocks = Clocks {
            replica: self.replica.clone(),
            name: self.local.member.name.clone(),
            cluster_clock: self.local.cluster_clock.clone(),
            socket,
            identity: self.local.identity.clone(),
            trace: self.local.trace.clone(),
            voters: Box::new(move || board.voters()),
            changed: Box::new(move || changed.notify_changed()),
        };
        runtime::spawn(ended.clone().run_until_cancelled_owned(time::run(clocks)));
    }

    /// Forms or joins a cluster if this node has none, then takes part in it until an error occurs.
    async fn participate_in_cluster(
        &self,
        fatal: mpsc::Sender<String>,
        ended: &CancellationToken,
    ) -> anyhow::Result<std::convert::Infallible> {
        let discovery = Discovery {
            own: self.local.member.clone(),
            configured: self.configured.clone(),
            without: self.form_without.clone(),
            join_only: self.join_only,
            expected: self.expected_cluster.clone(),
            identity: self.local.identity.clone(),
            links: self.links.clone(),
            names: self.names.clone(),
            formation: self.formation.clone(),
            refused: self.refused.clone(),
        };
        let board = self.board.clone();
        let was_blank = self.local.identity.formed_cluster().is_none();
        discovery.run(move || board.notify_changed()).await?;
        if was_blank {
            self.report_founding();
        }
        let replica = Box::pin(self.start_replica(fatal.clone(), ended))
            .await
            .map_err(NotOpened)?;
        runtime::spawn(raft_events::run(
            replica.clone(),
            self.board.clone(),
            fatal.clone(),
        ));
        self.start_tasks(&replica, fatal, ended);
        let formed = self
            .local
            .identity
            .formed_cluster()
            .expect("discovery ends only when the node has a cluster");
        let membership = async {
            bootstrap(&replica, &self.local.member, formed).await?;
            rejoin::run(&replica, &discovery).await
        };
        let upkeep = async {
            replica.await_served_format().await;
            self.start_upkeep(&replica, ended);
            Ok(())
        };
        let (never, ()) = tokio::try_join!(biased; membership, upkeep)?;
        match never {}
    }

    /// Logs a warning if this node has just founded a new, empty cluster. The founding could be an accident: a node
    /// with a missing data volume behaves as on its first start.
    fn report_founding(&self) {
        let (own, formed) = (
            self.local.identity.raft_id(),
            self.local.identity.formed_cluster(),
        );
        let Some(formed) = formed.filter(|formed| formed.founding.members.contains_key(&own)) else {
            return;
        };
        let folder = self.log_dir.parent().unwrap_or(&self.log_dir);
        tracing::warn!(
            target: "node",
            "founded the new, empty cluster {}, because {} and the other nodes' folders had no data. If you expected data, \
             stop the nodes and check the volumes and --data-root",
            formed.cluster_id,
            std::path::absolute(folder).as_deref().unwrap_or(folder).display()
        );
    }

    /// Starts the tasks that a replica needs. They end when `ended` is cancelled or the engine stops.
    fn start_tasks(&self, replica: &Arc<Replica>, fatal: mpsc::Sender<String>, ended: &CancellationToken) {
        let (replica, names) = (|| replica.clone(), || self.names.clone());
        let disk_space = self.disk_space.subscribe();
        let counters = self.local.counters.clone();
        runtime::spawn(changes::complete_unfinished_changes(replica()));
        spawn_until(ended, awaited::run(replica(), self.local.identity.clone()));
        spawn_until(ended, moves::run(replica(), self.local.member.clone()));
        spawn_until(ended, self.other_clusters(&replica()).run());
        spawn_until(ended, monitor::run(replica()));
        spawn_until(
            ended,
            repair::run(replica(), self.board.repairs.clone(), names(), fatal.clone()),
        );
        let files = Arc::new(FileRepairer {
            replica: replica(),
            local: self.local.clone(),
            kept: self.kept_files.clone(),
            repairs: self.board.repairs.clone(),
            fatal,
        });
        spawn_until(ended, scrubber::run(files.clone()));
        spawn_until(ended, files.run());
        spawn_until(ended, catch_up::run(replica()));
        spawn_until(
            ended,
            hung_disk::watch(
                replica(),
                self.board.local.clone(),
                self.board.flushed_us.clone(),
                self.disk_calls.clone(),
            ),
        );
        spawn_until(ended, hung_disk::step_aside_while_hung(replica(), names()));
        spawn_until(ended, slowness::run(replica()));
        spawn_until(ended, full_disk::run(replica(), names(), disk_space));
        runtime::spawn(failover::run(replica(), names(), counters));
        runtime::spawn(majority::run(replica(), names()));
        spawn_until(ended, elections::run(replica()));
        spawn_until(ended, crate::upkeep::agreement::run(replica()));
        spawn_until(ended, crate::upkeep::disk_space::run(replica()));
        spawn_until(ended, upgrade::run(replica()));
    }

    /// Starts the tasks that write entries or files of their own. They need a log format that is served.
    fn start_upkeep(&self, replica: &Arc<Replica>, ended: &CancellationToken) {
        let replica = || replica.clone();
        spawn_until(ended, locators::run_scans(replica()));
        spawn_until(ended, locators::run_merges(replica()));
        spawn_until(ended, full_checkpoints::run(replica()));
        spawn_until(ended, spans::run(replica()));
        spawn_until(ended, orphans::run(replica()));
        spawn_until(ended, retention::run_retention(replica()));
        spawn_until(ended, crate::upkeep::limits::run(replica()));
        spawn_until(ended, upgrade::old_markers::run(replica(), self.stamper.clone()));
        spawn_until(ended, crate::upkeep::cleaning::run(replica()));
        spawn_until(ended, crate::upkeep::timers::run(replica(), self.stamper.clone()));
        spawn_until(
            ended,
            crate::upkeep::schedules::run(replica(), self.stamper.clone()),
        );
        spawn_until(ended, summaries::run(replica()));
        spawn_until(ended, dead_letters::run(replica(), self.stamper.clone()));
        let scheduler = Scheduler {
            replica: replica(),
            stamper: self.stamper.clone(),
            routes: self.routes.clone(),
            counters: self.local.counters.clone(),
        };
        spawn_until(ended, scheduler.run());
        spawn_until(
            ended,
            watch::remove_lost(replica(), self.stamper.node().to_owned()),
        );
        spawn_until(ended, watch::dismiss_if_behind(replica()));
    }

    pub(super) fn other_clusters(&self, replica: &Arc<Replica>) -> OtherClusters {
        OtherClusters {
            replica: replica.clone(),
            identity: self.local.identity.clone(),
            own: self.local.member.clone(),
            configured: self.configured.clone(),
        }
    }

    /// Shuts the node down: transfers leadership, stops the Raft engine, flushes and closes the log, and closes the
    /// links. Fails if the disk hangs.
    async fn shut_down(&self, ended: &CancellationToken, has_failed: bool) -> anyhow::Result<()> {
        let _stops_links = self.stop_links.clone().drop_guard();
        if let Some(replica) = self.replica.get() {
            let longest = replica.timings.handover;
            if !replica.disk.is_muted()
                && tokio::time::timeout(longest, hand_over(&replica, &self.names))
                    .await
                    .is_err()
            {
                tracing::warn!(target: "raft", "stopping without a transfer of leadership: no other node took it within {longest:?}");
            }
            replica.stopping.store(true, Ordering::Relaxed);
            // Close the peers' append streams before the engine stops.
            ended.cancel();
            let close = async {
                if let Err(error) = replica.raft.stop().await {
                    tracing::warn!(target: "raft", "the Raft engine did not shut down cleanly: {error}");
                }
                let log = replica.log.log().clone();
                if runtime::blocking(move || log.close()).await.is_err() {
                    tracing::warn!(target: "storage", "the log did not close cleanly");
                }
            };
            // Limit the wait for the log to close. Skipping the last flush is safe, because it is no worse than a
            // crash.
            let patience = if has_failed || replica.disk_hangs() {
                longest
            } else {
                replica.timings.disk_hang
            };
            let closed = tokio::time::timeout(patience, close).await;
            anyhow::ensure!(
                closed.is_ok(),
                "the disk hangs, so the log was not closed; everything that was acknowledged is stored"
            );
        }
        Ok(())
    }
}

#[track_caller]
pub(super) fn spawn_until(ended: &CancellationToken, task: impl Future<Output = ()> + Send + 'static) {
    runtime::spawn(ended.clone().run_until_cancelled_owned(task));
}
