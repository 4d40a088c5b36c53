//! Carries NATS messages between the nodes.
//!
//! A node with a NATS port opens one more connection to the node-to-node port of every other member, so that a burst of
//! messages delays no heartbeat. It sends its subscriptions and its messages there in the form of a client
//! ([`super::op`]), cut into frames anywhere. Both travel in order, so a responder's node knows the subscription to the
//! reply before it gets the request.
//!
//! Both ends send an empty frame when they have nothing else to send, and close a connection that stays silent.

use std::{convert::Infallible, sync::Arc, time::Duration};

use anyhow::{Context as _, bail, ensure};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures_util::{SinkExt as _, StreamExt as _};
use tokio::{
    task::yield_now,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use wiber_protocol::{
    ids::{ClusterId, RaftId},
    membership::Member,
    pattern::Pattern,
    rpc::NATS_FRAMES,
};

use super::{
    Hub, Registered,
    op::{self, Limits, Op},
    outbox::Outbox,
};
use crate::{
    platform::{
        runtime,
        transport::{Connection, FramesIn, FramesOut, Transport},
    },
    replica::Replica,
    rpc::link::Local,
};

/// The start of a connection's first frame. No frame of the Raft protocol begins like this.
const MAGIC: &[u8] = b"NATS";
/// The pause before the next attempt to connect.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The number of empty frames that an idle end sends within [`crate::timings::Timings::silence`].
const BEATS: u32 = 3;
const REPLACED: &str = "the other node has opened a newer connection";

/// Returns the sender if `frame`, the first of a connection, opens a connection for NATS messages.
pub(crate) fn sender(frame: &[u8]) -> Option<RaftId> {
    let id = frame.strip_prefix(MAGIC)?.last_chunk()?;
    Some(RaftId(u64::from_le_bytes(*id)))
}

/// Returns the first frame without the sender's id, which follows it.
fn opening(cluster: ClusterId, target: RaftId) -> BytesMut {
    let mut frame = BytesMut::from(MAGIC);
    frame.put_u128_le(cluster.0);
    frame.put_u64_le(target.0);
    frame
}

/// Keeps a connection to every other member, until the engine stops.
pub(crate) async fn connect_all(hub: Arc<Hub>, replica: Arc<Replica>, transport: Arc<dyn Transport>) {
    let mut leadership = replica.raft.watch_leadership();
    let mut tasks: Vec<((RaftId, Member), AbortOnDropHandle<()>)> = Vec::new();
    loop {
        let mut members = replica.other_members();
        tasks.retain(|(member, _)| members.contains(member));
        members.retain(|member| tasks.iter().all(|(connected, _)| connected != member));
        for (id, member) in members {
            let (hub, replica, transport, key) = (
                hub.clone(),
                replica.clone(),
                transport.clone(),
                (id, member.clone()),
            );
            let task = runtime::spawn(async move {
                loop {
                    if let Err(error) = connect(&hub, &replica, &*transport, id, &member).await {
                        tracing::debug!(target: "nats", "no connection to {}: {error:#}", member.name);
                    }
                    sleep(RETRY_PAUSE).await;
                }
            });
            tasks.push((key, AbortOnDropHandle::new(task)));
        }
        if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Closes an outbox and counts its messages as dropped when its connection ends, also if the task is dropped.
struct Closing<'a>(Arc<Outbox>, &'a Hub);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.1.router.lock().count_dropped(self.0.close());
    }
}

