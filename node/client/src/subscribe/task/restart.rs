//! Moves a subscription to a new position after a [`Restart`], and reports the restart to the application.

use wiber_protocol::line::{OriginLine, SubscribeStart};

use super::{Disconnect, SubscriptionTask};
use crate::{
    Detailed, Restart,
    connection_error::ConnectionError,
    subscribe::{SubscriptionEvent, order::ReorderBuffer, position::Position},
    wire::Wire,
};

/// A restart of the subscription that the application has not been told about. It is told as soon as a node has sent
/// the new position.
pub(crate) struct PendingRestart {
    restart: Restart,
    /// The subscription's position in the previous cluster. A restored cluster can still have the unread records from
    /// there on. So the subscription resumes here if the new node offers a later start.
    earlier: Option<Position>,
}

impl SubscriptionTask {
    /// Checks on a new connection that the position is still valid: the cluster and the topic must not have been
    /// replaced.
    pub(super) fn check_origin(
        &mut self,
        wire: &Wire,
        line: Option<OriginLine>,
    ) -> Result<(), ConnectionError> {
        let cluster = wire.cluster.as_ref();
        if line.is_some_and(|line| self.origin.is_outdated(cluster, line)) {
            return Err(ConnectionError::Unexpected(
                "still has an earlier topic of this name".to_owned(),
            ));
        }
        if matches!(self.position, Position::Asked { .. }) && self.pending_restart.is_none() {
            self.origin.clear();
        }
        if let Some((restart, start)) = self.origin.detect_restart(cluster, line) {
            self.restart(restart, start);
        }
        Ok(())
    }

    /// Discards the position. The next `SUBSCRIBE` starts at `start`. A subscription to a table instead reads the whole
    /// table again.
    pub(super) fn restart(&mut self, restart: Restart, start: SubscribeStart) {
        let start = if self.is_table { SubscribeStart::New } else { start };
        let earlier = matches!(start, SubscribeStart::Since(_)).then_some(self.position);
        self.table_end = self.is_table.then_some(0);
        self.position = Position::new(self.pattern.is_literal(), start);
        self.pending_restart = Some(PendingRestart { restart, earlier });
    }

    /// Accepts the start position that a node reports. If the subscription has restarted, tells the application before
    /// delivering any record.
    pub(super) async fn accept_node_start(&mut self, node: Position) -> Result<(), Disconnect> {
        self.position.accept_start(node)?;
        let Some(PendingRestart { restart, earlier }) = self.pending_restart.take() else {
            return Ok(());
        };
        let earlier = earlier.filter(|earlier| {
            earlier.offset_or_time().is_some() && earlier.offset_or_time() < node.offset_or_time()
        });
        self.position = earlier.unwrap_or(node);
        self.emit_restart(restart).await?;
        earlier.map_or(Ok(()), |_| Err(Disconnect::Moved))
    }

    /// Delivers all records that were held back for sorting. Then tells the application that the subscription restarts,
    /// with the reason and the new position.
    pub(super) async fn emit_restart(&mut self, restart: Restart) -> Result<(), Disconnect> {
        tracing::warn!(
            "the subscription to {} starts anew: {restart}",
            self.pattern.as_str()
        );
        while let Some(record) = self.order.as_mut().and_then(ReorderBuffer::pop_any) {
            self.emit(Detailed::Record(record)).await?;
        }
        self.order = self.order.as_ref().map(ReorderBuffer::empty_copy);
        let to = self.position.offset_or_time().unwrap_or_default();
        let event = Detailed::Other(SubscriptionEvent::Skipped { from: None, to });
        let sent = self.events.send((event, Some(restart), None)).await;
        sent.map_err(|_| Disconnect::Dropped)
    }
}
