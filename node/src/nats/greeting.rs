//! Builds the `INFO` lines for a client: the greeting, and later updates about changes of the cluster.

use std::{io, net::SocketAddr, sync::Arc};

use serde_json::{Value, json};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt as _},
    sync::Notify,
};
use tokio_util::sync::CancellationToken;
use wiber_broker::{Unavailable, jetstream::API_LEVEL};
use wiber_net::ports::Ports;
use wiber_protocol::{
    config::{ConfigFile, NodeEntry},
    ids::RaftId,
};

use super::{
    Port, RegisteredConnection, Transport, VERSION,
    directory::{Directory, Presence},
    outbox::Outbox,
    router::Profile,
};
use crate::security::PortRequirements;

/// The settings of a node's NATS side.
#[derive(Clone, Default)]
pub(crate) struct Info {
    /// The fields of `INFO` that are the same for all clients.
    pub(super) fields: Value,
    pub(super) own: Presence,
    /// The other nodes according to `cluster.yaml`.
    pub(super) configured: Directory,
    /// The origins of the web pages that are allowed to open a WebSocket.
    pub(super) origins: Vec<String>,
    /// The names of this node in `cluster.yaml`.
    pub(super) host_names: Vec<String>,
    /// Whether `cluster.yaml` gives this node a port for NATS clients.
    pub is_configured: bool,
    /// Cancelled when the node is about to stop. The port then accepts no more clients, and tells the connected ones.
    pub lame_duck: CancellationToken,
    /// Cancelled just before the node stops, later than `lame_duck`.
    pub last_call: CancellationToken,
}

impl Info {
    pub(crate) fn from_config(file: &ConfigFile, node: &NodeEntry, ports: &Ports, id: RaftId) -> Self {
        let mut own = Presence::from_node_entry(node);
        let is_configured = own != Presence::default();
        own.address.take_if(|_| ports.nats.is_none());
        own.websocket.take_if(|_| ports.nats_websocket.is_none());
        let others = file.nodes.iter().filter(|other| other.id != node.id);
        let mut fields = json!({
            "server_id": id.to_string(),
            "server_name": node.id,
            "version": VERSION,
            "api_lvl": API_LEVEL,
            // The Go version field of `nats-server`. Some clients require it.
            "go": "rust",
            "proto": 1,
            "host": node.spec().host,
            "port": node.nats.or(node.nats_websocket).unwrap_or(0),
            "headers": true,
            "jetstream": true,
            "cluster": "wiber",
        });
        if let Some(domain) = &file.nats.domain {
            fields["domain"] = json!(domain);
        }
        Self {
            fields,
            own,
            configured: others
                .map(|other| (other.id.clone(), Presence::from_node_entry(other)))
                .collect(),
            origins: file.nats.origins.clone(),
            host_names: [&[node.spec().host, node.host.clone()], &file.aliases[..]].concat(),
            is_configured,
            ..Self::default()
        }
    }
}

/// A client that has received its first `INFO`.
pub(super) struct GreetedClient<'a> {
    pub port: &'a Port,
    pub client: RegisteredConnection<'a>,
    pub address: SocketAddr,
    pub outbox: Arc<Outbox>,
    /// Notified when the client sends `PING`, but only if the client accepts `INFO` updates about the cluster (as
    /// declared in its `CONNECT`).
    pub listens: Notify,
    transport: Transport,
    info: Value,
}

impl Port {
    /// Returns the current fields of `INFO` that are the same for all clients.
    pub(super) fn info_fields(&self) -> Value {
        let mut fields = self.info.fields.clone();
        fields["max_payload"] = json!(self.node.session.max_message_bytes());
        fields
    }

    /// Returns the addresses of the other nodes.
    pub(super) fn connect_urls(&self, transport: Transport) -> Value {
        let of = |other: &Presence| match transport {
            Transport::Tcp => other.address.clone(),
            Transport::WebSocket => other.websocket.clone(),
        };
        self.hub.directory.borrow().values().filter_map(of).collect()
    }

    /// Sends `INFO`. If this node cannot serve clients, sends the reason instead and returns `None`. The client then
    /// tries the next address.
    pub(super) async fn greet(
        &self,
        socket: &mut (impl AsyncWrite + Unpin),
        address: SocketAddr,
        requirements: &PortRequirements,
        transport: Transport,
    ) -> io::Result<Option<GreetedClient<'_>>> {
        let out_of_service = match self.node.session.check_serving() {
            Err(Unavailable::OutOfService(reason)) => Some(reason),
            _ => None,
        };
        if let Some(reason) = out_of_service.as_deref().or(self.node.standing.refusal()) {
            socket
                .write_all(format!("-ERR '{reason}'\r\n").as_bytes())
                .await?;
            return Ok(None);
        }
        let (id, outbox) = self.hub.router.lock().add_client();
        let client = RegisteredConnection { hub: &self.hub, id };
        let (is_websocket, start_us) = (transport == Transport::WebSocket, self.node.session.now_us());
        if let Some(profile) = self.hub.router.lock().profile(id) {
            *profile = Some(Box::new(Profile {
                address,
                is_websocket,
                start_us,
                labels: Vec::new(),
            }));
        }
        let mut info = self.info_fields();
        info["connect_urls"] = self.connect_urls(transport);
        info["client_id"] = json!(id);
        info["client_ip"] = json!(address.ip().to_canonical());
        // Offer no TLS upgrade to a WebSocket client, because a WebSocket sets up TLS before `INFO`.
        info["tls_available"] = json!(requirements.offers_tls && !is_websocket);
        info["tls_required"] = json!(requirements.needs_tls && !is_websocket);
        info["auth_required"] = json!(requirements.needs_login);
        socket.write_all(format!("INFO {info}\r\n").as_bytes()).await?;
        Ok(Some(GreetedClient {
            port: self,
            client,
            address,
            outbox,
            listens: Notify::new(),
            transport,
            info,
        }))
    }
}

impl GreetedClient<'_> {
    /// Sends the client a new `INFO` when the other nodes' addresses change, and when this node is about to stop (lame
    /// duck mode). Never returns.
    pub(super) async fn send_info_updates<T>(&self) -> T {
        let port = self.port;
        let tell = |is_leaving: bool| {
            let mut info = self.info.clone();
            (info["connect_urls"], info["ldm"]) = (port.connect_urls(self.transport), json!(is_leaving));
            self.outbox.push(&format!("INFO {info}\r\n"));
        };
        let follow = async {
            self.listens.notified().await;
            let (mut directory, mut told) =
                (port.hub.directory.subscribe(), self.info["connect_urls"].clone());
            directory.mark_changed();
            while directory.changed().await.is_ok() {
                if std::mem::replace(&mut told, port.connect_urls(self.transport)) != told {
                    tell(false);
                }
            }
        };
        port.info.lame_duck.run_until_cancelled(follow).await;
        tell(true);
        std::future::pending().await
    }
}
