//! Injects network faults into the probes that measure the peers' clocks. Probes are datagrams, so a lost probe is not
//! sent again.

use std::{
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use bytes::Bytes;
use tokio::{sync::Semaphore, time::Instant};
use wiber_protocol::{
    membership::Member,
    probe::{Probe, name_crc},
};

use super::{Faults, Peer};
use crate::platform::{
    probe_socket::{ProbeSocket, ReceivedDatagram},
    runtime,
};

/// Maximum number of delayed datagrams. Further ones are lost.
const MAX_DELAYED: usize = 1_024;

/// A probe socket that applies the injected network faults to the datagrams that it sends.
pub struct FaultyProbes {
    socket: Arc<dyn ProbeSocket>,
    faults: Faults,
    /// The node that sent the most recent probe. The next answer goes to this node. One value is enough, because a node
    /// answers each probe before it receives the next probe.
    asker: AtomicU32,
    delayed: Arc<Semaphore>,
}

impl FaultyProbes {
    pub fn new(socket: Arc<dyn ProbeSocket>, faults: Faults) -> Self {
        Self {
            socket,
            faults,
            asker: AtomicU32::new(0),
            delayed: Arc::new(Semaphore::new(MAX_DELAYED)),
        }
    }

    fn send_with_faults(&self, peer: Peer, send: impl FnOnce(&dyn ProbeSocket) + Send + 'static) {
        let link = self.faults.link(peer);
        if link.is_cut || link.loses_packet() {
            return;
        }
        if link.delay.is_zero() {
            send(&*self.socket);
        } else if let Ok(slot) = self.delayed.clone().try_acquire_owned() {
            let (socket, faults, since) = (self.socket.clone(), self.faults.clone(), Instant::now());
            runtime::spawn(async move {
                faults.wait(peer, |link| Some(since + link.delay)).await;
                if !faults.link(peer).is_cut {
                    send(&*socket);
                }
                drop(slot);
            });
        }
    }
}

impl ProbeSocket for FaultyProbes {
    fn ask(&self, member: &Member, datagram: Bytes) {
        let member = member.clone();
        self.send_with_faults(name_crc(&member.name), move |socket| {
            socket.ask(&member, datagram);
        });
    }

    fn answer(&self, to: SocketAddr, datagram: Bytes) {
        self.send_with_faults(self.asker.load(Ordering::Relaxed), move |socket| {
            socket.answer(to, datagram);
        });
    }

    fn receive(&self) -> Pin<Box<dyn Future<Output = ReceivedDatagram> + Send + '_>> {
        Box::pin(async move {
            let received = self.socket.receive().await;
            if let Ok(Probe::Request(head)) = Probe::decode(&received.bytes) {
                self.asker.store(head.name, Ordering::Relaxed);
            }
            received
        })
    }
}
