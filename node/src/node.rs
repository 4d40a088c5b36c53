//! A complete node: the broker, and the ports that serve it.

mod client_ports;
pub(crate) mod connection_limits;

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use wiber_broker::{
    Broker, Start,
    platform::{faults::FaultyProbes, probe_socket::ProbeSocket, runtime},
    rights::Rights,
};
use wiber_net::{listening::Listener, ports::Ports};

use crate::{
    admin,
    line::{self, Clients, LAG_RECORDS},
    nats,
    node::connection_limits::ConnectionLimits,
    peer,
    reload::{Reloader, Settings},
    security::{Access, Gate, SignedProbes},
    time::{self, UdpProbes},
};

/// The settings and resources that the ports of a node need.
pub(crate) struct PortContext {
    pub ports: Ports,
    pub settings: Settings,
    /// The host on which the NATS ports listen.
    pub nats_host: String,
    pub nats: nats::Info,
    pub known_cluster: wiber_folder::known_cluster::KnownCluster,
}

/// Runs the node on its ports until `stop` is cancelled. Returns an error if the node cannot start or cannot continue,
/// for example because it can no longer guarantee durability or correct Lamport times.
pub(crate) async fn run(
    mut start: Start,
    serving: PortContext,
    mut limits: ConnectionLimits,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let PortContext {
        ports,
        settings,
        nats_host,
        nats,
        known_cluster,
    } = serving;
    let (access, host) = (settings.access.clone(), settings.own.listen_host().to_owned());
    let mut host_names = vec![settings.own.spec().host, settings.own.host.clone()];
    host_names.extend_from_slice(&settings.file.aliases);
    start.machine.probes = Some(wrap_probe_socket(
        UdpProbes::new(ports.time, &host)?,
        &access,
        &start,
    ));
    let (clock, silence) = (start.clock.clone(), start.timings.silence);
    let broker = Arc::new(Broker::new(start));
    let ended = CancellationToken::new();
    let _ends_with_this = ended.clone().drop_guard();
    let reloader = Reloader::start(settings, broker.clone())?;
    runtime::spawn(broker.clone().watch_disk());
    runtime::spawn(broker.clone().watch_memory());
    runtime::spawn(remember_cluster(broker.clone(), known_cluster));
    crate::watching::start(&broker);
    let gate = |limit| Gate::new(access.clone(), broker.clone(), limit);
    let port = nats::Port::start(broker.nats_node(), nats, ended.clone());
    let hub = port.hub.clone();
    // Divide `limits.clients` among the client ports. Further down, `limits.admin` is likewise divided between the
    // admin port and the monitoring port.
    let listeners = [
        (ports.nats, nats::Transport::Tcp),
        (ports.nats_websocket, nats::Transport::WebSocket),
    ];
    let open = listeners.iter().filter(|(listener, _)| listener.is_some());
    let index_files = limits.divide_clients(1 + open.count());
    for (listener, transport) in listeners {
        if let Some(listener) = listener {
            let gate = Gate::for_clients(access.for_nats(), broker.clone(), limits.clients, index_files);
            let listener = Listener::from_socket(listener, &nats_host)?;
            runtime::spawn(port.clone().serve(listener, gate, transport));
        }
    }
    if let Some(listener) = ports.nats_monitor {
        let (limit, documents) = (
            limits.admin.div_ceil(4),
            nats::monitor::router(port.clone(), limits.clients),
        );
        limits.admin = (limits.admin - limit).max(1);
        runtime::spawn(admin::serve_monitoring_routes(
            Listener::from_socket(listener, &nats_host)?,
            gate(limit),
            host_names.clone(),
            documents,
            ended.clone(),
        ));
    }
    runtime::spawn(
        ended
            .clone()
            .run_until_cancelled_owned(port.clone().join_cluster()),
    );
    let side: peer::SideConnectionHandler = Arc::new(move |member, connection| {
        Box::pin(nats::mesh::accept(hub.clone(), silence, member, connection))
    });
    let listener = Listener::from_socket(ports.rpc, &host)?;
    runtime::spawn(peer::serve(
        listener,
        gate(limits.peers),
        broker.clone(),
        side,
        ended.clone(),
    ));

    let listener = Listener::from_socket(ports.client, &host)?;
    let clients = Clients::new(broker.session(Rights::none()), LAG_RECORDS);
    runtime::spawn(line::serve(
        listener,
        Gate::for_clients(access.clone(), broker.clone(), limits.clients, index_files),
        clients.clone(),
        ended.clone(),
    ));
    runtime::spawn(admin::serve(
        Listener::from_socket(ports.admin, &host)?,
        Gate::new(access.for_admin(), broker.clone(), limits.admin),
        host_names,
        broker.session(Rights::none()),
        admin::upkeep::routes(reloader).merge(client_ports::routes(clients, port)),
        ended.clone(),
    ));
    let listener = Listener::from_socket(ports.time_lines, &host)?;
    runtime::spawn(time::serve_line_form(
        listener,
        gate(limits.time),
        clock,
        ended.clone(),
    ));

    let lived = broker.live(&stop, &ended).await;
    broker.audit.end_period();
    lived
}

/// Notes the node's cluster in the data root, once the node is in one.
async fn remember_cluster(broker: Arc<Broker>, known: wiber_folder::known_cluster::KnownCluster) {
    let Some(cluster) = broker.await_cluster_id().await else {
        return;
    };
    if let Err(error) = runtime::blocking(move || known.write(cluster)).await.flatten() {
        tracing::warn!(target: "node", "{error}; set `cluster_id` in cluster.yaml, so that a missing folder founds no new cluster");
    }
}

/// Adds signatures and injected faults to the time probes.
fn wrap_probe_socket(socket: UdpProbes, access: &Access, start: &Start) -> Arc<dyn ProbeSocket> {
    let probes = Arc::new(SignedProbes::new(Arc::new(socket), access.clone()));
    match start.machine.faults.clone() {
        Some(faults) => Arc::new(FaultyProbes::new(probes, faults)),
        None => probes,
    }
}
