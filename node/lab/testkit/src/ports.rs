//! Reserves blocks of ports for tests.
//!
//! Each block has one UDP port that serves as its lock. A test locks the block by binding that port. Unlike a lock
//! file, this works across all users of a machine. The test also checks that no other program listens on the block's
//! ports. All ports are below 32768, because the system uses higher ports for outgoing connections.

use std::net::{TcpListener, UdpSocket};

/// The largest number of nodes in one block.
const MAX_NODES: u16 = 10;

/// The ranges of 2,000 ports that the tests use. Each has 20 blocks of ports. Blocks never overlap, even with the ports
/// that a node derives by adding 100, 200 or 1000. Ports 0 to 299 and 1000 to 1299 of each range are left for the
/// browser tests.
const RANGE_INDEXES: std::ops::Range<u16> = 5..16;
const PORTS_PER_RANGE: u16 = 2000;
const BLOCK_START_OFFSETS: [u16; 2] = [300, 600];
const BLOCKS_PER_START: u16 = 10;
/// A block of ports is reserved by binding the UDP port this far above its first port. That port must be outside every
/// block, because `wiber up` uses a block's ports for UDP too.
const LOCK_OFFSET: u16 = 1100;

/// A reserved block of ports: the client ports `first..first + MAX_NODES` and the ports derived from them. Dropping
/// this value releases the ports.
pub struct PortBlock {
    pub first: u16,
    _lock: UdpSocket,
}

impl PortBlock {
    /// Reserves any free block.
    pub fn claim() -> Self {
        // Some tests open more connections than the 256 files that macOS allows at first.
        wiber_net::open_files::raise_limit();
        let mut firsts: Vec<u16> = regular_blocks().collect();
        // Each test process starts its search at a different block, so that processes rarely try the same one.
        let start = std::process::id() as usize % firsts.len();
        firsts.rotate_left(start);
        firsts
            .into_iter()
            .find_map(Self::try_claim)
            .expect("a free block of ports")
    }

    /// Reserves the block that starts at `first`. Returns `None` if another test holds it or another program uses one of
    /// the ports.
    fn try_claim(first: u16) -> Option<Self> {
        let lock = UdpSocket::bind(("127.0.0.1", first + LOCK_OFFSET)).ok()?;
        is_free(first).then_some(Self { first, _lock: lock })
    }

    /// Returns the client ports of the block.
    pub fn ports(&self) -> std::ops::Range<u16> {
        self.first..self.first + MAX_NODES
    }
}

/// The first client ports of all blocks that [`PortBlock::claim`] chooses from.
fn regular_blocks() -> impl Iterator<Item = u16> {
    RANGE_INDEXES
        .flat_map(|range| BLOCK_START_OFFSETS.map(|start| range * PORTS_PER_RANGE + start))
        .flat_map(|start| (0..BLOCKS_PER_START).map(move |at| start + at * MAX_NODES))
}

/// All ports of the block that starts at `first`.
fn ports(first: u16) -> impl Iterator<Item = u16> {
    (first..first + MAX_NODES).flat_map(|port| [port, port + 100, port + 200, port + 1000])
}

fn is_free(first: u16) -> bool {
    ports(first).all(|port| TcpListener::bind(("0.0.0.0", port)).is_ok())
        && (first..first + MAX_NODES).all(|port| UdpSocket::bind(("0.0.0.0", port + 200)).is_ok())
}
