//! Connection revocation. It prevents the original request from taking effect after the client has retried it.
//!
//! A client that receives no answer retries its request on another node. The original request can still be waiting in a
//! frozen node or in the network. So the client names every connection that it uses for changes, and revokes the old
//! connection's name before it retries. A record identifies its connection with a [`Sender`], and the state machine
//! (`apply`) refuses the records of revoked connections.
//!
//! ```text
//! sender     = user: u16 · name: u64 · opened_index: varint
//! revocation = user: u16 · is_urgent: flag · count: varint · { name: u64 }*
//! ```

use std::{fmt, num::NonZeroU64, str::FromStr};

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Reader, put_varint};

/// The first log format in which a record can name the connection that sent it, and connections can be revoked.
pub const REVOCATIONS_FORMAT: u32 = 5;
/// Maximum number of names in one revocation. To revoke more names, a client sends several revocations.
pub const MAX_REVOKED_NAMES: usize = 1_000;
/// The reason text in the `ERR unavailable` reply to any change request on a revoked connection.
pub const REVOKED_REASON: &str = "this connection is revoked, so nothing was changed: open a new one";
/// The header that names a `POST /import` request. The client can then revoke the request, just as it can revoke a
/// named connection. The value is the name, a space, and a [`Sender::opened_index`].
pub const HEADER_CONNECTION: &str = "wiber-connection";
/// The header of `POST /import` that lists the connections to revoke before the import. It holds their names, separated
/// by spaces.
pub const HEADER_REVOKE: &str = "wiber-revoke";

/// The random name that a client gives one of its connections. Its text is 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionName(NonZeroU64);

/// The error for a text that is not a valid [`ConnectionName`].
#[derive(Debug, thiserror::Error)]
#[error("the name of a connection is 16 hexadecimal digits, which are not all 0")]
pub struct BadName;

impl ConnectionName {
    pub fn from_random(number: u64) -> Self {
        Self(NonZeroU64::new(number).unwrap_or(NonZeroU64::MIN))
    }

    pub fn put(self, out: &mut BytesMut) {
        out.put_u64_le(self.0.get());
    }

    pub fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let name = NonZeroU64::new(reader.u64("connection name")?);
        name.map(Self)
            .ok_or(DecodeError::unknown("connection name", 0_u8))
    }
}

impl fmt::Display for ConnectionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for ConnectionName {
    type Err = BadName;

    fn from_str(text: &str) -> Result<Self, BadName> {
        let is_digits = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u64::from_str_radix(text, 16).ok().filter(|_| is_digits);
        number.and_then(NonZeroU64::new).map(Self).ok_or(BadName)
    }
}

/// The named connection on which a request arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// A hash of the user's name. It ensures that a user can revoke only their own connections.
    pub user: u16,
    pub name: ConnectionName,
    /// A log index that was committed before the client sent its first change on this connection. So any revocation of
    /// the connection has a higher index.
    pub opened_index: u64,
}

impl Sender {
    pub(crate) fn put(self, out: &mut BytesMut) {
        out.put_u16_le(self.user);
        self.name.put(out);
        put_varint(out, self.opened_index);
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            user: reader.u16("sender's user")?,
            name: ConnectionName::read(reader)?,
            opened_index: reader.varint("sender's first index")?,
        })
    }
}

/// A request to refuse all later records of some connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revocation {
    /// See [`Sender::user`].
    pub user: u16,
    /// Whether to accept the revocation even on a full disk. Set if the user has the right to delete records.
    ///
    /// A client must revoke its old connection before it retries a deletion. If a full disk refused the revocation, the
    /// client could never free any space.
    pub is_urgent: bool,
    pub names: Vec<ConnectionName>,
}

impl Revocation {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        out.put_u16_le(self.user);
        out.put_u8(self.is_urgent.into());
        put_varint(out, self.names.len() as u64);
        for name in &self.names {
            name.put(out);
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            user: reader.u16("revoking user")?,
            is_urgent: reader.flag("urgency of a revocation")?,
            names: reader.list("revoked names", ConnectionName::read)?,
        })
    }
}
