//! Tracks the revoked connections. `apply` refuses their records ([`wiber_protocol::revocation`]).
//!
//! A frozen node can submit a record at any later time, so a revocation must last for ever. To bound memory use, the
//! state forgets a user's older revocations and keeps one log index instead. Every connection that the user opened
//! before that index then counts as revoked. That covers all forgotten revocations, but also some connections that are
//! still in use. Their clients are told that nothing was changed, and reconnect.
//!
//! The state always forgets revocations of the user who has the most. So a user who revokes endlessly cannot disconnect
//! other users.
//!
//! While a cluster turns TLS on, a client logs in at some nodes but not at others. So a revocation by a logged-in user
//! also applies to a connection with the same name and no login, and the reverse. This grants no extra power, because
//! connections without a login have all rights anyway.

use std::collections::BTreeMap;

use bytes::{BufMut, BytesMut};
use wiber_protocol::{
    codec::{DecodeError, Reader, put_varint},
    revocation::{ConnectionName, Revocation, Sender},
};

use crate::mutant::{self, Mutant};

/// The [`Sender::user`] of a connection without a login.
const NO_USER: u16 = 0;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revocations {
    /// The revocations of each user, keyed by [`Sender::user`].
    users: BTreeMap<u16, UserRevocations>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct UserRevocations {
    /// Every connection that the user opened before this log index counts as revoked. So `names` does not need to keep
    /// the connections that were revoked up to this index.
    forgotten_index: u64,
    /// Maps each revoked name to the index of the log entry that revoked it.
    names: BTreeMap<ConnectionName, u64>,
}

impl UserRevocations {
    /// Forgets the names of the revoked connections, at least the older half. Forgetting many at once keeps the average
    /// cost of a revocation constant.
    fn forget_older_half(&mut self) {
        let mut indexes: Vec<u64> = self.names.values().copied().collect();
        let middle = (indexes.len() - 1) / 2;
        let last = *indexes.select_nth_unstable(middle).1;
        assert!(
            last >= self.forgotten_index,
            "a revocation is older than a forgotten one"
        );
        self.names.retain(|_, index| *index > last);
        self.forgotten_index = last;
    }
}

impl Revocations {
    /// Returns whether the records of `sender` must be refused.
    pub(crate) fn is_revoked(&self, sender: Sender) -> bool {
        let is_forgotten =
            (self.users.get(&sender.user)).is_some_and(|user| sender.opened_index < user.forgotten_index);
        let is_named = match sender.user {
            NO_USER => self
                .users
                .values()
                .any(|user| user.names.contains_key(&sender.name)),
            user => self.has_revoked_name(user, sender.name) || self.has_revoked_name(NO_USER, sender.name),
        };
        (is_forgotten || is_named) && !mutant::is_broken(Mutant::RevokedSenderApplied)
    }

    /// Returns whether `name` is on the list of revoked connections of `user`. Old revocations that were dropped from
    /// the list do not count.
    pub fn has_revoked_name(&self, user: u16, name: ConnectionName) -> bool {
        self.users
            .get(&user)
            .is_some_and(|user| user.names.contains_key(&name))
    }

    /// Applies the revocation in the entry `log_index`. Then forgets old names until at most `max_names` remain across
    /// all users.
    pub(crate) fn revoke(&mut self, revocation: &Revocation, log_index: u64, max_names: usize) {
        let names = &mut self.users.entry(revocation.user).or_default().names;
        for name in &revocation.names {
            names.entry(*name).or_insert(log_index);
        }
        while self.users.values().map(|user| user.names.len()).sum::<usize>() > max_names
            && let Some(largest) = self.users.values_mut().max_by_key(|user| user.names.len())
        {
            largest.forget_older_half();
        }
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        put_varint(out, self.users.len() as u64);
        for (hash, user) in &self.users {
            out.put_u16_le(*hash);
            put_varint(out, user.forgotten_index);
            put_varint(out, user.names.len() as u64);
            for (name, index) in &user.names {
                name.put(out);
                put_varint(out, *index);
            }
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let name =
            |reader: &mut Reader| Ok((ConnectionName::read(reader)?, reader.varint("revocation index")?));
        let users = reader.list("revoking users", |reader| {
            let hash = reader.u16("revoking user")?;
            let user = UserRevocations {
                forgotten_index: reader.varint("forgotten revocations")?,
                names: reader.list("revoked names", name)?.into_iter().collect(),
            };
            Ok((hash, user))
        })?;
        Ok(Self {
            users: users.into_iter().collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_NAMES: usize = 8;

    fn sender(user: u16, name: u64, opened_index: u64) -> Sender {
        Sender {
            user,
            name: ConnectionName::from_random(name),
            opened_index,
        }
    }

    fn revoke(all: &mut Revocations, Sender { user, name, .. }: Sender, log_index: u64) {
        let revocation = Revocation {
            user,
            is_urgent: false,
            names: vec![name],
        };
        all.revoke(&revocation, log_index, MAX_NAMES);
    }

    #[test]
    fn a_connection_stays_revoked_after_its_name_is_forgotten() {
        let mut all = Revocations::default();
        for index in 1..100 {
            revoke(&mut all, sender(1, index, index - 1), index);
            assert!((1..=index).all(|name| all.is_revoked(sender(1, name, name - 1))));
            assert!(!all.is_revoked(sender(1, 1_000, index)), "a new connection works");
            assert!(all.users[&1].names.len() <= MAX_NAMES);
        }
        let mut out = BytesMut::new();
        all.put(&mut out);
        assert_eq!(Revocations::read(&mut Reader::new(out.freeze())), Ok(all));
    }

    #[test]
    fn a_client_that_logs_in_at_only_one_of_two_nodes_revokes_its_connection() {
        for (lost, revoking) in [(NO_USER, 1), (1, NO_USER)] {
            let mut all = Revocations::default();
            revoke(&mut all, sender(revoking, 7, 0), 1);
            assert!(all.is_revoked(sender(lost, 7, 0)) && !all.is_revoked(sender(lost, 8, 0)));
        }
    }

    #[test]
    fn no_user_revokes_the_connections_of_another_by_their_names_or_by_a_flood() {
        let (mut all, lost, in_use) = (Revocations::default(), sender(2, 7, 0), sender(2, 8, 0));
        revoke(&mut all, lost, 1);
        for index in 2..100 {
            revoke(&mut all, sender(1, index, 0), index);
        }
        assert!(all.is_revoked(lost) && !all.is_revoked(in_use));
    }
}
