//! Follows the new records of thousands of topics over a few connections, for a program that reads on behalf of many
//! clients.
//!
//! A *tail* is a subscription without a task or a connection of its own. A tail cannot apply backpressure to its node,
//! so it starts at the topic's end, and the program reads older records by pages. Only the commands of ordinary
//! subscribers are used, so older nodes serve tails, too.

mod ends;
mod positions;
mod trunk;

use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{mpsc, oneshot};
use tokio_util::task::AbortOnDropHandle;
use wiber_protocol::line::{OriginLine, check_topic};

use self::{
    positions::TailState,
    trunk::{TailChange, Trunk},
};
use crate::{
    Client, DetailedPage, Inner, Read, ReadError, RecordDetails, Restart, connection_error::ConnectionError,
};

/// Maximum number of tails on one shared connection (a trunk), because a node allows 1,024 subscriptions on a
/// connection. Beyond this number, another connection is opened.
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
    /// The tail is connected to `node`, which delivers records from `next_offset` on. If the tail has missed earlier
    /// records, those records have been deleted.
    Connected {
        node: Arc<str>,
        next_offset: u64,
        /// A log index. Up to this index, the topic is known not to have been recreated.
        log_index: u64,
    },
    Record(Box<RecordDetails>),
    /// The connection was lost for this reason. The tail reconnects by itself.
    Disconnected(Arc<str>),
    /// The tail has ended, and no event follows. Contains the restart that ended the tail, or `None` if the node
    /// refused the tail. To learn why the node refused, open an ordinary subscription.
    Ended(Option<Restart>),
}

/// The tails of one client.
pub struct Tails {
    client: Arc<Inner>,
    questions: mpsc::Sender<ends::EndRequest>,
    trunks: Mutex<Trunks>,
    _answering: AbortOnDropHandle<()>,
}

#[derive(Default)]
struct Trunks {
    /// The open shared connections (trunks). The references are weak, because the tails keep their trunks alive.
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
    pub fn new(client: &Client) -> Self {
        let (questions, asked) = mpsc::channel(ends::MAX_BATCHED_REQUESTS);
        Self {
            client: client.inner.clone(),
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

    /// Reads a page. Also returns the answering node's cluster id and its `ORIGIN` answer for the topic, unless the
    /// node is too old to report them.
    pub async fn page(
        &self,
        read: &Read,
    ) -> Result<(DetailedPage, Option<(Arc<str>, OriginLine)>), ReadError> {
        let (page, source) = self.client.read_with_source(read).await?;
        let origin = self.client.origin_at(&source, &read.topic).await?;
        Ok((page, source.cluster.zip(origin)))
    }

    /// Follows `topic` from `end` on, and passes its events to `tell`. `tell` must not block, because that would delay
    /// other tails.
    ///
    /// New tails are spread over the nodes round-robin. If the chosen connection already has a tail for `topic`, the
    /// older tail ends.
    pub fn follow(&self, topic: Arc<str>, end: &TopicEnd, tell: impl Fn(TailEvent) + Send + 'static) -> Tail {
        let mut trunks = self.trunks.lock().unwrap_or_else(PoisonError::into_inner);
        let (node, id) = (self.client.next_node_after(trunks.last_node), trunks.last_id + 1);
        (trunks.last_node, trunks.last_id) = (node, id);
        trunks.open.retain(|trunk| trunk.strong_count() > 0);
        let found = (trunks.open.iter())
            .filter(|trunk| trunk.strong_count() < TAILS_PER_TRUNK)
            .filter_map(Weak::upgrade)
            .find(|trunk| trunk.first_node == node);
        let trunk = found.unwrap_or_else(|| {
            let trunk = Arc::new(Trunk::open(self.client.clone(), node));
            trunks.open.push(Arc::downgrade(&trunk));
            trunk
        });
        let followed = Box::new(TailState::new(id, end, Box::new(tell)));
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
