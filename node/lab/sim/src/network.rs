//! The simulated network between nodes. It delays frames, and tests can partition it or break its connections.
//!
//! Single frames can also be lost, repeated or reordered ([`Noise`]), but only where the protocol must tolerate that.

mod datagrams;
mod noise;
mod pipe;
mod tap;

use std::{io, sync::Arc, time::Duration};

use futures_util::{sink, stream};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;
use wiber_broker::{
    Broker, Session,
    platform::{
        probe_socket::ReceivedDatagram,
        runtime::{self, Process},
        transport::{Connecting, Connection, Transport},
    },
    rights::Rights,
};
use wiber_node::{
    line::{self, Clients},
    nats::Pipes,
};
use wiber_protocol::{config::ClusterConfig, membership::Member};

use self::pipe::{Pipe, ReaderEnd, WriterEnd};
use crate::{count::Count, dice::Dice, say, world::World};

pub use self::noise::Noise;

/// The buffer size of a connection between a client and a node.
const CLIENT_BUFFER_BYTES: usize = 64 << 10;

/// The client port of the first host. Each further host has the next port.
pub const FIRST_PORT: u16 = 9_101;
/// The difference between the old and the new port of a host that was moved.
const MOVED_PORT_OFFSET: u16 = 100;

/// The simulated network of one cluster. All clones refer to the same network.
#[derive(Clone)]
pub struct Network(Arc<Inner>);

struct Inner {
    world: World,
    dice: Dice,
    datagram_dice: Dice,
    names: Vec<String>,
    state: Mutex<State>,
    /// Signals that all partitions have ended.
    changed: Notify,
}

struct State {
    /// `blocked[from][to]` is true if frames from the host `from` to the host `to` are held back.
    blocked: Vec<Vec<bool>>,
    healings: u64,
    noise: Noise,
    hosts: Vec<HostState>,
    pipes: Vec<Arc<Pipe>>,
    connections: u64,
}

#[derive(Default)]
struct HostState {
    listening: Option<NodeServices>,
    /// Delivers datagrams to the host's current process.
    inbox: Option<mpsc::Sender<ReceivedDatagram>>,
    /// True from a power failure until the machine restarts. Meanwhile, peers do not notice that their connections to
    /// it are broken.
    silent: bool,
    /// Whether a firewall refuses new connections to the host.
    rejects: bool,
    /// How many times the node has moved to a new port.
    moves: u16,
    /// The speed of each connection towards the host. `None` if it has no limit.
    bytes_per_s: Option<u64>,
    /// The size of all frames that were sent to the host.
    sent_bytes: u64,
}

/// The services that a running node offers on the network, for other nodes and for clients.
#[derive(Clone)]
pub struct NodeServices {
    pub process: Arc<dyn Process>,
    pub broker: Arc<Broker>,
    pub clients: Arc<Clients>,
    pub nats: Option<Arc<Pipes>>,
    pub ended: CancellationToken,
}

/// The client's side of a connection to a node.
pub type ClientStream = tokio::io::DuplexStream;

impl Network {
    pub fn new(world: World, names: Vec<String>) -> Self {
        let count = names.len();
        let state = State {
            blocked: vec![vec![false; count]; count],
            healings: 0,
            noise: Noise::default(),
            hosts: (0..count).map(|_| HostState::default()).collect(),
            pipes: Vec::new(),
            connections: 0,
        };
        Self(Arc::new(Inner {
            dice: Dice::new(world.seed(), "network", 0),
            datagram_dice: Dice::new(world.seed(), "datagrams", 0),
            world,
            names,
            state: Mutex::new(state),
            changed: Notify::new(),
        }))
    }

    /// Returns the transport that the node `from` uses to connect to other nodes.
    pub fn endpoint(&self, from: usize) -> Arc<dyn Transport> {
        Arc::new(Endpoint {
            network: self.clone(),
            from,
        })
    }

    /// Moves the host to a new port. Nodes that are already running still have the old port in their configuration.
    pub fn move_host(&self, host: usize) {
        self.0.state.lock().hosts[host].moves += 1;
    }

    /// Writes the current ports of all hosts to `config`.
    pub fn update_ports(&self, config: &mut ClusterConfig) {
        for (node, host) in config.nodes.iter_mut().zip(&self.0.state.lock().hosts) {
            node.port += host.moves * MOVED_PORT_OFFSET;
        }
    }

