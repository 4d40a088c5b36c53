//! The node's identity, shared by the parts of a running process. The Raft id is fixed from the start. The cluster id
//! is unknown until the node has formed or joined a cluster.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use wiber_folder::{
    atomic_file::AtomicFiles,
    identity::{ContinuedLog, Identity, IdentityError},
};
use wiber_protocol::{
    ids::{ClusterId, RaftId},
    membership::Member,
    rpc::FormedCluster,
};

/// A shared handle to the node's identity. Every change is on disk before other parts of the process can see it.
#[derive(Clone)]
pub(crate) struct SharedIdentity(Arc<Inner>);

struct Inner {
    raft_id: RaftId,
    formed: OnceLock<FormedCluster>,
    /// The nodes that were left out when the cluster was formed. They can still join without an operator's request. See
    /// [`SharedIdentity::is_awaited`].
    awaited: RwLock<Vec<Member>>,
    /// A founding node's announcement of a newly formed cluster. It stays here until the discovery task picks it up.
    announced: Mutex<Option<FormedCluster>>,
    announcement: Notify,
    continues_log: bool,
    stored: Mutex<Identity>,
    path: PathBuf,
    files: Arc<dyn AtomicFiles>,
}

impl SharedIdentity {
    pub(crate) fn new(identity: Identity, path: PathBuf, files: Arc<dyn AtomicFiles>) -> Self {
        let formed = OnceLock::new();
        if let (Some(cluster_id), Some(founding)) = (identity.cluster_id, &identity.founding) {
            let (founding, awaited) = (founding.clone(), identity.awaited.clone());
            // This cannot fail, because the new `OnceLock` is empty.
            drop(formed.set(FormedCluster {
                cluster_id,
                founding,
                awaited,
            }));
        }
        Self(Arc::new(Inner {
            raft_id: identity.raft_id,
            formed,
            awaited: RwLock::new(identity.awaited.clone()),
            announced: Mutex::default(),
            announcement: Notify::new(),
            continues_log: identity.continued_log.is_some(),
            stored: Mutex::new(identity),
            path,
            files,
        }))
    }

    /// Returns the ids that every RPC frame carries: the cluster id, if the node has one, and the node's own Raft id.
    pub(crate) fn ids(&self) -> (Option<ClusterId>, RaftId) {
        (
            self.0.formed.get().map(|formed| formed.cluster_id),
            self.0.raft_id,
        )
    }

    pub(crate) fn raft_id(&self) -> RaftId {
        self.0.raft_id
    }

    pub(crate) fn formed_cluster(&self) -> Option<&FormedCluster> {
        self.0.formed.get()
    }

    /// Returns the description of the cluster that is sent to other nodes. Its `awaited` list omits the nodes that have
    /// joined since the cluster was formed.
    pub(crate) fn cluster_description(&self) -> Option<FormedCluster> {
        let formed = self.formed_cluster()?;
        Some(FormedCluster {
            awaited: self.0.awaited.read().clone(),
            ..formed.clone()
        })
    }

    /// Hands the announcement of a newly formed cluster to the discovery task, if this node is one of the cluster's
    /// founding members.
    pub(crate) fn announce(&self, formed: FormedCluster) {
        if formed.founding.members.contains_key(&self.0.raft_id) {
            *self.0.announced.lock() = Some(formed);
            self.0.announcement.notify_one();
        }
    }

    /// Waits for the next call of [`Self::announce`].
    pub(crate) async fn await_announcement(&self) -> FormedCluster {
        loop {
            if let Some(formed) = self.0.announced.lock().take() {
                return formed;
            }
            self.0.announcement.notified().await;
        }
    }

    /// Returns whether the node `name` was left out when the cluster was formed, and has not joined since.
    pub(crate) fn is_awaited(&self, name: &str) -> bool {
        self.0.awaited.read().iter().any(|member| member.name == name)
    }

    /// Returns whether this cluster was founded on an earlier cluster's log, and still waits for the node `name` to
    /// join.
    pub(crate) fn awaits_return_of(&self, name: &str) -> bool {
        self.0.continues_log && self.is_awaited(name)
    }

    pub(crate) fn awaits_any(&self) -> bool {
        !self.0.awaited.read().is_empty()
    }

    /// Removes the node `name` from the list of awaited members, because it has joined. If the node stayed on the list,
    /// it could rejoin automatically after being removed from the cluster. Blocks until the change is on disk.
    pub(crate) fn note_joined(&self, name: &str) -> Result<(), IdentityError> {
        let mut stored = self.0.stored.lock();
        let mut next = stored.clone();
        next.awaited.retain(|member| member.name != name);
        next.store(&self.0.path, &*self.0.files)?;
        self.0.awaited.write().clone_from(&next.awaited);
        *stored = next;
        Ok(())
    }

    /// Rewrites the identity file if it is damaged. Returns the file's path if it was repaired. Blocks.
    pub(crate) fn repair_identity_file(&self) -> std::io::Result<Option<PathBuf>> {
        let was_damaged = self.0.stored.lock().scrub(&self.0.path, &*self.0.files)?;
        Ok(was_damaged.then(|| self.0.path.clone()))
    }

    /// Returns whether the data folder has ever contained a log of its cluster.
    pub(crate) fn log_started(&self) -> bool {
        self.0.stored.lock().log_started
    }

    /// If this cluster was founded on the log of an earlier cluster, as after a restore, returns the description of
    /// that log.
    pub(crate) fn continued_log(&self) -> Option<ContinuedLog> {
        self.0.stored.lock().continued_log
    }

    /// Returns the ids that each file of this node's log must carry.
    pub(crate) fn log_stamp(&self) -> wiber_storage::Stamp {
        let cluster = self.continued_log().map(|log| log.cluster_id).or(self.ids().0);
        wiber_storage::Stamp {
            cluster: cluster.map_or(0, |id| id.0),
            group: 0,
        }
    }

    /// Stores `formed` as this node's cluster, and blocks until the change is on disk. If the node already has a
    /// cluster, that cluster stays, because a data folder belongs to one cluster for life.
    pub(crate) fn adopt_cluster(&self, formed: FormedCluster) -> Result<(), IdentityError> {
        let mut stored = self.0.stored.lock();
        if stored.cluster_id.is_some() {
            return Ok(());
        }
        let next = Identity {
            cluster_id: Some(formed.cluster_id),
            founding: Some(formed.founding.clone()),
            awaited: formed.awaited.clone(),
            ..stored.clone()
        };
        next.store(&self.0.path, &*self.0.files)?;
        self.0.awaited.write().clone_from(&next.awaited);
        *stored = next;
        // This cannot fail: `cluster_id` was `None`, so the value is not set yet, and only this function sets it now.
        drop(self.0.formed.set(formed));
        Ok(())
    }

    /// Sets `log_started` in the identity file, because the data folder now contains a log. Blocks until the file is on
    /// disk.
    pub(crate) fn note_log_started(&self) -> Result<(), IdentityError> {
        let mut stored = self.0.stored.lock();
        if stored.log_started {
            return Ok(());
        }
        let next = Identity {
            log_started: true,
            ..stored.clone()
        };
        next.store(&self.0.path, &*self.0.files)?;
        *stored = next;
        Ok(())
    }
}
