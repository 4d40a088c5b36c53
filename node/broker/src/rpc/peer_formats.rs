//! Remembers which log formats the other nodes can read, and saves this across restarts. So the cluster can switch to a
//! newer format even while a member is down.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc, time::Duration};

use tokio::sync::watch;
use wiber_folder::atomic_file::AtomicFiles;
use wiber_protocol::{ids::RaftId, rpc::MaxFormat};

use crate::platform::runtime;

/// Maximum number of remembered nodes. At this limit, adding a node evicts an arbitrary other node. An evicted member
/// reports its format again with its next connection.
const MAX_PEERS: usize = 256;
/// The pause after a failed write of the file.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The newest log format of each node.
type Formats = BTreeMap<RaftId, MaxFormat>;

/// The file stores each node's log format as one number: `format * STORED_FORMAT_FACTOR`, plus 1 if the format is
/// pinned. A smaller number is the frame version of a node that has reported nothing else.
const STORED_FORMAT_FACTOR: u32 = 1_000;

fn to_number(max: MaxFormat) -> u32 {
    max.format.saturating_mul(STORED_FORMAT_FACTOR) | u32::from(max.is_pinned)
}

fn from_number(number: u32) -> MaxFormat {
    match number / STORED_FORMAT_FACTOR {
        0 => MaxFormat::of_frames(number),
        format => MaxFormat {
            format,
            is_pinned: number % STORED_FORMAT_FACTOR == 1,
        },
    }
}

/// For each other node, the newest log format that it accepts, according to its own report.
#[derive(Default)]
pub(crate) struct PeerFormats(watch::Sender<Formats>);

impl PeerFormats {
    pub(crate) fn record_max_format(&self, peer: RaftId, max: MaxFormat) {
        self.0.send_if_modified(|known| {
            if known.len() >= MAX_PEERS && !known.contains_key(&peer) {
                known.pop_first();
            }
            known.insert(peer, max) != Some(max)
        });
    }

    /// Returns the newest log format that `peer` accepts, or `None` if this node has never heard from it.
    pub(crate) fn max_format_of(&self, peer: RaftId) -> Option<MaxFormat> {
        self.0.borrow().get(&peer).copied()
    }

    /// Loads the peers' formats from the file at `path`, and then rewrites the file whenever they change. Runs forever.
    pub(crate) async fn load_and_persist(&self, files: Arc<dyn AtomicFiles>, path: PathBuf) {
        let file = Arc::new(File { files, path });
        let reading = file.clone();
        let mut saved = runtime::blocking(move || reading.read()).await.flatten().unwrap_or_else(|error| {
            tracing::warn!(target: "storage", "ignoring {}, the other nodes will say their versions again: {error}", file.path.display());
            Formats::new()
        });
        self.0.send_modify(|known| {
            for (peer, max) in saved.iter().take(MAX_PEERS.saturating_sub(known.len())) {
                known.entry(*peer).or_insert(*max);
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
    fn read(&self) -> io::Result<Formats> {
        let Some(bytes) = self.files.read(&self.path)? else {
            return Ok(Formats::new());
        };
        let numbers: BTreeMap<RaftId, u32> = serde_json::from_slice(&bytes)?;
        Ok(numbers
            .into_iter()
            .map(|(peer, number)| (peer, from_number(number)))
            .collect())
    }

    fn write(&self, known: &Formats) -> io::Result<()> {
        let numbers: BTreeMap<_, _> = known.iter().map(|(peer, max)| (peer, to_number(*max))).collect();
        self.files.replace(&self.path, &serde_json::to_vec(&numbers)?)
    }
}
