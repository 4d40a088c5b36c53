//! Injected faults of the network and the disk. They wrap a node's connections, its time probes and its disk, and exist
//! only with `--allow-faults` or under `wiber up`.
//!
//! A node applies network faults only to the data that it sends. So exactly one node controls each direction of a link,
//! and no privileges are needed.

mod connection;
mod disk;
mod probes;
#[cfg(test)]
mod tests;

use std::{
    sync::Arc,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use rand::RngExt as _;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use wiber_protocol::{
    probe::name_crc,
    status::{Fault, FaultKind},
};
use wiber_storage::Disk;

pub use self::probes::FaultyProbes;
use self::{
    connection::FaultyTransport,
    disk::{FlushDelay, SlowFlushing},
};
use super::{runtime, transport::Transport};

/// Maximum number of faults of one node. Further faults are refused.
const MAX_FAULTS: usize = 128;

/// The faults that are in effect. Clones share them.
#[derive(Clone, Default)]
pub struct Faults {
    injected: watch::Sender<Vec<Fault>>,
    flush_delay: Arc<FlushDelay>,
    /// True until fault injection is allowed on this node.
    is_dormant: Arc<AtomicBool>,
}

/// A peer, identified by the checksum of its name. A time probe carries only this checksum, not the name itself.
type Peer = u32;

/// The faults of the link to one peer.
#[derive(Default, PartialEq)]
struct LinkFaults {
    is_cut: bool,
    delay: Duration,
    loss_percent: u32,
}

impl LinkFaults {
    /// Decides at random whether the link loses one packet.
    fn loses_packet(&self) -> bool {
        self.loss_percent > 0 && runtime::rng().random_range(0..100) < self.loss_percent
    }
}

impl Faults {
    /// Wraps a disk and a transport, and returns the handle that injects faults into them.
    pub(super) fn wrap(
        disk: &mut Arc<dyn Disk>,
        transport: &mut Arc<dyn Transport>,
        are_allowed: bool,
    ) -> Self {
        let faults = Self::default();
        faults.is_dormant.store(!are_allowed, Relaxed);
        *disk = Arc::new(SlowFlushing {
            inner: disk.clone(),
            delay: faults.flush_delay.clone(),
        });
        *transport = Arc::new(FaultyTransport {
            inner: transport.clone(),
            faults: faults.clone(),
        });
        faults
    }

    pub(crate) fn are_allowed(&self) -> bool {
        !self.is_dormant.load(Relaxed)
    }

    pub(crate) fn allow(&self) {
        self.is_dormant.store(false, Relaxed);
    }

    pub(crate) fn injected_faults(&self) -> Vec<Fault> {
        self.injected.borrow().clone()
    }

    /// Injects, changes or heals one fault.
    pub(crate) fn set(&self, fault: Fault) -> Result<(), String> {
        fault.check()?;
        if matches!(fault.kind, FaultKind::Clock | FaultKind::Freeze) {
            return Err("`kind` must be `cut`, `delay`, `loss` or `disk`".to_owned());
        }
        let fits = self.injected.send_if_modified(|injected| {
            if fault.amount != 0 && injected.len() >= MAX_FAULTS {
                return false;
            }
            if fault.kind == FaultKind::Disk {
                self.flush_delay.set(duration(&fault));
            }
            fault.apply_to(injected);
            true
        });
        fits.then_some(())
            .ok_or_else(|| format!("this node already has {MAX_FAULTS} faults: heal some first"))
    }

    fn link(&self, peer: Peer) -> LinkFaults {
        let mut link = LinkFaults::default();
        let injected = self.injected.borrow();
        for fault in injected
            .iter()
            .filter(|fault| fault.to.as_deref().map(name_crc) == Some(peer))
        {
            match fault.kind {
                FaultKind::Cut => link.is_cut = true,
                FaultKind::Delay => link.delay = duration(fault),
                FaultKind::Loss => link.loss_percent = fault.amount.unsigned_abs(),
                FaultKind::Disk | FaultKind::Clock | FaultKind::Freeze => {}
            }
        }
        link
    }

    /// Waits until the deadline that `due` computes from the link's faults. If `due` returns `None`, there is no
    /// deadline. Calls `due` again whenever the faults change, so that healing a fault ends the wait at once.
    async fn wait(&self, peer: Peer, due: impl Fn(&LinkFaults) -> Option<Instant>) {
        let mut changes = self.injected.subscribe();
        loop {
            // Waiting on `changed` cannot fail, because `self` owns the channel's sender.
            match due(&self.link(peer)) {
                Some(due) if due <= Instant::now() => return,
                Some(due) => _ = timeout_at(due, changes.changed()).await,
                None => _ = changes.changed().await,
            }
        }
    }
}

fn duration(fault: &Fault) -> Duration {
    Duration::from_millis(fault.amount.unsigned_abs().into())
}
