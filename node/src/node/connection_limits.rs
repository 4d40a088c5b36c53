//! The maximum number of connections on each port. The limits leave enough file descriptors for the node's own work: a
//! node that cannot open the next file of its log stores no more messages.

use crate::security::IndexFiles;

/// The number of file descriptors that are kept for the node's own work: up to 64 log segments that are being read, 24
/// connections that are being refused, and about 30 other files and sockets. The rest is spare. The files that the index
/// keeps open grow with the log, so they lower the number of clients instead.
const RESERVED_FILE_DESCRIPTORS: usize = 160;

const MAX_CLIENTS: usize = 16_384;
/// If fewer clients than this can connect, the node logs a warning at its start.
const CLIENT_LIMIT_WARNING_THRESHOLD: usize = 4_096;
/// Maximum number of connections from other nodes. Normally each peer has one connection, or two if it has a NATS port.
const MAX_PEERS: usize = 64;
const MAX_ADMIN_CONNECTIONS: usize = 128;
const MAX_TIME_PORT_CONNECTIONS: usize = 64;

/// The maximum number of open connections on each port of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionLimits {
    pub clients: usize,
    /// Connections from other nodes.
    pub peers: usize,
    pub admin: usize,
    /// Connections that send time requests as text lines.
    pub time: usize,
    /// The descriptors that no limit uses.
    pub spare: usize,
}

impl ConnectionLimits {
    /// Makes `clients` the limit of each of `ports` ports, and returns how the index lowers it.
    pub(crate) fn divide_clients(&mut self, ports: usize) -> IndexFiles {
        self.clients = self.clients.div_ceil(ports);
        IndexFiles {
            spare: self.spare,
            ports,
        }
    }

    /// Returns the limits for a process that may open `open_files` files and connections.
    pub(crate) fn new(open_files: usize) -> Self {
        let free = open_files - RESERVED_FILE_DESCRIPTORS.min(open_files / 2);
        let [peers, admin, time] =
            [MAX_PEERS, MAX_ADMIN_CONNECTIONS, MAX_TIME_PORT_CONNECTIONS].map(|max| (free / 8).clamp(1, max));
        let clients = free.saturating_sub(peers + admin + time);
        Self {
            clients: clients.clamp(1, MAX_CLIENTS),
            peers,
            admin,
            time,
            spare: clients.saturating_sub(MAX_CLIENTS),
        }
    }

    /// Returns a warning if the limit of open files allows only few clients.
    pub(crate) fn warning(&self, open_files: usize) -> Option<String> {
        let clients = self.clients;
        (clients < CLIENT_LIMIT_WARNING_THRESHOLD).then(|| {
            format!(
                "at most {clients} clients can connect, because this process may open only {open_files} files and \
                 connections; a higher hard limit (`ulimit -Hn`) allows up to {MAX_CLIENTS} clients"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_connections_together_leave_the_reserved_descriptors_free() {
        for open_files in (320..40_000).step_by(7) {
            let limits = ConnectionLimits::new(open_files);
            let all = limits.clients + limits.peers + limits.admin + limits.time;
            assert!(
                all + RESERVED_FILE_DESCRIPTORS <= open_files,
                "{open_files}: {limits:?}"
            );
        }
    }

    #[test]
    fn a_low_limit_is_shared_and_a_high_one_is_not_used_up() {
        let limits = |clients, peers, admin, time| ConnectionLimits {
            clients,
            peers,
            admin,
            time,
            spare: 0,
        };
        assert_eq!(ConnectionLimits::new(0), limits(1, 1, 1, 1));
        assert_eq!(ConnectionLimits::new(256), limits(80, 16, 16, 16));
        assert_eq!(ConnectionLimits::new(1_024), limits(628, 64, 108, 64));
        let most = limits(
            MAX_CLIENTS,
            MAX_PEERS,
            MAX_ADMIN_CONNECTIONS,
            MAX_TIME_PORT_CONNECTIONS,
        );
        assert_eq!(ConnectionLimits::new(16_800), most);
        assert_eq!(
            ConnectionLimits::new(20_000),
            ConnectionLimits { spare: 3_200, ..most }
        );
    }

    #[test]
    fn a_low_limit_gives_a_warning() {
        let warning = |open_files| ConnectionLimits::new(open_files).warning(open_files);
        assert!(warning(1_024).is_some_and(|text| text.starts_with("at most 628 clients ")));
        assert_eq!(warning(10_240), None);
    }
}
