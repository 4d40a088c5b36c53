//! Signs time probes, so that a stranger can influence neither cluster time nor failure suspicion.
//!
//! TLS does not cover UDP. Each datagram ends with a keyed BLAKE3 hash of the probe instead. A replayed answer has no
//! effect, because an answer must repeat the random nonce of an open request.

use std::{net::SocketAddr, pin::Pin, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use wiber_broker::platform::probe_socket::{ProbeSocket, ReceivedDatagram};
use wiber_net::accept::LogInterval;
use wiber_protocol::{membership::Member, probe::PROBE_BYTES};

use super::Access;

pub(crate) const SIGNATURE_BYTES: usize = blake3::OUT_LEN;

/// A socket that signs the probes that it sends, and drops those without a valid signature.
pub(crate) struct SignedProbes {
    socket: Arc<dyn ProbeSocket>,
    access: Access,
    drop_logged: Mutex<LogInterval>,
}

impl SignedProbes {
    pub(crate) fn new(socket: Arc<dyn ProbeSocket>, access: Access) -> Self {
        Self {
            socket,
            access,
            drop_logged: Mutex::default(),
        }
    }

    /// Returns the datagrams to send for a probe. While TLS is optional, returns both the signed and the unsigned form,
    /// because it is unknown which form the receiver accepts.
    fn datagrams(&self, probe: Bytes) -> impl Iterator<Item = Bytes> {
        let security = self.access.security();
        let keys = security.iter().flat_map(|security| security.time_keys());
        let signed: Vec<Bytes> = keys
            .map(|key| {
                [&probe[..], blake3::keyed_hash(&key, &probe).as_bytes()]
                    .concat()
                    .into()
            })
            .collect();
        signed.into_iter().chain(
            security
                .is_none_or(|security| security.is_optional)
                .then_some(probe),
        )
    }
}

impl ProbeSocket for SignedProbes {
    fn ask(&self, member: &Member, datagram: Bytes) {
        self.datagrams(datagram)
            .for_each(|datagram| self.socket.ask(member, datagram));
    }

    fn answer(&self, to: SocketAddr, datagram: Bytes) {
        self.datagrams(datagram)
            .for_each(|datagram| self.socket.answer(to, datagram));
    }

    fn receive(&self) -> Pin<Box<dyn Future<Output = ReceivedDatagram> + Send + '_>> {
        Box::pin(async move {
            loop {
                let mut received = self.socket.receive().await;
                let Some(security) = self.access.security() else {
                    return received;
                };
                let signature = received.bytes.split_off(PROBE_BYTES.min(received.bytes.len()));
                // This comparison leaks no timing information, because `blake3::Hash` compares in constant time.
                let is_signed = security
                    .time_keys()
                    .any(|key| blake3::keyed_hash(&key, &received.bytes) == signature[..]);
                if is_signed || (signature.is_empty() && security.is_optional) {
                    return received;
                }
                if !signature.is_empty() && self.drop_logged.lock().has_passed(Instant::now()) {
                    let from = received.from;
                    tracing::warn!(target: "clock", "ignored a time probe with a wrong signature from {from}; all nodes need the same time.key");
                }
                // Yield now and then, so that a flood of invalid datagrams cannot keep the caller's timer from firing.
                tokio::task::coop::consume_budget().await;
            }
        })
    }
}
