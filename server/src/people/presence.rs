//! Tracks which sockets are in which channel, on all gateways. Does no I/O and reads no clock.
//!
//! A *seat* is one socket in one channel. Each gateway owns the seats of its sockets, and sends their changes in
//! numbered frames. A gateway that misses a frame asks the sender for a *listing*: a full list of the sender's seats.
//! The seats of a silent gateway expire.
//!
//! Each gateway listens to all nodes, and sends *beacons* through all of them: empty frames with the number 0. They
//! show which nodes reach that gateway. A numbered frame goes through one node that reaches all gateways. Without such
//! a node it goes through all, and the receiver drops the duplicates.
//!
//! A gateway without users is *muted*. Its beacons say so, and the nodes then pass it no numbered frames. Its first user
//! waits for the listings of the other gateways.

mod channels;
mod peer;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use wiber_protocol::{chat::people::MAX_RELAYED_BYTES, upkeep::NEWEST_LOG_FORMAT};

use self::{
    channels::Channels,
    peer::{Completeness, Peer},
};

/// While several gateways have users, each sends a beacon and a numbered frame at least this often.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of the beacons of a gateway that has nothing to exchange.
const IDLE_BEACON_INTERVAL: Duration = Duration::from_secs(4);
/// Frames avoid a node through which another gateway has not been heard for this long.
const ROUTE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// A gateway is muted when it has had no user for this long.
const MUTE_DELAY: Duration = Duration::from_secs(30);
/// The first users of a muted gateway wait at most this long for the listings.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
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
    /// `muted` or `listening` in a beacon, and otherwise `events`. Nodes read it, so it must be the first key.
    #[serde(default)]
    relay: String,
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

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Interest {
    #[default]
    Muted,
    /// The first users wait for the listings, at most until this time.
    CatchingUp(Instant),
    Listening,
}

#[derive(Default)]
pub(super) struct Presence {
    /// This gateway's id: a random number that is generated at each start.
    gateway: u64,
    channels: Channels,
    peers: BTreeMap<u64, Peer>,
    interest: Interest,
    sockets: usize,
    last_socket_closed: Option<Instant>,
    /// The node that the last numbered frame went through. `None` means all.
    route: Option<usize>,
    /// When the next beacon is due. `None` means now.
    next_beacon: Option<Instant>,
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

    pub(super) fn has_sockets(&self) -> bool {
        self.sockets > 0
    }

    /// Counts a user's socket. Returns whether the gateway was muted.
    pub(super) fn add_socket(&mut self, now: Instant) -> bool {
        self.sockets += 1;
        let was_muted = self.interest == Interest::Muted;
        if was_muted {
            self.interest = Interest::CatchingUp(now + CATCH_UP_TIMEOUT);
            self.announce();
        }
        was_muted
    }

    pub(super) fn remove_socket(&mut self, now: Instant) {
        self.sockets -= 1;
        self.last_socket_closed = Some(now);
    }

    pub(super) fn is_catching_up(&self) -> bool {
        matches!(self.interest, Interest::CatchingUp(_))
    }

    /// Ends the wait for the listings if they have arrived or are overdue. Returns whether it did.
    pub(super) fn finish_catching_up(&mut self, now: Instant) -> bool {
        let is_done = matches!(self.interest, Interest::CatchingUp(until)
            if now >= until || self.listeners().all(|peer| peer.knowledge == Completeness::Complete));
        if is_done {
            self.interest = Interest::Listening;
        }
        is_done
    }

    /// Makes a beacon and a heartbeat due.
    pub(super) fn announce(&mut self) {
        (self.next_beacon, self.next_beat) = (None, None);
    }

    pub(super) fn lose_node(&mut self, node: usize) {
        for peer in self.peers.values_mut() {
            if peer.listens_through.remove(&node).is_some() {
                // The heartbeat shows the others whether a frame was lost with the node.
                self.next_beat = None;
            }
        }
    }

    fn listeners(&self) -> impl Iterator<Item = &Peer> {
        self.peers.values().filter(|peer| peer.is_listening())
    }

    fn is_exchanging(&self) -> bool {
        self.interest != Interest::Muted && self.listeners().next().is_some()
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
        self.channels.present_in(channel)
    }

    pub(super) fn has_user(&self, channel: &str, user: &str) -> bool {
        self.channels.has_named_user(channel, user)
    }

    pub(super) fn socket_count_of(&self, channel: &str, user: &str) -> usize {
        self.channels.socket_count_of(channel, user)
    }

    /// Returns the numbers of sockets and of users in `channel`.
    pub(super) fn counts(&self, channel: &str) -> [usize; 2] {
        self.channels.counts(channel)
    }

    pub(super) fn take_notices(&mut self) -> Vec<(Seat, NoticeKind)> {
        self.channels.take_notices()
    }