    pub fn listen(&self, host: usize, listening: NodeServices) {
        let mut state = self.0.state.lock();
        state.hosts[host].listening = Some(listening);
        if std::mem::take(&mut state.hosts[host].silent) {
            // The host is running again, so reset the connections that its power failure broke. Only now do the peers
            // notice that those connections are dead.
            let pipes = state.pipes.clone();
            drop(state);
            for pipe in pipes
                .iter()
                .filter(|pipe| pipe.connects_host(host) && pipe.is_lost())
            {
                pipe.reset();
            }
        }
    }

    /// Makes a host unreachable before its process ends. If `silent` is true, the peers are not notified, which
    /// simulates a power failure.
    pub fn unlisten(&self, host: usize, silent: bool) {
        let mut state = self.0.state.lock();
        state.hosts[host].listening = None;
        state.hosts[host].inbox = None;
        state.hosts[host].silent |= silent;
    }

    /// Connects a client to the node at `host`. Returns `None` if that node is not running.
    pub fn connect_client(&self, host: usize) -> Option<ClientStream> {
        let listening = self.0.state.lock().hosts[host].listening.clone()?;
        let (near, far) = tokio::io::duplex(CLIENT_BUFFER_BYTES);
        let (read, write) = tokio::io::split(far);
        let ended = listening.ended.clone();
        runtime::spawn_in(&listening.process, async move {
            tokio::select! {
                biased;
                () = ended.cancelled() => {}
                () = line::serve_client(listening.broker.session(Rights::All), Box::new(read), Box::new(write), listening.clients) => {}
            }
        });
        Some(near)
    }

    /// Opens a broker session with `rights` at the node `host`, like the session that a port opens for a client.
    /// Returns `None` if that node is not running.
    pub fn session(&self, host: usize, rights: Rights) -> Option<Session> {
        let listening = self.0.state.lock().hosts[host].listening.clone()?;
        Some(listening.broker.session(rights))
    }

    /// Connects a client to the NATS port of the node at `host`. Returns `None` if that node is not running.
    pub fn connect_nats(&self, host: usize) -> Option<ClientStream> {
        let listening = self.0.state.lock().hosts[host].listening.clone()?;
        let (near, far) = tokio::io::duplex(CLIENT_BUFFER_BYTES);
        let (read, write) = tokio::io::split(far);
        let serving = listening.nats?.serve(Box::new(read), Box::new(write));
        runtime::spawn_in(
            &listening.process,
            listening.ended.run_until_cancelled_owned(serving),
        );
        Some(near)
    }

    /// Holds back all frames from the host `from` to the host `to`.
    pub fn block(&self, from: usize, to: usize) {
        self.0.state.lock().blocked[from][to] = true;
    }

    /// Delivers the oldest held-back answer from the host `from` to the host `to`.
    pub fn release_answer(&self, from: usize, to: usize) {
        let pipes = self.0.state.lock().pipes.clone();
        let is_answers = |pipe: &&Arc<Pipe>| (pipe.from, pipe.to, pipe.dialled) == (from, to, from);
        if let Some(pipe) = pipes.iter().filter(is_answers).find(|pipe| pipe.has_waiting()) {
            pipe.release_one();
        }
    }

    /// Returns how many times `unblock_all` has been called.
    pub fn heal_count(&self) -> u64 {
        self.0.state.lock().healings
    }

    /// Ends all partitions. Each connection with held-back frames then either delivers them or is reset, chosen at
    /// random. The reset simulates a timeout.
    pub fn unblock_all(&self) {
        let pipes = {
            let mut state = self.0.state.lock();
            state.healings += 1;
            let blocked = state.blocked.clone();
            for row in &mut state.blocked {
                row.fill(false);
            }
            let cut = |pipe: &&Arc<Pipe>| blocked[pipe.from][pipe.to];
            state.pipes.iter().filter(cut).cloned().collect::<Vec<_>>()
        };
        for pipe in pipes {
            if pipe.has_waiting() && self.0.dice.permille(500) {
                self.reset(pipe.connection);
            }
            pipe.wake();
        }
        self.0.changed.notify_waiters();
    }

    /// Refuses new connections to a host, like a firewall, or allows them again. Refusing also breaks the existing
    /// connections to the host.
    pub fn set_firewall(&self, host: usize, rejects: bool) {
        let pipes = {
            let mut state = self.0.state.lock();
            state.hosts[host].rejects = rejects;
            state.pipes.clone()
        };
        for pipe in pipes.iter().filter(|pipe| rejects && pipe.dialled == host) {
            pipe.reset();
        }
    }

    /// Limits the speed at which each connection carries frames to the host.
    pub fn slow_down(&self, host: usize, bytes_per_s: u64) {
        self.0.state.lock().hosts[host].bytes_per_s = Some(bytes_per_s);
    }

    pub fn bytes_sent_to(&self, host: usize) -> u64 {
        self.0.state.lock().hosts[host].sent_bytes
    }

