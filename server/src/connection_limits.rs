//! The file descriptors that the gateway keeps for itself and does not give to clients. It needs them to connect to the
//! nodes, and to start and watch their processes.

/// The number of file descriptors that are kept for the gateway's own work: about 10 for each node, 32 for telling
/// clients that they are refused, and 20 for everything else.
const RESERVED_DESCRIPTORS: usize = 128;
const MAX_WAITING: usize = 100_000;
/// The gateway logs a warning if it has room for fewer waiting clients than this.
const WAITING_WARNING_THRESHOLD: usize = 3_000;
const MAX_REQUESTS: usize = 1_024;
const MAX_DIRECT_CONNECTIONS: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionLimits {
    /// The limit of long-lived connections, such as event streams, WebSockets and waiting pulls.
    pub waiting: usize,
    /// The additional connections that are reserved for ordinary requests. Waiting clients cannot use them.
    pub requests: usize,
    /// Maximum number of dedicated connections to nodes. Each serves one waiting client. The other clients share a
    /// connection.
    pub direct: usize,
}

impl ConnectionLimits {
    /// Returns the limits for a process that may open `open_files` files and connections.
    pub(crate) fn new(open_files: usize) -> Self {
        let free = open_files - RESERVED_DESCRIPTORS.min(open_files / 2);
        let (requests, direct) = (
            (free / 8).clamp(1, MAX_REQUESTS),
            (free / 16).min(MAX_DIRECT_CONNECTIONS),
        );
        Self {
            waiting: free.saturating_sub(requests + direct).clamp(1, MAX_WAITING),
            requests,
            direct,
        }
    }

    pub(crate) fn connections(&self) -> usize {
        self.waiting + self.requests
    }

    /// Returns a warning if the limit of open files allows only few waiting clients.
    pub(crate) fn warning(&self, open_files: usize) -> Option<String> {
        let waiting = self.waiting;
        (waiting < WAITING_WARNING_THRESHOLD).then(|| {
            format!(
                "at most {waiting} event streams, WebSockets and pulls can wait, because this process may open only \
                 {open_files} files and connections; a higher hard limit (`ulimit -Hn`) allows up to {MAX_WAITING}"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_connections_together_leave_the_reserved_descriptors_free() {
        for open_files in (256..20_000).step_by(7) {
            let limits = ConnectionLimits::new(open_files);
            assert!(
                RESERVED_DESCRIPTORS + limits.connections() + limits.direct <= open_files,
                "{open_files}"
            );
        }
    }

    #[test]
    fn only_a_low_limit_of_open_files_lowers_the_maximum() {
        for (open_files, waiting) in [
            (0, 1),
            (1_024, 728),
            (4_096, 3_344),
            (51_280, 50_000),
            (usize::MAX, 100_000),
        ] {
            let limits = ConnectionLimits::new(open_files);
            assert_eq!(limits.waiting, waiting, "{open_files}");
            assert_eq!(
                limits.warning(open_files).is_some(),
                open_files < 4_096,
                "{open_files}"
            );
        }
    }
}
