//! Serves a connection that began with `CHANNELS`. Each of its channels is a client like any other, of the same user.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use futures_util::FutureExt as _;
use tokio::io::AsyncWriteExt as _;
use wiber_broker::{Session, platform::runtime};
use wiber_net::channels::{self, Channel};
use wiber_protocol::line::Reply;

use super::{Clients, connection, refusals};
use crate::socket::{Input, Output};

/// Maximum number of channels of one user, or of one address without a login. A further one gets `ERR unavailable` and is
/// closed.
const MAX_OWN_CHANNELS: usize = 16_384;
/// Maximum number of channels of all clients together. A further one gets `ERR unavailable` and is closed.
const MAX_CHANNELS: usize = 2 * MAX_OWN_CHANNELS;

/// The open channels of all connections. Each one holds a clone of its owner's token.
#[derive(Default)]
pub(super) struct OpenChannels(BTreeMap<String, Arc<()>>);

impl OpenChannels {
    /// Returns the place for another channel of `owner`, or the reason for a refusal.
    fn take(&mut self, owner: &str) -> Result<Arc<()>, String> {
        let open = |token: &Arc<()>| Arc::strong_count(token) - 1;
        self.0.retain(|_, token| open(token) > 0);
        if self.0.values().map(open).sum::<usize>() >= MAX_CHANNELS {
            return Err(format!("too many channels: {MAX_CHANNELS} are open"));
        }
        let token = self.0.entry(owner.to_owned()).or_default();
        if open(token) >= MAX_OWN_CHANNELS {
            return Err(format!(
                "too many channels: {MAX_OWN_CHANNELS} are open for {owner}"
            ));
        }
        Ok(token.clone())
    }
}

pub(super) async fn serve(
    session: Session,
    address: Option<SocketAddr>,
    (input, output): (Input, Output),
    clients: Arc<Clients>,
) {
    if let Some(address) = address {
        clients.machines.note_shared(address);
    }
    let owner = match (session.user(), address) {
        (None, Some(address)) => format!("the address {}", address.ip().to_canonical()),
        (user, _) => format!("the user {}", user.unwrap_or_default()),
    };
    let accept = |mut channel: Channel| {
        let place = match clients.channels.lock().take(&owner) {
            Ok(place) => place,
            Err(reason) => {
                let refusal = refusals::line(Reply::Unavailable { reason: &reason });
                // A client whose connection is congested only sees that the channel is closed.
                drop(channel.write_all(&refusal).now_or_never());
                return;
            }
        };
        let (session, clients) = (session.fork(), clients.clone());
        runtime::spawn(async move {
            let (input, output) = (Box::new(channel.clone()), Box::new(channel.clone()));
            tokio::select! {
                biased;
                // A pull that is dropped gives its records back, and they lose no attempt.
                () = channel.closed() => {}
                _ = connection::serve(session, address, input, output, clients) => {}
            }
            drop(place);
        });
    };
    channels::serve(input, output, accept).await;
}
