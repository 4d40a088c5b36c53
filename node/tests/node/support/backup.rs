//! Gets a backup from a node over HTTP.

use std::{
    fs::File,
    io::{self, Read as _, Write as _},
    net::TcpStream,
    path::Path,
};

use super::cluster::Cluster;

/// A backup download in progress. The node pauses sending while the test does not read.
pub(crate) struct Backup(TcpStream);

impl Backup {
    #[track_caller]
    pub(crate) fn begin(cluster: &Cluster, at: usize) -> Self {
        let mut http = TcpStream::connect(("127.0.0.1", cluster.port(at) + 100)).expect("a running node");
        http.write_all(b"GET /backup HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n")
            .expect("a request");
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            http.read_exact(&mut byte).expect("an answer");
            head.extend(byte);
        }
        let head = String::from_utf8_lossy(&head);
        assert!(head.starts_with("HTTP/1.0 200 "), "{head}");
        Self(http)
    }

    /// Reads the rest of the backup and writes the whole backup to `path`.
    #[track_caller]
    pub(crate) fn store(mut self, path: &Path) {
        let mut file = File::create(path).expect("a file");
        io::copy(&mut self.0, &mut file).expect("a backup");
    }
}
