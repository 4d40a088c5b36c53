//! Exchanges short-lived texts with other clients. Each text is sent through all nodes at once, and is not stored in
//! the log.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc};

use bytes::Bytes;
use tokio::{
    sync::{broadcast, mpsc},
    task::JoinSet,
    time::sleep,
};
use wiber_protocol::{
    line::LineError,
    people::{PeopleCommand, PeopleReply},
};

use crate::{
    Client, Inner, connection_error::ConnectionError, dialer::ConnectionPurpose, nodes::Node, wire::Wire,
};

/// Maximum number of queued texts in each direction, which amounts to 8 MiB. If the outgoing queue is full, a slow node
/// misses the oldest texts. If the incoming queue is full, further texts wait at the nodes.
const MAX_BACKLOG_TEXTS: usize = 256;
/// Maximum number of relayed texts that are sent to a node but not yet confirmed. Further texts wait in the backlog.
const MAX_UNCONFIRMED_TEXTS: usize = 32;

/// Sends texts to other clients over a connection to every node. Returned by [`Client::relay`].
///
/// The receiver gets one copy of a text from each node that both sides are connected to. Texts through the same node
/// arrive in order, but any text can be lost. So senders must number their texts, so that receivers can detect
/// duplicates and gaps.
pub struct Relay {
    client: Client,
    outgoing: broadcast::Sender<Bytes>,
    arrivals: mpsc::Sender<String>,
    incoming: mpsc::Receiver<String>,
    /// The task for each node, by the node's position. Each task has its own `JoinSet`, because dropping the set aborts
    /// the task.
    tasks: BTreeMap<usize, JoinSet<()>>,
}

impl Client {
    /// Joins the relay, through which the nodes pass texts from client to client. Gateways use it to exchange presence
    /// and typing notifications.
    #[doc(hidden)]
    pub fn relay(&self) -> Relay {
        let (arrivals, incoming) = mpsc::channel(MAX_BACKLOG_TEXTS);
        Relay {
            client: self.clone(),
            outgoing: broadcast::Sender::new(MAX_BACKLOG_TEXTS),
            arrivals,
            incoming,
            tasks: BTreeMap::new(),
        }
    }
}

impl Relay {
    /// Sends a text through every node. First connects to any node that was added since the last call.
    pub fn send(&mut self, text: String) -> Result<(), LineError> {
        let inner = &self.client.inner;
        let positions = std::iter::successors(Some(inner.preferred_node()), |node| {
            Some(inner.next_node_after(*node))
        });
        for at in positions.take(inner.nodes.count()) {
            self.tasks.entry(at).or_insert_with(|| {
                JoinSet::from_iter([stay_connected(
                    inner.clone(),
                    at,
                    self.outgoing.subscribe(),
                    self.arrivals.clone(),
                )])
            });
        }
        // Sending cannot fail, because each task keeps its receiver.
        drop(self.outgoing.send(PeopleCommand::Relay(text).line()?.into()));
        Ok(())
    }

    /// Waits for a text of another client. Cancel safe.
    pub async fn next(&mut self) -> String {
        // `recv` never returns `None`, because this relay owns one of the channel's senders.
        self.incoming.recv().await.unwrap_or_default()
    }
}

async fn stay_connected(
    inner: Arc<Inner>,
    at: usize,
    mut outgoing: broadcast::Receiver<Bytes>,
    arrivals: mpsc::Sender<String>,
) {
    let (node, mut has_warned) = (inner.nodes.get(at), false);
    while node
        .is_used
        .subscribe()
        .wait_for(|is_used| *is_used)
        .await
        .is_ok()
    {
        let Err(error) = exchange(&inner, &node, &mut outgoing, &arrivals).await;
        if error.to_string().contains("forbidden") && !std::mem::replace(&mut has_warned, true) {
            tracing::warn!("{} does not relay presence and typing: {error}", node.spec.id);
        } else {
            tracing::debug!("{} does not relay presence and typing: {error}", node.spec.id);
        }
        sleep(inner.options.backoff_max).await;
        outgoing = outgoing.resubscribe();
    }
}

async fn exchange(
    inner: &Inner,
    node: &Node,
    outgoing: &mut broadcast::Receiver<Bytes>,
    arrivals: &mpsc::Sender<String>,
) -> Result<Infallible, ConnectionError> {
    let (mut wire, mut unconfirmed) = (
        Wire::connect(inner, node, ConnectionPurpose::Reads).await?,
        1_usize,
    );
    wire.queue_line(&PeopleCommand::Listen.line()?);
    loop {
        tokio::select! {
            biased;
            // An error means that texts were lost. The receivers notice the gap in the texts' numbers.
            line = outgoing.recv(), if unconfirmed < MAX_UNCONFIRMED_TEXTS => if let Ok(line) = line {
                wire.queue_line(&line);
                unconfirmed += 1;
            },
            line = wire.next() => {
                let line = line?;
                let line = str::from_utf8(&line)?;
                match PeopleReply::parse(line) {
                    Some(PeopleReply::Relaying) => unconfirmed = unconfirmed.saturating_sub(1),
                    Some(PeopleReply::Relayed(text)) => {
                        arrivals.send(text).await.map_err(|_| ConnectionError::ClientDropped)?;
                    }
                    _ => return Err(ConnectionError::from_answer(line)),
                }
            }
        }
    }
}
