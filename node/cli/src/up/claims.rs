//! Keeps several `wiber up` from choosing the same ports or folders.
//!
//! Seconds pass between the choice of a TCP port and the start of the node that opens it. So the command holds the UDP port
//! with the same number for as long as it runs. That works between users and wherever ports are shared, and the system
//! releases the port however the process ends. Only the holder of a claim tries the TCP port, because even a short trial
//! can make the start of another cluster's node fail.

use std::{
    fs::{self, File, TryLockError},
    io::ErrorKind,
    net::UdpSocket,
    path::Path,
};

/// The ports and folders of one `wiber up`, until this value is dropped.
#[derive(Debug, Default)]
pub(super) struct ClaimedResources {
    ports: Vec<UdpSocket>,
    folders: Vec<File>,
}

impl ClaimedResources {
    /// Returns false if another `wiber up` has the port. A port of another machine needs no claim.
    pub(super) fn port(&mut self, host: &str, port: u16) -> bool {
        match UdpSocket::bind((host, port)) {
            Ok(socket) => self.ports.push(socket),
            Err(error) => return error.kind() != ErrorKind::AddrInUse,
        }
        true
    }

    /// Creates and locks a folder. Returns false if another `wiber up` has it. Whoever writes to the folder reports other errors.
    pub(super) fn folder(&mut self, path: &Path) -> bool {
        let Ok(folder) = fs::create_dir_all(path).and_then(|()| File::open(path)) else {
            return true;
        };
        let is_taken = matches!(folder.try_lock(), Err(TryLockError::WouldBlock));
        self.folders.push(folder);
        !is_taken
    }

    /// Runs `choose`, and releases the ports that it has claimed if it fails.
    pub(super) fn attempt<T, E>(&mut self, choose: impl FnOnce(&mut Self) -> Result<T, E>) -> Result<T, E> {
        let before = self.ports.len();
        choose(self).inspect_err(|_| self.ports.truncate(before))
    }
}
