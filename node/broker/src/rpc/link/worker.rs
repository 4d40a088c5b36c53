//! The background task of a link: connects, sends requests, matches answers to requests, and reconnects.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::{SinkExt, StreamExt};
use rand::RngExt;
use tokio::{sync::mpsc, time::timeout};
use wiber_protocol::{
    event::{EventKind, Leg, RpcKind},
    membership::Member,
    rpc::{Body, Frame, Response},
};

use super::{
    Connected, LinkError, LinkState, PeerProcessState, QueuedRequest, REQUEST_ARRIVING_NOTICE,
    UnansweredRequest, introduce,
};
use crate::{
    platform::{
        runtime,
        transport::{Connection, FramesIn, FramesOut, Transport},
    },
    rpc::{addresses::Addresses, frames, local_node::LocalNode},
};

/// Maximum number of requests that were sent and are not answered yet. At this limit, new requests fail.
const MAX_PENDING_REQUESTS: usize = 4_096;
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// The interval at which a link checks whether the peer is silent ([`crate::timings::Timings::silence`]).
const SILENCE_CHECK: Duration = Duration::from_millis(500);

/// The task that owns the connection to a peer. It ends when the node stops or the last handle of the link is dropped.
pub(super) struct Worker {
    pub(super) shared: Arc<LinkState>,
    pub(super) local: Arc<LocalNode>,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) addresses: Arc<Addresses>,
    pub(super) queue: mpsc::Receiver<QueuedRequest>,
    /// The number of connections so far.
    pub(super) connections: u64,
}

impl Worker {
    pub(super) async fn run(mut self) {
        let name = self.shared.name.clone();
        let mut pause = FIRST_PAUSE;
        loop {
            match self.connect().await {
                Ok((connection, connected)) => {
                    let Member { host, port, .. } = &connected.address;
                    tracing::info!(target: "rpc", "connected to {name} at {host}:{port}");
                    pause = FIRST_PAUSE;
                    *self.shared.connected.lock() = Some(Arc::new(connected));
                    self.shared.presence.send_replace(PeerProcessState::Connected);
                    let since_us = self.local.clock.monotonic_us();
                    let reason = self.serve(connection).await;
                    self.shared.connected.lock().take();
                    self.shared.presence.send_replace(PeerProcessState::Unknown);
                    self.fail_pending(&name);
                    if self.queue.is_closed() {
                        tracing::info!(target: "rpc", "closed the connection to {name}, which is no longer a member");
                        return;
                    }
                    tracing::warn!(target: "rpc", "lost the connection to {name}, reconnecting: {reason}");
                    let lived_us = self.local.clock.monotonic_us().saturating_sub(since_us);
                    if u128::from(lived_us) >= FIRST_PAUSE.as_micros() {
                        // Reconnect without a pause, to detect a dead peer quickly. A refused connection suggests that
                        // the peer's process has ended, and failover can then begin at once.
                        continue;
                    }
                }
                Err(error) => {
                    // A debug message is enough. If there was an earlier connection, its loss was already logged as a
                    // warning. If there was none, the peer has probably not started yet.
                    tracing::debug!(target: "rpc", "cannot connect to {name}, trying again: {error}");
                }
            }
            self.fail_requests_for(jittered(pause)).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
            if self.queue.is_closed() && self.queue.is_empty() {
                return;
            }
        }
    }

    /// Tries the peer's possible addresses, the most likely address first, and returns the first connection that
    /// succeeds. Only a failure at the first address updates the peer's [`PeerProcessState`].
    async fn connect(&mut self) -> io::Result<(Connection, Connected)> {
        let stored = self.shared.stored.lock().clone();
        let mut failed = None;
        for address in self.addresses.candidates_for(&stored) {
            match introduce::connect(&*self.transport, &address, &self.local).await {
                Ok((connection, hello)) => {
                    self.connections += 1;
                    let connected = Connected {
                        address,
                        number: self.connections,
                        hello,
                    };
                    return Ok((connection, connected));
                }
                Err(error) if failed.is_none() => {
                    let presence = match error.kind() {
                        io::ErrorKind::ConnectionRefused => PeerProcessState::Refused,
                        _ => PeerProcessState::Unknown,
                    };
                    self.shared.presence.send_replace(presence);
                    failed = Some(error);
                }
                Err(_) => {}
            }
        }
        let unknown = || io::Error::new(io::ErrorKind::NotFound, "its address is not in cluster.yaml");
        Err(failed.unwrap_or_else(unknown))
    }

    /// Waits for the duration `pause` before the next attempt to connect. Meanwhile all requests fail.
    async fn fail_requests_for(&mut self, pause: Duration) {
        let deadline = tokio::time::sleep(pause);
        tokio::pin!(deadline);
        loop {
            tokio::select! {
                biased;
                () = &mut deadline => return,
                outgoing = self.queue.recv() => match outgoing {
                    Some(outgoing) => {
                        let error = LinkError::NotConnected(self.shared.name.clone());
                        drop(outgoing.reply.send(Err(error)));
                    }
                    None => return,
                },
            }
        }
    }

    fn fail_pending(&self, name: &str) {
        let pending = std::mem::take(&mut *self.shared.pending.lock());
        for (_, pending) in pending {
            drop(pending.reply.send(Err(LinkError::Broken(name.to_owned()))));
        }
    }

    /// Sends requests and receives answers on one connection until it ends. Returns the reason for the end.
    async fn serve(&mut self, connection: Connection) -> String {
        let reader = read_answers(connection.frames_in, self.shared.clone(), self.local.clone());
        tokio::pin!(reader);
        let writer = write_requests(
            connection.frames_out,
            &mut self.queue,
            self.shared.clone(),
            self.local.clone(),
        );
        tokio::pin!(writer);
        loop {
            tokio::select! {
                biased;
                reason = &mut reader => return reason,
                reason = &mut writer => return reason,
                () = connection.arriving.notified() => self.shared.record_transfer_progress(),
            }
        }
    }
}

