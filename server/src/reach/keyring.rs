//! The tokens that a running gateway accepts. They are reloaded when the token files change, so a token can be replaced
//! without restarting the gateway. A restart would stop the nodes.

use std::{collections::BTreeMap, io::ErrorKind, path::PathBuf, sync::Arc, time::Duration};

use constant_time_eq::constant_time_eq;
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wiber_api::role::UserRole;
use wiber_telemetry::audit::{Actor, Audit, Outcome};

use super::{
    sessions::{Sessions, session_name},
    token_file::{TokenError, TokenFile},
};

/// The interval at which the token files are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// How long the code from [`Keyring::new_opening_code`] works.
const OPENING_CODE_LIFETIME: Duration = Duration::from_mins(1);

/// The rights of a valid token: its role, and a signal for its revocation.
#[derive(Clone)]
pub(crate) struct Grant {
    pub(crate) role: UserRole,
    /// Cancelled when the token is replaced or deleted, or the session ends.
    pub(crate) revoked: CancellationToken,
}

struct Key {
    token: String,
    grant: Grant,
}

/// The valid token of each role.
pub(crate) struct Keyring {
    data_root: PathBuf,
    keys: RwLock<BTreeMap<UserRole, Key>>,
    sessions: Sessions,
    /// See [`Self::new_opening_code`]. Has the time at which it expires.
    opening_code: Mutex<Option<(String, Instant)>>,
    /// The gateway's audit log.
    pub(crate) audit: Arc<Audit>,
}

impl Keyring {
    /// Creates a keyring without tokens.
    pub(crate) fn new(data_root: PathBuf) -> Self {
        Self {
            sessions: Sessions::new(&data_root),
            data_root,
            keys: RwLock::default(),
            opening_code: Mutex::default(),
            audit: Arc::default(),
        }
    }

    /// Reads the token files, and creates any missing file. Returns only the newly created tokens.
    pub(crate) fn load_or_create(&self) -> Result<Vec<(UserRole, String)>, TokenError> {
        let mut created = Vec::new();
        for role in UserRole::ALL {
            let file = TokenFile::new(&self.data_root, role);
            if !file.exists() {
                file.write_new()?;
                created.push((role, file.read()?));
            }
            self.set(role, Some(file.read()?));
        }
        Ok(created)
    }

    /// Returns the `Grant` for `token`, or `None` if the token is invalid. Compares in constant time, so the duration
    /// does not reveal how many characters are right.
    pub(crate) fn grant(&self, token: &str) -> Option<Grant> {
        let keys = self.keys.read();
        let key = keys
            .values()
            .find(|key| constant_time_eq(key.token.as_bytes(), token.as_bytes()))?;
        Some(key.grant.clone())
    }

    pub(crate) fn token(&self, role: UserRole) -> Option<String> {
        self.keys.read().get(&role).map(|key| key.token.clone())
    }

    /// Returns a code that logs one browser in as `operate`. It is for the command line of a browser, where other
    /// accounts could read a token.
    pub(crate) fn new_opening_code(&self) -> String {
        let code = format!("{:032x}", rand::random::<u128>());
        *self.opening_code.lock() = Some((code.clone(), Instant::now() + OPENING_CODE_LIFETIME));
        code
    }

    /// Returns the token of `operate` if `code` is the opening code, which then no longer works.
    pub(crate) fn redeem(&self, code: &str) -> Option<String> {
        let is_valid = |(own, until): &mut (String, Instant)| {
            constant_time_eq(own.as_bytes(), code.as_bytes()) && Instant::now() < *until
        };
        self.opening_code.lock().take_if(is_valid)?;
        self.token(UserRole::Operate)
    }

    /// Signs `text` with the token of `role`. Returns the signature and that token's `Grant`.
    pub(crate) fn sign(&self, role: UserRole, text: &str) -> Option<(blake3::Hash, Grant)> {
        let keys = self.keys.read();
        let Key { token, grant } = keys.get(&role)?;
        Some((
            blake3::keyed_hash(
                &blake3::derive_key("wiber tickets 1", token.as_bytes()),
                text.as_bytes(),
            ),
            grant.clone(),
        ))
    }

    /// Returns the `Grant` for a session cookie, or `None` if no open session matches the cookie.
    pub(crate) fn session(&self, cookie: &str) -> Option<Grant> {
        self.keys.read().iter().find_map(|(&role, key)| {
            let revoked = self
                .sessions
                .find(&session_name(cookie, role, &key.token), &key.grant.revoked)?;
            Some(Grant { role, revoked })
        })
    }

    /// Ends the sessions with these cookies. If `token` is valid, starts a new session and returns its cookie. Blocks the
    /// thread.
    pub(crate) fn change_session(&self, cookies: &[String], token: &str) -> Option<String> {
        let names: Vec<_> = self
            .keys
            .read()
            .iter()
            .flat_map(|(role, key)| {
                cookies
                    .iter()
                    .map(|cookie| session_name(cookie, *role, &key.token))
            })
            .collect();
        for name in names {
            self.sessions.end(&name);
        }
        Some(self.sessions.begin(self.grant(token)?.role, token))
    }

    /// Reloads the token files every `RELOAD_INTERVAL`. Never returns.
    pub(crate) async fn follow_files(self: Arc<Self>) {
        loop {
            crate::periods::await_period(RELOAD_INTERVAL).await;
            let keyring = Arc::clone(&self);
            if let Err(error) = tokio::task::spawn_blocking(move || keyring.reload()).await {
                tracing::debug!(%error, "reading the token files was interrupted");
            }
        }
    }

    /// Reads the files again. A role whose file is missing or invalid has no token.
    fn reload(&self) {
        self.sessions.end_expired_sessions();
        for role in UserRole::ALL {
            let read = TokenFile::new(&self.data_root, role).read();
            // Keep the old token after an I/O error, because the error could be temporary. The exception is "permission
            // denied". That error probably means that the file was replaced, so revoke the old token.
            if let Err(TokenError::Io { source, .. }) = &read
                && source.kind() != ErrorKind::PermissionDenied
            {
                tracing::warn!(
                    "cannot read the token of the role {}, keeping the old one: {source}",
                    role.name()
                );
            } else if self.set(role, read.as_ref().ok().cloned()) {
                let action = if read.is_ok() {
                    "replace token"
                } else {
                    "remove token"
                };
                let mut entry = self.audit.begin(Actor::default(), action, role.name());
                entry.describe("its file has changed");
                entry.end(Outcome::Done(None));
                if let Err(error) = read {
                    tracing::warn!("nobody can log in with the role {}: {error}", role.name());
                }
            }
        }
    }

    /// Sets the token of a role and revokes the previous one. Returns whether the token changed.
    fn set(&self, role: UserRole, token: Option<String>) -> bool {
        let mut keys = self.keys.write();
        if keys.get(&role).map(|key| &key.token) == token.as_ref() {
            return false;
        }
        if let Some(old) = keys.remove(&role) {
            old.grant.revoked.cancel();
        }
        if let Some(token) = token {
            let grant = Grant {
                role,
                revoked: CancellationToken::new(),
            };
            keys.insert(role, Key { token, grant });
        }
        true
    }
}
