//! The connections of the port, for the list of clients.

use std::{cmp::Reverse, collections::BTreeMap, net::SocketAddr, sync::Arc};

use parking_lot::Mutex;
use wiber_broker::{Session, budget::output::Account};
use wiber_protocol::clients::{ConnectedClient, MAX_LISTED_CLIENTS};

use super::Clients;

#[derive(Default)]
pub(super) struct ConnectionList {
    last_id: u64,
    open: BTreeMap<u64, (Arc<Mutex<ConnectedClient>>, Arc<Account>)>,
}

/// Keeps a connection in the list of clients until this value is dropped.
pub(super) struct ListedConnection {
    clients: Arc<Clients>,
    id: u64,
    pub facts: Arc<Mutex<ConnectedClient>>,
}

impl Drop for ListedConnection {
    fn drop(&mut self) {
        self.clients.register.lock().open.remove(&self.id);
    }
}

impl Clients {
    pub(super) fn register_connection(
        self: &Arc<Self>,
        address: Option<SocketAddr>,
        session: &Session,
        account: Arc<Account>,
    ) -> ListedConnection {
        let facts = Arc::new(Mutex::new(ConnectedClient {
            port: "line".to_owned(),
            address: address.map_or_default(|address| address.to_string()),
            user: session.user().map(str::to_owned),
            since_ms: session.now_us() / 1_000,
            ..ConnectedClient::default()
        }));
        let register = &mut *self.register.lock();
        register.last_id += 1;
        register.open.insert(register.last_id, (facts.clone(), account));
        ListedConnection {
            clients: self.clone(),
            id: register.last_id,
            facts,
        }
    }

    /// Returns the number of connected clients, and the descriptions of the busiest clients.
    pub(crate) fn connected_clients(&self) -> (usize, Vec<ConnectedClient>) {
        let register = self.register.lock();
        let mut all: Vec<_> = register
            .open
            .values()
            .map(|(facts, account)| (account.bytes() as u64, facts))
            .collect();
        all.sort_by_cached_key(|(backlog_bytes, facts)| {
            let facts = facts.lock();
            Reverse((*backlog_bytes, facts.sent + facts.received))
        });
        let listed = all
            .iter()
            .take(MAX_LISTED_CLIENTS)
            .map(|&(backlog_bytes, facts)| ConnectedClient {
                backlog_bytes,
                ..facts.lock().clone()
            });
        (all.len(), listed.collect())
    }
}
