//! The NATS port (`docs/reference/nats.md`).
//!
//! Core NATS messages bypass the log: each message reaches the current subscribers on all nodes at most once. If a
//! message's subject belongs to a stream, `jetstream/` also stores the message.

mod client;
mod console;
mod directory;
mod greeting;
mod jetstream;
pub(crate) mod mesh;
pub(crate) mod monitor;
mod op;
mod outbox;
mod pipes;
mod router;
mod websocket;

use std::{collections::BTreeMap, io, sync::Arc};

use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    sync::{Notify, watch},
};
use tokio_util::sync::CancellationToken;
use wiber_broker::{
    budget::output::OutputBudget,
    observe::counters::{decrement, increment},
    platform::runtime,
    streams::NatsNode,
};
use wiber_net::{
    accept::{Accepted, Acceptor, RefusalAnswer},
    listening::Listener,
    tls::Stream,
};
use wiber_protocol::ids::RaftId;

use self::{
    directory::{Directory, Presence},
    jetstream::JetStream,
    router::{ConnectionId, Router},
};
use crate::{rare::poll_only_when_woken, security::Gate};

pub(crate) use self::greeting::Info;
pub use self::pipes::Pipes;

/// The `nats-server` version and API level that are announced to clients. Clients use both to decide which features are
/// available.
const VERSION: &str = "2.14.9-wiber";

/// The subscriptions and outboxes of all NATS connections of a node.
pub(crate) struct Hub {
    router: Mutex<Router>,
    /// Notified when the subscribers change, because this node might now have to deliver for a push consumer. Only
    /// tasks that are already waiting are woken.
    subscribed: Notify,
    /// The latest `Presence` that each other node has announced.
    presences: watch::Sender<BTreeMap<RaftId, Presence>>,
    directory: watch::Sender<Directory>,
}

impl Hub {
    fn new(budget: Arc<OutputBudget>, directory: Directory) -> Arc<Self> {
        Arc::new(Self {
            router: Mutex::new(Router::new(budget)),
            subscribed: Notify::new(),
            presences: watch::Sender::default(),
            directory: watch::Sender::new(directory),
        })
    }
}

/// A connection in the router. Dropping it ends the connection's subscriptions.
struct RegisteredConnection<'a> {
    hub: &'a Hub,
    id: ConnectionId,
}

impl Drop for RegisteredConnection<'_> {
    fn drop(&mut self) {
        self.hub.router.lock().remove(self.id);
        self.hub.subscribed.notify_waiters();
    }
}

/// Whether a client connects over plain TCP or over WebSocket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Tcp,
    WebSocket,
}

/// The NATS side of a node. It exists even if the node has no NATS port. Any node can become the leader, and the leader
/// must republish messages and push them into streams.
pub(crate) struct Port {
    pub hub: Arc<Hub>,
    node: NatsNode,
    info: Info,
    jetstream: Arc<JetStream>,
    tails: console::Tails,
    stop: CancellationToken,
}

impl Port {
    /// Starts the tasks of `JetStream`, which run until `stop` is cancelled.
    pub(crate) fn start(node: NatsNode, info: Info, stop: CancellationToken) -> Arc<Self> {
        let hub = Hub::new(node.session.output_budget().clone(), info.configured.clone());
        let jetstream = JetStream::start(hub.clone(), node.clone(), info.fields["domain"].as_str(), &stop);
        Arc::new(Self {
            hub,
            node,
            info,
            jetstream,
            stop,
            tails: console::Tails::default(),
        })
    }

    /// Exchanges NATS messages and addresses with the other nodes, and announces when this node is about to stop.
    pub(crate) async fn join_cluster(self: Arc<Self>) {
        let connect = async {
            if !self.info.is_configured {
                self.jetstream.await_streams().await;
            }
            mesh::connect_all(self.hub.clone(), self.node.clone()).await;
        };
        let announce = async {
            self.node.set_status_address(self.info.own.address.clone());
            self.info.lame_duck.cancelled().await;
            self.node.begin_lame_duck();
            self.info.last_call.cancelled().await;
            self.node.end_pulls();
        };
        tokio::join!(connect, announce, self.maintain_directory());
    }

    /// Accepts clients until the node announces that it will stop (lame duck mode), and serves them until the node
    /// stops.
    pub(crate) async fn serve(self: Arc<Self>, listener: Listener, gate: Arc<Gate>, transport: Transport) {
        let mut acceptor = Acceptor::new(listener, gate.limit(), RefusalAnswer::Close, self.stop.clone())
            .allowing_pauses(Arc::default())
            .reserving(gate.descriptors_of_index());
        while let Some(Some(Accepted { stream, peer, slot })) =
            self.info.lame_duck.run_until_cancelled(acceptor.next()).await
        {
            let (port, gate) = (self.clone(), gate.clone());
            runtime::spawn(async move {
                let open = &port.node.session.counters().nats_connections_open;
                increment(open);
                let serve = async {
                    match transport {
                        Transport::Tcp => Box::pin(port.serve_tcp(stream, &gate)).await,
                        Transport::WebSocket => Box::pin(port.serve_websocket(stream, &gate)).await,
                    }
                };
                tokio::select! {
                    biased;
                    () = poll_only_when_woken(port.stop.cancelled()) => {}
                    () = poll_only_when_woken(port.node.session.await_end_of_service()) => {}
                    () = poll_only_when_woken(slot.vanished()) => {}
                    served = serve => if let Err(error) = served {
                        tracing::debug!(target: "nats", "cannot serve {peer}: {error}");
                    },
                }
                decrement(open);
                drop(slot);
            });
        }
    }

    /// Greets a client, and serves it if the gate admits it. TLS begins after `INFO`.
    async fn serve_tcp(&self, mut socket: TcpStream, gate: &Arc<Gate>) -> io::Result<()> {
        let address = socket.peer_addr()?;
        if let Some(greeted) = self
            .greet(
                &mut socket,
                address,
                &gate.requirements(address.ip()),
                Transport::Tcp,
            )
            .await?
        {
            gate.admit(socket, |stream: Stream, caller| {
                client::serve(stream.into_split(), caller, &greeted)
            })
            .await;
        }
        Ok(())
    }
}
