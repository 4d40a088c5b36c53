//! Passes short texts between the connections of this node, bypassing the log. Gateways use this relay to tell each
//! other which users are online or typing. Each gateway connects to every node, so nodes need not pass the texts on to
//! each other.

use std::sync::Arc;

use tokio::sync::broadcast::{self, error::RecvError};

use super::{AccessError, Session};
use crate::rights::TopicRight;

/// A listener that falls more than this many texts behind loses the oldest texts. With texts of the maximum length, a
/// full backlog uses 32 MiB per node.
const BACKLOG: usize = 1_024;
/// While a session's own last text begins with `MUTED_PREFIX`, it gets no texts that begin with `EVENTS_PREFIX`. The
/// marks are part of the texts, so that older nodes and gateways accept them.
const MUTED_PREFIX: &str = r#"{"relay":"muted""#;
const EVENTS_PREFIX: &str = r#"{"relay":"events""#;

/// Receives the texts that other sessions relay.
pub struct RelayListener {
    session: Session,
    texts: broadcast::Receiver<(usize, String)>,
    is_muted: bool,
}

impl RelayListener {
    /// Waits for the next text. A listener that falls behind loses texts, and no error reports this. Senders number
    /// their texts, so a gap in the numbers reveals the loss.
    pub async fn next(&mut self) -> String {
        loop {
            match self.texts.recv().await {
                Ok((sender, text)) if sender == self.session.relay_id() => {
                    self.is_muted = text.starts_with(MUTED_PREFIX);
                }
                Ok((_, text)) if !(self.is_muted && text.starts_with(EVENTS_PREFIX)) => return text,
                Ok(_) | Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => unreachable!("the session keeps the broker, which has the sender"),
            }
        }
    }
}

impl Session {
    /// Starts listening to relayed texts. This needs the right to read all topics, because the texts about who is
    /// online or typing reveal which user reads which topic.
    pub fn listen_to_relay(&self) -> Result<RelayListener, AccessError> {
        self.rights.check_follow(">")?;
        let relay = self.broker.relay.get_or_init(|| broadcast::Sender::new(BACKLOG));
        Ok(RelayListener {
            session: self.clone(),
            texts: relay.subscribe(),
            is_muted: false,
        })
    }

    /// Sends a text to the other listeners. This needs the right to publish to all topics, because a text can claim to come
    /// from any user.
    pub fn relay(&self, text: String) -> Result<(), AccessError> {
        self.rights.check_topic(TopicRight::Publish, ">")?;
        if let Some(relay) = self.broker.relay.get() {
            // Ignore an error, which only means that there is no listener.
            drop(relay.send((self.relay_id(), text)));
        }
        Ok(())
    }

    fn relay_id(&self) -> usize {
        Arc::as_ptr(&self.memory).addr()
    }
}
