//! What a gateway knows of another gateway.

use std::collections::BTreeMap;

use tokio::time::Instant;

use super::{Change, Seat, channels::Channels};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Completeness {
    Complete,
    /// A frame is missing.
    Incomplete,
    /// The gateway is sending its full list of who is present, and no frame has been missed since the list began.
    Listing,
}

/// Another gateway.
pub(super) struct Peer {
    pub last_frame: u64,
    pub heard: Instant,
    /// When the gateway was last heard through each node, without the nodes at which it is muted.
    pub listens_through: BTreeMap<usize, Instant>,
    pub knowledge: Completeness,
    /// How often this gateway has begun to send its full list of who is present.
    listings: u64,
    /// The gateway's seats, by seat number. A seat is one socket's presence in one channel.
    ///
    /// The second value is the value of `listings` when the seat was last announced with a `Join`. If it is outdated at
    /// the end of a full list, the list did not include the seat, and the seat is removed.
    seats: BTreeMap<u64, (Seat, u64)>,
    bytes: usize,
}

impl Peer {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            last_frame: 0,
            heard: now,
            listens_through: BTreeMap::new(),
            knowledge: Completeness::Complete,
            listings: 0,
            seats: BTreeMap::new(),
            bytes: 0,
        }
    }

    pub(super) fn is_listening(&self) -> bool {
        !self.listens_through.is_empty()
    }

    pub(super) fn forget_seats(&mut self, gateway: u64, channels: &mut Channels) {
        (self.knowledge, self.bytes) = (Completeness::Incomplete, 0);
        for (number, (seat, _)) in std::mem::take(&mut self.seats) {
            channels.remove(gateway, number, seat);
        }
    }

    pub(super) fn apply(&mut self, gateway: u64, change: Change, channels: &mut Channels) {
        let mut ended = Vec::new();
        match change {
            Change::Join(number, channel, who) => {
                if let Some((seat, listings)) = self.seats.get_mut(&number) {
                    self.bytes -= seat.bytes();
                    channels.update(gateway, number, seat, who.into());
                    self.bytes += seat.bytes();
                    *listings = self.listings;
                } else if channels.has_room(self.bytes) {
                    let seat = Seat::new(&channel, who);
                    self.bytes += seat.bytes();
                    self.seats.insert(number, (seat.clone(), self.listings));
                    channels.add(gateway, number, seat);
                }
            }
            Change::Leave(number) => ended.extend(self.seats.remove_entry(&number)),
            Change::Typing(channel, who, data) => channels.typing(Seat::new(&channel, who), data),
            Change::BeginListing => {
                (self.knowledge, self.listings) = (Completeness::Listing, self.listings + 1);
            }
            Change::EndListing if self.knowledge == Completeness::Listing => {
                self.knowledge = Completeness::Complete;
                ended.extend(
                    self.seats
                        .extract_if(.., |_, (_, listings)| *listings < self.listings),
                );
            }
            Change::EndListing => {}
        }
        for (number, (seat, _)) in ended {
            self.bytes -= seat.bytes();
            channels.remove(gateway, number, seat);
        }
    }
}
