//! The trait that the admin port uses to read a node's status. Tests implement it to run the port without a real node.

use std::{io, pin::Pin, time::Duration};

use bytes::Bytes;
use futures_util::Stream;
use tokio::sync::watch;
use wiber_protocol::status::{ClockFault, Fault, InjectedFault, NodeStatus, Role};

use crate::{
    clock::FaultError,
    observe::{counters::Counters, trace::Trace},
    report::backup::BackupError,
};

/// The state of a node.
pub trait StatusSource: Send + Sync + 'static {
    fn status(&self) -> NodeStatus;
    /// Returns the status with up to 10,000 topics and every consumer group.
    fn status_with_all_topics(&self) -> NodeStatus {
        self.status()
    }
    /// Returns the role and the term. It is called on every change of the status, so it should be faster than
    /// [`Self::status`].
    fn role_and_term(&self) -> (Role, u64) {
        let status = self.status();
        (status.role, status.term)
    }
    /// Returns the node's estimate of cluster time, in microseconds since the Unix epoch.
    fn cluster_us(&self) -> i64 {
        self.status().at_us
    }
    /// Returns a receiver that counts the changes of [`Self::status`], except those of log positions and measurements.
    fn changed(&self) -> watch::Receiver<u64>;
    /// Returns a receiver that is notified when a log position moves. Its value is the newest flushed index.
    fn progress(&self) -> watch::Receiver<u64>;
    /// Returns an error if no majority answers or the disk does not take writes.
    fn ready(&self) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + '_>>;
    /// If [`Self::ready`] takes longer than this, the node is reported as not ready.
    fn ready_timeout(&self) -> Duration;
    fn trace(&self) -> Trace;
    fn counters(&self) -> &Counters;
    fn inject_clock(&self, fault: ClockFault) -> Result<InjectedFault, FaultError>;
    /// Injects or heals a fault of a link or of the disk. Returns the faults that are then in effect.
    fn set_fault(&self, _: Fault) -> Result<Vec<Fault>, FaultError> {
        Err(FaultError::NotAllowed)
    }
    /// Begins a backup. Returns an error if the node cannot make one now.
    fn backup(&self) -> Pin<Box<dyn Future<Output = Result<BackupParts, BackupError>> + Send + '_>> {
        Box::pin(async { Err(BackupError::NoCluster) })
    }
}

/// The parts of a backup file, in order.
pub type BackupParts = Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>;
