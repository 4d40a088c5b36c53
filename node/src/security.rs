//! Decides who may use the node's ports, and for what: the keys `tls`, `users` and `insecure` of `cluster.yaml`.
//!
//! Every accepted connection passes the [`Gate`] of its port, which finds the client's rights. The simulation has no
//! ports, and its clients have all rights.

mod gate;
mod probes;
mod transport;
mod users;

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{anyhow, ensure};
use tokio::sync::watch;
use wiber_net::tls::{Chain, Connector, Expiry, NodeTls};
use wiber_protocol::config::{ConfigFile, NodeEntry, TlsDir};

pub(crate) use wiber_net::tls::NO_TLS_ALERT;

pub(crate) use self::{
    gate::{Caller, Gate, PortRequirements, TLS_START},
    probes::{SIGNATURE_BYTES, SignedProbes},
    transport::TlsTransport,
    users::Login,
};

const MIN_TIME_KEY_BYTES: usize = 32;

/// After `time.key` has changed, the former key is still accepted for this long, because the nodes get the new file one by
/// one.
const FORMER_KEY_TIME: Duration = Duration::from_mins(10);

/// The current [`Rules`] of a node's ports. Clones share the rules. The default value requires no login and no TLS.
#[derive(Clone, Default)]
pub(crate) struct Access {
    rules: watch::Sender<Arc<Rules>>,
    /// Whether this handle is for a NATS port. Nodes and gateways never connect to a NATS port, so their exemptions
    /// from the login do not apply there.
    is_nats: bool,
}

impl Access {
    /// Reads and checks the TLS files and users of the node `own`, and replaces the rules. `path` is the location of
    /// the configuration `file`. On failure, the old rules stay in force. Blocks the thread.
    pub(crate) fn load(&self, file: &ConfigFile, path: &Path, own: &NodeEntry) -> anyhow::Result<()> {
        let before = self.rules();
        let users = file
            .users
            .as_deref()
            .map(|entries| users::Users::new(entries, before.users.as_ref()))
            .transpose()?;
        let hosts = file
            .nodes
            .iter()
            .flat_map(|node| [&node.host].into_iter().chain(&node.advertise));
        let rules = Rules {
            security: Security::load(file, path, own, before.security.as_deref())?,
            machines: hosts.cloned().collect(),
            guest: users
                .as_ref()
                .zip(file.nats.no_auth_user.as_ref())
                .and_then(|(users, name)| users.find_account(name)),
            users,
        };
        if let Some(security) = &rules.security {
            wiber_net::login::install(security.connector());
        }
        self.rules.send_replace(Arc::new(rules));
        Ok(())
    }

    pub(crate) fn for_nats(&self) -> Self {
        Self {
            is_nats: true,
            ..self.clone()
        }
    }

    /// Returns when the node's certificates and those of its CA expire.
    pub(crate) fn expiries(&self) -> Vec<Expiry> {
        let security = self.security();
        security.map_or_default(|security| security.tls.expiries().to_vec())
    }

    pub(crate) fn expiry_warnings(&self) -> Vec<String> {
        wiber_net::expiry::warnings(&self.expiries(), "this node")
    }

    async fn await_rules(&self, is_reached: impl Fn() -> bool) {
        let mut rules = self.rules.subscribe();
        while !is_reached() && rules.changed().await.is_ok() {}
    }

    /// Waits until the rules change so that a node with the certificates `chain` would be refused.
    pub(crate) async fn await_node_revoked(&self, chain: Option<Chain>) {
        self.await_rules(|| {
            let rules = self.rules();
            rules
                .security
                .as_ref()
                .is_some_and(|security| !security.is_optional)
                && !rules.is_node(chain.as_ref())
        })
        .await;
    }

    fn rules(&self) -> Arc<Rules> {
        self.rules.borrow().clone()
    }

    /// Returns the node's TLS settings, or `None` if `cluster.yaml` has no `tls:`. TLS cannot be turned on or off while
    /// the node runs.
    pub(crate) fn security(&self) -> Option<Arc<Security>> {
        self.rules.borrow().security.clone()
    }
}

/// The requirements that the ports put on their clients: TLS and logins.
#[derive(Default)]
struct Rules {
    security: Option<Arc<Security>>,
    /// `None` if every client that may connect has all rights.
    users: Option<users::Users>,
    /// The hosts that can connect without a password, like loopback clients. Used only if `users` is set and TLS is
    /// off. Nodes and gateways then have no certificates, so they are recognized by their addresses.
    machines: Vec<String>,
    /// The user of a NATS client that sends no login.
    guest: Option<Arc<users::Account>>,
}

impl Rules {
    fn is_node(&self, chain: Option<&Chain>) -> bool {
        self.security
            .as_ref()
            .zip(chain)
            .is_some_and(|(security, chain)| security.tls.accepts(chain))
    }

    fn is_open(&self) -> bool {
        self.security.is_none() && self.users.is_none()
    }

