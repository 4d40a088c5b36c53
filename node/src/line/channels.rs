//! Serves a connection that began with `CHANNELS`. Each of its channels is a client like any other, of the same user.

use std::{net::SocketAddr, sync::Arc};

use futures_util::FutureExt as _;
use tokio::io::AsyncWriteExt as _;
use wiber_broker::{Session, platform::runtime};
use wiber_net::channels::{self, Channel};
use wiber_protocol::line::Reply;

use super::{Clients, connection, refusals};
use crate::socket::{Input, Output};

/// Maximum number of channels of all connections. A further one gets `ERR unavailable` and is closed.
pub(super) const MAX_CHANNELS: usize = 16_384;

pub(super) async fn serve(
    session: Session,
    address: Option<SocketAddr>,
    (input, output): (Input, Output),
    clients: Arc<Clients>,
) {
    let accept = |mut channel: Channel| {
        let Ok(place) = clients.channels.clone().try_acquire_owned() else {
            let reason = format!("too many channels: {MAX_CHANNELS} are open");
            let refusal = refusals::line(Reply::Unavailable { reason: &reason });
            // A client whose connection is congested only sees that the channel is closed.
            drop(channel.write_all(&refusal).now_or_never());
            return;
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
