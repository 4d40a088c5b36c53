//! The keys `tls` and `users` of the configuration file, and the names of the files that belong to them.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::ConfigFile;

/// The key `tls`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsEntry {
    /// The folder with certificates and keys, relative to the configuration file.
    pub dir: String,
    /// If true, the nodes also accept nodes and clients that use neither TLS nor a password. Set it while turning TLS
    /// on in a running cluster.
    #[serde(default)]
    pub optional: bool,
    /// See [`ConfigFile::trusts_loopback`].
    pub trust_loopback: Option<bool>,
    /// If true, each node signs its own certificate with `ca.key`, and renews it.
    #[serde(default)]
    pub automatic: bool,
}

impl ConfigFile {
    /// Returns whether clients that connect from a loopback address can omit both TLS and the password. Unless the file
    /// says so, they can only without logins, or if the process `is_insecure`.
    pub fn trusts_loopback(&self, is_insecure: bool) -> bool {
        let chosen = self.tls.as_ref().and_then(|tls| tls.trust_loopback);
        chosen
            .or(self.trust_loopback)
            .unwrap_or(is_insecure || self.users.is_none())
    }

    /// Returns the logins without a `password_hash`, whose passwords the nodes read from `tls.dir`.
    pub fn logins_with_files(&self) -> impl Iterator<Item = &str> {
        let users = self.users.iter().flatten();
        users
            .filter(|user| user.password_hash.is_empty())
            .map(|user| user.name.as_str())
    }
}

/// An item of `users`. Each list contains topic patterns.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UserEntry {
    pub name: String,
    /// `sha256:HASH` or `pbkdf2-sha256:ROUNDS:SALT:HASH`, with hexadecimal digits in lower case. It is empty if the
    /// password is in `tls.dir`.
    #[serde(default)]
    pub password_hash: String,
    /// The hash of a second valid password, for use while programs switch to a new password.
    pub next_password_hash: Option<String>,
    /// Whether a NATS client can log in as this user by sending only the password, as a token.
    #[serde(default)]
    pub token: bool,
    #[serde(default)]
    pub publish: Vec<String>,
    #[serde(default)]
    pub subscribe: Vec<String>,
    #[serde(default)]
    pub manage: Vec<String>,
    /// Whether the user may read the status, the events and the metrics of the nodes.
    #[serde(default)]
    pub monitor: bool,
}

/// The folder with certificates and keys.
#[derive(Clone, Debug)]
pub struct TlsDir(pub PathBuf);

impl TlsDir {
    /// Returns the folder `dir`, resolved relative to the configuration file `config`.
    pub fn beside(config: &Path, dir: &str) -> Self {
        Self(config.parent().unwrap_or(config).join(dir))
    }

    pub fn ca(&self) -> PathBuf {
        self.0.join("ca.pem")
    }

    pub fn ca_key(&self) -> PathBuf {
        self.0.join("ca.key")
    }

    /// Returns the file with the secret that signs the time probes of all nodes.
    pub fn time_key(&self) -> PathBuf {
        self.0.join("time.key")
    }

    pub fn node_cert(&self, id: &str) -> PathBuf {
        self.0.join(format!("node-{id}.pem"))
    }

    pub fn node_key(&self, id: &str) -> PathBuf {
        self.0.join(format!("node-{id}.key"))
    }

    pub fn password(&self, user: &str) -> PathBuf {
        self.0.join(format!("user-{user}.password"))
    }
}

#[cfg(test)]
mod tests {
    use crate::config::ConfigFile;

    #[test]
    fn a_mistake_never_leaves_a_node_open_silently() {
        let ann = format!("name: ann, password_hash: sha256:{}", "0".repeat(64));
        let users = |second: &str| format!("tls: {{ dir: c }}\nusers:\n- {{ {ann} }}\n- {{ {second} }}");
        for (keys, expected) in [
            ("tls:".to_owned(), "c:2: tls: invalid value"),
            ("users: []".to_owned(), "c:2: users: needs `tls:`"),
            ("tls: { dir: c }\nusers:".to_owned(), "c:3: users: invalid value"),
            (users("name: bo"), "c:5: users[1]: needs `password_hash`"),
            (users(&ann), "c:5: users[1].name: duplicate name"),
            (users("name: bo, password: hunter2"), "c:5: users[1]: unknown key"),
            (
                users("name: bo, password:hunter2"),
                "c:5: users[1]: unknown key `password…`",
            ),
            (
                users(&format!("{ann}, token: hunter2")),
                "c:5: users[1].token: invalid type",
            ),
            (
                users(&ann.replace("ann", "'bo:hunter2'")),
                "c:5: users[1].name: expected",
            ),
            ("users: ['bo:hunter2']".to_owned(), "c:2: users[0]: invalid type"),
            (
                users("name: bo, password_hash: hunter2"),
                "c:5: users[1].password_hash: expected",
            ),
            (
                users(&format!("{ann}, publish: [a.>.b]")),
                "c:5: users[1].publish: invalid value",
            ),
        ] {
            let text = format!("nodes: [{{ id: n1, host: a, port: 1 }}]\n{keys}\n");
            let error = ConfigFile::parse_bytes(text.as_bytes(), "c")
                .unwrap_err()
                .to_string();
            assert!(
                error.starts_with(expected) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
