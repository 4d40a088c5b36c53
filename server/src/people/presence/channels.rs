//! The seats of all gateways, by channel.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
};

use super::{NoticeKind, Seat, SocketIdentity, TYPING_DROP_THRESHOLD_BYTES};

/// Maximum size of the unsent notices. The same limit applies to the presence entries kept for each of the other
/// gateways. Anything beyond it is left out, with a warning.
const MAX_KEPT_BYTES: usize = 128 << 20;

/// A seat's channel, the hash of its user's name, its gateway and its number.
type SeatKey = (Arc<str>, u64, u64, u64);

/// Who is present in which channel, across all gateways. Also holds the join and leave notices that this gateway's
/// sockets have yet to get.
#[derive(Default)]
pub(super) struct Channels {
    seats: BTreeMap<SeatKey, Arc<SocketIdentity>>,
    /// The numbers of sockets and of users in each channel that has any.
    counts: BTreeMap<Arc<str>, [usize; 2]>,
    hasher: RandomState,
    notices: Vec<(Seat, NoticeKind)>,
    notice_bytes: usize,
    has_warned: bool,
}

impl Channels {
    pub(super) fn add(&mut self, gateway: u64, number: u64, seat: Seat) {
        self.insert_seat(gateway, number, &seat);
        self.queue_notice(seat, NoticeKind::Join);
    }

    pub(super) fn update(&mut self, gateway: u64, number: u64, seat: &mut Seat, who: Arc<SocketIdentity>) {
        self.remove_seat(gateway, number, seat);
        seat.who = who;
        self.insert_seat(gateway, number, seat);
    }

    pub(super) fn remove(&mut self, gateway: u64, number: u64, seat: Seat) {
        self.remove_seat(gateway, number, &seat);
        self.queue_notice(seat, NoticeKind::Leave);
    }

    fn insert_seat(&mut self, gateway: u64, number: u64, Seat { channel, who }: &Seat) {
        let user = self.hasher.hash_one(&who.user);
        let is_first = !self.has_user(channel, user);
        self.seats
            .insert((channel.clone(), user, gateway, number), who.clone());
        let [sockets, users] = self.counts.entry(channel.clone()).or_default();
        *sockets += 1;
        *users += usize::from(is_first);
    }

    fn remove_seat(&mut self, gateway: u64, number: u64, Seat { channel, who }: &Seat) {
        let user = self.hasher.hash_one(&who.user);
        self.seats.remove(&(channel.clone(), user, gateway, number));
        let was_last = !self.has_user(channel, user);
        if let Some([sockets @ (2..), users]) = self.counts.get_mut(channel) {
            *sockets -= 1;
            *users -= usize::from(was_last);
        } else {
            self.counts.remove(channel);
        }
    }

    fn has_user(&self, channel: &Arc<str>, user: u64) -> bool {
        let key = |rest| (channel.clone(), user, rest, rest);
        self.seats.range(key(0)..=key(u64::MAX)).next().is_some()
    }

    pub(super) fn has_named_user(&self, channel: &str, user: &str) -> bool {
        (self.counts.get_key_value(channel))
            .is_some_and(|(channel, _)| self.has_user(channel, self.hasher.hash_one(user)))
    }

    pub(super) fn socket_count_of(&self, channel: &str, user: &str) -> usize {
        let channel = Arc::<str>::from(channel);
        let user = self.hasher.hash_one(user);
        let key = |rest| (channel.clone(), user, rest, rest);
        self.seats.range(key(0)..=key(u64::MAX)).count()
    }

    pub(super) fn present_in(&self, channel: &str) -> Vec<Arc<SocketIdentity>> {
        let channel = Arc::<str>::from(channel);
        let key = |rest| (channel.clone(), rest, rest, rest);
        self.seats
            .range(key(0)..=key(u64::MAX))
            .map(|(_, who)| who.clone())
            .collect()
    }

    pub(super) fn counts(&self, channel: &str) -> [usize; 2] {
        self.counts.get(channel).copied().unwrap_or_default()
    }

    pub(super) fn take_notices(&mut self) -> Vec<(Seat, NoticeKind)> {
        self.notice_bytes = 0;
        std::mem::take(&mut self.notices)
    }

    pub(super) fn typing(&mut self, seat: Seat, data: String) {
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

    pub(super) fn has_room(&mut self, kept_bytes: usize) -> bool {
        if kept_bytes >= MAX_KEPT_BYTES && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                "presence is incomplete, because one gateway has too many subscriptions; add a gateway"
            );
        }
        kept_bytes < MAX_KEPT_BYTES
    }
}
