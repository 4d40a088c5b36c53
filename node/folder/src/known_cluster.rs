//! The file `<data-root>/<id>.cluster`, which names the cluster that a node has been in.
//!
//! It lies outside the node's folder, so it is still there if the disk with that folder is not mounted. The node then
//! founds no empty cluster, whose messages would be gone when the disk is back.

use std::{
    io,
    path::{Path, PathBuf},
};

use wiber_net::data_root::LAST_CLUSTER_FILE;
use wiber_protocol::ids::ClusterId;

use crate::atomic_file::{AtomicFiles as _, OsFiles};

pub struct KnownCluster {
    pub data_root: PathBuf,
    path: PathBuf,
}

/// A damaged file still says that there was a cluster, and gives the id 0.
fn read_id(path: &Path) -> io::Result<Option<ClusterId>> {
    let parse = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).trim().parse();
    Ok(OsFiles
        .read(path)?
        .map(|bytes| parse(bytes).unwrap_or(ClusterId(0))))
}

impl KnownCluster {
    pub fn of_node(data_root: &Path, id: &str) -> Self {
        Self {
            data_root: data_root.to_owned(),
            path: data_root.join(format!("{id}.cluster")),
        }
    }

    /// Returns the cluster that the node has been in, or else the last one of a gateway with this data root.
    pub fn read(&self) -> io::Result<Option<ClusterId>> {
        match read_id(&self.path)? {
            None => read_id(&self.data_root.join(LAST_CLUSTER_FILE)),
            own => Ok(own),
        }
    }

    pub fn write(&self, cluster: ClusterId) -> io::Result<()> {
        if read_id(&self.path)? == Some(cluster) {
            return Ok(());
        }
        OsFiles.replace(&self.path, format!("{cluster}\n").as_bytes())
    }
}
