//! Serves a connection that began with `CHANNELS`, which multiplexes many line connections (*channels*). Each channel
//! is served like a separate client of the same user.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use futures_util::FutureExt as _;
use tokio::io::AsyncWriteExt as _;
use wiber_broker::{Session, platform::runtime};
use wiber_net::channels::{self, Channel};
use wiber_protocol::line::Reply;

use super::{Clients, connection, refusals};
use crate::socket::{Input, Output};

/// Maximum number of channels of one user, or of one address without a login. A further channel gets `ERR unavailable`
/// and is closed.
const MAX_CHANNELS_PER_USER: usize = 16_384;
/// Maximum number of channels of all clients together. A further channel gets `ERR unavailable` and is closed.
const MAX_CHANNELS: usize = 2 * MAX_CHANNELS_PER_USER;

/// Counts the open channels of each owner (a user or an address). Each channel holds a clone of its owner's `Arc`, so
/// the reference count gives their number.
#[derive(Default)]
pub(super) struct OpenChannels(BTreeMap<String, Arc<()>>);

impl OpenChannels {
    /// Reserves another channel for `owner`, and returns the token that the channel must hold while it is open. If a
    /// limit is reached, returns the reason for the refusal.
    fn reserve_channel(&mut self, owner: &str) -> Result<Arc<()>, String> {
        let open = |token: &Arc<()>| Arc::strong_count(token) - 1;
        self.0.retain(|_, token| open(token) > 0);
        if self.0.values().map(open).sum::<usize>() >= MAX_CHANNELS {
            return Err(format!("too many channels: {MAX_CHANNELS} are open"));
        }
        let token = self.0.entry(owner.to_owned()).or_default();
        if open(token) >= MAX_CHANNELS_PER_USER {
            return Err(format!(
                "too many channels: {MAX_CHANNELS_PER_USER} are open for {owner}"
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
        clients.machines.mark_shared(address);
    }
    let owner = match (session.user(), address) {
        (None, Some(address)) => format!("the address {}", address.ip().to_canonical()),
        (user, _) => format!("the user {}", user.unwrap_or_default()),
    };
    let accept = |mut channel: Channel| {
        let place = match clients.channels.lock().reserve_channel(&owner) {
            Ok(place) => place,
            Err(reason) => {
                let refusal = refusals::line(Reply::Unavailable { reason: &reason });
                // Try to write the refusal without waiting. If the connection is congested, the client only sees that
                // the channel is closed.
                drop(channel.write_all(&refusal).now_or_never());
                return;
            }
        };
        let (session, clients) = (session.fork(), clients.clone());
        runtime::spawn(async move {
            let (input, output) = (Box::new(channel.clone()), Box::new(channel.clone()));
            tokio::select! {
                biased;
                // Stop serving as soon as the channel closes. Dropping a running pull is safe: its records return to
                // the group without using up a delivery attempt.
                () = channel.closed() => {}
                _ = connection::serve(session, address, input, output, clients) => {}
            }
            drop(place);
        });
    };
    channels::serve(input, output, accept).await;
}