async fn write_requests(
    mut out: FramesOut,
    queue: &mut mpsc::Receiver<QueuedRequest>,
    shared: Arc<LinkState>,
    local: Arc<LocalNode>,
) -> String {
    while let Some(outgoing) = queue.recv().await {
        let mut next = Some(outgoing);
        while let Some(outgoing) = next {
            if let Some(frame) = register_and_frame_request(outgoing, &shared, &local)
                && let Err(error) = out.feed(frame.encode()).await
            {
                return error.to_string();
            }
            next = queue.try_recv().ok();
        }
        if let Err(error) = out.flush().await {
            return error.to_string();
        }
    }
    "the node is stopping".to_owned()
}

/// Builds the frame of a request, and adds the request to `pending` so that its answer can be routed to the caller.
/// Returns `None` if the caller has stopped waiting, or if too many requests are unanswered.
fn register_and_frame_request(
    outgoing: QueuedRequest,
    shared: &LinkState,
    local: &LocalNode,
) -> Option<Frame> {
    let QueuedRequest {
        is_followed,
        request,
        target,
        reply,
    } = outgoing;
    if reply.is_closed() {
        return None;
    }
    let kind = request.kind();
    let is_followed = is_followed
        || frames::entries_of(&request).is_some_and(|entries| local.trace.is_any_entry_followed(&entries));
    let traced = local.trace.sample_step(kind, is_followed);
    let rpc_id = local.trace.next_rpc_id();
    let peer = shared.name.as_str();
    {
        let mut pending = shared.pending.lock();
        if pending.len() >= MAX_PENDING_REQUESTS {
            // Removes the requests whose callers no longer wait.
            pending.retain(|_, pending| !pending.reply.is_closed());
        }
        if pending.len() >= MAX_PENDING_REQUESTS {
            drop(reply.send(Err(LinkError::Full(peer.to_owned()))));
            return None;
        }
        pending.insert(
            rpc_id,
            UnansweredRequest {
                kind,
                traced,
                sent_us: local.clock.monotonic_us(),
                reply,
            },
        );
    }
    let header = local.header(target, rpc_id, traced);
    if traced {
        let term = frames::term_of(&request);
        local.trace.record_rpc_event(
            EventKind::Send,
            header.lamport,
            peer,
            frames::traced_message(kind, rpc_id, Leg::Request),
            term,
            |event| {
                frames::describe_request(&request, &local.trace, event);
            },
        );
    }
    Some(Frame {
        header,
        body: Body::Request(request),
    })
}

async fn read_answers(mut input: FramesIn, shared: Arc<LinkState>, local: Arc<LocalNode>) -> String {
    let mut heard_us = local.clock.monotonic_us();
    loop {
        let frame = match timeout(SILENCE_CHECK, input.next()).await {
            Err(_) if !is_silent(&shared, &local, heard_us) => continue,
            Err(_) => return format!("no answer for {} s", local.timings.silence.as_secs()),
            Ok(None) => return "the peer closed the connection".to_owned(),
            Ok(Some(Err(error))) => return error.to_string(),
            Ok(Some(Ok(bytes))) => match Frame::decode(bytes) {
                Ok(frame) => frame,
                Err(error) => return format!("the peer sent an invalid frame: {error}"),
            },
        };
        heard_us = local.clock.monotonic_us();
        let Body::Response(response) = frame.body else {
            return "the peer sent a request instead of an answer".to_owned();
        };
        if matches!(&response, Response::Refused(text) if text == REQUEST_ARRIVING_NOTICE) {
            shared.record_transfer_progress();
            continue;
        }
        let Some(pending) = shared.pending.lock().remove(&frame.header.rpc_id) else {
            continue;
        };
        let lamport = local.lamport.observe(frame.header.lamport);
        if pending.traced {
            let rpc = frames::traced_message(pending.kind, frame.header.rpc_id, Leg::Response);
            local
                .trace
                .record_rpc_event(EventKind::Receive, lamport, &shared.name, rpc, 0, |event| {
                    frames::describe_response(&response, event);
                });
        }
        if matches!(
            pending.kind,
            RpcKind::Heartbeat | RpcKind::Vote | RpcKind::PreVote | RpcKind::Probe
        ) {
            shared.note_rtt(local.clock.monotonic_us().saturating_sub(pending.sent_us));
        }
        shared.update_disk_hangs(&response);
        if pending.kind == RpcKind::Append && pending.sent_us > shared.reader_noted_us.load(Relaxed) {
            shared.set_has_readers(!frame.header.has_no_readers);
        }
        drop(pending.reply.send(Ok(response)));
    }
}

/// Returns whether the peer has gone silent: a request has been unanswered for [`crate::timings::Timings::silence`],
/// and the peer has sent nothing during that time.
fn is_silent(shared: &LinkState, local: &LocalNode, heard_us: u64) -> bool {
    let oldest_us = shared
        .pending
        .lock()
        .values()
        .map(|pending| pending.sent_us)
        .min();
    let silence_us = u64::try_from(local.timings.silence.as_micros()).unwrap_or(u64::MAX);
    let long_ago = local.clock.monotonic_us().saturating_sub(silence_us);
    heard_us <= long_ago
        && shared.moved_at.lock().elapsed() >= local.timings.silence
        && oldest_us.is_some_and(|oldest_us| oldest_us <= long_ago)
}

fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(runtime::rng().random_range(0.5..1.5))
}
