//! The file `<data-root>/<id>.cluster`, which names the cluster that a node has been in.
//!
//! It lies outside the node's folder, so it is still there if the disk with that folder is not mounted. The node then
//! founds no empty cluster, whose messages would be gone when the disk is back.

use std::{
    io,
    path::{Path, PathBuf},
};

use wiber_protocol::ids::ClusterId;

use crate::atomic_file::{AtomicFiles as _, OsFiles};

pub struct KnownCluster {
    pub path: PathBuf,
}

impl KnownCluster {
    pub fn of_node(data_root: &Path, id: &str) -> Self {
        Self {
            path: data_root.join(format!("{id}.cluster")),
        }
    }

    /// Returns `None` if the node has been in no cluster. A damaged file still says that it has, and gives the id 0.
    pub fn read(&self) -> io::Result<Option<ClusterId>> {
        let parse = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).trim().parse();
        Ok(OsFiles
            .read(&self.path)?
            .map(|bytes| parse(bytes).unwrap_or(ClusterId(0))))
    }

    pub fn write(&self, cluster: ClusterId) -> io::Result<()> {
        if self.read()? == Some(cluster) {
            return Ok(());
        }
        OsFiles.replace(&self.path, format!("{cluster}\n").as_bytes())
    }
}
