//! The contents of a snapshot, which can be hundreds of megabytes.
//!
//! The Raft engine requests the snapshot often: on startup, whenever old log entries are deleted, and before each
//! attempt to reach a lagging follower. It applies no entry until the request is answered. To keep that wait short, the
//! engine receives only a reference to the file. The file is read later, once a follower is connected.

use std::{io, sync::Arc};

use bytes::Bytes;
use wiber_protocol::ids::LogId;

use crate::{index::Index, platform::runtime};

#[derive(Clone)]
pub(crate) enum SnapshotData {
    InMemory(Bytes),
    OnDisk(Arc<Index>),
}

impl SnapshotData {
    /// Returns the snapshot's bytes: the encoded state after applying the entry `last`. Fails if a newer snapshot has
    /// since replaced the file.
    pub(super) async fn load(self, last: Option<LogId>) -> io::Result<Bytes> {
        match self {
            Self::InMemory(bytes) => Ok(bytes),
            Self::OnDisk(index) => {
                runtime::blocking(move || match index.snapshot_file()? {
                    Some((checkpoint, bytes)) if checkpoint.applied == last => Ok(bytes),
                    _ => Err(io::Error::other("a newer snapshot has replaced this one")),
                })
                .await?
            }
        }
    }
}
