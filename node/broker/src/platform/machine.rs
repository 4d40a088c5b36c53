//! A node's access to the disk, the network and threads. A simulation replaces them.

use std::{path::Path, sync::Arc};

use wiber_folder::atomic_file::{AtomicFiles, DiskFiles};
use wiber_storage::{Disk, Log, LogOptions, Observer, OpenError, RealDisk, Recovered, Writer};

use crate::platform::{
    faults::Faults,
    memory::MemoryGauge,
    probe_socket::ProbeSocket,
    transport::{Tcp, Transport},
};

/// The disk, the network and the threads that a node uses, either real or simulated. Clones share them.
#[derive(Clone)]
pub struct Machine {
    pub disk: Arc<dyn Disk>,
    pub transport: Arc<dyn Transport>,
    /// Runs the log's writer in a simulation. `None` on a real machine, where the writer has its own thread.
    pub drive: Option<Arc<dyn Fn(Writer) + Send + Sync>>,
    /// The socket for time probes. If it is `None`, the node does not measure the clocks of other nodes.
    pub probes: Option<Arc<dyn ProbeSocket>>,
    /// If it is `None`, the node does not measure its memory, and so is never short of it.
    pub memory: Option<MemoryGauge>,
    /// The injected faults of `disk` and `transport`. `None` unless [`Self::prepare_faults`] was called.
    pub faults: Option<Faults>,
}

impl Machine {
    /// Returns the real disk and the real network. The node's start sets `probes` and `memory` later.
    pub fn real() -> Self {
        Self {
            disk: Arc::new(RealDisk::new()),
            transport: Arc::new(Tcp),
            drive: None,
            probes: None,
            memory: None,
            faults: None,
        }
    }

    pub fn atomic_files(&self) -> Arc<dyn AtomicFiles> {
        Arc::new(DiskFiles(self.disk.clone()))
    }

    /// Recovers the log in `dir` and starts the log's writer. Blocks the calling thread until the log is open.
    pub(crate) fn open_log(
        &self,
        dir: &Path,
        options: LogOptions,
        observer: Arc<dyn Observer>,
    ) -> Result<(Log, Recovered), OpenError> {
        let Some(drive) = &self.drive else {
            return Log::open(dir, options, self.disk.clone(), observer);
        };
        let (log, writer, recovered) = Log::open_driven(dir, options, self.disk.clone(), observer)?;
        drive(writer);
        Ok((log, recovered))
    }

    /// Wraps this machine's disk and transport, so that faults can be injected. If `are_allowed` is false, the wrappers
    /// stay dormant until fault injection is switched on.
    pub fn prepare_faults(&mut self, are_allowed: bool) {
        self.faults = Some(Faults::wrap(&mut self.disk, &mut self.transport, are_allowed));
    }
}

/// Returns an id that identifies this machine until it reboots, or 0 if the system has no boot id. Two nodes with the
/// same nonzero id read the same clock.
pub fn machine_id() -> u64 {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let digits: String = boot.chars().filter(char::is_ascii_hexdigit).take(16).collect();
    u64::from_str_radix(&digits, 16).unwrap_or(0)
}
