//! The tokens that a running gateway accepts. They are reloaded when the token files change. So replacing a token needs no
//! restart of the gateway, which would stop the nodes.

use std::{collections::BTreeMap, io::ErrorKind, path::PathBuf, sync::Arc, time::Duration};

use constant_time_eq::constant_time_eq;
use parking_lot::RwLock;
use tokio_util::sync::CancellationToken;
use wiber_api::role::UserRole;
use wiber_telemetry::audit::{Actor, Audit, Outcome};

use super::{
    sessions::{Sessions, session_name},
    token_file::{TokenError, TokenFile},
};

/// The interval at which the token files are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The permission that a valid token gives.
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
            audit: Arc::default(),
        }
    }

    /// Reads the token files, and creates the missing ones. Returns the new tokens.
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

    /// Returns what `token` permits. The time of a comparison does not depend on how many characters are right.
    pub(crate) fn grant(&self, token: &str) -> Option<Grant> {
        let keys = self.keys.read();
        let key = keys
            .values()
            .find(|key| constant_time_eq(key.token.as_bytes(), token.as_bytes()))?;
        Some(key.grant.clone())
    }

    /// Signs a text with the token of a role. Also returns what that token permits.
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

    /// Returns what the cookie of a session permits.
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

    /// Applies changes of the token files. Never returns.
    pub(crate) async fn follow_files(self: Arc<Self>) {
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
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
            // Keep the old token after an I/O error, which may be temporary. The exception is a denied permission: the
            // file was then probably replaced, so the old token is revoked.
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
