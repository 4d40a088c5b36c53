//! The NATS port without sockets, for the simulation. Its clients need no login.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use wiber_broker::{
    Broker,
    observe::counters::{decrement, increment},
};

use super::{Info, Port, Transport, VERSION, client, directory::Presence};
use crate::{
    security::{Caller, PortRequirements},
    socket::{Input, Output},
};

/// Serves NATS clients on any streams of bytes.
pub struct Pipes {
    port: Arc<Port>,
    broker: Arc<Broker>,
}

impl Pipes {
    /// Starts the port's tasks, which run until `stop` is cancelled. `others` are the names of the other nodes.
    pub fn start(broker: Arc<Broker>, others: Vec<String>, stop: CancellationToken) -> Arc<Self> {
        let info = Info {
            fields: json!({ "version": VERSION, "headers": true, "jetstream": true }),
            configured: others
                .into_iter()
                .map(|name| {
                    (
                        name.clone(),
                        Presence {
                            address: Some(name),
                            ..Presence::default()
                        },
                    )
                })
                .collect(),
            ..Info::default()
        };
        Arc::new(Self {
            port: Port::start(broker.nats_node(), info, stop),
            broker,
        })
    }

    /// Serves one client until its connection ends. The future is boxed for the same reason as that of
    /// [`Broker::live`].
    pub fn serve(self: Arc<Self>, input: Input, mut output: Output) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (port, address) = (&self.port, SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
            // Just return if the greeting fails: the client has left or was refused.
            let Ok(Some(greeted)) = port
                .greet(&mut output, address, &PortRequirements::default(), Transport::Tcp)
                .await
            else {
                return;
            };
            let caller = Caller::trusted(self.broker.clone(), address.ip());
            let open = &port.node.session.counters().nats_connections_open;
            increment(open);
            tokio::select! {
                biased;
                () = port.node.session.await_end_of_service() => {}
                () = client::serve((input, output), caller, &greeted) => {}
            }
            decrement(open);
        })
    }
}
