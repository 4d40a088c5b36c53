//! A user's name and password, and their encodings in the line protocol, in HTTP and in `cluster.yaml`.
//!
//! A long random password is hashed with plain SHA-256, because nobody can guess it from its hash. A password chosen by
//! a person is salted and hashed with the slow PBKDF2 (RFC 8018).

use std::{
    fmt::{self, Write as _},
    num::NonZeroU32,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ring::{
    digest::{SHA256, digest},
    pbkdf2,
};

/// The number of PBKDF2 iterations that OWASP recommends for SHA-256.
const PBKDF2_ROUNDS: NonZeroU32 = NonZeroU32::new(600_000).expect("the number is not 0");

/// The name and the password of a user in `cluster.yaml`.
#[derive(Clone)]
pub struct Credentials {
    user: String,
    password: String,
}

/// The error for an invalid user name or password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CredentialsError {
    #[error("a user's name has 1 to 32 of the characters A-Z a-z 0-9 _ -")]
    User,
    #[error("a password has 1 to 256 bytes without control characters; `wiber certs --user NAME` makes one")]
    Password,
}

impl Credentials {
    /// Checks a name and a password. Ignores white space around the password, such as the line end of a file.
    pub fn new(user: &str, password: &str) -> Result<Self, CredentialsError> {
        let is_in_name = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
        if !(1..=32).contains(&user.len()) || !user.chars().all(is_in_name) {
            return Err(CredentialsError::User);
        }
        let password = password.trim_start_matches('\u{feff}').trim();
        if !(1..=256).contains(&password.len()) || password.chars().any(char::is_control) {
            return Err(CredentialsError::Password);
        }
        Ok(Self {
            user: user.to_owned(),
            password: password.to_owned(),
        })
    }

    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the value of `password_hash` in `cluster.yaml` for a long random password.
    pub fn password_hash(&self) -> String {
        format!(
            "sha256:{}",
            hex(digest(&SHA256, self.password.as_bytes()).as_ref())
        )
    }

    /// Hashes the password for the setting `password_hash`. The hash is deliberately slow (a fraction of a second), so
    /// it also suits passwords that people have chosen. `salt` must be random.
    pub fn slow_password_hash(&self, salt: [u8; 16]) -> String {
        self.pbkdf2_hash(PBKDF2_ROUNDS, &hex(&salt))
    }

    fn pbkdf2_hash(&self, rounds: NonZeroU32, salt: &str) -> String {
        let mut hash = [0; 32];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            rounds,
            salt.as_bytes(),
            self.password.as_bytes(),
            &mut hash,
        );
        format!("pbkdf2-sha256:{rounds}:{salt}:{}", hex(&hash))
    }

    /// Returns whether the password matches `hash`, which is either a SHA-256 or a PBKDF2 hash. This computes the hash,
    /// so it is slow for PBKDF2.
    pub fn has_hash(&self, hash: &str) -> bool {
        // The comparison need not take constant time, because it compares hashes: its timing can reveal at most the
        // hash, not the password. For a salted hash, the timing reveals nothing to somebody who lacks the salt.
        match hash.split(':').collect::<Vec<_>>()[..] {
            ["pbkdf2-sha256", rounds, salt, _] => rounds
                .parse()
                .is_ok_and(|rounds| self.pbkdf2_hash(rounds, salt) == hash),
            _ => self.password_hash() == hash,
        }
    }

    pub(crate) fn to_line(&self) -> String {
        format!("AUTH {} {}\n", self.user, self.password)
    }

    /// Parses the line `AUTH <user> <password>`.
    pub fn from_line(line: &[u8]) -> Option<Self> {
        let words = str::from_utf8(line).ok()?.strip_prefix("AUTH ")?;
        let (user, password) = words.trim_start().split_once(' ')?;
        Self::new(user, password).ok()
    }

    /// Returns the value of an `Authorization` header (RFC 7617).
    pub fn to_header(&self) -> String {
        format!(
            "Basic {}",
            STANDARD.encode(format!("{}:{}", self.user, self.password))
        )
    }

    /// Parses the value of an `Authorization` header.
    pub fn from_header(value: &[u8]) -> Option<Self> {
        let (scheme, encoded) = str::from_utf8(value).ok()?.split_once(' ')?;
        let decoded = STANDARD.decode(encoded.trim()).ok()?;
        let (user, password) = str::from_utf8(&decoded).ok()?.split_once(':')?;
        Self::new(user, password)
            .ok()
            .filter(|_| scheme.eq_ignore_ascii_case("basic"))
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Leaves the password out, so that it never reaches a log.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWORD: &str = "0123456789:0123456789";

    #[test]
    fn every_form_gives_the_hash_that_sha256sum_prints() {
        let made = Credentials::new("ann", &format!("\u{feff}{PASSWORD}\r\n")).unwrap();
        let of_line = Credentials::from_line(made.to_line().as_bytes()).unwrap();
        let of_header = Credentials::from_header(made.to_header().as_bytes()).unwrap();
        for credentials in [made, of_line, of_header] {
            assert_eq!(credentials.user(), "ann");
            assert_eq!(
                credentials.password_hash(),
                "sha256:62f59873793117a68099bca84b99d1318b86cf096ad75423d82626ee30cd398b"
            );
            assert!(!format!("{credentials:?}").contains(PASSWORD));
        }
    }

    #[test]
    fn empty_passwords_and_hidden_commands_are_refused() {
        for password in [" ", &format!("{PASSWORD}\nQUIT")] {
            assert_eq!(
                Credentials::new("ann", password).unwrap_err(),
                CredentialsError::Password
            );
        }
        for user in ["", "a b", "a:b", "a.>"] {
            assert_eq!(
                Credentials::new(user, PASSWORD).unwrap_err(),
                CredentialsError::User
            );
        }
    }
}