    /// Queues a change for the other gateways.
    ///
    /// If no other gateway listens, or the queue is too large, drops the change and the whole queue instead. It then
    /// skips a frame number, so that receivers notice the loss.
    fn send(&mut self, change: impl FnOnce() -> Change) {
        if !self.is_exchanging() || self.unsent_bytes > MAX_UNSENT_BYTES {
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

    /// Returns when there is something to send, or when the wait for listings ends.
    pub(super) fn next_due(&self, now: Instant) -> Instant {
        let mut due = self.next_beacon.unwrap_or(now);
        if self.is_exchanging() {
            let is_idle = self.unsent.is_empty() && self.listed.is_none();
            due = due.min(self.next_beat.filter(|_| is_idle).unwrap_or(now));
        }
        match self.interest {
            Interest::CatchingUp(until) => due.min(until),
            Interest::Muted | Interest::Listening => due,
        }
    }

    /// Returns the JSON of a beacon, if one is due.
    pub(super) fn next_beacon(&mut self, now: Instant) -> Option<String> {
        if self.next_beacon.is_some_and(|due| now < due) {
            return None;
        }
        let interval = if self.is_exchanging() {
            HEARTBEAT_INTERVAL
        } else {
            IDLE_BEACON_INTERVAL
        };
        self.next_beacon = Some(now + interval);
        let relay = if self.interest == Interest::Muted {
            "muted"
        } else {
            "listening"
        };
        Some(format!(
            // Without the last key, a node of the previous release would refuse this gateway as too old.
            r#"{{"relay":"{relay}","gateway":{},"number":0,"wants":[],"changes":[],"log_format":{NEWEST_LOG_FORMAT}}}"#,
            self.gateway
        ))
    }

    /// Returns the node for the next numbered frame, or `None` for all nodes. Keeps the node while it works, because
    /// frames through different nodes can overtake each other.
    pub(super) fn choose_route(&mut self, now: Instant) -> Option<usize> {
        let known = self
            .listeners()
            .take(1)
            .flat_map(|peer| peer.listens_through.keys().copied());
        let route = self.route.into_iter().chain(known).find(|node| {
            self.listeners().all(|peer| {
                peer.listens_through
                    .get(node)
                    .is_some_and(|heard| now <= *heard + ROUTE_TIMEOUT)
            })
        });
        self.route = route;
        route
    }

    /// Returns the JSON of the next numbered [`Frame`], if one is due.
    pub(super) fn next_frame(&mut self, now: Instant) -> Option<String> {
        if !self.is_exchanging() {
            return None;
        }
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
            .filter(|(_, peer)| peer.is_listening() && peer.knowledge == Completeness::Incomplete);
        let wants: serde_json::Value = incomplete
            .map(|(gateway, _)| *gateway)
            .take(MAX_LISTING_REQUESTS)
            .collect();
        Some(format!(
            r#"{{"relay":"events","gateway":{},"number":{},"wants":{wants},"changes":[{changes}]}}"#,
            self.gateway, self.last_frame
        ))
    }

    pub(super) fn receive(&mut self, node: usize, frame: Frame, now: Instant) {
        // Ignore frames that this gateway sent itself. One can come back after a reconnect, if a node forwards it late
        // from the old connection.
        if frame.gateway == self.gateway {
            return;
        }
        let peer = self.peers.entry(frame.gateway).or_insert_with(|| {
            self.next_beacon = None;
            Peer::new(now)
        });
        peer.heard = now;
        if frame.relay == "muted" {
            peer.listens_through.remove(&node);
        } else {
            if !peer.is_listening() {
                (self.next_beacon, self.next_beat) = (None, None);
            }
            peer.listens_through.insert(node, now);
        }
        if self.interest == Interest::Muted || !peer.is_listening() {
            return peer.forget_seats(frame.gateway, &mut self.channels);
        }
        match frame.number.saturating_sub(peer.last_frame) {
            0 => return,
            1 => {}
            _ => (peer.knowledge, self.next_beat) = (Completeness::Incomplete, None),
        }
        peer.last_frame = frame.number;
        for change in frame.changes {
            peer.apply(frame.gateway, change, &mut self.channels);
        }
        if self.listed.is_none() && frame.wants.contains(&self.gateway) {
            self.listed = Some(0);
            self.send(|| Change::BeginListing);
        }
    }

    /// Forgets silent gateways, and mutes this one if its users have left.
    pub(super) fn expire(&mut self, now: Instant) {
        if self.sockets == 0
            && self
                .last_socket_closed
                .take_if(|at| now >= *at + MUTE_DELAY)
                .is_some()
        {
            self.interest = Interest::Muted;
            self.announce();
        }
        self.peers.retain(|gateway, peer| {
            peer.listens_through
                .retain(|_, heard| now <= *heard + SILENCE_TIMEOUT);
            let is_silent = now > peer.heard + SILENCE_TIMEOUT;
            if is_silent || self.interest == Interest::Muted {
                peer.forget_seats(*gateway, &mut self.channels);
            }
            !is_silent
        });
    }
}
