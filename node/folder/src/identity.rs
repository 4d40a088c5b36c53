//! The identity of a data folder in the cluster, stored in `<folder>/identity.json`.
//!
//! Each data folder has its own random Raft id. If the folder is deleted, the node's votes are lost. The node then gets
//! a new Raft id and joins as a new member, so it cannot vote twice in one term. The id is on disk before the node
//! contacts another node.
//!
//! The file also contains the first membership of the cluster. A node that crashes while the cluster forms reads it
//! after the restart, and does not form a second cluster.
//!
//! `--force-new-cluster` and `wiber restore` make a data folder the beginning of a new cluster, which continues the log
//! of an earlier one. They do so by replacing this file, so a crash leaves either the old cluster or the new one.

use std::{
    io,
    path::{Path, PathBuf},
};

use rand::Rng;
use serde::{Deserialize, Serialize};
use wiber_protocol::{
    config::NodeSpec,
    ids::{ClusterId, LogId, RaftId},
    membership::{Member, Membership},
};

use crate::{
    atomic_file::AtomicFiles,
    data_dir::REBUILD_ADVICE,
    repair::{parse_correcting, rewrite_if_damaged},
};

const VERSION: u32 = 1;

/// The identity of one data folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// The version of the file's format.
    pub version: u32,
    /// The node id in `cluster.yaml` that the folder belongs to.
    pub name: String,
    /// The node's Raft id. It is random, never 0, and generated when the folder is created.
    pub raft_id: RaftId,
    /// The id of the cluster. `None` until this node has formed or joined a cluster.
    pub cluster_id: Option<ClusterId>,
    /// The cluster's initial membership.
    pub founding: Option<Membership>,
    /// The configured nodes that are not in the initial membership. They are allowed to join later.
    pub awaited: Vec<Member>,
    /// Whether the folder has ever contained a log. If true, a missing log is an error: the node's votes were lost with
    /// the log.
    pub log_started: bool,
    /// Set if this cluster continues the log of an earlier cluster.
    // Released versions do not know this field, so it is written only when it is needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub continued_log: Option<ContinuedLog>,
}

/// The log of an earlier cluster, which this cluster continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContinuedLog {
    /// The earlier cluster's id, which the log's files still contain. It cannot be changed, because the checksums of
    /// all entries depend on it.
    pub cluster_id: ClusterId,
    /// The position of the new cluster's first entry, which lists its initial members. The node writes this entry at
    /// startup if the log does not have it yet.
    pub founding_entry: LogId,
    /// True if `--force-new-cluster` created this cluster and has been passed at every start since. While this is true,
    /// the node ignores the option, so that a restart does not create another cluster.
    pub forced: bool,
}

impl ContinuedLog {
    /// Describes a log that ends with the entry `last` and whose files contain the id `cluster_id`.
    pub fn new(cluster_id: ClusterId, last: LogId, forced: bool) -> Self {
        Self {
            cluster_id,
            founding_entry: LogId {
                term: last.term + 1,
                index: last.index + 1,
            },
            forced,
        }
    }
}

/// Returns a random id for a new cluster.
pub fn random_cluster_id(rng: &mut dyn Rng) -> ClusterId {
    ClusterId((u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64())).max(1))
}

/// The reason why an identity cannot be loaded or stored.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{} is damaged: {reason}. Without this file, the node cannot know its past votes. Restore the file, or {REBUILD_ADVICE}", path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error("{} belongs to node `{found}`, not to `{expected}`", path.display())]
    OtherNode {
        path: PathBuf,
        expected: String,
        found: String,
    },
}

/// The contents of `identity.json`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IdentityFile {
    identity: Identity,
    /// The CRC-32C of `identity` as compact JSON, in hexadecimal. Without it, a node with a damaged Raft id would vote
    /// as another node.
    checksum: String,
}

impl Identity {
    /// Reads the identity at `path`. If there is no file, generates an identity for `name` and stores it.
    pub fn load_or_create(
        path: &Path,
        name: &str,
        rng: &mut dyn Rng,
        files: &dyn AtomicFiles,
    ) -> Result<Self, IdentityError> {
        if let Some(identity) = Self::load(path, name, files)? {
            return Ok(identity);
        }
        let identity = Self {
            version: VERSION,
            name: name.to_owned(),
            raft_id: RaftId(rng.next_u64().max(1)),
            cluster_id: None,
            founding: None,
            awaited: Vec::new(),
            log_started: false,
            continued_log: None,
        };
        identity.store(path, files)?;
        Ok(identity)
    }

