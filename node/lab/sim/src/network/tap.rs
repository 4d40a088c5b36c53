//! Observes every frame that a node sends. Reports leaders and their entries to the oracle, and describes frames for
//! the trace.

use std::fmt::{Formatter, Result};

use wiber_protocol::{
    ids::LogId,
    rpc::{
        AppendReply, AppendRequest, Body, ForwardReply, Frame, JoinReply, ReadIndexReply, Request, Response,
        TransferReply, VoteRequest,
    },
};

use super::Network;
use crate::count::Count;

impl Network {
    /// If a leader sent the frame, reports the leader and the entries in the frame to the oracle.
    pub(super) fn observe_frame(&self, from: usize, frame: &Frame) {
        if let Body::Response(Response::Snapshot(_)) = &frame.body {
            self.0.world.count(Count::Snapshot);
            if self.0.world.counters().get(Count::Cleaned) > 0 {
                self.0.world.count(Count::CleanedSnapshot);
            }
        }
        if matches!(&frame.body, Body::Response(Response::Grants(Some(grants))) if !grants.is_empty()) {
            self.0.world.count(Count::GrantsFetched);
        }
        if matches!(&frame.body, Body::Request(Request::Advance(_))) {
            self.0.world.count(Count::AdvanceRequest);
        }
        if let Body::Request(Request::Append(append) | Request::Heartbeat(append)) = &frame.body {
            self.0.world.oracle().check_leader(
                &self.0.world,
                &self.0.names[from],
                append.vote,
                frame.header.from,
            );
            self.0
                .world
                .oracle()
                .record_sent_entries(append.prev, &append.entries);
        }
    }
}

struct LogIdDisplay(Option<LogId>);

impl std::fmt::Display for LogIdDisplay {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self.0 {
            Some(at) => write!(f, "{}/{}", at.term, at.index),
            None => f.write_str("-"),
        }
    }
}

fn fmt_append(f: &mut Formatter<'_>, what: &str, append: &AppendRequest) -> Result {
    let (prev, commit) = (LogIdDisplay(append.prev), LogIdDisplay(append.leader_commit));
    write!(
        f,
        "{what} term {} after {prev} +{} commit {commit}",
        append.vote.term,
        append.entries.len()
    )
}

fn fmt_vote(f: &mut Formatter<'_>, what: &str, vote: &VoteRequest) -> Result {
    write!(
        f,
        "{what} term {} last {}",
        vote.vote.term,
        LogIdDisplay(vote.last)
    )
}

pub(super) fn fmt_request(f: &mut Formatter<'_>, request: &Request) -> Result {
    match request {
        Request::Append(request) => fmt_append(f, "append", request),
        Request::Heartbeat(request) => fmt_append(f, "heartbeat", request),
        Request::Vote(request) => fmt_vote(f, "vote", request),
        Request::PreVote(request) => fmt_vote(f, "pre-vote", request),
        Request::Probe(_) => f.write_str("probe"),
        Request::Found(formed) => write!(f, "found {}", formed.cluster_id),
        Request::Join(join) => write!(f, "join as {}", join.raft_id),
        Request::Transfer(transfer) => write!(f, "transfer to {}", transfer.to),
        Request::Snapshot(chunk) => write!(
            f,
            "snapshot {} from byte {}",
            LogIdDisplay(chunk.last),
            chunk.offset
        ),
        Request::Configuration { .. } => f.write_str("configuration"),
        Request::DiskReport { .. } => f.write_str("disk space"),
        Request::MissingBackups { .. } => f.write_str("missing backups"),
        Request::IsLocated => f.write_str("are the locators complete?"),
        Request::ShortOfMemory => f.write_str("short of memory"),
        Request::Cut { offset } => write!(f, "cut from byte {offset}"),
        Request::Entries { from, to } => write!(f, "entries {from}..{to}"),
        Request::ReadIndex | Request::FollowersRead { .. } => f.write_str("read index"),
        Request::Grants { .. } => f.write_str("grants"),
        Request::Advance(_) => f.write_str("advance request"),
        Request::Withdraw { .. } => f.write_str("withdraw"),
        Request::Hello(_) => f.write_str("hello"),
        Request::History(history) => write!(f, "history at {:?}", history.at),
        Request::Forward(forward) => write!(
            f,
            "forward {} bytes to term {}",
            forward.records.len(),
            forward.term
        ),
    }
}

pub(super) fn fmt_response(f: &mut Formatter<'_>, response: &Response) -> Result {
    match response {
        Response::Append(AppendReply::Stored(at)) => write!(f, "stored {}", LogIdDisplay(*at)),
        Response::Append(AppendReply::Conflict(at)) => write!(f, "conflict {}", LogIdDisplay(Some(*at))),
        Response::Append(AppendReply::HigherVote(vote)) => write!(f, "higher vote {}", vote.term),
        Response::Vote(reply) | Response::PreVote(reply) => {
            write!(
                f,
                "{} term {}",
                if reply.granted { "granted" } else { "refused" },
                reply.vote.term
            )
        }
        Response::Probe(reply) => write!(f, "is {} {}", reply.name, reply.raft_id),
        Response::Join(JoinReply::Accepted(_)) => f.write_str("join accepted"),
        Response::Join(JoinReply::NotLeader(_)) => f.write_str("join: not the leader"),
        Response::Join(JoinReply::Refused(reason)) => write!(f, "join refused: {reason}"),
        Response::Transfer(TransferReply::Accepted) => f.write_str("transfer accepted"),
        Response::Transfer(_) => f.write_str("transfer refused"),
        Response::Snapshot(_) => f.write_str("snapshot taken"),
        Response::ReadIndex(ReadIndexReply::Ready(at)) => write!(f, "read index {}", LogIdDisplay(Some(*at))),
        Response::Advance(is_done) => write!(f, "advance {is_done}"),
        Response::Grants(grants) => write!(f, "grants {grants:?}"),
        Response::ReadIndex(_) => f.write_str("no read index"),
        Response::Forward(ForwardReply::Done(outcomes)) => write!(f, "forwarded {}", outcomes.len()),
        Response::Forward(ForwardReply::NoRoom) => f.write_str("forward: refused, disk full"),
        Response::Forward(ForwardReply::NotLeader) => f.write_str("forward: not the leader"),
        Response::Forward(ForwardReply::Unknown(_)) => f.write_str("forward: result unknown"),
        Response::Hello(hello) => write!(f, "hello of {}", hello.member.name),
        Response::Configuration(file) => f.write_str(if file.is_some() { "a file" } else { "the same file" }),
        Response::DiskReport(report) => write!(f, "{report:?}"),
        Response::IsLocated(is_located) => write!(f, "locators complete: {is_located}"),
        Response::MissingBackups | Response::ShortOfMemory => f.write_str("noted"),
        Response::Cut(bytes) => write!(f, "{} bytes of the cut", bytes.len()),
        Response::Entries(reply) => write!(f, "{} entries", reply.entries.len()),
        Response::History(reply) => write!(f, "history up to {}", LogIdDisplay(reply.committed)),
        Response::Refused(reason) => write!(f, "refused: {reason}"),
    }
}
