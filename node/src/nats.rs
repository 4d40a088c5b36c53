//! The NATS port (`docs/nats.md`).
//!
//! Core messages bypass the log: each reaches the current subscribers on all nodes at most once. `jetstream/` also
//! stores those whose subjects belong to a stream.

mod client;
mod jetstream;
pub(crate) mod mesh;
mod op;
mod outbox;
mod pipes;
mod router;
mod standing;
mod subjects;

use std::{io, net::SocketAddr, sync::Arc};

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::Notify,
};
use tokio_util::sync::CancellationToken;
use wiber_broker::{
    Broker,
    budget::output::OutputBudget,
    observe::counters::{count, uncount},
    platform::runtime,
};
use wiber_net::{
    accept::{Accepted, Acceptor, AtLimit},
    tls::Stream,
};
use wiber_protocol::{config::ConfigFile, ids::RaftId};

use self::{
    jetstream::JetStream,
    outbox::Outbox,
    router::{ConnectionId, Router},
    standing::Standing,
};
use crate::security::Gate;

pub use self::pipes::Pipes;

/// The version of `nats-server` that clients are told. They decide by it which features to use.
const VERSION: &str = "2.10.29-wiber";

/// The subscriptions and outboxes of all NATS connections of a node.
pub struct Hub {
    router: Mutex<Router>,
    /// Notifies its current waiters when a client subscribes.
    subscribed: Notify,
}

impl Hub {
    pub fn new(budget: Arc<OutputBudget>) -> Arc<Self> {
        let router = Mutex::new(Router::new(budget));
        let subscribed = Notify::new();
        Arc::new(Self { router, subscribed })
    }
}

/// A connection in the router. Dropping it ends the connection's subscriptions.
struct Registered<'a> {
    hub: &'a Hub,
    id: ConnectionId,
}

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        self.hub.router.lock().remove(self.id);
    }
}

/// What `INFO` tells all clients.
#[derive(Clone)]
pub struct Info {
    fields: Value,
    /// The names of the other nodes that have a NATS port.
    others: Vec<String>,
    /// Cancelled when the node is about to stop. The port then accepts no more clients, and tells the connected ones.
    pub lame_duck: CancellationToken,
}

impl Info {
    /// Returns the `INFO` of the node `name`. `None` if that node has no NATS port.
    pub fn of(file: &ConfigFile, name: &str, id: RaftId) -> Option<Self> {
        let own = file.nodes.iter().find(|node| node.id == name)?;
        let others = file
            .nodes
            .iter()
            .filter(|node| node.id != name && node.nats.is_some());
        let addresses = others.clone().filter_map(|node| {
            let (host, port) = (node.spec().host, node.nats?);
            Some(if host.contains(':') {
                format!("[{host}]:{port}")
            } else {
                format!("{host}:{port}")
            })
        });
        let fields = json!({
            "server_id": id.to_string(),
            "server_name": name,
            "version": VERSION,
            "proto": 1,
            "host": own.spec().host,
            "port": own.nats?,
            "headers": true,
            "jetstream": true,
            "max_payload": file.cluster().limits.max_message_bytes,
            "cluster": "wiber",
            "connect_urls": addresses.collect::<Vec<_>>(),
        });
        Some(Self {
            fields,
            others: others.map(|node| node.id.clone()).collect(),
            lame_duck: CancellationToken::new(),
        })
    }
}

/// What the NATS port needs from the node.
pub struct Port {
    pub hub: Arc<Hub>,
    pub gate: Arc<Gate>,
    pub broker: Arc<Broker>,
    pub info: Info,
}

/// Accepts NATS clients until the lame duck mode begins, and serves them until `stop` is cancelled.
pub async fn serve(listener: TcpListener, port: Port, stop: CancellationToken) {
    let mut acceptor = Acceptor::new(listener, port.gate.limit(), AtLimit::Close, stop.clone());
    let jetstream = port.start_jetstream(stop.clone());
    let port = Arc::new(port);
    let lame_duck = &port.info.lame_duck;
    while let Some(Some(Accepted { stream, peer, slot })) =
        lame_duck.run_until_cancelled(acceptor.next()).await
    {
        let (port, jetstream, stop) = (port.clone(), jetstream.clone(), stop.clone());
        runtime::spawn(async move {
            let open = &port.broker.counters().nats_connections_open;
            count(open);
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = port.broker.await_end_of_service() => {}
                greeted = Box::pin(port.serve_socket(stream, jetstream)) => if let Err(error) = greeted {
                    tracing::debug!(target: "nats", "cannot greet {peer}: {error}");
                },
            }
            uncount(open);
            drop(slot);
        });
    }
}

/// A client that has got its `INFO`.
struct Greeted<'a> {
    client: Registered<'a>,
    outbox: Arc<Outbox>,
    info: Value,
}

impl Port {
    fn start_jetstream(&self, stop: CancellationToken) -> Arc<JetStream> {
        let standing = Standing::new(self.info.others.clone());
        JetStream::start(self.hub.clone(), self.broker.clone(), standing, stop)
    }

    /// Sends `INFO`. If this node cannot serve clients, sends the reason instead and returns `None`. The client then
    /// tries the next address.
    async fn greet(
        &self,
        socket: &mut (impl AsyncWrite + Unpin),
        address: SocketAddr,
        jetstream: &JetStream,
    ) -> io::Result<Option<Greeted<'_>>> {
        let out_of_service = self.broker.replica().and_then(|replica| replica.out_of_service());
        if let Some(reason) = out_of_service.as_deref().or(jetstream.standing.refusal()) {
            socket
                .write_all(format!("-ERR '{reason}'\r\n").as_bytes())
                .await?;
            return Ok(None);
        }
        let (id, outbox) = self.hub.router.lock().add_client();
        let client = Registered { hub: &self.hub, id };
        let (mut info, demands) = (self.info.fields.clone(), self.gate.demands(address.ip()));
        info["client_id"] = json!(id);
        info["client_ip"] = json!(address.ip().to_canonical());
        info["tls_available"] = json!(demands.offers_tls);
        info["tls_required"] = json!(demands.needs_tls);
        info["auth_required"] = json!(demands.needs_login);
        socket.write_all(format!("INFO {info}\r\n").as_bytes()).await?;
        Ok(Some(Greeted { client, outbox, info }))
    }

    /// Greets a client, and serves it if the gate admits it. TLS begins after `INFO`.
    async fn serve_socket(&self, mut socket: TcpStream, jetstream: Arc<JetStream>) -> io::Result<()> {
        let address = socket.peer_addr()?;
        let Some(Greeted {
            client,
            outbox,
            mut info,
        }) = self.greet(&mut socket, address, &jetstream).await?
        else {
            return Ok(());
        };
        let serve = |stream: Stream, caller| {
            client::serve(
                stream.into_split(),
                caller,
                address,
                &client,
                &outbox,
                &self.broker,
                jetstream,
            )
        };
        let announce_stop = async {
            self.info.lame_duck.cancelled().await;
            info["ldm"] = json!(true);
            outbox.push(&format!("INFO {info}\r\n"));
            std::future::pending().await
        };
        tokio::select! {
            biased;
            _ = self.gate.admit(socket, serve) => Ok(()),
            never = announce_stop => never,
        }
    }
}
