//! Opens the log of a node that belongs to a cluster. First repairs the log and its snapshot if they are damaged.

use std::sync::Arc;

use anyhow::bail;
use wiber_folder::data_dir::REBUILD_ADVICE;
use wiber_protocol::ids::ClusterId;
use wiber_storage::{Log, LogOptions, Observer, OpenError, Recovered};

use super::Broker;
use crate::{cluster::repair::at_start::StartupRepair, index, platform::runtime, raft::term_of_vote};

impl Broker {
    pub(super) async fn open_log(
        &self,
        observer: Arc<dyn Observer>,
        cluster_id: ClusterId,
        unchecked_below: u64,
    ) -> anyhow::Result<(Log, Recovered)> {
        let identity = &self.local.identity;
        let options = LogOptions {
            stamp: identity.log_stamp(),
            must_exist: identity.log_started(),
            term_of_vote,
            unchecked_below: Some(unchecked_below),
            ..self.log_options.clone()
        };
        let others = self
            .configured
            .iter()
            .filter(|node| node.name != self.local.member.name);
        let at_start = StartupRepair {
            log: self.server.handlers.closed_log.clone(),
            options: &options,
            links: &self.links,
            others: others.cloned().collect(),
            timings: self.local.timings,
            repairs: &self.board.repairs,
        };
        let (log, recovered) = self.open_repaired(&at_start, &observer, cluster_id).await?;
        let (dir, disk, checked) = (self.index_dir.clone(), self.machine.disk.clone(), log.clone());
        let Some(text) =
            runtime::blocking(move || index::check_snapshot_lost(&dir, &*disk, &checked)).await?
        else {
            return Ok((log, recovered));
        };
        at_start
            .repair_cut((&log, &recovered), identity.raft_id(), &text)
            .await?;
        runtime::blocking(move || log.close()).await?;
        self.open_repaired(&at_start, &observer, cluster_id).await
    }

    async fn open_repaired(
        &self,
        at_start: &StartupRepair<'_>,
        observer: &Arc<dyn Observer>,
        cluster_id: ClusterId,
    ) -> anyhow::Result<(Log, Recovered)> {
        let mut repaired = None;
        loop {
            let (machine, dir) = (self.machine.clone(), self.log_dir.clone());
            let (options, observer) = (at_start.options.clone(), observer.clone());
            let error = match runtime::blocking(move || machine.open_log(&dir, options, observer)).await? {
                Ok(opened) => return Ok(opened),
                Err(error) => error,
            };
            let text = error.to_string();
            match error {
                // Attempt each repair only once. If the same damage is still there after its repair, the disk is losing
                // writes at that place, and another repair would not help.
                OpenError::Damaged {
                    damage: Some(damage), ..
                } if repaired.as_ref() != Some(&text) => {
                    at_start.repair(*damage, &text).await?;
                    repaired = Some(text);
                }
                OpenError::Damaged { .. } => bail!("{text}; {REBUILD_ADVICE}"),
                OpenError::Missing { .. } => bail!(
                    "{text}, and this data folder belongs to a member of cluster {cluster_id}: its votes are lost with the log. \
                     Restore the log, or start the node with --rebuild to rejoin as a new member"
                ),
                error => return Err(error.into()),
            }
        }
    }
}