    /// Reads the identity of the node `name` at `path`. Returns `None` if there is no file.
    pub fn load(path: &Path, name: &str, files: &dyn AtomicFiles) -> Result<Option<Self>, IdentityError> {
        let Some(bytes) = files.read(path)? else {
            return Ok(None);
        };
        let identity = parse_correcting(&bytes, Self::parse).map_err(|reason| IdentityError::Damaged {
            path: path.to_owned(),
            reason,
        })?;
        if identity.name != name {
            return Err(IdentityError::OtherNode {
                path: path.to_owned(),
                expected: name.to_owned(),
                found: identity.name,
            });
        }
        Ok(Some(identity))
    }

    /// Returns the identity for a new cluster that continues the log in this data folder. `own` is the cluster's only
    /// member. The `others` are allowed to join later.
    pub fn for_new_cluster(
        own: Member,
        others: Vec<Member>,
        cluster_id: ClusterId,
        log: ContinuedLog,
        rng: &mut dyn Rng,
    ) -> Self {
        let raft_id = RaftId(rng.next_u64().max(1));
        Self {
            version: VERSION,
            name: own.name.clone(),
            raft_id,
            cluster_id: Some(cluster_id),
            founding: Some(Membership {
                voter_sets: vec![[raft_id].into()],
                members: [(raft_id, own)].into(),
            }),
            awaited: others,
            log_started: true,
            continued_log: Some(log),
        }
    }

    /// Records that the node was started without `--force-new-cluster`. After the option has been used once, it is
    /// ignored until such a start.
    pub fn allow_new_cluster(&mut self, path: &Path, files: &dyn AtomicFiles) -> Result<(), IdentityError> {
        match &mut self.continued_log {
            Some(log) if log.forced => log.forced = false,
            _ => return Ok(()),
        }
        self.store(path, files)
    }

    /// Writes the identity to `path`. It is durable when this function returns.
    pub fn store(&self, path: &Path, files: &dyn AtomicFiles) -> Result<(), IdentityError> {
        Ok(files.replace(path, &self.to_json().map_err(io::Error::from)?)?)
    }

    /// Rewrites the file at `path` unless it contains exactly this identity. Returns whether the file was rewritten.
    pub fn scrub(&self, path: &Path, files: &dyn AtomicFiles) -> io::Result<bool> {
        rewrite_if_damaged(files, path, &self.to_json()?)
    }

    fn checksum(&self) -> Result<String, serde_json::Error> {
        Ok(format!("{:08x}", crc32c::crc32c(&serde_json::to_vec(self)?)))
    }

    fn to_json(&self) -> Result<Vec<u8>, serde_json::Error> {
        let (identity, checksum) = (self.clone(), self.checksum()?);
        let mut text = serde_json::to_vec_pretty(&IdentityFile { identity, checksum })?;
        text.push(b'\n');
        Ok(text)
    }

    fn parse(bytes: &[u8]) -> Result<Self, String> {
        let file: IdentityFile = serde_json::from_slice(bytes).map_err(|e| e.to_string())?;
        let identity = file.identity;
        if identity.version != VERSION {
            return Err(format!(
                "version is {}, this program knows {VERSION}",
                identity.version
            ));
        }
        let expected = identity.checksum().map_err(|e| e.to_string())?;
        if file.checksum != expected {
            return Err(format!("checksum is `{}`, expected `{expected}`", file.checksum));
        }
        Ok(identity)
    }
}

