//! Tests connections that begin with `CHANNELS`, with frames written by hand.

use std::{
    io::{Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
};

use socket2::{Domain, Socket, Type};

use super::start_single_node;
use crate::support::{TIMEOUT, cluster::Cluster};

const OPEN_FRAME: u8 = 1;
const GRANT_FRAME: u8 = 2;
const DATA_FRAME: u8 = 3;

struct ChannelConnection(TcpStream);

impl ChannelConnection {
    /// Connects from the address `127.0.0.{host}`.
    fn connect(cluster: &Cluster, host: u8) -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        let from = SocketAddr::from((Ipv4Addr::new(127, 0, 0, host), 0));
        socket.bind(&from.into()).expect("an address");
        socket.connect(&cluster.address(0).into()).expect("a node");
        socket.set_read_timeout(Some(TIMEOUT)).expect("an option");
        let mut shared = Self(socket.into());
        shared.0.write_all(b"CHANNELS\n").expect("a connection");
        assert_eq!(shared.read(12), b"OK channels\n");
        shared
    }

    fn read(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.0.read_exact(&mut bytes).expect("a connection");
        bytes
    }

    fn send(&mut self, kind: u8, channel: u64, number: usize, data: &str) {
        let number = u32::try_from(number).expect("a small number").to_be_bytes();
        let frame = [&[kind][..], &channel.to_be_bytes(), &number, data.as_bytes()].concat();
        self.0.write_all(&frame).expect("a connection");
    }

    /// Returns the next data frame of `channel`, and grants the node credit to send more on that channel.
    fn receive(&mut self, channel: u64) -> String {
        loop {
            let head = self.read(13);
            if head[0] == DATA_FRAME {
                let data = self.read(u16::from_be_bytes([head[11], head[12]]).into());
                if head[1..9] == channel.to_be_bytes() {
                    self.send(GRANT_FRAME, channel, 4_096, "");
                    return String::from_utf8(data).expect("text");
                }
            }
        }
    }

    /// Opens a channel, and returns the answer to its first command.
    fn open_and_ask(&mut self, channel: u64, command: &str) -> String {
        self.send(OPEN_FRAME, channel, 0, "");
        self.send(DATA_FRAME, channel, command.len(), command);
        self.receive(channel)
    }
}

#[test]
fn a_client_at_its_limit_of_channels_keeps_out_no_other_client() {
    const MAX_CHANNELS: u64 = 16_384;
    let cluster = start_single_node();
    let mut greedy = ChannelConnection::connect(&cluster, 2);
    (1..MAX_CHANNELS).for_each(|channel| greedy.send(OPEN_FRAME, channel, 0, ""));
    assert_eq!(greedy.open_and_ask(MAX_CHANNELS, "PING\n"), "PONG\n");
    let refusal = ChannelConnection::connect(&cluster, 2).open_and_ask(1, "PING\n");
    assert!(
        refusal.starts_with("ERR unavailable too many channels"),
        "{refusal}"
    );
    assert_eq!(
        ChannelConnection::connect(&cluster, 3).open_and_ask(1, "PING\n"),
        "PONG\n"
    );
}

/// Regression test: a redelivery on one channel gave the whole shared connection the short timeout meant for a single
/// group member.
#[test]
fn a_short_network_fault_after_a_redelivery_ends_no_shared_connection() {
    let cluster = start_single_node();
    let set = "GROUP jobs g --set --start --ack-timeout 300 --max-deliveries 100";
    cluster.await_answer(0, set, "OK group_set");
    let mut shared = ChannelConnection::connect(&cluster, 1);
    assert_eq!(
        shared.open_and_ask(1, "SUBSCRIBE jobs --group g\n"),
        "OK subscribed jobs group g\n"
    );
    cluster.publish_until_acknowledged("jobs", "1");
    while shared.receive(1).contains(r#""delivery":1,"#) {}
    wiber_testkit::drop_packets(&shared.0);
    std::thread::sleep(std::time::Duration::from_secs(4));
    wiber_testkit::accept_packets(&shared.0);
    assert_eq!(shared.open_and_ask(2, "PING\n"), "PONG\n");
}
