//! Connects to other nodes with mutual TLS, and reports problems with certificates.

use std::{collections::BTreeMap, io, time::Duration};

use futures_util::StreamExt as _;
use parking_lot::Mutex;
use tokio::{io::AsyncReadExt as _, time::Instant};
use wiber_broker::platform::transport::{Connecting, Transport, connection_over_stream};
use wiber_net::tls::{self, Stream};
use wiber_protocol::{config::RPC_PORT_OFFSET, membership::Member};

use super::Access;

/// The byte that a node sends after it has accepted the connecting node's certificate. The connecting node needs this
/// confirmation, because in TLS 1.3 the client's handshake completes before the server has checked the client's
/// certificate.
pub(super) const ACCEPTED: u8 = 1;
/// A certificate failure is forgotten unless it recurs within this time. So a removed node's failure is not reported
/// forever.
const FAILURE_LIFETIME: Duration = Duration::from_secs(10);

/// Frames over TLS.
pub(crate) struct TlsTransport {
    access: Access,
    /// For each other node, by name: the last certificate refusal, and when it happened.
    failures: Mutex<BTreeMap<String, (String, Instant)>>,
}

impl TlsTransport {
    pub(crate) fn new(access: Access) -> Self {
        Self {
            access,
            failures: Mutex::default(),
        }
    }

    async fn open(&self, member: &Member) -> io::Result<Stream> {
        let mut stream = wiber_net::login::connector()
            .open(&member.host, member.port + RPC_PORT_OFFSET)
            .await?;
        if stream.is_tls() {
            stream.read_u8().await.map_err(tls::explain)?;
        }
        Ok(stream)
    }

    fn note_failure(&self, name: &str, error: &io::Error) {
        let text = format!("cannot connect to {name}: {error}");
        let before = self
            .failures
            .lock()
            .insert(name.to_owned(), (text.clone(), Instant::now()));
        if before.is_none() {
            tracing::warn!(target: "rpc", "{text}");
        }
    }
}

impl Transport for TlsTransport {
    fn connect<'a>(&'a self, member: &'a Member) -> Connecting<'a> {
        Box::pin(async move {
            let stream = self.open(member).await.inspect_err(|error| {
                if tls::is_denied(error) {
                    self.note_failure(&member.name, error);
                }
            })?;
            self.failures.lock().remove(&member.name);
            let (access, chain) = (self.access.clone(), stream.certificates());
            let mut connection = connection_over_stream(stream);
            connection.frames_in = Box::pin(
                connection
                    .frames_in
                    .take_until(async move { access.await_node_revoked(chain).await }),
            );
            Ok(connection)
        })
    }

    fn warnings(&self) -> Vec<String> {
        let expiry = self.access.expiry_warnings();
        let mut failures = self.failures.lock();
        failures.retain(|_, (_, at)| at.elapsed() < FAILURE_LIFETIME);
        failures
            .values()
            .map(|(text, _)| text.clone())
            .chain(expiry)
            .collect()
    }
}
