//! Builds the headers of RPC frames, and extracts from each request the fields that the trace shows.

use std::ops::RangeInclusive;

use wiber_protocol::{
    event::{Ballot, Leg, RpcKind, RpcMessage, TraceEvent},
    ids::{GroupId, LogId, RaftId},
    rpc::{FRAMES, ForwardReply, Header, Hello, Request, Response},
};

use super::local_node::LocalNode;
use crate::observe::trace::{Trace, lamport_range};

impl LocalNode {
    /// Returns the handshake message that describes this node on a new connection.
    pub(crate) fn hello(&self) -> Hello {
        let (cluster, raft_id) = self.identity.ids();
        Hello {
            frames: FRAMES,
            max_format: self.max_format,
            run: self.run,
            raft_id,
            cluster,
            member: self.member.clone(),
            network: Some(self.timings.network),
        }
    }

    /// Waits until another member rejects this process, and returns the reason. See the field `rejected`.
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
            has_no_readers: false,
        }
    }
}

pub(crate) fn traced_message(kind: RpcKind, rpc_id: u64, leg: Leg) -> RpcMessage {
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
        | Request::Found(_)
        | Request::Join(_)
        | Request::Forward(_)
        | Request::Grants { .. }
        | Request::Advance(_)
        | Request::Withdraw { .. }
        | Request::ReadIndex
        | Request::FollowersRead { .. }
        | Request::DiskReport { .. }
        | Request::Entries { .. }
        | Request::Configuration { .. }
        | Request::Cut { .. }
        | Request::MissingBackups { .. }
        | Request::IsLocated
        | Request::ShortOfMemory
        | Request::Hello(_)
        | Request::History(_) => 0,
    }
}

/// Returns the indexes of the entries in an append, for the trace.
pub(crate) fn entries_of(request: &Request) -> Option<RangeInclusive<u64>> {
    let Request::Append(append) = request else {
        return None;
    };
    if append.entries.is_empty() {
        return None;
    }
    let first = append.prev.map_or(0, |prev| prev.index + 1);
    Some(first..=first + append.entries.len() as u64 - 1)
}

/// Adds the content of a request to its trace event.
pub(crate) fn describe_request(request: &Request, trace: &Trace, event: &mut TraceEvent) {
    (event.first_index, event.log_index) = entries_of(request).map(RangeInclusive::into_inner).unzip();
    if let Request::Vote(request) | Request::PreVote(request) = request {
        event.ballot = Some(Box::new(Ballot {
            silence_us: trace.leader_silence_us(),
            ..ballot(request.vote.term, request.last)
        }));
    }
}

/// Adds the content of a response to its trace event.
pub(crate) fn describe_response(response: &Response, event: &mut TraceEvent) {
    match response {
        Response::Vote(reply) | Response::PreVote(reply) => {
            event.detail = Some(if reply.granted { "granted" } else { "refused" }.to_owned());
            event.ballot = Some(Box::new(Ballot {
                granted: Some(reply.granted),
                ..ballot(reply.vote.term, reply.last)
            }));
        }
        Response::Forward(ForwardReply::Done(outcomes)) => event.record_lamports = lamport_range(outcomes),
        _ => {}
    }
}

fn ballot(term: u64, last: Option<LogId>) -> Ballot {
    let last = last.unwrap_or_default();
    Ballot {
        term,
        last_term: last.term,
        last_index: last.index,
        ..Ballot::default()
    }
}
