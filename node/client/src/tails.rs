//! Follows the new records of thousands of topics over a few connections, for a program that reads on behalf of many
//! clients.
//!
//! A *tail* is a subscription without a task or a connection of its own. It cannot make its node send more slowly, so
//! it always starts at the topic's end. The program fetches older records separately, page by page.

mod ends;
mod positions;
mod trunk;

use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;
use wiber_protocol::{
    chat::conversation::people_of,
    line::{OriginLine, check_topic},
};

use self::{
    positions::TailState,
    trunk::{TailChange, Trunk},
};
use crate::{
    Client, Inner, Read, ReadError, ReadPage, RecordDetails, Restart, connection_error::ConnectionError,
    witness::Witness,
};

/// Maximum number of subscriptions on one shared connection. It stays below the 1,024 that a node allows. Beyond this
/// number, another connection is opened.
const TAILS_PER_TRUNK: usize = 1_000;

/// A topic's first and next offset at one moment. The offsets are valid only in `cluster`, and only until the topic is
/// recreated, which changes `origin`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicEnd {
    /// The first offset that is not deleted.
    pub log_start_offset: u64,
    /// The offset that the next record gets.
    pub next_offset: u64,
    pub origin: OriginLine,
    pub cluster: Arc<str>,
}

/// Why the end of a topic is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndError {
    /// No node can answer now.
    #[error("{0}")]
    Unavailable(String),
    /// The name is invalid, the user may not read the whole topic, or the node is too old.
    #[error("{0}")]
    Refused(String),
}

#[derive(Debug, PartialEq, Eq)]
pub enum TailEvent {
    /// The subscription is connected to `node`, which delivers records from `next_offset` on. Any earlier records that
    /// were not delivered have been deleted.
    Connected {
        node: Arc<str>,
        next_offset: u64,
        /// Up to this log index, the topic has certainly not been recreated.
        log_index: u64,
    },
    Record(Box<RecordDetails>),
    /// The connection was lost for this reason. The subscription reconnects by itself.
    Disconnected(Arc<str>),
    /// `true` if the subscription has become [stale](crate::witness::STALE_AFTER), and `false` if it is current again.
    Stale(bool),
    /// The subscription has ended, and no event follows. `Some` means that the topic's offsets have restarted. `None`
    /// means that the node refused the subscription; to learn why, open an ordinary subscription.
    Ended(Option<Restart>),
}

/// The tails of one client.
pub struct Tails {
    client: Arc<Inner>,
    witness: Witness,
    questions: mpsc::Sender<ends::EndRequest>,
    trunks: Mutex<Trunks>,
    _answering: AbortOnDropHandle<()>,
}

#[derive(Default)]
struct Trunks {
    /// The open shared connections. The references are weak, so that a connection closes when no subscription uses it.
    open: Vec<Weak<Trunk>>,
    last_node: usize,
    last_id: u64,
}

/// A followed topic. Dropping it ends the subscription.
pub struct Tail {
    trunk: Arc<Trunk>,
    topic: Arc<str>,
    id: u64,
}

impl Tails {
    pub fn new(client: &Client, witness: Witness) -> Self {
        let (questions, asked) = mpsc::channel(ends::MAX_BATCHED_REQUESTS);
        Self {
            client: client.inner.clone(),
            witness,
            questions,
            trunks: Mutex::default(),
            _answering: AbortOnDropHandle::new(tokio::spawn(ends::serve_end_requests(
                client.inner.clone(),
                asked,
            ))),
        }
    }

    /// Returns the id of the client's cluster, or `None` until a node has reported it.
    pub fn cluster(&self) -> Option<Arc<str>> {
        self.client.dialer.cluster()
    }

    /// Returns the end of `topic`: the offset where a subscription to new records would start. If a majority of the
    /// nodes answers in time, every record acknowledged before this call is below that offset.
    pub async fn end_of(&self, topic: &str) -> Result<TopicEnd, EndError> {
        check_topic(topic).map_err(|error| EndError::Refused(error.to_string()))?;
        let dropped = || EndError::Unavailable(ConnectionError::ClientDropped.to_string());
        let (answer, answered) = oneshot::channel();
        let sent = self.questions.send((topic.to_owned(), answer)).await;
        sent.map_err(|_| dropped())?;
        answered.await.map_err(|_| dropped())?
    }

    /// Reads a page. Also returns the id of the answering node's cluster, and the topic's `ORIGIN`, which changes when
    /// the topic is recreated.
    pub async fn page(&self, read: &Read) -> Result<(ReadPage, Option<(Arc<str>, OriginLine)>), ReadError> {
        let (page, source) = self.client.read_with_source(read).await?;
        let origin = self.client.origin_at(&source, &read.topic).await?;
        Ok((page, source.cluster.zip(origin)))
    }

    /// Subscribes to `topic`, starting at `end`, and passes the events to `tell`. `tell` must not block, because that
    /// would delay other subscriptions.
    ///
    /// New subscriptions are spread over the nodes round-robin. But a conversation is followed at the node that gets
    /// the client's calls, normally the leader, which has a message first. If the chosen connection already has a
    /// subscription for `topic`, the older one ends.
    pub fn follow(&self, topic: Arc<str>, end: &TopicEnd, tell: impl Fn(TailEvent) + Send + 'static) -> Tail {
        let mut trunks = self.trunks.lock().unwrap_or_else(PoisonError::into_inner);
        let (node, id) = (self.client.next_node_after(trunks.last_node), trunks.last_id + 1);
        (trunks.last_node, trunks.last_id) = (node, id);
        let node = (self.client.called_node().filter(|_| people_of(&topic).is_some())).unwrap_or(node);
        trunks.open.retain(|trunk| trunk.strong_count() > 0);
        let found = (trunks.open.iter())
            .filter(|trunk| trunk.strong_count() < TAILS_PER_TRUNK)
            .filter_map(Weak::upgrade)
            .find(|trunk| trunk.first_node == node);
        let trunk = found.unwrap_or_else(|| {
            let trunk = Arc::new(Trunk::open(self.client.clone(), &self.witness, node));
            trunks.open.push(Arc::downgrade(&trunk));
            // Keep a new connection for a while, so that short subscriptions do not open one each.
            let (kept, pause) = (trunk.clone(), tokio::time::sleep(self.client.options.keepalive));
            tokio::spawn(async move {
                pause.await;
                drop(kept);
            });
            trunk
        });
        let followed = Box::new(TailState::new(id, end, Instant::now(), Box::new(tell)));
        trunk.queue_change(TailChange::Add(topic.clone(), followed));
        Tail { trunk, topic, id }
    }
}

impl Drop for Tail {
    fn drop(&mut self) {
        self.trunk
            .queue_change(TailChange::Remove(self.topic.clone(), self.id));
    }
}
