//! Remembers which log formats the other nodes read, also across restarts. So a member that is down does not keep the
//! cluster from switching the format.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc, time::Duration};

use tokio::sync::watch;
use wiber_folder::atomic_file::AtomicFiles;
use wiber_protocol::{
    ids::RaftId,
    rpc::{FORMAT_2_FRAMES, FORMAT_3_FRAMES},
};

use crate::platform::runtime;

/// Maximum number of remembered nodes. At this limit, a new node replaces an arbitrary one. A running member is noted
/// again within a second.
const MAX_PEERS: usize = 256;
/// The pause after a failed write of the file.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The newest form of frames that each node reads, see [`wiber_protocol::rpc::FRAMES`].
type Frames = BTreeMap<RaftId, u32>;

/// Returns the newest log format of a node that reads this form of frames.
pub(crate) fn newest_format_of(frames: u32) -> u32 {
    match frames {
        FORMAT_3_FRAMES.. => 3,
        FORMAT_2_FRAMES.. => 2,
        _ => 1,
    }
}

/// What other nodes last said about their versions.
#[derive(Default)]
pub(crate) struct PeerFormats(watch::Sender<Frames>);

impl PeerFormats {
    pub(crate) fn note(&self, peer: RaftId, frames: u32) {
        self.0.send_if_modified(|known| {
            if known.len() >= MAX_PEERS && !known.contains_key(&peer) {
                known.pop_first();
            }
            known.insert(peer, frames) != Some(frames)
        });
    }

    /// Returns the newest log format that `peer` reads, or `None` if this node has never heard from it.
    pub(crate) fn newest_format(&self, peer: RaftId) -> Option<u32> {
        self.0.borrow().get(&peer).copied().map(newest_format_of)
    }

    /// Loads the file at `path`, and then saves every change to it. Runs forever.
    pub(crate) async fn keep(&self, files: Arc<dyn AtomicFiles>, path: PathBuf) {
        let file = Arc::new(File { files, path });
        let reading = file.clone();
        let mut saved = runtime::blocking(move || reading.read()).await.flatten().unwrap_or_else(|error| {
            tracing::warn!(target: "storage", "ignoring {}, the other nodes will say their versions again: {error}", file.path.display());
            Frames::new()
        });
        self.0.send_modify(|known| {
            for (peer, frames) in saved.iter().take(MAX_PEERS.saturating_sub(known.len())) {
                known.entry(*peer).or_insert(*frames);
            }
        });
        let mut changes = self.0.subscribe();
        while let Ok(known) = changes
            .wait_for(|known| *known != saved)
            .await
            .map(|known| known.clone())
        {
            let file = file.clone();
            match runtime::blocking(move || file.write(&known).map(|()| known))
                .await
                .flatten()
            {
                Ok(known) => saved = known,
                Err(error) => {
                    tracing::warn!(target: "storage", "cannot save the versions of the other nodes, trying again: {error}");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

struct File {
    files: Arc<dyn AtomicFiles>,
    path: PathBuf,
}

impl File {
    fn read(&self) -> io::Result<Frames> {
        match self.files.read(&self.path)? {
            Some(bytes) => Ok(serde_json::from_slice(&bytes)?),
            None => Ok(Frames::new()),
        }
    }

    fn write(&self, known: &Frames) -> io::Result<()> {
        self.files.replace(&self.path, &serde_json::to_vec(known)?)
    }
}
