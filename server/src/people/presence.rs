//! Tracks which sockets are in which channel, on all gateways. Does no I/O and reads no clock.
//!
//! A *seat* is one socket in one channel. Each gateway owns the seats of its sockets, and sends their changes in
//! numbered frames. A frame arrives once through each node, and the receiver drops the duplicates by frame number. A
//! gateway that misses a frame asks the sender for a *listing*: a full list of the sender's seats. The seats of a
//! silent gateway expire.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use wiber_protocol::people::MAX_RELAYED_BYTES;

/// An idle gateway sends an empty frame after this time.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Another gateway's presence entries (seats) expire when it has been silent for this long.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(8);
/// Once a frame reaches this size, no further change is added to it. The size is half of `MAX_RELAYED_BYTES`, which
/// leaves room for the frame's last change and its header.
const FRAME_BYTES: usize = MAX_RELAYED_BYTES / 2;
/// A gateway can ask others for their full list of presence entries. One frame asks at most this many gateways; the
/// rest are asked later.
const MAX_LISTING_REQUESTS: usize = 64;
/// Maximum size of the unsent changes. Beyond this size, all of them are dropped. The other gateways notice the loss,
/// and ask this gateway for its full list of who is present.
const MAX_UNSENT_BYTES: usize = 8 << 20;
/// Typing events are dropped while this many bytes of changes or notices are queued. Behind such a backlog, they would
/// arrive too late.
const TYPING_DROP_THRESHOLD_BYTES: usize = 1 << 20;
/// Maximum size of the unsent notices. The same limit applies to the presence entries kept for each of the other
/// gateways. Anything beyond it is left out, with a warning.
const MAX_KEPT_BYTES: usize = 128 << 20;
/// The estimated memory of one presence entry (seat) in the maps, not counting its strings.
const SEAT_BYTES: usize = 300;

/// One socket of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SocketIdentity {
    pub user: String,
    pub client: String,
    /// The token's claim `info`, as JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub info: Option<String>,
}

/// A socket in a channel.
#[derive(Clone)]
pub(super) struct Seat {
    pub channel: Arc<str>,
    pub who: Arc<SocketIdentity>,
}

impl Seat {
    fn new(channel: &str, who: impl Into<Arc<SocketIdentity>>) -> Self {
        Self {
            channel: channel.into(),
            who: who.into(),
        }
    }

    fn bytes(&self) -> usize {
        let SocketIdentity { user, client, info } = &*self.who;
        SEAT_BYTES + self.channel.len() + user.len() + client.len() + info.as_ref().map_or(0, String::len)
    }