/// Returns a node of `cluster.yaml` as a member.
pub fn member_from_spec(spec: &NodeSpec) -> Member {
    Member {
        name: spec.id.clone(),
        host: spec.host.clone(),
        port: spec.port,
    }
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::StdRng};
    use tempfile::TempDir;

    use super::*;
    use crate::atomic_file::OsFiles;

    fn folder() -> (TempDir, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("identity.json");
        (folder, path)
    }

    fn load(path: &Path, name: &str, seed: u64) -> Result<Identity, IdentityError> {
        Identity::load_or_create(path, name, &mut StdRng::seed_from_u64(seed), &OsFiles)
    }

    #[test]
    fn an_identity_is_generated_once() {
        let (_folder, path) = folder();
        let made = load(&path, "n1", 1).unwrap();
        assert_eq!(load(&path, "n1", 2).unwrap(), made);
        assert_ne!(made.raft_id, RaftId(0));
    }

    #[test]
    fn a_deleted_identity_is_replaced_by_a_new_raft_id() {
        let (_folder, path) = folder();
        let made = load(&path, "n1", 1).unwrap();
        std::fs::remove_file(&path).unwrap();
        assert_ne!(load(&path, "n1", 2).unwrap().raft_id, made.raft_id);
    }

    #[test]
    fn a_stored_identity_is_loaded_unchanged() {
        let (_folder, path) = folder();
        let mut identity = load(&path, "n1", 1).unwrap();
        let member = Member {
            name: "n1".into(),
            host: "127.0.0.1".into(),
            port: 9101,
        };
        identity.cluster_id = Some(ClusterId(7));
        identity.founding = Some(Membership {
            voter_sets: vec![[identity.raft_id].into()],
            members: [(identity.raft_id, member)].into(),
        });
        identity.awaited = vec![Member {
            name: "n3".into(),
            host: "127.0.0.1".into(),
            port: 9103,
        }];
        identity.log_started = true;
        identity.store(&path, &OsFiles).unwrap();
        assert_eq!(load(&path, "n1", 2).unwrap(), identity);
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(
            !text.contains("continued_log"),
            "released versions refuse this key: {text}"
        );

        identity.continued_log = Some(ContinuedLog {
            cluster_id: ClusterId(6),
            founding_entry: LogId { term: 3, index: 9 },
            forced: true,
        });
        identity.store(&path, &OsFiles).unwrap();
        assert_eq!(load(&path, "n1", 2).unwrap(), identity);
    }

    #[test]
    fn the_folder_of_another_node_is_rejected() {
        let (_folder, path) = folder();
        load(&path, "n1", 1).unwrap();
        let error = load(&path, "n2", 2).unwrap_err();
        assert!(
            error.to_string().contains("belongs to node `n1`, not to `n2`"),
            "{error}"
        );
    }

    #[test]
    fn every_truncated_file_is_rejected_and_not_changed() {
        let (_folder, path) = folder();
        load(&path, "n1", 1).unwrap();
        let whole = std::fs::read(&path).unwrap();
        // Stop before the last byte, because that byte is a newline and the file is valid without it.
        for len in 0..whole.len() - 1 {
            std::fs::write(&path, &whole[..len]).unwrap();
            let error = load(&path, "n1", 2).unwrap_err();
            assert!(
                matches!(error, IdentityError::Damaged { .. }),
                "{len} bytes: {error}"
            );
            for words in ["identity.json is damaged", "start the node with --rebuild"] {
                assert!(error.to_string().contains(words), "{error}");
            }
            assert_eq!(std::fs::read(&path).unwrap().len(), len);
        }
    }

    #[test]
    fn a_flipped_bit_is_corrected() {
        let (_folder, path) = folder();
        let made = load(&path, "n1", 1).unwrap();
        let whole = std::fs::read(&path).unwrap();
        for at in 0..whole.len() {
            let mut garbled = whole.clone();
            garbled[at] ^= 0x01;
            std::fs::write(&path, &garbled).unwrap();
            assert_eq!(load(&path, "n1", 2).unwrap(), made, "byte {at}");
        }
        assert!(made.scrub(&path, &OsFiles).unwrap());
        assert_eq!(std::fs::read(&path).unwrap(), whole);
        assert!(!made.scrub(&path, &OsFiles).unwrap());
    }

    #[test]
    fn two_flipped_bits_are_detected() {
        let (_folder, path) = folder();
        load(&path, "n1", 1).unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.replace("n1", "n2")).unwrap();
        assert!(matches!(load(&path, "n1", 2), Err(IdentityError::Damaged { .. })));
    }
}
