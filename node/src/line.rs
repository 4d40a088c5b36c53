//! The client port. It serves the line protocol of `docs/protocol.md`: each client has one connection and pipelines
//! its commands.

mod connection;
mod lines;
mod member;
mod memory_budget;
mod named;
mod responder;
mod subscription;
#[cfg(test)]
mod tests;

use std::sync::{Arc, atomic::AtomicUsize};

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use wiber_net::accept::{Accepted, Acceptor, AtLimit};

pub(crate) use connection::{IDLE_READ_BYTES, LARGE_INPUT_TIMEOUT, READ_BYTES, TURN_BYTES, next_read_bytes};
pub use connection::{Input, Output, run as serve_client};
pub use lines::LineCache;
pub use memory_budget::MemoryBudget;
pub use subscription::LAG_RECORDS;

use crate::{
    consumer_groups::Coordinators,
    metrics::Counters,
    output_budget::OutputBudget,
    publish::Stamper,
    replica::{Replica, ReplicaCell},
    security::Gate,
    trace::Trace,
};

const NOT_LOADED: &str = "this node has not loaded its log yet, or is not in a cluster";

/// The parts of the node that all client connections share.
pub struct Clients {
    pub replica: ReplicaCell,
    pub stamper: Arc<Stamper>,
    /// The coordinators of the consumer groups that have members on this node.
    pub coordinators: Arc<Coordinators>,
    pub trace: Trace,
    pub counters: Arc<Counters>,
    /// The number of running subscriptions of all connections.
    pub cursors: Arc<AtomicUsize>,
    pub lines: LineCache,
    /// Limits the memory of the input of all connections.
    pub memory_budget: MemoryBudget,
    /// Limits the memory of their output.
    pub output: Arc<OutputBudget>,
    /// Maximum size of a message body, in bytes.
    pub max_message_bytes: usize,
    /// The lag, in records, above which a subscriber gets a `LAG` line.
    pub lag_records: u64,
}

impl Clients {
    /// Returns the replica, or the reason why this node does not serve clients now.
    pub(crate) fn serving(&self) -> Result<Arc<Replica>, String> {
        let replica = self.replica.get().ok_or(NOT_LOADED)?;
        match replica.out_of_service() {
            Some(reason) => Err(reason),
            None => Ok(replica),
        }
    }
}

/// Accepts the clients that `gate` admits, until `stop` is cancelled.
pub async fn serve(listener: TcpListener, gate: Arc<Gate>, clients: Arc<Clients>, stop: CancellationToken) {
    let mut acceptor = Acceptor::new(listener, gate.limit(), AtLimit::Line, stop.clone());
    while let Some(Accepted { stream, slot, .. }) = acceptor.next().await {
        let (gate, clients, stop) = (gate.clone(), clients.clone(), stop.clone());
        crate::platform::runtime::spawn(async move {
            let counters = clients.counters.clone();
            crate::metrics::count(&counters.connections_total);
            crate::metrics::count(&counters.connections_open);
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = connection::over_tcp(stream, &gate, clients) => {}
            }
            crate::metrics::uncount(&counters.connections_open);
            drop(slot);
        });
    }
}
