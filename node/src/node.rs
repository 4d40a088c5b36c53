//! A complete node: the broker, and the ports that serve it.

pub(crate) mod connection_limits;

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use wiber_broker::{
    Broker, Start,
    platform::{faults::FaultyProbes, probe_socket::ProbeSocket, runtime},
};
use wiber_net::ports::Ports;

use crate::{
    admin,
    line::{self, Clients, LAG_RECORDS},
    nats,
    node::connection_limits::ConnectionLimits,
    peer,
    security::{Access, Gate, SignedProbes},
    time::{self, UdpProbes},
};

/// What the ports of a node need.
pub(crate) struct Serving {
    pub ports: Ports,
    pub access: Access,
    pub nats_access: Access,
    /// The names of this node's host. Its HTTP port refuses requests to other names.
    pub host_names: Vec<String>,
    pub nats: nats::Info,
}

/// Runs the node on its ports until `stop` is cancelled. Returns an error if the node cannot start or cannot continue,
/// for example because it can no longer guarantee durability or correct Lamport times.
pub(crate) async fn run(
    mut start: Start,
    serving: Serving,
    mut limits: ConnectionLimits,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let Serving {
        ports,
        access,
        nats_access,
        host_names,
        nats,
    } = serving;
    let mut probes: Arc<dyn ProbeSocket> = Arc::new(UdpProbes::new(ports.time)?);
    if let Some(security) = access.security.clone() {
        probes = Arc::new(SignedProbes::new(probes, security));
    }
    if let Some(faults) = start.machine.faults.clone() {
        probes = Arc::new(FaultyProbes::new(probes, faults));
    }
    start.machine.probes = Some(probes);
    let (clock, silence) = (start.clock.clone(), start.timings.silence);
    let broker = Arc::new(Broker::new(start));
    let ended = CancellationToken::new();
    let _ends_with_this = ended.clone().drop_guard();
    let gate = |limit| Gate::new(access.clone(), limit);
    let port = nats::Port::start(broker.clone(), nats, ended.clone());
    let hub = port.hub.clone();
    // The ports for clients share one limit, and so do the two HTTP ports.
    let listeners = [
        (ports.nats, nats::Transport::Tcp),
        (ports.nats_websocket, nats::Transport::WebSocket),
    ];
    limits.clients = limits.clients.div_ceil(
        1 + listeners
            .iter()
            .filter(|(listener, _)| listener.is_some())
            .count(),
    );
    for (listener, transport) in listeners {
        if let Some(listener) = listener {
            let gate = Gate::new(nats_access.clone(), limits.clients);
            runtime::spawn(
                port.clone()
                    .serve(TcpListener::from_std(listener)?, gate, transport),
            );
        }
    }
    if let Some(listener) = ports.nats_monitor {
        let (limit, documents) = (
            limits.admin.div_ceil(4),
            nats::monitor::router(port.clone(), limits.clients),
        );
        limits.admin = (limits.admin - limit).max(1);
        runtime::spawn(admin::serve_beside(
            TcpListener::from_std(listener)?,
            gate(limit),
            host_names.clone(),
            documents,
            ended.clone(),
        ));
    }
    runtime::spawn(ended.clone().run_until_cancelled_owned(port.join_cluster()));
    let side: peer::Side = Arc::new(move |member, connection| {
        Box::pin(nats::mesh::accept(hub.clone(), silence, member, connection))
    });
    let listener = TcpListener::from_std(ports.rpc)?;
    runtime::spawn(peer::serve(
        listener,
        gate(limits.peers),
        broker.clone(),
        side,
        ended.clone(),
    ));

    let (listener, clients) = (
        TcpListener::from_std(ports.client)?,
        Clients::new(broker.clone(), LAG_RECORDS),
    );
    runtime::spawn(line::serve(
        listener,
        gate(limits.clients),
        clients,
        ended.clone(),
    ));
    let (listener, status) = (TcpListener::from_std(ports.admin)?, broker.status());
    runtime::spawn(admin::serve(
        listener,
        gate(limits.admin),
        host_names,
        status,
        broker.clone(),
        ended.clone(),
    ));
    let listener = TcpListener::from_std(ports.time_lines)?;
    runtime::spawn(time::serve_line_form(
        listener,
        gate(limits.time),
        clock,
        ended.clone(),
    ));

    broker.live(&stop, &ended).await
}
