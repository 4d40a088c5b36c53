//! The login sessions of browsers. A session cookie holds a random value, and a logout invalidates that value.
//!
//! Each session is stored as an empty file `<role>.<end>.<hash>`. So a session survives a restart, and an operator can
//! end it by deleting the file. The hash covers the cookie and the role's token, so replacing the token ends all
//! sessions of that role.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use wiber_api::role::UserRole;

/// How long a browser stays logged in.
pub(crate) const SESSION_LIFETIME: Duration = Duration::from_hours(30 * 24);
/// Maximum number of sessions per role. At this limit, a new login ends the role's oldest session.
const MAX_SESSIONS: usize = 1_000;

/// The store of login sessions. All methods except [`Self::find`] block the thread.
pub(super) struct Sessions {
    folder: PathBuf,
    /// The open sessions, by the names of their files.
    open: Mutex<BTreeMap<String, Session>>,
}

struct Session {
    is_saved: bool,
    /// Created when the session is first used, and cancelled when the session ends.
    ended: Option<CancellationToken>,
}

fn now_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Returns the file name of the session for `cookie`: `<role>.<end>.<hash>`.
pub(super) fn session_name(cookie: &str, role: UserRole, token: &str) -> String {
    let end_s = cookie.split('.').next().unwrap_or_default();
    format!(
        "{}.{end_s}.{}",
        role.name(),
        blake3::hash(format!("{token} {cookie}").as_bytes())
    )
}

impl Sessions {
    pub(super) fn new(data_root: &Path) -> Self {
        let sessions = Self {
            folder: data_root.join("gateway.sessions"),
            open: Mutex::default(),
        };
        match sessions.files() {
            Ok(names) => sessions.open.lock().extend(names.into_iter().map(|name| {
                (
                    name,
                    Session {
                        is_saved: true,
                        ended: None,
                    },
                )
            })),
            Err(error) => tracing::warn!(
                "cannot read {}, so browsers must log in again: {error}",
                sessions.folder.display()
            ),
        }
        sessions.end_expired_sessions();
        sessions
    }

    fn files(&self) -> io::Result<BTreeSet<String>> {
        match fs::read_dir(&self.folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
            entries => entries?
                .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
                .collect(),
        }
    }

    /// Starts a new session for `role`, and returns its cookie.
    pub(super) fn begin(&self, role: UserRole, token: &str) -> String {
        let same: Vec<_> = self
            .open
            .lock()
            .keys()
            .filter(|name| name.starts_with(role.name()))
            .cloned()
            .collect();
        for oldest in same.iter().rev().skip(MAX_SESSIONS - 1) {
            self.end(oldest);
        }
        let cookie = format!(
            "{}.{:032x}",
            now_s() + SESSION_LIFETIME.as_secs(),
            rand::random::<u128>()
        );
        let name = session_name(&cookie, role, token);
        let saved = fs::create_dir_all(&self.folder).and_then(|()| fs::write(self.folder.join(&name), ""));
        let saved = saved.inspect_err(|error| {
            tracing::warn!("cannot save a session, so it ends with this gateway: {error}");
        });
        self.open.lock().insert(
            name,
            Session {
                is_saved: saved.is_ok(),
                ended: None,
            },
        );
        cookie
    }

    /// Looks up the session `name`. Returns a `CancellationToken` that is cancelled when the session ends or `revoked`
    /// is cancelled.
    pub(super) fn find(&self, name: &str, revoked: &CancellationToken) -> Option<CancellationToken> {
        let ended = self
            .open
            .lock()
            .get_mut(name)?
            .ended
            .get_or_insert_with(|| revoked.child_token())
            .clone();
        Some(ended).filter(|ended| !ended.is_cancelled())
    }

    pub(super) fn end(&self, name: &str) {
        let Some(session) = self.open.lock().remove(name) else {
            return;
        };
        session.ended.unwrap_or_default().cancel();
        let removed =
            fs::remove_file(self.folder.join(name)).and_then(|()| fs::File::open(&self.folder)?.sync_all());
        if let Some(error) = removed
            .err()
            .filter(|error| session.is_saved && error.kind() != io::ErrorKind::NotFound)
        {
            tracing::warn!(
                "cannot delete a session in {}, so it counts again after a restart: {error}",
                self.folder.display()
            );
        }
    }

    /// Ends each session that has expired or whose file was deleted.
    pub(super) fn end_expired_sessions(&self) {
        let open: Vec<_> = self
            .open
            .lock()
            .iter()
            .map(|(name, session)| (name.clone(), session.is_saved))
            .collect();
        // If the folder cannot be read right now, do not treat the session files as deleted.
        let files = self.files().ok();
        for (name, is_saved) in open {
            let end_s = name.split('.').nth(1).and_then(|end| end.parse().ok());
            if end_s < Some(now_s())
                || (is_saved && files.as_ref().is_some_and(|files| !files.contains(&name)))
            {
                self.end(&name);
            }
        }
    }
}
