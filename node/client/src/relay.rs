//! Exchanges short-lived texts with other clients. Each text is sent through one node or through all, and is not
//! stored in the log.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc};

use bytes::Bytes;
use tokio::{
    sync::{broadcast, mpsc},
    time::sleep,
};
use tokio_util::task::AbortOnDropHandle;
use wiber_protocol::{
    chat::people::{PeopleCommand, PeopleReply},
    line::LineError,
};

use crate::{Client, Inner, connection_error::ConnectionError, dialer::ConnectionPurpose, wire::Wire};

/// Maximum number of queued texts in each direction, which amounts to 8 MiB. If the outgoing queue is full, a slow node
/// misses the oldest texts. If the incoming queue is full, further texts wait at the nodes.
const MAX_BACKLOG_TEXTS: usize = 256;
/// Maximum number of relayed texts that are sent to a node but not yet confirmed. Further texts wait in the backlog.
const MAX_UNCONFIRMED_TEXTS: usize = 32;

/// Sends texts to other clients over a connection to every node. Returned by [`Client::relay`].
///
/// The receiver gets one copy of a text from each node that it was sent through. Texts through the same node
/// arrive in order, but any text can be lost. So senders must number their texts, so that receivers can detect
/// duplicates and gaps.
pub struct Relay {
    client: Client,
    arrivals: mpsc::Sender<(usize, RelayEvent)>,
    incoming: mpsc::Receiver<(usize, RelayEvent)>,
    /// The outgoing texts and the task for each node, by the node's position.
    nodes: BTreeMap<usize, (broadcast::Sender<Bytes>, AbortOnDropHandle<()>)>,
}

/// What has happened on the connection to one node.
#[derive(Debug)]
pub enum RelayEvent {
    /// From now on, texts pass through the node.
    Connected,
    /// Another client has sent this text.
    Text(String),
    /// The connection is lost, or cannot be opened. The relay reconnects by itself.
    Disconnected,
}

impl Client {
    /// Joins the relay, through which the nodes pass texts from client to client. Gateways use it to exchange presence
    /// and typing notifications.
    #[doc(hidden)]
    pub fn relay(&self) -> Relay {
        let (arrivals, incoming) = mpsc::channel(MAX_BACKLOG_TEXTS);
        Relay {
            client: self.clone(),
            arrivals,
            incoming,
            nodes: BTreeMap::new(),
        }
    }
}

impl Relay {
    /// Sends a text through every node. First connects to any node that was added since the last call.
    pub fn send(&mut self, text: String) -> Result<(), LineError> {
        let (inner, line) = (
            &self.client.inner,
            Bytes::from(PeopleCommand::Relay(text).line()?),
        );
        let positions = std::iter::successors(Some(inner.preferred_node()), |node| {
            Some(inner.next_node_after(*node))
        });
        for at in positions.take(inner.nodes.count()) {
            let (outgoing, _) = self.nodes.entry(at).or_insert_with(|| {
                let (outgoing, texts) = broadcast::channel(MAX_BACKLOG_TEXTS);
                let task = tokio::spawn(stay_connected(inner.clone(), at, texts, self.arrivals.clone()));
                (outgoing, AbortOnDropHandle::new(task))
            });
            // Sending cannot fail, because the task keeps its receiver.
            drop(outgoing.send(line.clone()));
        }
        Ok(())
    }

    /// Sends a text through one node, which [`Self::next_event`] has named.
    pub fn send_through(&self, node: usize, text: String) -> Result<(), LineError> {
        if let Some((outgoing, _)) = self.nodes.get(&node) {
            // Sending cannot fail, because the task keeps its receiver.
            drop(outgoing.send(PeopleCommand::Relay(text).line()?.into()));
        }
        Ok(())
    }

    /// Waits for a text of another client. Cancel safe.
    pub async fn next(&mut self) -> String {
        loop {
            if let (_, RelayEvent::Text(text)) = self.next_event().await {
                return text;
            }
        }
    }

    /// Waits for an event, and returns it with the position of its node. Cancel safe.
    pub async fn next_event(&mut self) -> (usize, RelayEvent) {
        match self.incoming.recv().await {
            Some(event) => event,
            None => unreachable!("this relay owns one of the channel's senders"),
        }
    }
}

async fn stay_connected(
    inner: Arc<Inner>,
    at: usize,
    mut outgoing: broadcast::Receiver<Bytes>,
    arrivals: mpsc::Sender<(usize, RelayEvent)>,
) {
    let (node, mut has_warned) = (inner.nodes.get(at), false);
    while node
        .is_used
        .subscribe()
        .wait_for(|is_used| *is_used)
        .await
        .is_ok()
    {
        let Err(error) = exchange(&inner, at, &mut outgoing, &arrivals).await;
        if arrivals.send((at, RelayEvent::Disconnected)).await.is_err() {
            return;
        }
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
    at: usize,
    outgoing: &mut broadcast::Receiver<Bytes>,
    arrivals: &mpsc::Sender<(usize, RelayEvent)>,
) -> Result<Infallible, ConnectionError> {
    let (mut wire, mut unconfirmed) = (
        Wire::connect(inner, &inner.nodes.get(at), ConnectionPurpose::Reads).await?,
        1_usize,
    );
    let mut connected = Some(RelayEvent::Connected);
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
                let event = match PeopleReply::parse(line) {
                    Some(PeopleReply::Relaying) => {
                        unconfirmed = unconfirmed.saturating_sub(1);
                        connected.take()
                    }
                    Some(PeopleReply::Relayed(text)) => Some(RelayEvent::Text(text)),
                    _ => return Err(ConnectionError::from_answer(line)),
                };
                if let Some(event) = event {
                    arrivals.send((at, event)).await.map_err(|_| ConnectionError::ClientDropped)?;
                }
            }
        }
    }
}
