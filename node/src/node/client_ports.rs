//! Gives the admin port access to the state of the client ports.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use wiber_broker::{Report, Session};
use wiber_protocol::clients::{NatsMessage, NatsMessages, NatsRequest, NatsTail, NodeClients};

use crate::{
    admin::{
        Refusal,
        clients::{self, Ports},
    },
    line::Clients,
    nats,
};

struct ClientPorts {
    line: Arc<Clients>,
    nats: Arc<nats::Port>,
}

pub(super) fn routes(line: Arc<Clients>, nats: Arc<nats::Port>) -> axum::Router {
    clients::routes(Arc::new(ClientPorts { line, nats }))
}

impl Ports for ClientPorts {
    fn clients(&self, report: &Report) -> NodeClients {
        let (line, nats) = (self.line.connected_clients(), self.nats.connected_clients(report));
        NodeClients {
            node: report.node().to_owned(),
            at_ms: report.session().now_us() / 1_000,
            count: (line.0 + nats.0) as u64,
            clients: [line.1, nats.1].concat(),
        }
    }

    fn tail(&self, tail: NatsTail, session: &Session) -> Result<NatsMessages, Refusal> {
        self.nats.tail(tail, session)
    }

    fn request(&self, request: NatsRequest, session: Session) -> BoxFuture<'_, Result<NatsMessage, Refusal>> {
        Box::pin(self.nats.request(request, session))
    }
}
