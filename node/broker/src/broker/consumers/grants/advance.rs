//! Makes and withdraws a consumer's *advance request*: a request for deliveries that waits at the leader until messages
//! arrive (see `write/advances.rs`). While it waits, the consumer's task makes no other request, because only one can
//! be open at a time.

use futures_util::FutureExt as _;
use tokio::{task::unconstrained, time::Instant};
use wiber_protocol::{
    record::Batch,
    rpc::{ForwardRequest, Request, Response},
    stream_op::{ConsumerOp, DeliveryRequest},
};

use super::{Granted, Grants, OpenRequest};
use crate::replica::leader::Leader;

impl Grants<'_> {
    pub(in crate::broker) fn has_advance_request(&self) -> bool {
        self.advanced_to.is_some()
    }

    /// Asks the leader to hold `request` until messages arrive, and returns false if the leader cannot. `added` is the
    /// number of pulls that have arrived so far.
    ///
    /// If this returns true, the caller must call [`Self::withdraw`] within
    /// [`crate::Timings::advance_request_lifetime`], and must make no other request before that call.
    pub(in crate::broker) async fn request_in_advance(
        &mut self,
        request: DeliveryRequest,
        added: u64,
    ) -> bool {
        let (replica, leader) = (&self.served.replica, self.served.replica.leader());
        // Do not ask for messages in advance if the acknowledgement timeout is short. If this node were cut off from
        // the leader, the messages assigned to it would time out before it could give them back.
        if self.must_catch_up || self.apply_timeout() < replica.timings.read_index {
            return false;
        }
        let receiver = self.mailbox.next_request_id();
        let record = self
            .served
            .build_op_record(ConsumerOp::Deliver(DeliveryRequest { receiver, ..request }));
        let may_be_kept = match &leader {
            Leader::Own { term } => replica.advances.store_request(
                &replica.state.read(),
                record,
                *term,
                Instant::now() + replica.timings.advance_request_lifetime(),
                None,
            ),
            Leader::Other { member, term, .. } if replica.links.link_to(member).connected().is_some() => {
                let records = Batch {
                    clock_ms: 0,
                    records: vec![record],
                }
                .encode();
                self.call_leader(&leader, Request::Advance(ForwardRequest { term: *term, records }))
                    .await
                    != Some(false)
            }
            _ => false,
        };
        if may_be_kept {
            (self.open, self.advanced_to) = (Some(OpenRequest { receiver, added }), Some(leader));
        }
        may_be_kept
    }

    /// Tries to withdraw the request for jobs that was sent to the leader in advance. If this node has already applied
    /// the request, returns its result instead.
    ///
    /// A request that could already be in the leader's log stays open. [`Self::finish_outstanding`] then waits for its
    /// result.
    pub(in crate::broker) async fn withdraw(&mut self) -> Option<Granted> {
        if let Some(granted) = self.receive().now_or_never() {
            return Some(granted);
        }
        let (leader, OpenRequest { receiver, .. }) = self.advanced_to.take().zip(self.open)?;
        let is_over = match leader {
            Leader::Own { .. } => self.served.replica.advances.withdraw(receiver),
            _ if self.served.replica.followed_leader() == leader => {
                self.call_leader(&leader, Request::Withdraw { receiver }).await == Some(true)
            }
            // The leader has changed, so catch up with the new leader's commits. If the request is not among them, it
            // will never be committed.
            _ => self.served.replica.await_read_index().await.is_ok(),
        };
        let granted = unconstrained(self.receive()).now_or_never();
        self.open = self.open.filter(|_| !is_over);
        granted
    }

    async fn call_leader(&self, leader: &Leader, request: Request) -> Option<bool> {
        let Leader::Other { id, member, .. } = leader else {
            return None;
        };
        match self
            .served
            .replica
            .links
            .get(member)?
            .call(
                request,
                Some(*id),
                self.served.replica.timings.election_timeout_min,
            )
            .await
        {
            Ok(Response::Advance(is_done)) => Some(is_done),
            other => {
                tracing::debug!(target: "nats", "the leader did not answer about an advance request: {other:?}");
                None
            }
        }
    }
}
