//! Prevents several `wiber up` processes from choosing the same ports or folders.
//!
//! Seconds pass between the choice of a TCP port and the start of the node that opens it. So `wiber up` *claims* the
//! port: it keeps the UDP port with the same number open for as long as it runs. Every process that shares these ports
//! sees the claim, whichever user runs it. The system releases the claim even after a crash.
//!
//! A process tests whether a TCP port is free only after claiming it, because even a brief test can make another
//! cluster's node fail to start.

use std::{
    fs::{self, File, TryLockError},
    io::ErrorKind,
    net::UdpSocket,
    path::Path,
};

/// The ports and folders that this `wiber up` has claimed. Dropping the value releases them.
#[derive(Debug, Default)]
pub(super) struct ClaimedResources {
    ports: Vec<UdpSocket>,
    folders: Vec<File>,
}

impl ClaimedResources {
    /// Claims a port. Returns false if another `wiber up` has claimed it. A port of another machine needs no claim.
    pub(super) fn claim_port(&mut self, host: &str, port: u16) -> bool {
        match UdpSocket::bind((host, port)) {
            Ok(socket) => self.ports.push(socket),
            Err(error) => return error.kind() != ErrorKind::AddrInUse,
        }
        true
    }

    /// Creates and locks a folder. Returns false if another `wiber up` holds the lock. Other errors are ignored here,
    /// because the code that writes to the folder reports them.
    pub(super) fn claim_folder(&mut self, path: &Path) -> bool {
        let Ok(folder) = fs::create_dir_all(path).and_then(|()| File::open(path)) else {
            return true;
        };
        let is_taken = matches!(folder.try_lock(), Err(TryLockError::WouldBlock));
        self.folders.push(folder);
        !is_taken
    }

    /// Runs `choose`. If `choose` fails, releases the ports that it has claimed.
    pub(super) fn release_on_error<T, E>(
        &mut self,
        choose: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let before = self.ports.len();
        choose(self).inspect_err(|_| self.ports.truncate(before))
    }
}