/// Sends to one member until the connection ends. Does nothing unless the member is reachable and knows these frames.
async fn connect(
    hub: &Hub,
    replica: &Replica,
    transport: &dyn Transport,
    id: RaftId,
    member: &Member,
) -> anyhow::Result<()> {
    let connected = replica.links.get(member).and_then(|link| link.connected());
    let connected =
        connected.filter(|connected| connected.frames() >= NATS_FRAMES && replica.out_of_service().is_none());
    let (Some(connected), Some(cluster)) = (connected, replica.links.cluster_id()) else {
        return Ok(());
    };
    let Connection {
        mut frames_in,
        mut frames_out,
    } = timeout(replica.timings.connect, transport.connect(&connected.address)).await??;
    let mut first = opening(cluster, id);
    first.put_u64_le(replica.own.0);
    frames_out.send(first.freeze()).await?;
    let silence = replica.timings.silence;
    // The first answer says that the member has accepted the connection.
    next_frame(&mut frames_in, silence).await?;
    let outbox = hub.router.lock().open_to(id);
    let Closing(outbox, _) = &Closing(outbox, hub);
    let listening = async {
        loop {
            next_frame(&mut frames_in, silence).await?;
        }
    };
    tokio::select! {
        biased;
        () = outbox.closed() => bail!("it does not read the changes of subscriptions"),
        ended = listening => ended,
        Err(error) = send(frames_out, Some(outbox), silence) => Err(error),
    }
}

/// Serves a connection whose `first` frame has a [`sender`], until it ends.
pub(crate) async fn accept(
    hub: &Hub,
    local: &Local,
    sender: RaftId,
    first: &[u8],
    connection: Connection,
) -> anyhow::Result<Infallible> {
    let (cluster, own) = local.identity.ids();
    let is_for_this_node = cluster.is_some_and(|cluster| first.starts_with(&opening(cluster, own)));
    ensure!(is_for_this_node, "the connection is for another cluster or node");
    let id = hub.router.lock().add_node(sender);
    let (registered, silence) = (Registered { hub, id }, local.timings.silence);
    tokio::select! {
        biased;
        ended = send(connection.frames_out, None, silence) => ended,
        ended = receive(&registered, connection.frames_in, silence) => ended,
    }
}

async fn next_frame(frames: &mut FramesIn, silence: Duration) -> anyhow::Result<Bytes> {
    let frame = timeout(silence, frames.next())
        .await
        .context("the other node is silent")?;
    Ok(frame.context("the other node closed the connection")??)
}

async fn send(
    mut frames: FramesOut,
    outbox: Option<&Outbox>,
    silence: Duration,
) -> anyhow::Result<Infallible> {
    let mut frame = Bytes::new();
    loop {
        frames.send(frame).await?;
        let next = async {
            match outbox {
                Some(outbox) => outbox.next().await,
                None => std::future::pending().await,
            }
        };
        frame = timeout(silence / BEATS, next).await.unwrap_or_default();
    }
}

async fn receive(
    node: &Registered<'_>,
    mut frames: FramesIn,
    silence: Duration,
) -> anyhow::Result<Infallible> {
    let (mut input, mut queues) = (BytesMut::new(), Vec::new());
    loop {
        input.extend_from_slice(&next_frame(&mut frames, silence).await?);
        ensure!(node.hub.router.lock().has(node.id), REPLACED);
        while let Some((op, len)) = op::parse(&input, Limits::OF_NODES)? {
            handle(node, op, &mut queues)?;
            input.advance(len);
            if node.hub.router.lock().ends_turn() {
                yield_now().await;
            }
        }
    }
}

/// Handles an operation of another node. `queues` collects the queue groups of the next message.
fn handle(node: &Registered<'_>, op: Op<'_>, queues: &mut Vec<String>) -> anyhow::Result<()> {
    let mut router = node.hub.router.lock();
    ensure!(router.has(node.id), REPLACED);
    match op {
        // The limit on subscriptions applies only to clients.
        Op::Sub { subject, queue, sid } => {
            _ = router.subscribe(node.id, Pattern::new(subject)?, queue, sid);
        }
        Op::Unsub { sid, max } => router.unsubscribe(node.id, sid, max),
        Op::Queue(queue) => queues.push(queue.to_owned()),
        Op::Pub(message) => router.receive(&message, &std::mem::take(queues)),
        Op::Connect(_) | Op::Ping | Op::Pong => bail!("the other node sent an operation of a client"),
    }
    Ok(())
}
