//! An operator's controls of the cluster: membership, injected faults, the log format, cleaning and backups. They need
//! the right `manage` for all topics.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;
use wiber_protocol::{
    ids::ClusterId,
    status::{BackupEvent, BackupNews, ClockFault, FAULTS_KEY_VARIABLE, Fault, InjectedFault},
};
use wiber_telemetry::audit::Outcome;

use super::Session;
use crate::{
    clock::FaultError,
    cluster::membership::operator::Operator,
    refusal::Unavailable,
    replica::Replica,
    report::{
        backup::{self, BackupError},
        status::BackupParts,
    },
    rights::{ClusterRight, Forbidden},
    upgrade::SwitchError,
    upkeep::cleaning::EraseError,
};

/// The requests of a continuous backup are written to the audit log only once per this period, because there are so
/// many.
const AUDIT_PERIOD: Duration = Duration::from_hours(1);

/// The controls of a node, for a user who may operate the cluster.
pub struct Controls(Session);

/// Why a request to erase deleted records from the disks has failed.
#[derive(Debug, thiserror::Error)]
pub enum CleanError {
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error(transparent)]
    NotNow(#[from] EraseError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl Session {
    pub fn controls(&self) -> Result<Controls, Forbidden> {
        self.rights.check_cluster(ClusterRight::Operate)?;
        Ok(Controls(self.clone()))
    }

    /// Begins a backup, which contains all messages.
    pub async fn backup(&self) -> Result<BackupParts, BackupError> {
        self.rights.check_cluster(ClusterRight::Backup)?;
        self.broker.source.backup().await
    }

    /// Returns a [`wiber_folder::backup::Piece`] with the committed entries that follow the index `after`. If
    /// `checksum` is given, the entry at `after` must have that checksum.
    pub async fn backup_piece(
        &self,
        cluster_id: ClusterId,
        after: u64,
        checksum: Option<u32>,
    ) -> Result<Bytes, BackupError> {
        let mut entry = self.audit("back up continuously", "log");
        let replica = match self.replica_for_backup(cluster_id) {
            Ok(replica) => replica,
            Err(error) => {
                entry.end(Outcome::refused(&error));
                return Err(error);
            }
        };
        {
            let caller = format!("{:?} {:?}", self.user(), self.from.map(|from| from.ip()));
            let mut audited = replica.backups.audited.lock();
            match &*audited {
                Some((at, same)) if *same == caller && at.elapsed() < AUDIT_PERIOD => entry.mark_routine(),
                _ => *audited = Some((Instant::now(), caller)),
            }
        }
        entry.end(Outcome::Done(None));
        backup::read_backup_piece(&replica, cluster_id, after, checksum).await
    }

    /// Records a backup's report of its progress.
    pub fn note_backup(&self, news: BackupNews) -> Result<(), BackupError> {
        let has_ended = news.event == BackupEvent::Ended;
        let mut entry = self.audit(
            if has_ended {
                "forget backups"
            } else {
                "report backup"
            },
            "log",
        );
        if !has_ended {
            entry.mark_routine();
        }
        let result = self
            .replica_for_backup(news.cluster_id)
            .map(|replica| replica.backups.record_event(news.event));
        entry.end(
            result
                .as_ref()
                .map_or_else(Outcome::refused, |()| Outcome::Done(None)),
        );
        result
    }

    fn replica_for_backup(&self, cluster_id: ClusterId) -> Result<Arc<Replica>, BackupError> {
        self.rights.check_cluster(ClusterRight::Backup)?;
        let replica = self.broker.replica.get().ok_or(BackupError::NoCluster)?;
        let is_same = replica.links.cluster_id() == Some(cluster_id);
        is_same.then_some(replica).ok_or(BackupError::OtherCluster)
    }
}

impl Controls {
    /// Returns the handle for changing the cluster's membership. Fails with the reason if this node is out of service.
    pub fn members(&self) -> Result<&Operator, Unavailable> {
        match self.0.check_serving() {
            Err(out @ Unavailable::OutOfService(_)) => Err(out),
            _ => Ok(self.0.broker.operator()),
        }
    }

    /// Enables fault injection, if `key` equals the key in this process's environment.
    pub fn allow_faults(&self, key: &str) -> Result<(), FaultError> {
        // Compare the keys by their hashes, because comparing two `blake3` hashes takes constant time.
        let is_right =
            |own: String| !own.is_empty() && blake3::hash(own.as_bytes()) == blake3::hash(key.as_bytes());
        if !std::env::var(FAULTS_KEY_VARIABLE).is_ok_and(is_right) {
            return Err(FaultError::NotAllowed);
        }
        self.0.broker.board.allow_faults();
        Ok(())
    }

    pub fn inject_clock(&self, fault: ClockFault) -> Result<InjectedFault, FaultError> {
        self.0.broker.source.inject_clock(fault)
    }

    /// Injects or heals a fault of a link or of the disk. Returns the faults that are then in effect.
    pub fn set_fault(&self, fault: Fault) -> Result<Vec<Fault>, FaultError> {
        self.0.broker.source.set_fault(fault)
    }

    /// Heals all injected faults. Returns any faults that remain in effect.
    pub fn heal_faults(&self) -> Result<Vec<Fault>, FaultError> {
        let (status, mut left) = (self.0.broker.source.status(), Vec::new());
        for fault in status.faults.ok_or(FaultError::NotAllowed)?.injected {
            left = self.set_fault(fault.healed())?;
        }
        if status.clock.injected.is_some() {
            self.inject_clock(ClockFault {
                skew_ms: Some(0.0),
                drift_ppm: Some(0.0),
            })?;
        }
        Ok(left)
    }

    /// Switches the log to a newer format. Returns the format before and after.
    pub async fn switch_format(&self, wanted: u32) -> Result<(u32, u32), SwitchError> {
        let replica = self.0.broker.replica.get().ok_or(SwitchError::NotLeading)?;
        replica.switch_format(wanted).await
    }

    /// Starts erasing all deleted records from the disks. The erasure is complete when [`Self::cleaned_before`] has reached
    /// the returned index on every member.
    pub async fn clean(&self) -> Result<u64, CleanError> {
        let replica = self.0.broker.serving_replica()?;
        replica.check_room_to_erase().await?;
        Ok(replica.erase().await?)
    }

    /// Cancels the erasure that [`Self::clean`] has started. Returns whether one was running.
    pub async fn cancel_clean(&self) -> Result<bool, CleanError> {
        Ok(self.0.broker.serving_replica()?.cancel_erasure().await?)
    }

    /// Returns the log index up to which the running erasure will delete the log. If none is running, returns the index
    /// up to which the log was last deleted.
    pub fn erasure_end_index(&self) -> Result<u64, CleanError> {
        Ok(self.0.broker.serving_replica()?.erasure_end_index())
    }

    /// Estimates how many bytes the running erasure has yet to read.
    pub fn bytes_left_to_erase(&self) -> Result<u64, CleanError> {
        Ok(self.0.broker.serving_replica()?.bytes_left_to_erase())
    }

    /// Returns a log index. The data of all earlier entries has been erased from this node's files.
    pub async fn cleaned_before(&self) -> Result<u64, CleanError> {
        Ok(self.0.broker.serving_replica()?.erased_before().await?)
    }
}
