//! The TLS settings and the credentials of this process.
//!
//! A node, a gateway and a command each talk to one cluster under one identity. The program [installs](install) its
//! connector at the start, and all its connections to nodes use it.

use std::{
    env, io,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::SystemTime,
};

use wiber_protocol::config::{ConfigFile, TlsDir, TlsEntry};
use wiber_tls::{Connector, Credentials, CredentialsError, TlsError};

use crate::{files, secrets};

/// The environment variable with the password. There is no command-line option for the password, because other users can
/// read a command line.
pub const PASSWORD_VARIABLE: &str = "WIBER_PASSWORD";

/// The environment variable that lets a node start open, and that trusts loopback beside logins and a port for users.
pub const INSECURE_VARIABLE: &str = "WIBER_INSECURE";

/// Returns whether [`INSECURE_VARIABLE`] is on. A misspelt value counts as off.
pub fn is_insecure() -> bool {
    env_variable::<String>(INSECURE_VARIABLE)
        .is_some_and(|value| value == "1" || value.eq_ignore_ascii_case("true"))
}

static CONNECTOR: OnceLock<Connector> = OnceLock::new();
/// The watched files, each with the time of its last change before this process started.
static WATCHED_FILES: OnceLock<Vec<(PathBuf, Option<SystemTime>)>> = OnceLock::new();

/// Returns whether a watched file changed within the last `NOTICED_WITHIN`. If so, this process might still be using
/// the file's old contents.
fn has_recent_file_change() -> bool {
    WATCHED_FILES.get().into_iter().flatten().any(|(path, before)| {
        let changed = files::changed_at(path).filter(|at| Some(*at) != *before);
        changed.is_some_and(|at| at.elapsed().is_ok_and(|age| age < files::NOTICED_WITHIN))
    })
}

/// Sets the connector of this process. Calling this again also updates all existing clones of the connector.
pub fn install(connector: Connector) {
    if let Err(newer) = CONNECTOR.set(connector.expecting_changes(has_recent_file_change)) {
        self::connector().replace(&newer);
    }
}

pub fn is_installed() -> bool {
    CONNECTOR.get().is_some()
}

/// Returns the installed connector, or else one without TLS and credentials.
pub fn connector() -> Connector {
    CONNECTOR.get().cloned().unwrap_or_default()
}

/// The login settings from the command line. A setting that is missing there is read from its environment variable, or
/// else from `tls.dir`.
#[derive(Clone, Debug, Default)]
pub struct Login {
    pub ca: Option<PathBuf>,
    pub user: Option<String>,
    pub password_file: Option<PathBuf>,
}

/// Settings that are incomplete, or name a file that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    #[error("{0}; copy the cluster's ca.pem there, or name it in WIBER_TLS_CA")]
    Ca(TlsError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error("cannot read the password in {path}: {error}{}", permission_hint(error))]
    Password { path: PathBuf, error: io::Error },
    // The user has no password. The message shows the name only up to a colon. Somebody might have written
    // `user:password`, as for curl, and the password must not be printed.
    #[error("the user {} needs a password; set WIBER_PASSWORD_FILE or WIBER_PASSWORD", .0.split(':').next().unwrap_or_default())]
    NoPassword(String),
    #[error("there is a password but no user; set WIBER_USER")]
    NoUser,
}

fn permission_hint(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::PermissionDenied {
        "; use sudo, or set WIBER_USER and WIBER_PASSWORD_FILE"
    } else {
        ""
    }
}

impl Login {
    /// If no user is named, takes the login `usual`, provided that `config` keeps its password in `tls.dir`.
    #[must_use]
    pub fn or_usual(mut self, usual: &str, config: &ConfigFile) -> Self {
        if self.user().is_none() && config.logins_with_files().any(|name| name == usual) {
            self.user = Some(usual.to_owned());
        }
        self
    }

    /// Reads the CA and the credentials, and builds a connector. `tls` is `(path of the configuration file, its tls
    /// section)`. Blocks the thread.
    pub fn read(&self, tls: Option<(&Path, &TlsEntry)>) -> Result<Connector, LoginError> {
        let dir = tls.map(|(config, entry)| TlsDir::beside(config, &entry.dir));
        let credentials = self.credentials(dir.as_ref())?;
        let connector = self
            .ca_path(dir.as_ref())
            .map(Connector::tls)
            .transpose()
            .map_err(LoginError::Ca)?
            .unwrap_or_default();
        let connector = connector.tls_optional(tls.is_some_and(|(_, entry)| entry.optional));
        Ok(match credentials {
            Some(credentials) => connector.login(credentials).never_in_clear(),
            None => connector,
        })
    }

    /// Installs the connector again whenever the CA or the password changes in its file.
    pub fn watch_files(self, tls: Option<(&Path, &TlsEntry)>, report: fn(&str)) -> io::Result<()> {
        let dir = tls.map(|(config, entry)| TlsDir::beside(config, &entry.dir));
        let password = self
            .password_file()
            .or_else(|| Some(dir.as_ref()?.password(&self.user()?)));
        let paths: Vec<_> = self.ca_path(dir.as_ref()).into_iter().chain(password).collect();
        let tls = tls.map(|(config, entry)| (config.to_owned(), entry.clone()));
        let apply = move || {
            self.read(tls.as_ref().map(|(config, entry)| (&**config, entry)))
                .map(install)
                .map_err(|error| error.to_string())
        };
        WATCHED_FILES.get_or_init(|| {
            paths
                .iter()
                .map(|path| (path.clone(), files::changed_at(path)))
                .collect()
        });
        files::watch_files(move || paths.clone(), apply, report)
    }

    fn ca_path(&self, dir: Option<&TlsDir>) -> Option<PathBuf> {
        self.ca
            .clone()
            .or_else(|| env_variable("WIBER_TLS_CA"))
            .or_else(|| Some(dir?.ca()))
    }

    fn user(&self) -> Option<String> {
        self.user.clone().or_else(|| env_variable("WIBER_USER"))
    }

    fn password_file(&self) -> Option<PathBuf> {
        self.password_file
            .clone()
            .or_else(|| env_variable("WIBER_PASSWORD_FILE"))
    }

    fn credentials(&self, dir: Option<&TlsDir>) -> Result<Option<Credentials>, LoginError> {
        let read =
            |path: PathBuf| secrets::read_text(&path).map_err(|error| LoginError::Password { path, error });
        let password = self
            .password_file()
            .map(read)
            .transpose()?
            .or_else(|| env_variable(PASSWORD_VARIABLE));
        let (user, password) = match (self.user(), password) {
            (None, None) => return Ok(None),
            (None, Some(_)) => return Err(LoginError::NoUser),
            (Some(user), Some(password)) => (user, password),
            (Some(user), None) => match dir.map(|dir| dir.password(&user)).filter(|file| file.exists()) {
                Some(file) => (user, read(file)?),
                None => return Err(LoginError::NoPassword(user)),
            },
        };
        Ok(Some(Credentials::new(&user, &password)?))
    }
}

/// Returns an environment variable, unless it is empty.
fn env_variable<T: From<String>>(name: &str) -> Option<T> {
    let value = env::var_os(name).filter(|value| !value.is_empty())?;
    Some(value.to_string_lossy().into_owned().into())
}