    fn to_join_change(&self, number: u64) -> Change {
        Change::Join(number, self.channel.to_string(), SocketIdentity::clone(&self.who))
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum NoticeKind {
    Join,
    Leave,
    Typing(String),
}

#[derive(Deserialize)]
pub(super) struct Frame {
    gateway: u64,
    number: u64,
    /// The gateways that the sender asks for their full list of who is present.
    wants: Vec<u64>,
    changes: Vec<Change>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Change {
    /// A socket is present in a channel: `(number of this presence entry, channel, socket)`.
    Join(u64, String, SocketIdentity),
    Leave(u64),
    /// A typing event: the channel, the socket of the user who types, and the event's data.
    Typing(String, SocketIdentity, String),
    /// Begins a full list of the sender's presence entries (seats). One `Join` per seat follows, and then `EndListing`.
    BeginListing,
    EndListing,
}

impl Change {
    fn json(&self) -> String {
        serde_json::to_string(self).expect("JSON can represent every change")
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Completeness {
    Complete,
    /// A frame is missing.
    Incomplete,
    /// The gateway is sending its full list of who is present, and no frame has been missed since the list began.
    Listing,
}

/// Another gateway.
struct Peer {
    last_frame: u64,
    heard: Instant,
    knowledge: Completeness,
    /// How often this gateway has begun to send its full list of who is present.
    listings: u64,
    /// The gateway's seats, by seat number. A seat is one socket's presence in one channel.
    ///
    /// The second value is the value of `listings` when the seat was last announced with a `Join`. If it is outdated at
    /// the end of a full list, the list did not include the seat, and the seat is removed.
    seats: BTreeMap<u64, (Seat, u64)>,
    bytes: usize,
}

/// Who is present in which channel, across all gateways. Also holds the join and leave notices that this gateway's
/// sockets have yet to get.
#[derive(Default)]
struct Channels {
    /// The presence entries (seats), keyed by `(channel, gateway, seat number)`.
    seats: BTreeMap<(Arc<str>, u64, u64), Arc<SocketIdentity>>,
    notices: Vec<(Seat, NoticeKind)>,
    notice_bytes: usize,
    has_warned: bool,
}

impl Channels {
    fn add(&mut self, gateway: u64, number: u64, seat: Seat) {
        self.seats
            .insert((seat.channel.clone(), gateway, number), seat.who.clone());
        self.queue_notice(seat, NoticeKind::Join);
    }

    fn update(&mut self, gateway: u64, number: u64, seat: &mut Seat, who: Arc<SocketIdentity>) {
        self.seats
            .insert((seat.channel.clone(), gateway, number), who.clone());
        seat.who = who;
    }

    fn remove(&mut self, gateway: u64, number: u64, seat: Seat) {
        self.seats.remove(&(seat.channel.clone(), gateway, number));
        self.queue_notice(seat, NoticeKind::Leave);
    }

    fn typing(&mut self, seat: Seat, data: String) {
        if self.notice_bytes < TYPING_DROP_THRESHOLD_BYTES {
            self.notice_bytes += data.len();
            self.queue_notice(seat, NoticeKind::Typing(data));
        }
    }

    fn queue_notice(&mut self, seat: Seat, kind: NoticeKind) {
        if self.has_room(self.notice_bytes) {
            self.notice_bytes += seat.bytes();
            self.notices.push((seat, kind));
        }
    }

    fn has_room(&mut self, kept_bytes: usize) -> bool {
        if kept_bytes >= MAX_KEPT_BYTES && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                "presence is incomplete, because one gateway has too many subscriptions; add a gateway"
            );
        }
        kept_bytes < MAX_KEPT_BYTES
    }
}

impl Peer {
    fn apply(&mut self, gateway: u64, change: Change, channels: &mut Channels) {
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

#[derive(Default)]
pub(super) struct Presence {
    /// This gateway's id: a random number that is generated at each start.
    gateway: u64,
    channels: Channels,
    peers: BTreeMap<u64, Peer>,
    own: BTreeMap<u64, Seat>,
    last_seat: u64,
    last_frame: u64,
    /// When the next heartbeat (a frame without changes) is due. `None` means now.
    next_beat: Option<Instant>,
    /// Changes, as JSON.
    unsent: VecDeque<String>,
    unsent_bytes: usize,
    /// The number of the last presence entry (seat) that was sent. Set only while this gateway is sending its full list
    /// to the other gateways.
    listed: Option<u64>,
}

impl Presence {
    pub(super) fn new(gateway: u64) -> Self {
        Self {
            gateway,
            ..Self::default()
        }
    }

    /// Records that the socket `who` is present in `channel`. Returns the number of this presence entry (seat).
    pub(super) fn join(&mut self, channel: &str, who: &Arc<SocketIdentity>) -> u64 {
        self.last_seat += 1;
        let (number, seat) = (self.last_seat, Seat::new(channel, who.clone()));
        self.send(|| seat.to_join_change(number));
        self.own.insert(number, seat.clone());
        self.channels.add(self.gateway, number, seat);
        number
    }

    /// Replaces the identity of a seat. Other gateways get a second `Join` with the same number.
    pub(super) fn update(&mut self, number: u64, who: &Arc<SocketIdentity>) {
        if let Some(seat) = self.own.get_mut(&number) {
            self.channels.update(self.gateway, number, seat, who.clone());
            let change = seat.to_join_change(number);
            self.send(|| change);
        }
    }

    pub(super) fn leave(&mut self, number: u64) {
        if let Some(seat) = self.own.remove(&number) {
            self.send(|| Change::Leave(number));
            self.channels.remove(self.gateway, number, seat);
        }
    }

    pub(super) fn typing(&mut self, channel: &str, who: &Arc<SocketIdentity>, data: &str) {
        if self.unsent_bytes < TYPING_DROP_THRESHOLD_BYTES {
            self.send(|| Change::Typing(channel.to_owned(), SocketIdentity::clone(who), data.to_owned()));
        }
        self.channels
            .typing(Seat::new(channel, who.clone()), data.to_owned());
    }

    pub(super) fn present_in(&self, channel: &str) -> Vec<Arc<SocketIdentity>> {
        let channel = Arc::<str>::from(channel);
        let seats = self
            .channels
            .seats
            .range((channel.clone(), 0, 0)..=(channel, u64::MAX, u64::MAX));
        seats.map(|(_, who)| who.clone()).collect()
    }

    pub(super) fn take_notices(&mut self) -> Vec<(Seat, NoticeKind)> {
        self.channels.notice_bytes = 0;
        std::mem::take(&mut self.channels.notices)
    }

    /// Queues a change for the other gateways.
    ///
    /// If no other gateway is known, or the queue is too large, drops the change and the whole queue instead. It then
    /// skips a frame number, so that receivers notice the loss.
    fn send(&mut self, change: impl FnOnce() -> Change) {
        if self.peers.is_empty() || self.unsent_bytes > MAX_UNSENT_BYTES {
            (self.unsent, self.unsent_bytes, self.listed) = (VecDeque::new(), 0, None);
            self.last_frame += 1;
        } else {
            let json = change().json();
            self.unsent_bytes += json.len();
            self.unsent.push_back(json);
        }
    }

    fn next_change(&mut self) -> Option<String> {
        if let Some(json) = self.unsent.pop_front() {
            self.unsent_bytes -= json.len();
            return Some(json);
        }
        let next = self.own.range(self.listed? + 1..).next();
        self.listed = next.map(|(number, _)| *number);
        Some(
            next.map_or(Change::EndListing, |(number, seat)| seat.to_join_change(*number))
                .json(),
        )
    }

    /// Returns the JSON of the next [`Frame`], if one is due.
    pub(super) fn next_frame(&mut self, now: Instant) -> Option<String> {
        let mut changes = String::new();
        while changes.len() < FRAME_BYTES
            && let Some(change) = self.next_change()
        {
            changes.extend([if changes.is_empty() { "" } else { "," }, &change]);
        }
        if changes.is_empty() && self.next_beat.is_some_and(|due| now < due) {
            return None;
        }
        (self.next_beat, self.last_frame) = (Some(now + HEARTBEAT_INTERVAL), self.last_frame + 1);
        let incomplete = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.knowledge == Completeness::Incomplete);
        let wants: serde_json::Value = incomplete
            .map(|(gateway, _)| *gateway)
            .take(MAX_LISTING_REQUESTS)
            .collect();
        Some(format!(
            r#"{{"gateway":{},"number":{},"wants":{wants},"changes":[{changes}]}}"#,
            self.gateway, self.last_frame
        ))
    }

    pub(super) fn receive(&mut self, frame: Frame, now: Instant) {
        // Ignore frames that this gateway sent itself. One can come back after a reconnect, if a node forwards it late
        // from the old connection.
        if frame.gateway == self.gateway {
            return;
        }
        let peer = self.peers.entry(frame.gateway).or_insert_with(|| {
            self.next_beat = None;
            Peer {
                last_frame: 0,
                heard: now,
                knowledge: Completeness::Complete,
                listings: 0,
                seats: BTreeMap::new(),
                bytes: 0,
            }
        });
        match frame.number.saturating_sub(peer.last_frame) {
            0 => return,
            1 => {}
            _ => (peer.knowledge, self.next_beat) = (Completeness::Incomplete, None),
        }
        (peer.last_frame, peer.heard) = (frame.number, now);
        for change in frame.changes {
            peer.apply(frame.gateway, change, &mut self.channels);
        }
        if self.listed.is_none() && frame.wants.contains(&self.gateway) {
            self.listed = Some(0);
            self.send(|| Change::BeginListing);
        }
    }

    pub(super) fn forget_silent(&mut self, now: Instant) {
        for (gateway, peer) in self
            .peers
            .extract_if(.., |_, peer| now > peer.heard + SILENCE_TIMEOUT)
        {
            for (number, (seat, _)) in peer.seats {
                self.channels.remove(gateway, number, seat);
            }
        }
    }
}
