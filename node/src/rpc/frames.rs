//! Builds the headers of RPC frames, and extracts the fields of requests that the trace shows.

use wiber_protocol::{
    event::{Leg, RpcKind, RpcMessage},
    ids::{GroupId, RaftId},
    rpc::{FRAMES, Header, Hello, Request},
};

use super::link::Local;

impl Local {
    /// Returns what this node says about itself on a new connection.
    pub(crate) fn hello(&self) -> Hello {
        let (cluster, raft_id) = self.identity.ids();
        Hello {
            frames: FRAMES,
            run: self.run,
            raft_id,
            cluster,
            member: self.member.clone(),
            network: Some(self.timings.network),
        }
    }

    /// Waits until another member refuses to work with this process, and returns the reason.
    pub(crate) async fn rejection(&self) -> String {
        let mut rejected = self.rejected.subscribe();
        // The wait cannot fail, because `self` contains the sender.
        let reason = rejected.wait_for(Option::is_some).await;
        reason.ok().and_then(|reason| reason.clone()).unwrap_or_default()
    }

    /// Returns the header for a frame that this node is about to send. Advances the Lamport clock.
    pub(crate) fn header(&self, target: Option<RaftId>, rpc_id: u64, traced: bool) -> Header {
        let (cluster, from) = self.identity.ids();
        Header {
            group: GroupId(0),
            cluster,
            from,
            target,
            rpc_id,
            lamport: self.lamport.tick(),
            traced,
        }
    }
}

pub(crate) fn message(kind: RpcKind, rpc_id: u64, leg: Leg) -> RpcMessage {
    RpcMessage {
        kind,
        id: format!("{rpc_id:016x}"),
        leg,
    }
}

/// Returns the term in a request of the Raft engine, for the trace. 0 for all other requests.
pub(crate) fn term_of(request: &Request) -> u64 {
    match request {
        Request::Append(append) | Request::Heartbeat(append) => append.vote.term,
        Request::Vote(vote) | Request::PreVote(vote) => vote.vote.term,
        Request::Transfer(transfer) => transfer.from_leader.term,
        Request::Snapshot(chunk) => chunk.vote.term,
        Request::Probe(_)
        | Request::Join(_)
        | Request::Forward(_)
        | Request::ReadIndex
        | Request::DiskSpace { .. }
        | Request::Hello(_)
        | Request::History(_) => 0,
    }
}

/// Returns the index of the last entry in an append, for the trace.
pub(crate) fn entries_of(request: &Request) -> Option<u64> {
    let Request::Append(append) = request else {
        return None;
    };
    if append.entries.is_empty() {
        return None;
    }
    Some(append.prev.map_or(0, |prev| prev.index + 1) + append.entries.len() as u64 - 1)
}
