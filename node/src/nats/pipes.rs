//! The NATS port without sockets, for the simulation. Its clients need no login.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use wiber_broker::Broker;

use super::{Hub, Info, Port, VERSION, client, jetstream::JetStream};
use crate::{
    security::Gate,
    socket::{Input, Output},
};

/// Serves NATS clients on any streams of bytes.
pub struct Pipes {
    port: Port,
    jetstream: Arc<JetStream>,
}

impl Pipes {
    /// Starts the port's tasks, which run until `stop` is cancelled. `others` are the names of the other nodes.
    pub fn start(broker: Arc<Broker>, others: Vec<String>, stop: CancellationToken) -> Arc<Self> {
        let info = Info {
            fields: json!({ "version": VERSION, "headers": true, "jetstream": true }),
            others,
            lame_duck: CancellationToken::new(),
        };
        let gate = Gate::new(None, usize::MAX);
        let port = Port {
            hub: Hub::new(broker.output().clone()),
            gate,
            broker,
            info,
        };
        let jetstream = port.start_jetstream(stop);
        Arc::new(Self { port, jetstream })
    }

    /// Serves one client until its connection ends. The future is boxed for the same reason as that of
    /// [`Broker::live`].
    pub fn serve(self: Arc<Self>, input: Input, mut output: Output) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (port, address) = (&self.port, SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
            // A client that has left before the greeting needs nothing more.
            let Ok(Some(greeted)) = port.greet(&mut output, address, &self.jetstream).await else {
                return;
            };
            let (caller, jetstream) = (port.gate.trusted(address.ip()), self.jetstream.clone());
            let (client, outbox) = (&greeted.client, &greeted.outbox);
            tokio::select! {
                biased;
                () = port.broker.await_end_of_service() => {}
                () = client::serve((input, output), caller, address, client, outbox, &port.broker, jetstream) => {}
            }
        })
    }
}
