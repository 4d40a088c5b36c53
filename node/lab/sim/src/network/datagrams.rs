//! Datagrams between nodes. Each datagram has its own delay, and can be lost, repeated or reordered.

use std::{
    net::{Ipv4Addr, SocketAddr},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use tokio::sync::{Mutex, mpsc};
use wiber_broker::platform::probe_socket::{ProbeSocket, ReceivedDatagram};
use wiber_protocol::membership::Member;

use super::Network;
use crate::count::Count;

/// Maximum number of datagrams that wait for a process to read them. Further datagrams are lost.
const INBOX_CAPACITY: usize = 256;
/// The port of the first simulated host. Each host has its own port, so a datagram's source port tells which host sent
/// it.
const FIRST_PORT: u16 = 1_000;

/// The datagram socket of one process of a node.
struct Datagrams {
    network: Network,
    host: usize,
    inbox: Mutex<mpsc::Receiver<ReceivedDatagram>>,
}

impl Network {
    /// Opens a datagram socket for the node at `host`. It replaces the socket of the node's previous process.
    pub fn datagrams(&self, host: usize) -> Arc<dyn ProbeSocket> {
        let (sender, inbox) = mpsc::channel(INBOX_CAPACITY);
        self.0.state.lock().hosts[host].inbox = Some(sender);
        Arc::new(Datagrams {
            network: self.clone(),
            host,
            inbox: Mutex::new(inbox),
        })
    }

    fn send_datagram(&self, from: usize, to: usize, bytes: &Bytes) {
        let (dice, noise) = (&self.0.datagram_dice, self.0.state.lock().noise);
        if self.is_blocked(from, to) || dice.permille(noise.drop) {
            self.0.world.count(Count::DatagramLost);
            return;
        }
        let mut slowest_ms = noise.latency_ms;
        if dice.permille(noise.delay) || dice.permille(noise.reorder) {
            slowest_ms += noise.delay_ms;
        }
        let copies = 1 + usize::from(dice.permille(noise.duplicate));
        for _ in 0..copies {
            let after = Duration::from_millis(noise.distance_ms + dice.between(0, slowest_ms + 1));
            let (network, bytes) = (self.clone(), bytes.clone());
            tokio::spawn(async move {
                tokio::time::sleep(after).await;
                let inbox = network.0.state.lock().hosts[to].inbox.clone();
                if let Some(inbox) = inbox {
                    // If the receiver's inbox is full or its process has ended, the datagram is lost.
                    let _ = inbox.try_send(ReceivedDatagram {
                        bytes,
                        from: address(from),
                        age_ns: 0,
                    });
                }
            });
        }
    }
}

impl ProbeSocket for Datagrams {
    fn ask(&self, member: &Member, datagram: Bytes) {
        if let Some(to) = self.network.0.names.iter().position(|name| *name == member.name) {
            self.network.send_datagram(self.host, to, &datagram);
        }
    }

    fn answer(&self, to: SocketAddr, datagram: Bytes) {
        let host = usize::from(to.port() - FIRST_PORT);
        self.network.send_datagram(self.host, host, &datagram);
    }

    fn receive(&self) -> Pin<Box<dyn Future<Output = ReceivedDatagram> + Send + '_>> {
        Box::pin(async {
            match self.inbox.lock().await.recv().await {
                Some(received) => received,
                // The node's process is ending, so no more datagrams arrive at this socket.
                None => std::future::pending().await,
            }
        })
    }
}

fn address(host: usize) -> SocketAddr {
    let number = u16::try_from(host).unwrap_or(u16::MAX - FIRST_PORT);
    SocketAddr::from((Ipv4Addr::LOCALHOST, FIRST_PORT + number))
}
