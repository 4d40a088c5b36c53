//! Refuses to start a copy of a data folder if the copy would connect to the original cluster's nodes.
//!
//! The other nodes cannot tell a copy with a new address from a node that has moved. So the node itself must detect
//! that its folder is a copy.
//!
//! Each data folder records its own path. If the folder is now elsewhere, and the recorded path still holds a folder
//! with the same identity, this folder is a copy.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::bail;
use serde::{Deserialize, Serialize};
use wiber_protocol::{address::host_and_port, config::ClusterConfig};

use crate::{
    atomic_file::{AtomicFiles as _, OsFiles},
    data_dir::IDENTITY_FILE,
    identity::Identity,
};

pub const ORIGIN_FILE: &str = "origin.json";

/// The path and the node addresses that a data folder last ran with.
///
/// They reveal that a folder is a copy. A copy that runs with other addresses keeps the original's values while the
/// original exists, so it is recognised at every start.
#[derive(PartialEq, Serialize, Deserialize)]
struct Origin {
    folder: PathBuf,
    /// The addresses in `cluster.yaml`, by the name of the node.
    addresses: BTreeMap<String, String>,
}

/// Fails if `folder` is a copy and `config` changes some of the original's addresses, but not all. The copy would reach
/// the original cluster through the unchanged addresses.
///
/// A copy is allowed to start if no address has changed. It then replaces the original: both need the same ports, so
/// they cannot run at the same time.
pub fn check(folder: &Path, identity: &Identity, config: &ClusterConfig) -> anyhow::Result<()> {
    let path = folder.join(ORIGIN_FILE);
    let nodes = config.nodes.iter();
    let now = Origin {
        folder: folder.canonicalize()?,
        addresses: nodes
            .map(|node| (node.id.clone(), host_and_port(&node.host, node.port)))
            .collect(),
    };
    // Treat a damaged origin file as missing. The code below replaces the file.
    let before = OsFiles
        .read(&path)?
        .and_then(|bytes| serde_json::from_slice::<Origin>(&bytes).ok());
    match before {
        Some(before) if before == now => Ok(()),
        Some(before)
            if now.has_moved_from(&before) && is_duplicate_folder(identity, &before.folder, &now.folder) =>
        {
            now.refuse_shared_address(&before)
        }
        _ => {
            // A failed write is not fatal, because a node must be able to start on a full disk.
            if let Err(error) = now.store(&path) {
                tracing::warn!(target: "node", "cannot write {}, so a copy of this folder may go unnoticed: {error}", path.display());
            }
            Ok(())
        }
    }
}

/// Returns whether `other` is a data folder with this identity, and not just another path to `own`.
fn is_duplicate_folder(identity: &Identity, other: &Path, own: &Path) -> bool {
    let found = Identity::load(&other.join(IDENTITY_FILE), &identity.name, &OsFiles);
    matches!(found, Ok(Some(found)) if found.raft_id == identity.raft_id)
        && other.canonicalize().is_ok_and(|other| other != own)
}

fn is_same_address(a: &str, b: &str) -> bool {
    let normal = |address: &str| address.to_ascii_lowercase().replace("localhost:", "127.0.0.1:");
    normal(a) == normal(b)
}

impl Origin {
    fn has_moved_from(&self, before: &Self) -> bool {
        let has_moved = |(id, address): (_, &String)| {
            before
                .addresses
                .get(id)
                .is_some_and(|old| !is_same_address(old, address))
        };
        self.addresses.iter().any(has_moved)
    }

    fn refuse_shared_address(&self, original: &Self) -> anyhow::Result<()> {
        for (id, address) in &self.addresses {
            if original
                .addresses
                .values()
                .any(|taken| is_same_address(taken, address))
            {
                bail!(
                    "this data folder is a copy of {folder}, and cluster.yaml gives {id} the address {address}, which \
                     belongs to the original cluster. To run the copy beside the original, give every node a new \
                     address. If the copy replaces the original, rename {folder}",
                    folder = original.folder.display()
                );
            }
        }
        Ok(())
    }

    fn store(&self, path: &Path) -> std::io::Result<()> {
        OsFiles.replace(path, &serde_json::to_vec(self)?)
    }
}
