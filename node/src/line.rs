//! The client port. It serves the line protocol of `docs/reference/protocol.md`: each client has one connection and
//! pipelines its commands.

mod channels;
mod connection;
mod order;
mod pages;
mod refusals;
mod register;
mod responder;
mod strangers;
mod subscription;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use wiber_broker::{Session, read::render::Renderer};
use wiber_net::{
    accept::{Accepted, Acceptor, RefusalAnswer},
    listening::Listener,
    vanished::ConnectionWatch,
};

use crate::{rare::poll_only_when_woken, security::Gate};

pub use self::{connection::run as serve_client, subscription::LAG_RECORDS};

/// The state that all connections of the client port share.
pub struct Clients {
    /// A session that belongs to no client and has no rights. Used only to reach the node's counters and trace.
    node: Session,
    pace: Mutex<subscription::pace::Pace>,
    turns: tokio::sync::Semaphore,
    /// Formats and caches the record lines for `SUB`. The next field, `records`, does the same for `SUBSCRIBE`.
    messages: Renderer,
    records: Renderer,
    lag_records: u64,
    register: Mutex<register::ConnectionList>,
    machines: Arc<ConnectionWatch>,
    channels: Mutex<channels::OpenChannels>,
}

impl Clients {
    /// Creates the shared state. A subscriber gets a `LAG` line when more than `lag_records` records are waiting for
    /// it. The usual value is [`LAG_RECORDS`].
    pub fn new(node: Session, lag_records: u64) -> Arc<Self> {
        let [messages, records] = Renderer::with_shared_cache([
            |committed, out| committed.view().write_msg(out),
            |committed, out| committed.view().write_record(out),
        ]);
        Arc::new(Self {
            node,
            pace: Mutex::default(),
            register: Mutex::default(),
            channels: Mutex::default(),
            turns: tokio::sync::Semaphore::new(subscription::pace::MAX_CONCURRENT_SUBSCRIPTIONS),
            messages,
            records,
            lag_records,
            machines: Arc::default(),
        })
    }
}

/// Accepts the clients that `gate` admits, until `stop` is cancelled.
pub async fn serve(listener: Listener, gate: Arc<Gate>, clients: Arc<Clients>, stop: CancellationToken) {
    let mut acceptor = Acceptor::new(listener, gate.limit(), RefusalAnswer::Line, stop.clone())
        .allowing_pauses(clients.machines.clone())
        .reserving(gate.descriptors_of_index());
    while let Some(Accepted { stream, slot, .. }) = acceptor.next().await {
        let (gate, clients, stop) = (gate.clone(), clients.clone(), stop.clone());
        wiber_broker::platform::runtime::spawn(async move {
            let counters = clients.node.counters().clone();
            wiber_broker::observe::counters::increment(&counters.connections_total);
            wiber_broker::observe::counters::increment(&counters.connections_open);
            tokio::select! {
                biased;
                () = poll_only_when_woken(stop.cancelled()) => {}
                () = poll_only_when_woken(slot.vanished()) => {}
                () = serve_tcp_client(stream, &gate, clients) => {}
            }
            wiber_broker::observe::counters::decrement(&counters.connections_open);
            drop(slot);
        });
    }
}

async fn serve_tcp_client(stream: TcpStream, gate: &Arc<Gate>, clients: Arc<Clients>) {
    let address = stream.peer_addr().ok();
    if gate.is_open() {
        strangers::await_first_byte(&stream, &clients.node).await;
    }
    let serve = async move |read, write, session: Session| {
        Box::pin(session.await_first_switch()).await;
        if let Some(halves) = Box::pin(connection::serve(
            session.clone(),
            address,
            read,
            write,
            clients.clone(),
        ))
        .await
        {
            Box::pin(channels::serve(session, address, halves, clients)).await;
        }
    };
    Box::pin(gate.admit_lines(stream, Duration::MAX, serve)).await;
}
