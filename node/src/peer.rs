//! The node-to-node port: admits other nodes, and hands their connections to the broker.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use wiber_broker::{
    Broker, PeerOutcome,
    platform::transport::{Connection, connection_over_stream},
};
use wiber_net::{
    accept::{Accepted, Acceptor, RefusalAnswer},
    listening::Listener,
};
use wiber_protocol::ids::RaftId;

use crate::security::Gate;

/// Serves an extra connection that a member has opened for NATS messages, until it ends. Returns the reason for the
/// end.
pub(crate) type SideConnectionHandler =
    Arc<dyn Fn(RaftId, Connection) -> BoxFuture<'static, String> + Send + Sync>;

/// Accepts the connections that `gate` admits, until `stop` is cancelled.
pub(crate) async fn serve(
    listener: Listener,
    gate: Arc<Gate>,
    broker: Arc<Broker>,
    side: SideConnectionHandler,
    stop: CancellationToken,
) {
    let mut acceptor = Acceptor::new(listener, gate.limit(), RefusalAnswer::Close, stop.clone());
    while let Some(Accepted { stream, peer, slot }) = acceptor.next().await {
        let (gate, broker, stop) = (gate.clone(), broker.clone(), stop.clone());
        let side = side.clone();
        wiber_broker::platform::runtime::spawn(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                reason = serve_stream(stream, &gate, &broker, side) => {
                    tracing::debug!(target: "rpc", "{peer} left: {reason}");
                }
            }
            drop(slot);
        });
    }
}

async fn serve_stream(
    stream: TcpStream,
    gate: &Gate,
    broker: &Broker,
    side: SideConnectionHandler,
) -> String {
    let Some(stream) = gate.admit_node(stream).await else {
        return "not authenticated as a node".to_owned();
    };
    let (chain, connection) = (stream.certificates(), connection_over_stream(stream));
    let serve = async {
        match broker.serve_peer(connection).await {
            PeerOutcome::Ended(reason) => reason,
            PeerOutcome::Side(member, connection) => side(member, connection).await,
        }
    };
    tokio::select! {
        biased;
        () = gate.await_node_revoked(chain) => "its certificate is no longer accepted".to_owned(),
        reason = serve => reason,
    }
}
