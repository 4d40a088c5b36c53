//! Carries NATS messages between the nodes.
//!
//! A node with a NATS port or with streams opens an extra connection to the node-to-node port of every other member, so
//! that a burst of messages cannot delay heartbeats. On this connection, the node sends its subscriptions and its
//! messages as a NATS client would ([`super::op`]). The byte stream is split into frames at arbitrary points.
//! Subscriptions and messages travel in order. So the requester's subscription to the reply subject reaches the
//! responder's node before the request arrives.
//!
//! An idle end sends empty frames as keepalives. Each end closes the connection if it receives nothing for too long.

use std::{convert::Infallible, sync::Arc, time::Duration};

use anyhow::{Context as _, bail, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::{SinkExt as _, StreamExt as _};
use tokio::{
    task::yield_now,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use wiber_broker::{
    platform::{
        runtime,
        transport::{Connection, FramesIn, FramesOut},
    },
    streams::NatsNode,
};
use wiber_protocol::{ids::RaftId, membership::Member, pattern::Pattern};

use super::{
    Hub, RegisteredConnection,
    op::{self, Limits, Op},
    outbox::Outbox,
};

/// The pause before the next attempt to connect.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How many empty frames an idle side of the connection sends as keepalives within [`wiber_broker::Timings::silence`].
const KEEPALIVES_PER_TIMEOUT: u32 = 3;
/// The first frame that a node sends after accepting a connection. The previous release reads it.
const GREETING: &[u8] = b"++";

const CONNECTION_REPLACED_REASON: &str = "the other node has opened a newer connection";

/// Keeps a connection to every other member, until the engine stops.
pub(crate) async fn connect_all(hub: Arc<Hub>, node: NatsNode) {
    let mut members = Vec::new();
    let mut tasks: Vec<((RaftId, Member), AbortOnDropHandle<()>)> = Vec::new();
    while let Some(changed) = node.await_other_members(&members).await {
        tasks.retain(|(member, _)| changed.contains(member));
        for key in changed.iter().filter(|member| !members.contains(member)) {
            let (hub, node, (id, member)) = (hub.clone(), node.clone(), key.clone());
            let task = runtime::spawn(async move {
                loop {
                    if let Err(error) = connect(&hub, &node, id, &member).await {
                        tracing::debug!(target: "nats", "no connection to {}: {error:#}", member.name);
                    }
                    sleep(RETRY_PAUSE).await;
                }
            });
            tasks.push((key.clone(), AbortOnDropHandle::new(task)));
        }
        members = changed;
    }
}

/// A guard that closes an outbox when its connection ends, even if the task is cancelled. The messages left in the
/// outbox are counted as dropped.
struct CloseOutboxOnDrop<'a>(Arc<Outbox>, &'a Hub);

impl Drop for CloseOutboxOnDrop<'_> {
    fn drop(&mut self) {
        self.1.router.lock().count_dropped(self.0.close());
    }
}

/// Sends this node's NATS traffic to one member until the connection ends. Does nothing if the member is unreachable or
/// does not support this kind of connection.
async fn connect(hub: &Hub, node: &NatsNode, id: RaftId, member: &Member) -> anyhow::Result<()> {
    let Some(Connection {
        mut frames_in,
        frames_out,
        ..
    }) = node.connect(id, member).await?
    else {
        return Ok(());
    };
    let silence = node.timings().silence;
    // Wait for the member's first frame, which shows that it has accepted the connection.
    next_frame(&mut frames_in, silence).await?;
    let outbox = hub.router.lock().open_link_to(id);
    let CloseOutboxOnDrop(outbox, _) = &CloseOutboxOnDrop(outbox, hub);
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

/// Serves the connection of the member `sender` until it ends. Returns the reason.
pub(crate) async fn accept(
    hub: Arc<Hub>,
    silence: Duration,
    sender: RaftId,
    connection: Connection,
) -> String {
    let id = hub.router.lock().add_node(sender);
    let registered = RegisteredConnection { hub: &hub, id };
    let Err(error) = tokio::select! {
        biased;
        ended = send(connection.frames_out, None, silence) => ended,
        ended = receive(&registered, sender, connection.frames_in, silence) => ended,
    };
    format!("{error:#}")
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
    let mut frame = Bytes::from_static(if outbox.is_none() { GREETING } else { b"" });
    loop {
        frames.send(frame).await?;
        let next = async {
            match outbox {
                Some(outbox) => outbox.next().await,
                None => std::future::pending().await,
            }
        };
        frame = timeout(silence / KEEPALIVES_PER_TIMEOUT, next)
            .await
            .unwrap_or_default();
    }
}

async fn receive(
    node: &RegisteredConnection<'_>,
    sender: RaftId,
    mut frames: FramesIn,
    silence: Duration,
) -> anyhow::Result<Infallible> {
    let (mut input, mut next) = (BytesMut::new(), Envelope::default());
    loop {
        input.extend_from_slice(&next_frame(&mut frames, silence).await?);
        ensure!(
            node.hub.router.lock().has_connection(node.id),
            CONNECTION_REPLACED_REASON
        );
        while let Some((op, len)) = op::parse(&input, Limits::FOR_NODES)? {
            handle(node, sender, op, &mut next)?;
            input.advance(len);
            if node.hub.router.lock().should_yield() {
                yield_now().await;
            }
        }
    }
}

/// The routing information that another node has sent ahead of its next message: the target subject and the queue
/// groups.
#[derive(Default)]
struct Envelope {
    to: Option<String>,
    queues: Vec<String>,
}

/// Handles an operation of another node.
fn handle(
    node: &RegisteredConnection<'_>,
    sender: RaftId,
    op: Op<'_>,
    next: &mut Envelope,
) -> anyhow::Result<()> {
    let mut router = node.hub.router.lock();
    ensure!(router.has_connection(node.id), CONNECTION_REPLACED_REASON);
    match op {
        Op::Sub { subject, queue, sid } => router.subscribe_node(node.id, Pattern::new(subject)?, queue, sid),
        Op::Unsub { sid, max } => {
            router.unsubscribe(node.id, sid, max);
            node.hub.subscribed.notify_waiters();
        }
        Op::Weight { sid, members } => router.set_weight(node.id, sid, members),
        Op::Node(json) => {
            let presence = serde_json::from_str(json)?;
            drop(router);
            node.hub
                .presences
                .send_modify(|all| _ = all.insert(sender, presence));
        }
        Op::Queue(queue) => next.queues.push(queue.to_owned()),
        Op::To(subject) => next.to = Some(subject.to_owned()),
        Op::Pub(message) => {
            let Envelope { to, queues } = std::mem::take(next);
            router.receive(to.as_deref(), &message, &queues);
        }
        Op::Connect(_) | Op::Ping | Op::Pong => bail!("the other node sent an operation of a client"),
    }
    Ok(())
}