    /// Returns whether a client at this address needs neither TLS nor a password.
    fn trusts(&self, client: IpAddr, is_nats: bool) -> bool {
        let client = client.to_canonical();
        match (&self.security, &self.users) {
            (Some(security), _) => security.is_optional || (security.trusts_loopback && client.is_loopback()),
            (None, Some(_)) => {
                let mut machines = self
                    .machines
                    .iter()
                    .flat_map(|host| wiber_net::names::known(host));
                !is_nats && (client.is_loopback() || machines.any(|machine| machine.ip() == client))
            }
            (None, None) => true,
        }
    }
}

/// The certificate, time key and TLS options of a node with `tls:`.
pub(crate) struct Security {
    tls: NodeTls,
    is_optional: bool,
    trusts_loopback: bool,
    time_key: [u8; 32],
    /// The previous time key, and when it was replaced.
    former_time_key: Option<([u8; 32], Instant)>,
}

/// Returns the files that the node `id` needs for TLS.
pub(crate) fn tls_files(dir: &TlsDir, id: &str) -> [PathBuf; 4] {
    [dir.ca(), dir.node_cert(id), dir.node_key(id), dir.time_key()]
}

impl Security {
    /// See [`Access::load`]. Returns `None` without `tls:`.
    fn load(
        file: &ConfigFile,
        path: &Path,
        own: &NodeEntry,
        before: Option<&Self>,
    ) -> anyhow::Result<Option<Arc<Self>>> {
        let Some(entry) = &file.tls else {
            return Ok(None);
        };
        let dir = TlsDir::beside(path, &entry.dir);
        let [ca, cert, key, time_key] = tls_files(&dir, &own.id);
        for needed in [&ca, &cert, &key, &time_key] {
            ensure!(
                !matches!(needed.try_exists(), Ok(false)),
                "{} is missing; run `wiber certs` on the machine that has ca.key, and copy the file here",
                needed.display()
            );
        }
        let secret = std::fs::read(&time_key)
            .map_err(|error| anyhow!("cannot read {}: {error}", time_key.display()))?;
        ensure!(
            secret.len() >= MIN_TIME_KEY_BYTES,
            "{}: expected at least {MIN_TIME_KEY_BYTES} random bytes, the same on all nodes",
            time_key.display()
        );
        ensure!(
            !wiber_net::secrets::is_all_public(&secret),
            "{} is blank or has only public text; make a key with `openssl rand -hex 32`, and copy it to all nodes",
            time_key.display()
        );
        // Trim the secret, because an editor may have added a line end.
        let time_key = blake3::derive_key("wiber time probes 1", secret.trim_ascii());
        let former_time_key = before.and_then(|before| {
            if before.time_key == time_key {
                before.former_time_key
            } else {
                Some((before.time_key, Instant::now()))
            }
        });

        Ok(Some(Arc::new(Self {
            tls: NodeTls::load(&ca, &cert, &key, &own.spec().host)?,
            is_optional: entry.optional,
            trusts_loopback: entry.trust_loopback,
            time_key,
            former_time_key,
        })))
    }

    fn time_keys(&self) -> impl Iterator<Item = [u8; 32]> {
        let former = self
            .former_time_key
            .filter(|(_, at)| at.elapsed() < FORMER_KEY_TIME);
        [self.time_key].into_iter().chain(former.map(|(key, _)| key))
    }

    /// Returns the connector for the ports of other nodes.
    fn connector(&self) -> Connector {
        self.tls.connector().tls_optional(self.is_optional)
    }
}

/// Returns a warning if the node `id` listens on a non-loopback `address` without requiring both TLS and a login.
/// `insecure: true` suppresses the warning.
pub(crate) fn open_access_warning(file: &ConfigFile, id: &str, address: IpAddr) -> Option<String> {
    if file.insecure || address.to_canonical().is_loopback() {
        return None;
    }
    let way_out = match (&file.tls, &file.users) {
        (None, _) => "add `tls:` and `users:` to cluster.yaml (see `wiber certs`)",
        (Some(_), None) => "add `users:` to cluster.yaml",
        (Some(tls), _) if tls.optional => "remove `optional` from `tls:` in cluster.yaml",
        _ => return None,
    };
    Some(format!(
        "anybody who reaches {id} on {address} can publish, read and change the cluster; {way_out}, or accept this with \
         `insecure: true`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_strangers_can_use_gets_a_warning() {
        let warning = |address: &str, keys: &str| {
            let text = format!("nodes: [{{ id: n1, host: a, port: 1 }}]\n{keys}");
            let file = ConfigFile::parse_bytes(text.as_bytes(), "c.yaml").unwrap();
            open_access_warning(&file, "n1", address.parse().unwrap())
        };
        for (keys, way_out) in [
            ("", "add `tls:` and `users:`"),
            ("tls: { dir: c }", "add `users:`"),
            ("tls: { dir: c, optional: true }\nusers: []", "remove `optional`"),
        ] {
            assert!(warning("0.0.0.0", keys).unwrap().contains(way_out));
            assert_eq!(warning("::1", keys), None);
            assert_eq!(warning("0.0.0.0", &format!("{keys}\ninsecure: true")), None);
        }
        assert_eq!(warning("0.0.0.0", "tls: { dir: c }\nusers: []"), None);
    }
}
