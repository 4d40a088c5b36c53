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
    security::{Gate, Security, SignedProbes},
    time::{self, UdpProbes},
};

/// What the ports of a node need.
pub(crate) struct Serving {
    pub ports: Ports,
    pub security: Option<Arc<Security>>,
    /// The names of this node's host. Its HTTP port refuses requests to other names.
    pub host_names: Vec<String>,
    /// `None` if this node has no NATS port.
    pub nats: Option<nats::Info>,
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
        security,
        host_names,
        nats,
    } = serving;
    let mut probes: Arc<dyn ProbeSocket> = Arc::new(UdpProbes::new(ports.time)?);
    if let Some(security) = security.clone() {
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
    let gate = |limit| Gate::new(security.clone(), limit);

    let hub = nats::Hub::new(broker.output().clone());
    if let Some((listener, info)) = ports.nats.zip(nats) {
        // The two ports for clients share the limit.
        limits.clients = limits.clients.div_ceil(2);
        let port = nats::Port {
            hub: hub.clone(),
            gate: gate(limits.clients),
            broker: broker.clone(),
            info,
        };
        runtime::spawn(nats::serve(TcpListener::from_std(listener)?, port, ended.clone()));
        let mesh = nats::mesh::connect_all(hub.clone(), broker.clone());
        runtime::spawn(ended.clone().run_until_cancelled_owned(mesh));
    }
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