    /// Adds `bytes` to the total sent to the host `to`. Returns the frame's transmission time, or `None` if the host
    /// has no speed limit.
    fn transmit(&self, to: usize, bytes: u64) -> Option<Duration> {
        let host = &mut self.0.state.lock().hosts[to];
        host.sent_bytes += bytes;
        Some(Duration::from_micros(bytes * 1_000_000 / host.bytes_per_s?))
    }

    fn is_slow(&self, host: usize) -> bool {
        self.0.state.lock().hosts[host].bytes_per_s.is_some()
    }

    pub fn set_noise(&self, noise: Noise) {
        self.0.state.lock().noise = noise;
    }

    /// Breaks a random connection between two nodes.
    pub fn reset_random_connection(&self) {
        let connection = {
            let mut state = self.0.state.lock();
            state.pipes.retain(|pipe| !pipe.is_over());
            let at = self.0.dice.index(state.pipes.len());
            state.pipes.get(at).map(|pipe| pipe.connection)
        };
        if let Some(connection) = connection {
            self.0.world.count(Count::ConnectionReset);
            self.reset(connection);
        }
    }

    fn reset(&self, connection: u64) {
        let pipes = self.0.state.lock().pipes.clone();
        for pipe in pipes.iter().filter(|pipe| pipe.connection == connection) {
            pipe.reset();
        }
    }

    fn is_blocked(&self, from: usize, to: usize) -> bool {
        self.0.state.lock().blocked[from][to]
    }

    /// Returns whether the host has lost power. Connecting to it then hangs.
    pub fn is_silent(&self, host: usize) -> bool {
        self.0.state.lock().hosts[host].silent
    }

    fn latency(&self) -> Duration {
        let noise = self.0.state.lock().noise;
        Duration::from_millis(noise.distance_ms + self.0.dice.between(0, noise.latency_ms + 1))
    }

    async fn connect(&self, from: usize, member: &Member) -> io::Result<Connection> {
        let Some(to) = self.0.names.iter().position(|name| *name == member.name) else {
            return Err(io::ErrorKind::NotFound.into());
        };
        tokio::time::sleep(self.latency() + self.latency()).await;
        while self.is_blocked(from, to) || self.is_blocked(to, from) || self.is_silent(to) {
            self.0.changed.notified().await;
        }
        let (listening, connection) = {
            let mut state = self.0.state.lock();
            state.connections += 1;
            (state.hosts[to].listening.clone(), state.connections)
        };
        let moves = self.0.state.lock().hosts[to].moves;
        let port = FIRST_PORT + u16::try_from(to).unwrap_or(u16::MAX) + moves * MOVED_PORT_OFFSET;
        if member.port != port || self.0.state.lock().hosts[to].rejects {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let listening = listening.ok_or(io::ErrorKind::ConnectionRefused)?;
        let there = Pipe::new(connection, from, to, to);
        let back = Pipe::new(connection, to, from, to);
        {
            let mut state = self.0.state.lock();
            state.pipes.retain(|pipe| !pipe.is_over());
            state.pipes.extend([there.clone(), back.clone()]);
        }
        let names = &self.0.names;
        say!(
            self.0.world,
            names[from],
            "connects to {} (connection {connection})",
            names[to]
        );
        let far = self.connection_over_pipes(&there, &back);
        let ended = listening.ended.clone();
        runtime::spawn_in(&listening.process, async move {
            tokio::select! {
                biased;
                () = ended.cancelled() => {}
                _ = listening.broker.serve_peer(far) => {}
            }
        });
        Ok(self.connection_over_pipes(&back, &there))
    }

    /// Returns one side of a connection, which reads from `incoming` and writes to `outgoing`.
    fn connection_over_pipes(&self, incoming: &Arc<Pipe>, outgoing: &Arc<Pipe>) -> Connection {
        let reader = ReaderEnd::new(self.clone(), incoming.clone());
        let writer = WriterEnd::new(self.clone(), outgoing.clone());
        Connection {
            arriving: reader.parts.clone(),
            frames_in: Box::pin(stream::unfold(reader, |reader| async move {
                let frame = reader.next().await?;
                Some((frame, reader))
            })),
            frames_out: Box::pin(sink::unfold(writer, |writer, frame| async move {
                writer.send(frame).await?;
                Ok(writer)
            })),
        }
    }
}

struct Endpoint {
    network: Network,
    from: usize,
}

impl Transport for Endpoint {
    fn connect<'a>(&'a self, member: &'a Member) -> Connecting<'a> {
        Box::pin(self.network.connect(self.from, member))
    }
}
